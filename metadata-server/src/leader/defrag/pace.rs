//! Slows defragmentation down while applications write a lot. Merging small extents costs about twice as much
//! processor time as writing the same bytes, and is not urgent while the disks have space.

use std::time::Duration;

/// Applications are busy while they commit more than this many bytes per second for each disk.
const BUSY_BYTES_PER_SECOND: u64 = 2 << 20;
/// The shortest period over which that rate is measured. A client commits at least once a second.
const PERIOD: Duration = Duration::from_secs(2);
/// While applications are busy, the pause after a step is this many times as long as the step.
const PAUSE_FACTOR: u32 = 15;
/// The longest such pause.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Decides when the worker yields to applications.
#[derive(Default)]
pub(super) struct DefragPace {
    /// The start of the current period, and the bytes that had been committed by then.
    period: Option<(Duration, u64)>,
    /// The bytes per second in the previous period.
    rate: u64,
    paused_until: Duration,
}

impl DefragPace {
    /// Records the total that applications have committed so far.
    pub(super) fn measure(&mut self, committed: u64, now: Duration) {
        let (begun, before) = *self.period.get_or_insert((now, committed));
        if now >= begun + PERIOD {
            self.rate = (committed.wrapping_sub(before) as f64 / (now - begun).as_secs_f64()) as u64;
            self.period = Some((now, committed));
        }
    }

    /// Records a step that has written blocks.
    pub(super) fn stepped(&mut self, took: Duration, now: Duration) {
        self.paused_until = now + MAX_PAUSE.min(took * PAUSE_FACTOR);
    }

    /// Returns whether the next step must wait. `disks` returns the number of disks, or `None` if space is needed soon.
    pub(super) fn yields(&self, disks: impl FnOnce() -> Option<usize>, now: Duration) -> bool {
        now < self.paused_until && disks().is_some_and(|disks| self.rate > BUSY_BYTES_PER_SECOND * disks as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 4 * BUSY_BYTES_PER_SECOND;

    /// Returns in how many of 160 seconds a step may start, if each step takes `step_s`.
    fn steps(step_s: u64, disks: Option<usize>, committed: fn(u64) -> u64) -> usize {
        let mut pace = DefragPace::default();
        pace.measure(0, Duration::ZERO);
        let steps = (2..162).filter(|second| {
            let (now, took) = (Duration::from_secs(*second), Duration::from_secs(step_s));
            pace.measure(committed(*second), now);
            let starts = !pace.yields(|| disks, now);
            if starts {
                pace.stepped(took, now + took);
            }
            starts
        });
        steps.count()
    }

    #[test]
    fn the_worker_yields_to_busy_writers_but_never_stops() {
        let busy = |second| second * (LIMIT + 1);
        assert_eq!(steps(1, Some(4), |second| second * LIMIT), 160);
        assert_eq!(steps(1, Some(4), busy), 10);
        assert_eq!(steps(10, Some(4), busy), 4, "the pause is limited");
        assert_eq!(steps(1, Some(5), busy), 160, "a larger cluster is not busy");
        assert_eq!(steps(1, None, busy), 160, "space is needed");
        assert_eq!(steps(1, Some(4), |second| second.min(4) * (LIMIT + 1)), 157, "the pause ends with the writes");
    }
}
