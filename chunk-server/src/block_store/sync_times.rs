//! Tracks the average duration of a disk's recent syncs, so that the disk can be compared with other disks.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The length of one measurement period. The average covers the current period and the previous one.
const PERIOD: Duration = Duration::from_secs(10);
/// The minimum number of syncs for a meaningful average.
const ENOUGH: u32 = 3;

/// The number and total duration of the syncs in the previous and the current period.
#[derive(Debug, Default)]
pub(super) struct SyncTimes(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    begun: Option<Instant>,
    last: (u32, Duration),
    this: (u32, Duration),
}

impl Periods {
    fn advance(&mut self, now: Instant) {
        let passed = self.begun.map_or(2 * PERIOD, |begun| now.saturating_duration_since(begun));
        if passed >= PERIOD {
            self.last = if passed < 2 * PERIOD { self.this } else { Default::default() };
            (self.this, self.begun) = (Default::default(), Some(now));
        }
    }
}

impl SyncTimes {
    /// Records a sync that ended at `now`.
    pub(super) fn add(&self, now: Instant, took: Duration) {
        let mut periods = self.0.lock();
        periods.advance(now);
        let (count, sum) = &mut periods.this;
        (*count, *sum) = (*count + 1, *sum + took);
    }

    /// Returns the average duration of recent syncs, or `None` if there were too few syncs.
    pub(super) fn average(&self, now: Instant) -> Option<Duration> {
        let mut periods = self.0.lock();
        periods.advance(now);
        let count = periods.last.0 + periods.this.0;
        (count >= ENOUGH).then(|| (periods.last.1 + periods.this.1) / count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_moments_count() {
        let (times, begun, took) = (SyncTimes::default(), Instant::now(), Duration::from_millis(30));
        times.add(begun, took);
        times.add(begun, took);
        assert_eq!(times.average(begun), None, "too few");
        times.add(begun, took);
        assert_eq!(times.average(begun + PERIOD), Some(took));
        (0..3).for_each(|_| times.add(begun + PERIOD, took * 3));
        assert_eq!(times.average(begun + PERIOD), Some(took * 2));
        assert_eq!(times.average(begun + PERIOD * 2), Some(took * 3));
        assert_eq!(times.average(begun + PERIOD * 4), None, "long ago");
    }
}
