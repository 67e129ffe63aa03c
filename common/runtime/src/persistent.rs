//! Runs background work that must survive a bug. If the work panics, it is started again. The work itself must keep
//! shared state consistent across a panic, by using guards that restore the state when they are dropped.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;

/// The delay before a restart, so that a recurring panic does not saturate a CPU.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// Runs `work` until it returns, and restarts it after each panic.
pub async fn run<F: Future<Output = ()>>(what: &'static str, mut work: impl FnMut() -> F) {
    while AssertUnwindSafe(async { work().await }).catch_unwind().await.is_err() {
        tracing::error!(what, "a background task panicked; restarting it");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn work_goes_on_after_a_panic_and_ends_by_itself() {
        let rounds = AtomicU32::new(0);
        run("a test", || async {
            assert!(rounds.fetch_add(1, Ordering::Relaxed) >= 2, "a defect");
        })
        .await;
        assert_eq!(rounds.load(Ordering::Relaxed), 3);
    }
}
