//! The time of a cluster in memory: real time, or the paused time of the test's runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_proto::clock::{Clock, SystemClock, Timestamp};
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
    if !is_paused() {
        return Arc::new(SystemClock);
    }
    let (wall, monotonic) = (SystemClock.wall(), SystemClock.monotonic());
    Arc::new(PausedClock { begun: Instant::now(), wall, monotonic, readings: AtomicU64::new(0) })
}

struct PausedClock {
    begun: Instant,
    wall: Timestamp,
    monotonic: Duration,
    /// Each reading of the wall clock adds a nanosecond, so that later events have later timestamps.
    readings: AtomicU64,
}

impl Clock for PausedClock {
    fn wall(&self) -> Timestamp {
        self.wall.plus(self.begun.elapsed() + Duration::from_nanos(self.readings.fetch_add(1, Ordering::Relaxed)))
    }

    fn monotonic(&self) -> Duration {
        self.monotonic + self.begun.elapsed()
    }
}
