//! Records which schedules the leader has carried out, and derives which are overdue. A schedule is overdue unless the
//! worker has recorded otherwise, so a worker that hangs is noticed too. Times are in seconds of cluster time.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::snapshot_health::OverdueSchedule;
use cairn_proto::protocol::snapshots::Schedule;
use parking_lot::Mutex;

/// A schedule is overdue once its attempts have failed for this long.
const FAILING_S: i64 = 5;
/// A schedule is also overdue once it has been due for this long.
const LATE_S: i64 = 60;

/// The progress of all schedules during one leader's term.
#[derive(Default)]
pub(crate) struct ScheduleProgress(Mutex<State>);

#[derive(Default)]
struct State {
    /// The time at which the worker was started or last read the schedules.
    listed_s: i64,
    directories: BTreeMap<InodeId, Entry>,
}

struct Entry {
    schedule: Schedule,
    /// The interval in which the schedule was last carried out.
    done: Option<i64>,
    /// The time from which on the schedule has to be carried out again.
    due_s: i64,
    obstacle: Option<Obstacle>,
}

/// The reason why the last attempt did not carry out a schedule.
enum Obstacle {
    Searching,
    Failing { first_s: i64, last_s: i64, error: String },
}

/// Returns the number of the schedule's interval that contains a time.
pub(super) fn interval_of(schedule: &Schedule, time_s: i64) -> i64 {
    time_s.div_euclid(length_of(schedule))
}

fn length_of(schedule: &Schedule) -> i64 {
    i64::try_from(schedule.every_s).unwrap_or(i64::MAX)
}

impl ScheduleProgress {
    /// Replaces the list of schedules. A new or changed schedule is due at once.
    pub(super) fn follow(&self, schedules: &BTreeMap<InodeId, Schedule>, now_s: i64) {
        let mut state = self.0.lock();
        state.listed_s = now_s;
        state.directories.retain(|directory, entry| schedules.get(directory) == Some(&entry.schedule));
        for (&directory, &schedule) in schedules {
            state.directories.entry(directory).or_insert(Entry { schedule, done: None, due_s: now_s, obstacle: None });
        }
    }

    /// Returns whether a schedule has not been carried out in the current interval.
    pub(super) fn is_due(&self, directory: InodeId, now_s: i64) -> bool {
        let is_due = |entry: &Entry| entry.done != Some(interval_of(&entry.schedule, now_s));
        self.0.lock().directories.get(&directory).is_some_and(is_due)
    }

    /// Records that an attempt that began at this time has created a snapshot, or has found that none is needed.
    pub(super) fn carried_out(&self, directory: InodeId, begun_s: i64) {
        if let Some(entry) = self.0.lock().directories.get_mut(&directory) {
            let interval = interval_of(&entry.schedule, begun_s);
            entry.due_s = interval.saturating_add(1).saturating_mul(length_of(&entry.schedule));
            (entry.done, entry.obstacle) = (Some(interval), None);
        }
    }

    /// Records that the search for changes needs another step.
    pub(super) fn searching(&self, directory: InodeId) {
        if let Some(entry) = self.0.lock().directories.get_mut(&directory) {
            entry.obstacle = Some(Obstacle::Searching);
        }
    }

    /// Records a failed attempt. Returns whether the previous attempt failed in the same way.
    pub(super) fn failed(&self, directory: InodeId, now_s: i64, error: &str) -> bool {
        let mut state = self.0.lock();
        let Some(entry) = state.directories.get_mut(&directory) else { return false };
        let (first_s, is_repeated) = match &entry.obstacle {
            Some(Obstacle::Failing { first_s, error: previous, .. }) => (now_s.min(*first_s), previous == error),
            Some(Obstacle::Searching) | None => (now_s, false),
        };
        entry.obstacle = Some(Obstacle::Failing { first_s, last_s: now_s, error: error.to_owned() });
        is_repeated
    }

    /// Describes a schedule if it is overdue. The result has no path.
    pub(super) fn overdue(&self, directory: InodeId, schedule: &Schedule, now_s: i64) -> Option<OverdueSchedule> {
        let state = self.0.lock();
        let entry = state.directories.get(&directory).filter(|entry| entry.schedule == *schedule);
        let late_s = now_s.saturating_sub(entry.map_or(state.listed_s, |entry| entry.due_s));
        let cause = match entry.and_then(|entry| entry.obstacle.as_ref()) {
            Some(Obstacle::Failing { first_s, last_s, error }) if last_s - first_s >= FAILING_S => error.as_str(),
            _ if late_s < LATE_S => return None,
            Some(Obstacle::Failing { error, .. }) => error.as_str(),
            Some(Obstacle::Searching) => "the leader is still checking whether the directory has changed",
            None => "the leader has not examined the directory; `cairnctl workers` shows whether its workers run",
        };
        Some(OverdueSchedule { directory, path: None, overdue_s: late_s.max(0) as u64, cause: cause.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: InodeId = InodeId(2);
    const HOURLY: Schedule = Schedule { every_s: 3600, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 };

    fn progress() -> ScheduleProgress {
        let progress = ScheduleProgress::default();
        progress.follow(&BTreeMap::from([(HOME, HOURLY)]), 100);
        progress
    }

    fn overdue(progress: &ScheduleProgress, now_s: i64) -> Option<(u64, String)> {
        progress.overdue(HOME, &HOURLY, now_s).map(|found| (found.overdue_s, found.cause))
    }

    #[test]
    fn a_schedule_that_is_not_examined_is_overdue_after_a_minute() {
        let (unlisted, listed) = (ScheduleProgress::default(), progress());
        unlisted.follow(&BTreeMap::new(), 100);
        for progress in [&unlisted, &listed] {
            assert_eq!(overdue(progress, 159), None);
            assert!(overdue(progress, 160).is_some_and(|(late, cause)| late == 60 && cause.contains("not examined")));
        }
        listed.carried_out(HOME, 170);
        assert_eq!([3599, 3600].map(|now_s| listed.is_due(HOME, now_s)), [false, true]);
        assert_eq!(overdue(&listed, 3659), None);
        listed.searching(HOME);
        assert!(overdue(&listed, 3660).is_some_and(|(late, cause)| late == 60 && cause.contains("still checking")));
    }

    #[test]
    fn only_repeated_failures_make_a_schedule_overdue_early() {
        let progress = progress();
        assert!(!progress.failed(HOME, 100, "busy"));
        assert_eq!(overdue(&progress, 130), None, "one failure may be temporary");
        assert!(progress.failed(HOME, 104, "busy"));
        assert_eq!(overdue(&progress, 104), None);
        assert!(!progress.failed(HOME, 105, "full"));
        assert_eq!(overdue(&progress, 106), Some((6, "full".to_owned())));
        progress.carried_out(HOME, 107);
        progress.failed(HOME, 3600, "full");
        assert_eq!(overdue(&progress, 3601), None);
    }

    #[test]
    fn a_changed_schedule_is_due_at_once() {
        let progress = progress();
        progress.carried_out(HOME, 100);
        for (schedule, is_due) in [(HOURLY, false), (Schedule { keep_last: 2, ..HOURLY }, true)] {
            progress.follow(&BTreeMap::from([(HOME, schedule)]), 200);
            assert_eq!(progress.is_due(HOME, 200), is_due);
        }
    }
}
