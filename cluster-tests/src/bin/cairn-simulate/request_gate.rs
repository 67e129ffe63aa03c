//! The gate through which programs reach their mount. During a handover, the gate lets no new call through, as the
//! adapter stops reading the kernel's requests, and it knows when the earlier calls have finished.

use std::sync::Arc;

use cairn_client::filesystem::Filesystem;
use tokio::sync::watch;

/// The gate of one mount.
pub(crate) struct RequestGate {
    /// The `Filesystem` that serves calls, or `None` while the gate is closed.
    serving: watch::Sender<Option<Arc<Filesystem>>>,
    calls: watch::Sender<usize>,
}

/// Counts a call as in progress until this value is dropped.
pub(crate) struct Pass(Arc<RequestGate>);

impl Drop for Pass {
    fn drop(&mut self) {
        self.0.calls.send_modify(|calls| *calls -= 1);
    }
}

impl RequestGate {
    pub(crate) fn new(filesystem: Arc<Filesystem>) -> Arc<Self> {
        Arc::new(Self { serving: watch::Sender::new(Some(filesystem)), calls: watch::Sender::new(0) })
    }

    /// Waits until the gate is open.
    pub(crate) async fn enter(self: &Arc<Self>) -> (Arc<Filesystem>, Pass) {
        loop {
            let serving = self.serving.borrow().clone();
            if let Some(filesystem) = serving {
                self.calls.send_modify(|calls| *calls += 1);
                return (filesystem, Pass(self.clone()));
            }
            let _ = self.serving.subscribe().changed().await;
        }
    }

    /// Closes the gate, and waits until no call is in progress.
    pub(crate) async fn close(&self) {
        self.serving.send_replace(None);
        let _ = self.calls.subscribe().wait_for(|calls| *calls == 0).await;
    }

    pub(crate) fn open(&self, filesystem: Arc<Filesystem>) {
        self.serving.send_replace(Some(filesystem));
    }
}
