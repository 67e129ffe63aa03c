//! Remembers the conflicts over directories. They decide when the client requests a delegation again, and whether
//! another client seems to be walking through a tree. No guarantee depends on these decisions.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use cairn_proto::ids::InodeId;

use crate::lease::{DelegatedInodes, Payback};

/// Another client is walking through a tree if it recalls this many delegations for the first time within
/// [`WALK_TIME`]. A single path has fewer directories, and a slower walk spends little of its time on recalls.
const WALK_RECALLS: usize = 8;
const WALK_TIME: Duration = Duration::from_secs(1);
/// Records are not removed until there are at least this many.
const SWEEP_MIN: usize = 1024;

/// The directories that this client has changed, and what their delegations have been worth.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    directories: HashMap<InodeId, Record>,
    /// The number of records that the last sweep kept.
    swept: usize,
    /// The times of the latest first recalls of a directory, oldest first.
    first_recalls: VecDeque<Duration>,
}

#[derive(Debug, Default)]
struct Record {
    payback: Payback,
    was_recalled: bool,
    /// Whether a recalled delegation is being released.
    is_ending: bool,
}

impl Conflicts {
    /// Records a change that the client has made under a directory's delegation.
    pub(super) fn served(&mut self, directory: InodeId) {
        self.directories.entry(directory).or_default().payback.served();
    }

    /// Records a change of a directory that needs the leader. If leases may be requested now, returns how long the
    /// request should wait for the end of another client's look.
    pub(super) fn unleased_change(&mut self, directory: InodeId, now: Duration) -> Option<Duration> {
        let record = self.directories.entry(directory).or_default();
        record.payback.unleased_call();
        (!record.is_ending && record.payback.may_ask(now)).then(|| record.payback.rest_of_look(now))
    }

    /// Records a refused request or another client's change. The latter would have ended a delegation.
    pub(super) fn refused(&mut self, directory: InodeId, now: Duration) {
        if let Some(record) = self.directories.get_mut(&directory).filter(|record| !record.is_ending) {
            record.payback.refused(now);
        }
    }

    /// Records the recall of a delegation. Returns whether it seems to be part of a walk. Repeated looks at the same
    /// directories are not.
    pub(super) fn recalled(&mut self, directory: InodeId, now: Duration) -> bool {
        let record = self.directories.entry(directory).or_default();
        record.is_ending = true;
        if std::mem::replace(&mut record.was_recalled, true) {
            return false;
        }
        if self.first_recalls.len() == WALK_RECALLS {
            self.first_recalls.pop_front();
        }
        self.first_recalls.push_back(now);
        self.first_recalls.len() == WALK_RECALLS && now < self.first_recalls[0] + WALK_TIME
    }

    /// Records that the release of an exclusive lease has ended.
    pub(super) fn released(&mut self, inode: InodeId, now: Duration) {
        if let Some(record) = self.directories.get_mut(&inode).filter(|record| record.is_ending) {
            record.is_ending = false;
            record.payback.recalled(now);
        }
    }

    /// Returns whether another client has used a directory recently.
    pub(super) fn is_recent(&self, directory: InodeId, now: Duration) -> bool {
        self.directories.get(&directory).is_some_and(|record| !record.payback.is_quiet(now))
    }

    /// Removes the records of quiet directories that are not delegated, if there are many records.
    pub(super) fn sweep(&mut self, held: &DelegatedInodes, now: Duration) {
        if self.directories.len() >= SWEEP_MIN.max(2 * self.swept) {
            self.directories.retain(|inode, it| it.is_ending || !it.payback.is_quiet(now) || held.holds(*inode));
            self.swept = self.directories.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(10);
    const DIRECTORY: InodeId = InodeId(7);

    #[test]
    fn a_walk_recalls_many_directories_in_a_short_time() {
        let is_walk = |inodes: fn(u64) -> u64, gap: Duration| {
            let mut conflicts = Conflicts::default();
            Vec::from_iter((0..9).map(|step| conflicts.recalled(InodeId(inodes(step)), NOW + gap * step as u32)))
        };
        assert_eq!(is_walk(|step| step, WALK_TIME / 8)[6..], [false, true, true]);
        assert_eq!(is_walk(|step| step, WALK_TIME / 6), [false; 9]);
        assert_eq!(is_walk(|step| step % 7, Duration::ZERO), [false; 9]);
    }

    #[test]
    fn a_request_waits_for_the_release_and_then_for_the_look() {
        let mut conflicts = Conflicts::default();
        (0..100).for_each(|_| conflicts.served(DIRECTORY));
        conflicts.recalled(DIRECTORY, NOW);
        conflicts.refused(DIRECTORY, NOW);
        assert_eq!(conflicts.unleased_change(DIRECTORY, NOW), None);
        conflicts.released(DIRECTORY, NOW);
        assert!(conflicts.unleased_change(DIRECTORY, NOW).is_some_and(|pause| !pause.is_zero()));
        conflicts.refused(DIRECTORY, NOW);
        assert_eq!(conflicts.unleased_change(DIRECTORY, NOW), None);
    }

    #[test]
    fn a_sweep_keeps_delegations_and_recent_conflicts() {
        let (mut conflicts, mut held) = (Conflicts::default(), DelegatedInodes::default());
        held.take(InodeId(1), None);
        (1..SWEEP_MIN as u64).for_each(|inode| conflicts.served(InodeId(inode)));
        conflicts.refused(DIRECTORY, NOW);
        conflicts.sweep(&held, NOW);
        assert_eq!(conflicts.directories.len(), SWEEP_MIN - 1);
        conflicts.served(InodeId(0));
        conflicts.sweep(&held, NOW);
        assert_eq!(conflicts.directories.len(), 2);
    }
}
