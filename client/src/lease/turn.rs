//! Decides how long a client keeps a file's exclusive lease while another writer waits for it.
//! A turn helps only if the applications keep writing or locking, so it ends when they pause. No guarantee
//! depends on these decisions, because they only delay the handling of a recall.

use std::time::Duration;

use super::large_writes::LargeWrites;

/// A pause of this length ends a turn. It is about the time that an unbuffered write takes.
const PAUSE: Duration = Duration::from_millis(3);
/// The time for which the owners of locks may pause, or continue after the end of the turn. The client then reports its
/// local locks to the cluster.
const UNLOCK_WITHIN: Duration = Duration::from_millis(60);

/// The locks that applications on this client hold or request on a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileLocking {
    /// There are none.
    Nothing,
    /// The cluster grants them, so they do not depend on the lease.
    InCluster,
    /// This client grants them.
    Local,
}

/// The use that applications make of one file's exclusive lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Turn {
    /// The number of writes and lock requests in progress.
    calls: u32,
    /// The time at which the last of them has ended.
    last_call: Option<Duration>,
    /// Whether an fsync has followed that call.
    is_synced: bool,
    has_written: bool,
    large_writes: LargeWrites,
    /// The number of fsyncs that have had data to store, in the previous turn and since.
    syncs: (u8, u8),
    /// Whether the latest recall of the exclusive lease allowed this client to finish its turn.
    is_recalled_in_turn: bool,
}

impl Turn {
    /// Records that a write or a lock request begins to wait.
    pub fn begin_call(&mut self) {
        self.calls += 1;
    }

    /// Reverses [`Self::begin_call`].
    pub fn end_call(&mut self, now: Duration) {
        (self.calls, self.last_call, self.is_synced) = (self.calls - 1, Some(now), false);
    }

    /// Records a completed write.
    pub fn wrote(&mut self, now: Duration) {
        (self.has_written, self.last_call, self.is_synced) = (true, Some(now), false);
    }

    /// Returns the record of the large writes.
    pub fn large_writes(&mut self) -> &mut LargeWrites {
        &mut self.large_writes
    }

    /// Records an fsync. An application that syncs its writes gains nothing from buffering, so this counts as a pause.
    pub fn synced(&mut self) {
        self.is_synced = true;
    }

    /// Records an fsync that has data to store. Returns whether it is likely to be the only one of this turn.
    pub fn count_sync(&mut self) -> bool {
        self.syncs.1 = self.syncs.1.saturating_add(1);
        self.syncs == (1, 1)
    }

    /// Returns whether applications on this client have written to the file.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Records a recall of the exclusive lease. If `in_turn` is false, the recall also ends any turn that is in
    /// progress.
    pub fn recalled(&mut self, in_turn: bool) {
        self.is_recalled_in_turn = in_turn;
        self.large_writes.recalled(in_turn);
    }

    /// Returns whether a write that has waited for a release requests the lease. Normally it leaves the file to the other
    /// client. A request for the next turn is harmless, because the leader serves the other client first.
    pub fn wants_next(&self) -> bool {
        self.is_recalled_in_turn
    }

    /// Returns whether all applications continue in a turn that lasts until `end`.
    pub fn continues(&self, end: Duration, now: Duration, locking: FileLocking) -> bool {
        now < end && self.is_used(now, locking)
    }

    /// Returns whether the owners of locks continue after the turn is over.
    pub fn waits_for_unlock(&self, end: Duration, now: Duration, locking: FileLocking) -> bool {
        now < end + UNLOCK_WITHIN && locking != FileLocking::Nothing && self.is_used(now, locking)
    }

    fn is_used(&self, now: Duration, locking: FileLocking) -> bool {
        self.is_recalled_in_turn && self.is_busy(now, locking)
    }

    /// Returns whether the applications are writing or locking without a pause.
    pub(super) fn is_busy(&self, now: Duration, locking: FileLocking) -> bool {
        let longest_pause = match locking {
            FileLocking::Local => UNLOCK_WITHIN,
            _ if self.is_synced => Duration::ZERO,
            _ => PAUSE,
        };
        self.calls > 0 || self.last_call.is_some_and(|at| now < at + longest_pause)
    }

    /// Records that the recalls which have ended the turn are complete.
    pub(super) fn begin_next(&mut self) {
        self.syncs = (self.syncs.1, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::FileLocking::{InCluster, Local, Nothing};
    use super::*;

    const START: Duration = Duration::ZERO;
    const END: Duration = Duration::from_millis(80);
    const TICK: Duration = Duration::from_micros(1);

    fn recalled() -> Turn {
        let mut turn = Turn::default();
        turn.recalled(true);
        turn
    }

    #[test]
    fn a_pause_ends_a_turn_and_may_be_longer_under_a_local_lock() {
        let mut turn = recalled();
        assert!(!turn.continues(END, START, Nothing), "an idle holder releases the lease at once");
        turn.wrote(START);
        for (locking, pause) in [(Nothing, PAUSE), (InCluster, PAUSE), (Local, UNLOCK_WITHIN)] {
            assert!(turn.continues(END, pause - TICK, locking) && !turn.continues(END, pause, locking));
        }
    }

    #[test]
    fn an_fsync_ends_a_turn_unless_a_lock_is_local() {
        let mut turn = recalled();
        turn.wrote(START);
        turn.synced();
        assert!(!turn.continues(END, START, InCluster) && turn.continues(END, PAUSE, Local));
        turn.wrote(START);
        assert!(turn.continues(END, START, Nothing));
    }

    #[test]
    fn a_single_fsync_is_expected_only_after_a_turn_with_one() {
        let mut turn = recalled();
        for expected in [&[false][..], &[true], &[true, false], &[false], &[], &[false; 300], &[false]] {
            assert_eq!(Vec::from_iter(expected.iter().map(|_| turn.count_sync())), expected);
            turn.begin_next();
        }
    }

    #[test]
    fn only_the_owners_of_locks_continue_after_a_whole_turn() {
        let mut turn = recalled();
        turn.begin_call();
        assert!(turn.continues(END, END - TICK, Local) && !turn.continues(END, END, Local));
        assert!(!turn.waits_for_unlock(END, END, Nothing) && turn.waits_for_unlock(END, END, InCluster));
        assert!(turn.waits_for_unlock(END, END + UNLOCK_WITHIN - TICK, Local));
        assert!(!turn.waits_for_unlock(END, END + UNLOCK_WITHIN, Local));
        turn.end_call(END);
        assert!(!turn.waits_for_unlock(END, END + PAUSE, InCluster));
    }

    #[test]
    fn any_other_recall_ends_a_turn_at_once() {
        let mut turn = recalled();
        turn.begin_call();
        assert!(turn.wants_next());
        turn.recalled(false);
        assert!(!turn.continues(END, START, Local) && !turn.waits_for_unlock(END, START, Local));
        assert!(!turn.wants_next());
    }
}
