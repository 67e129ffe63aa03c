//! Pauses the scrub of a busy disk that it has just read completely. A disk with little data would otherwise be read
//! over and over, and small records take much processor time.

use std::time::{Duration, Instant};

/// A busy disk is not scrubbed for this long after a pass.
const REST: Duration = Duration::from_secs(600);
/// A disk counts as busy for this long after it has served a request.
const LINGER: Duration = Duration::from_secs(5);

/// Decides when the scrub yields to requests.
#[derive(Default)]
pub(super) struct ScrubPace {
    passed: Option<Instant>,
    served: Option<Instant>,
}

impl ScrubPace {
    /// Records the end of a pass over the disk.
    pub(super) fn passed(&mut self, now: Instant) {
        self.passed = Some(now);
    }

    /// Returns whether the scrub pauses. The disk has served `bytes` since the previous call.
    pub(super) fn yields(&mut self, bytes: u64, now: Instant) -> bool {
        if bytes > 0 {
            self.served = Some(now);
        }
        self.passed.is_some_and(|at| now < at + REST) && self.served.is_some_and(|at| now < at + LINGER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scrub_yields_only_on_a_busy_disk_and_soon_after_a_pass() {
        let (mut pace, start, second) = (ScrubPace::default(), Instant::now(), Duration::from_secs(1));
        assert!(!pace.yields(1, start));
        pace.passed(start);
        let steps = [(0, LINGER - second), (0, LINGER), (1, REST - second), (1, REST)];
        assert_eq!(steps.map(|(bytes, after)| pace.yields(bytes, start + after)), [true, false, true, false]);
    }
}
