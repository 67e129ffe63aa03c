//! Derives the age of a queue's oldest item from samples of two counters, so that the queue itself reads no clock.

use std::collections::VecDeque;
use std::time::Duration;

/// If there are more samples than this, every second one is dropped.
const MOST_SAMPLES: usize = 1024;

/// The samples that include an item which is still waiting: the number of items that had arrived, and the time.
#[derive(Default)]
pub(super) struct Age(VecDeque<(u64, Duration)>);

impl Age {
    /// Takes the numbers of items that have arrived and that are done. Returns for how many milliseconds the oldest
    /// item that is not done has at least waited.
    pub(super) fn sample(&mut self, now: Duration, (arrived, done): (u64, u64)) -> u64 {
        if self.0.back().is_none_or(|(last, _)| *last < arrived) {
            self.0.push_back((arrived, now));
        }
        while self.0.front().is_some_and(|(first, _)| *first <= done) {
            self.0.pop_front();
        }
        if self.0.len() > MOST_SAMPLES {
            self.0 = self.0.iter().copied().step_by(2).collect();
        }
        self.0.front().map_or(0, |(_, since)| (now - *since).as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ages in seconds, with one sample per second.
    fn ages(age: &mut Age, samples: impl IntoIterator<Item = (u64, u64)>) -> Vec<u64> {
        (0..).zip(samples).map(|(second, counts)| age.sample(Duration::from_secs(second), counts) / 1000).collect()
    }

    #[test]
    fn the_age_is_that_of_the_oldest_item_and_not_the_length_of_the_queue() {
        assert_eq!(ages(&mut Age::default(), [(0, 0), (1, 0), (1, 0), (1, 0), (1, 1)]), [0, 0, 1, 2, 0]);
        assert_eq!(ages(&mut Age::default(), [(900, 0), (1800, 900), (2700, 1800)]), [0; 3], "busy, but never late");
        assert_eq!(ages(&mut Age::default(), [(2, 0), (4, 1), (6, 2), (8, 3)]), [0, 1, 1, 2], "it cannot keep up");
    }

    #[test]
    fn a_long_stall_keeps_its_beginning_in_bounded_memory() {
        let mut age = Age::default();
        assert_eq!(ages(&mut age, (1..=10_000).map(|arrived| (arrived, 0))).last(), Some(&9999));
        assert!(age.0.len() <= MOST_SAMPLES);
    }
}
