//! Notices that one kind of work on a disk has stopped making progress.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Work counts as stalled after this long without progress. By then, a client has given up a read.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The number of calls that must hang, if that many can run. A single call may have met a bad sector.
const HANGING_CALLS: usize = 4;
/// The speed of a disk that is slow but works.
const SLOW_BYTES_PER_SECOND: usize = 8 << 20;

/// The calls of one kind that are running.
pub(crate) struct Activity {
    threshold: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: usize,
    /// Since this time, at least `threshold` calls have been running and none has ended.
    since: Option<Instant>,
}

/// Counts a call until it is dropped.
pub(super) struct Call<'a>(&'a Activity);

impl Activity {
    pub(super) fn new(threads: usize) -> Self {
        Self { threshold: threads.min(HANGING_CALLS), state: Mutex::default() }
    }

    pub(super) fn begin(&self) -> Call<'_> {
        self.begin_with(0)
    }

    /// Counts a call that transfers `bytes`. The time that a slow disk needs for them counts as progress.
    pub(super) fn begin_with(&self, bytes: usize) -> Call<'_> {
        let mut state = self.state.lock();
        state.running += 1;
        if state.running == self.threshold {
            state.since = Some(Instant::now() + Duration::from_secs((bytes / SLOW_BYTES_PER_SECOND) as u64));
        }
        Call(self)
    }

    pub(super) fn without_progress(&self) -> Duration {
        self.state.lock().since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.without_progress() >= STALLED_AFTER
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.running -= 1;
        state.since = (state.running >= self.0.threshold).then(Instant::now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_commit_gets_more_time() {
        let activity = Activity::new(1);
        for (bytes, seconds) in [(SLOW_BYTES_PER_SECOND - 1, 0), (64 << 20, 8)] {
            let (before, _call) = (Instant::now(), activity.begin_with(bytes));
            let begun = activity.state.lock().since.unwrap() - Duration::from_secs(seconds);
            assert!((before..=Instant::now()).contains(&begun));
        }
    }

    #[test]
    fn work_stalls_only_while_enough_calls_hang_and_none_ends() {
        let activity = Activity::new(100);
        let since = || activity.state.lock().since;
        let mut calls = Vec::from_iter((1..HANGING_CALLS).map(|_| activity.begin()));
        assert!(since().is_none() && !activity.is_stalled());
        calls.push(activity.begin());
        let begun = since().unwrap();
        activity.state.lock().since = Some(begun - STALLED_AFTER);
        calls.push(activity.begin());
        assert!(activity.is_stalled(), "a new call is no progress");
        calls.pop();
        assert!(since() >= Some(begun));
        calls.pop();
        assert!(since().is_none());
    }
}
