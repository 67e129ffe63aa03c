//! Limits the work that is proposed but not yet applied. Nothing can overtake an entry of the log, and reads wait for
//! the committed entries, so a backlog must stay in the queue of proposals.

use std::collections::VecDeque;
use std::time::Duration;

/// The work that may be in flight if a commit takes no time.
const WORK_IN_FLIGHT: Duration = Duration::from_millis(50);
/// This many entries may be in flight whatever their work, so that one is replicated while another is applied.
const MIN_ENTRIES: usize = 2;
/// The maximum number of entries in flight. A higher limit would put fewer commands into each entry. A lower limit would
/// leave the disk idle while an entry is being replicated.
const MAX_ENTRIES: usize = 4;
/// The number of recent commits whose shortest duration counts. Longer ones reflect load rather than distance.
const COMMIT_SAMPLES: usize = 8;

#[derive(Default)]
pub(super) struct Window {
    entries: usize,
    work: Duration,
    commits: VecDeque<Duration>,
}

impl Window {
    /// Returns the work at which the next entry is full, or zero if it must wait.
    pub(super) fn room(&self) -> Duration {
        // The state machine needs work for as long as an entry waits for the previous sync and then for its own.
        let limit = WORK_IN_FLIGHT + 2 * self.commits.iter().min().copied().unwrap_or_default();
        let room = limit.saturating_sub(self.work).min(limit / 2);
        match self.entries {
            ..MIN_ENTRIES => room.max(WORK_IN_FLIGHT / 2),
            MIN_ENTRIES..MAX_ENTRIES => room,
            _ => Duration::ZERO,
        }
    }

    pub(super) fn begin(&mut self, work: Duration) {
        self.entries += 1;
        self.work += work;
    }

    /// Removes an entry. `commit` is the time until a majority had stored it.
    pub(super) fn end(&mut self, work: Duration, commit: Option<Duration>) {
        self.entries -= 1;
        self.work -= work;
        self.commits.extend(commit);
        if self.commits.len() > COMMIT_SAMPLES {
            self.commits.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of entries that may be in flight after these commits.
    fn entries(work_ms: u64, commits_ms: &[u64]) -> usize {
        let (mut window, work) = (Window::default(), Duration::from_millis(work_ms));
        for commit in commits_ms {
            window.begin(work);
            window.end(work, Some(Duration::from_millis(*commit)));
        }
        while !window.room().is_zero() {
            window.begin(work);
        }
        window.entries
    }

    #[test]
    fn two_to_four_entries_are_in_flight_depending_on_their_work() {
        assert_eq!([1, 24, 25, 1000].map(|work_ms| entries(work_ms, &[])), [4, 3, 2, 2]);
    }

    #[test]
    fn more_work_is_in_flight_only_if_all_recent_commits_were_slow() {
        let commits_ms = [vec![0], vec![100; COMMIT_SAMPLES]].concat();
        assert_eq!([entries(60, &commits_ms[..COMMIT_SAMPLES]), entries(60, &commits_ms)], [2, 4]);
    }
}
