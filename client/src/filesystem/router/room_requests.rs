//! Lets a call that a quota has refused wait for the release of closed files. A removed file counts towards its quota
//! until the client releases it, which the client normally delays.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The longest time that a refused call waits for the release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The calls that wait for the task which releases closed files.
#[derive(Debug, Default)]
pub(crate) struct RoomRequests {
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    arrived: Notify,
}

impl RoomRequests {
    /// Waits until the files that are closed now have been released.
    pub(super) async fn ask(&self) {
        let (sender, released) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.arrived.notify_one();
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, released).await;
    }

    /// Waits for a request, but at most for `interval`. The calls continue when the result is dropped.
    pub(crate) async fn next(&self, interval: Duration) -> Vec<oneshot::Sender<()>> {
        let _ = tokio::time::timeout(interval, self.arrived.notified()).await;
        std::mem::take(&mut *self.waiting.lock())
    }
}
