//! The gate through which programs reach their mount. During a handover, the gate lets no new call through, as the
//! adapter stops reading the kernel's requests, and it knows when the earlier calls have finished.

use std::sync::Arc;

use cairn_client::filesystem::Filesystem;
use tokio::sync::watch;

/// The gate of one mount.
pub(crate) struct RequestGate {
    /// The newest `Filesystem`, and whether the gate is open.
    serving: watch::Sender<(Arc<Filesystem>, bool)>,
    calls: watch::Sender<usize>,
}

/// Counts a call as in progress until this value is dropped.
pub(crate) struct Pass(Arc<RequestGate>);

impl Pass {
    /// Closes a file. A successor may have taken over its handle since the call began.
    pub(crate) fn release(&self, handle: u64) {
        self.0.serving.borrow().0.handles.release(handle);
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.0.calls.send_modify(|calls| *calls -= 1);
    }
}

impl RequestGate {
    pub(crate) fn new(filesystem: Arc<Filesystem>) -> Arc<Self> {
        Arc::new(Self { serving: watch::Sender::new((filesystem, true)), calls: watch::Sender::new(0) })
    }

    /// Waits until the gate is open, and the `Filesystem` has a session as far as it knows.
    pub(crate) async fn enter(self: &Arc<Self>) -> (Arc<Filesystem>, Pass) {
        loop {
            let (filesystem, is_open) = self.serving.borrow().clone();
            if is_open && !filesystem.has_lost_its_session() {
                self.calls.send_modify(|calls| *calls += 1);
                return (filesystem, Pass(self.clone()));
            }
            let _ = self.serving.subscribe().changed().await;
        }
    }

    /// Closes the gate, and waits until no call is in progress.
    pub(crate) async fn close(&self) {
        self.serving.send_modify(|(_, is_open)| *is_open = false);
        let _ = self.calls.subscribe().wait_for(|calls| *calls == 0).await;
    }

    pub(crate) fn open(&self, filesystem: Arc<Filesystem>) {
        self.serving.send_replace((filesystem, true));
    }
}
