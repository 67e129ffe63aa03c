//! Decides when the FUSE threads may yield to all other threads.

use std::time::{Duration, Instant};

use cairn_runtime::backoff::Backoff;

/// How long the FUSE threads stop yielding after they have been starved of CPU time for the first time.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum time for which the FUSE threads stop yielding. It is reached after repeated starvation.
const MAX_BACKOFF: Duration = Duration::from_secs(64);
/// The number of intervals without starvation after which the backoff is reset.
const ENOUGH: u32 = 25;

/// Decides when the FUSE threads may try to yield again. A thread that yields (`SCHED_IDLE`) runs only on a CPU that no
/// other thread needs. Such a thread runs immediately if the machine has idle CPUs, but may get no CPU time otherwise.
/// The client therefore tries yielding, and waits exponentially longer after each attempt in which the threads got no
/// CPU time. A failed attempt delays requests for at most one check interval.
#[derive(Debug)]
pub(super) struct Yielding {
    /// The earliest time at which the threads may yield again.
    due: Option<Instant>,
    pauses: Backoff,
    well: u32,
}

impl Default for Yielding {
    fn default() -> Self {
        Self { due: None, pauses: Backoff::new(FIRST_BACKOFF, MAX_BACKOFF), well: 0 }
    }
}

impl Yielding {
    /// Returns whether the threads may yield now.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.due.is_none_or(|due| due <= now)
    }

    /// Records that requests were served during an interval in which the threads yielded.
    pub(super) fn record_success(&mut self) {
        self.well += 1;
        if self.well >= ENOUGH {
            *self = Self::default();
        }
    }

    /// Stops the threads from yielding until `until`. It is called when only a few requests were served in an interval
    /// and the reason is unknown. This does not increase the backoff.
    pub(super) fn rest(&mut self, until: Instant) {
        (self.due, self.well) = (Some(until), 0);
    }

    /// Records that the threads got no CPU time while they yielded.
    pub(super) fn starved(&mut self, now: Instant) {
        (self.due, self.well) = (Some(now + self.pauses.next_delay()), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_often_it_goes_wrong_the_less_often_it_is_tried() {
        let (mut yielding, begun) = (Yielding::default(), Instant::now());
        let (mut now, mut trials) = (begun, 0);
        while now < begun + Duration::from_secs(600) {
            if yielding.is_due(now) {
                trials += 1;
                yielding.starved(now);
            }
            now += Duration::from_millis(4);
        }
        assert_eq!(trials, 6 + 1 + (600 - 63) / 64);
    }

    #[test]
    fn what_went_wrong_is_forgotten_when_it_goes_well_for_a_while() {
        let (mut yielding, now) = (Yielding::default(), Instant::now());
        yielding.starved(now);
        yielding.starved(now);
        assert!(!yielding.is_due(now + FIRST_BACKOFF));
        assert!(yielding.is_due(now + FIRST_BACKOFF * 2));
        (1..ENOUGH).for_each(|_| yielding.record_success());
        yielding.starved(now);
        assert!(!yielding.is_due(now + FIRST_BACKOFF * 3), "not for long enough");
        (0..ENOUGH).for_each(|_| yielding.record_success());
        yielding.starved(now);
        assert!(yielding.is_due(now + FIRST_BACKOFF));
    }

    #[test]
    fn a_rest_is_as_long_as_it_is_and_counts_for_nothing() {
        let (mut yielding, now) = (Yielding::default(), Instant::now());
        yielding.starved(now);
        yielding.rest(now + FIRST_BACKOFF / 2);
        assert!(!yielding.is_due(now) && yielding.is_due(now + FIRST_BACKOFF / 2));
        yielding.starved(now);
        assert!(!yielding.is_due(now + FIRST_BACKOFF), "the second time");
    }
}
