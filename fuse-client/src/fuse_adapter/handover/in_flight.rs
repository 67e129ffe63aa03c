//! Counts the requests whose work has been started and has not finished. A handover waits until there are none.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;

/// The counter of one mount. Requests that are served from memory on the thread that read them are not counted.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlight(Arc<AtomicUsize>);

impl InFlight {
    /// Counts a request from now until `work` has finished or is dropped.
    pub(crate) fn during<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.0.fetch_add(1, Ordering::SeqCst);
        let unfinished = DropGuard::new(self.0.clone(), |count| _ = count.fetch_sub(1, Ordering::SeqCst));
        work.inspect(move |_| drop(unfinished))
    }

    /// Returns whether all counted requests have finished.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}
