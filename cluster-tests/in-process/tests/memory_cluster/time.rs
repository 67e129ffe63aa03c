//! The time of a cluster in memory: real time, or the paused time of the test's runtime.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster_tests::harness::Seed;
use cairn_meta::service::in_memory::PausedClock;
use cairn_proto::clock::{Clock, SystemClock};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::Instant;

/// Returns whether the time of the current runtime is paused.
pub(super) fn is_paused() -> bool {
    let before = Instant::now();
    std::thread::sleep(Duration::from_micros(1));
    Instant::now() == before
}

/// Returns the limit in paused time. In real time, it returns one that a slow machine does not reach.
pub(super) fn limit(in_paused_time: Duration) -> Duration {
    if is_paused() { in_paused_time } else { Duration::from_secs(30) }
}

/// Returns a clock that follows the time of the current runtime.
pub(super) fn clock() -> Arc<dyn Clock> {
    if is_paused() { Arc::new(PausedClock::default()) } else { Arc::new(SystemClock) }
}

/// Returns a delay below `limit_ms`, which follows from the seed.
pub fn random_delay(limit_ms: u32) -> Duration {
    thread_local!(static RNG: RefCell<StdRng> = RefCell::new(Seed::new("delays").rng(0)));
    Duration::from_micros(RNG.with_borrow_mut(Rng::next_u64) % (u64::from(limit_ms) * 1000))
}
