//! Limits the rate at which waiting processes learn of a new access list. Without the limit, each machine that joins
//! would cause thousands of responses at once. A process that waits for its turn receives later changes in the same
//! response.

use std::time::Duration;

use parking_lot::Mutex;

/// The time between two responses.
const INTERVAL: Duration = Duration::from_micros(500);
/// The number of responses that are sent without a delay after a quiet period.
const BURST: u32 = 100;

/// The time at which all turns so far are over, on the leader's clock.
#[derive(Default)]
pub(crate) struct UpdateQueue(Mutex<Duration>);

impl UpdateQueue {
    /// Takes the next turn, and returns the time until it begins.
    pub(crate) fn take_turn(&self, now: Duration) -> Duration {
        let mut end = self.0.lock();
        *end = now.max(*end) + INTERVAL;
        end.saturating_sub(now + INTERVAL * BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_responses_beyond_a_burst_wait() {
        let queue = UpdateQueue::default();
        for now in [1, 2].map(Duration::from_secs) {
            assert!((0..BURST).all(|_| queue.take_turn(now).is_zero()));
            assert_eq!([queue.take_turn(now), queue.take_turn(now)], [INTERVAL, 2 * INTERVAL]);
        }
    }
}
