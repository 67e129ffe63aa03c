//! Timeouts that count only the time in which this process runs. A process that was stopped, frozen or starved has given
//! the servers no chance to respond, so its calls must not fail when it continues. The monotonic clock already leaves out
//! the sleep of a machine. Leases must not use this module, because they run out for other processes too.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The interval at which the process shows that it runs.
const TICK: Duration = Duration::from_millis(250);
/// A shorter gap between two signs of life is not a pause.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);

/// `None` unless [`watch`] runs.
static PAUSES: Mutex<Option<Pauses>> = Mutex::new(None);

struct Pauses {
    last_seen: Instant,
    total: Duration,
}

impl Pauses {
    /// Records that the process runs, and returns the total of its pauses. A timeout may be the first to notice a pause.
    fn total_at(&mut self, now: Instant) -> Duration {
        let gap = now - std::mem::replace(&mut self.last_seen, now);
        if gap >= SHORTEST_PAUSE {
            self.total += gap - TICK;
        }
        self.total
    }
}

fn total() -> Duration {
    PAUSES.lock().as_mut().map_or(Duration::ZERO, |pauses| pauses.total_at(Instant::now()))
}

/// Notices the pauses of this process, and never returns. Without this task, all time counts.
pub async fn watch() {
    PAUSES.lock().get_or_insert(Pauses { last_seen: Instant::now(), total: Duration::ZERO });
    loop {
        tokio::time::sleep(TICK).await;
        total();
    }
}

/// Measures time without the pauses of this process.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    begun: Instant,
    earlier_pauses: Duration,
}

impl Stopwatch {
    /// Starts to measure.
    pub fn start() -> Self {
        Self { earlier_pauses: total(), begun: Instant::now() }
    }

    /// Returns for how long the process has paused since the start.
    pub fn paused(&self) -> Duration {
        total() - self.earlier_pauses
    }

    /// Returns for how long the process has run since the start.
    pub fn elapsed(&self) -> Duration {
        self.begun.elapsed().saturating_sub(self.paused())
    }
}

/// Waits for `work`. Returns `None` once the process has run for `limit`.
pub async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let (stopwatch, mut work) = (Stopwatch::start(), pin!(work));
    loop {
        let result = tokio::time::timeout(limit.saturating_sub(stopwatch.elapsed()), &mut work).await.ok();
        if result.is_some() || stopwatch.elapsed() >= limit {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_gap_is_a_pause_and_it_counts_once() {
        let mut pauses = Pauses { last_seen: Instant::now(), total: Duration::ZERO };
        let mut after = |millis| pauses.total_at(pauses.last_seen + Duration::from_millis(millis)).as_millis();
        assert_eq!([250, 999, 999, 1000, 0, 31_000, 250].map(&mut after), [0, 0, 0, 750, 750, 31_500, 31_500]);
    }
}
