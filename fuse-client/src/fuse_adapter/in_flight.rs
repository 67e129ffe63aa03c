//! Counts the requests whose work has been started and has not finished. A handover waits until there are none.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The counter of one mount. Requests that are served from memory on the thread that read them are not counted.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight(Arc<AtomicUsize>);

/// Counts one request until this value is dropped.
#[derive(Debug)]
pub(super) struct Unfinished(InFlight);

impl InFlight {
    /// Counts a request.
    pub(super) fn begin(&self) -> Unfinished {
        self.0.fetch_add(1, Ordering::SeqCst);
        Unfinished(self.clone())
    }

    /// Returns whether all counted requests have finished.
    pub(super) fn is_empty(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

impl Unfinished {
    /// Counts the request until `work` has finished.
    pub(super) fn during<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        futures::FutureExt::map(work, move |output| {
            drop(self);
            output
        })
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}
