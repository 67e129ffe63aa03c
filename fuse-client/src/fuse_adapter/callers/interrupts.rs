//! Passes the kernel's interrupts to the requests that wait for them. The kernel sends one interrupt when a caller first
//! gets a signal, and does not say which signal it is. The FUSE library repeats it until the request has its response.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::limits::CALL_TIMEOUT;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::caller_task::CallerTask;

/// How often a request looks at a caller for which no interrupt arrives. One that has dumped core gets none for the
/// requests that close its files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The requests that wait for an interrupt, by the kernel's number.
#[derive(Default)]
pub(crate) struct Interrupts(Mutex<HashMap<u64, oneshot::Sender<()>>>);

impl Interrupts {
    pub(crate) fn deliver(&self, unique: u64) {
        self.0.lock().remove(&unique);
    }

    /// Begins to wait until the caller of a request has any signal.
    pub(crate) fn signaled(&self, unique: u64) -> impl Future<Output = ()> {
        let (sender, delivered) = oneshot::channel();
        self.0.lock().insert(unique, sender);
        let waiting = DropGuard::new(unique, move |unique| self.deliver(unique));
        delivered.map(move |_| drop(waiting))
    }

    /// Completes when the caller has a fatal signal. Applications do not expect a file to fail at other signals. For a
    /// caller that is not visible, any signal may be fatal, so this completes [`CALL_TIMEOUT`] after the first one.
    pub(crate) async fn killed(self: Arc<Self>, unique: u64, task: CallerTask) {
        if !task.is_visible() {
            self.signaled(unique).await;
            return tokio::time::sleep(CALL_TIMEOUT).await;
        }
        while !task.is_killed() {
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.signaled(unique)).await;
        }
    }
}
