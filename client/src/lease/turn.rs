//! Decides how long a client keeps a file's exclusive lease while another writer waits for it. A turn helps only if the
//! applications keep writing or locking, so it ends when they pause. No guarantee depends on these decisions, because
//! they only delay the handling of a recall.

use std::time::Duration;

use cairn_proto::limits::TURN;

/// A pause of this length ends a turn. It is about the time that an unbuffered write takes.
const PAUSE: Duration = Duration::from_millis(3);
/// The longest time for which the owners of locks delay a recall. The client then reports their locks to the cluster.
const LONGEST_TURN: Duration = Duration::from_millis(100);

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
#[derive(Clone, Copy, Debug, Default)]
pub struct Turn {
    /// The number of writes and lock requests in progress.
    calls: u32,
    /// The time at which the last of them has ended.
    last_call: Option<Duration>,
    has_written: bool,
    /// Whether the latest recall of the exclusive lease allowed this client to finish its turn.
    is_recalled_in_turn: bool,
    /// The number of unfinished recalls that have ended a turn.
    endings: u32,
}

impl Turn {
    /// Records that a write or a lock request begins to wait.
    pub fn begin_call(&mut self) {
        self.calls += 1;
    }

    /// Reverses [`Self::begin_call`].
    pub fn end_call(&mut self, now: Duration) {
        (self.calls, self.last_call) = (self.calls - 1, Some(now));
    }

    /// Records a completed write.
    pub fn wrote(&mut self, now: Duration) {
        (self.has_written, self.last_call) = (true, Some(now));
    }

    /// Records an fsync. An application that syncs its writes gains nothing from buffering, so this counts as a pause.
    pub fn synced(&mut self) {
        self.last_call = None;
    }

    /// Returns whether applications on this client have written to the file.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Records a recall of the exclusive lease. If `in_turn` is false, the recall also ends any turn that is in
    /// progress.
    pub fn recalled(&mut self, in_turn: bool) {
        self.is_recalled_in_turn = in_turn;
    }

    /// Returns whether a client that has just released the lease requests its next turn immediately.
    pub fn wants_next(&self) -> bool {
        self.is_recalled_in_turn
    }

    /// Returns whether all applications continue. The recall has arrived at `began`.
    pub fn continues(&self, began: Duration, now: Duration, locking: FileLocking) -> bool {
        now < began + TURN && self.is_used(now, locking)
    }

    /// Returns whether the owners of locks continue after the turn is over.
    pub fn waits_for_unlock(&self, began: Duration, now: Duration, locking: FileLocking) -> bool {
        now < began + LONGEST_TURN && locking != FileLocking::Nothing && self.is_used(now, locking)
    }

    fn is_used(&self, now: Duration, locking: FileLocking) -> bool {
        let is_active = self.calls > 0 || self.last_call.is_some_and(|at| now < at + PAUSE);
        self.is_recalled_in_turn && (is_active || locking == FileLocking::Local)
    }

    /// Records that the turn is over. No further owner begins to lock the file until [`Self::ended`] is called.
    pub fn begin_ending(&mut self) {
        self.endings += 1;
    }

    /// Records that the recall which has ended the turn is complete.
    pub fn ended(&mut self) {
        self.endings -= 1;
    }

    /// Returns whether new lock owners must wait for the next turn.
    pub fn is_ending(&self) -> bool {
        self.endings > 0
    }
}

#[cfg(test)]
mod tests {
    use super::FileLocking::{InCluster, Local, Nothing};
    use super::*;

    const START: Duration = Duration::ZERO;
    const TICK: Duration = Duration::from_micros(1);

    fn recalled() -> Turn {
        let mut turn = Turn::default();
        turn.recalled(true);
        turn
    }

    #[test]
    fn a_pause_or_an_fsync_ends_a_turn_unless_a_lock_is_local() {
        let mut turn = recalled();
        assert!(!turn.continues(START, START, Nothing), "an idle holder releases the lease at once");
        turn.wrote(START);
        for locking in [Nothing, InCluster] {
            assert!(turn.continues(START, PAUSE - TICK, locking) && !turn.continues(START, PAUSE, locking));
        }
        turn.synced();
        assert!(!turn.continues(START, START, InCluster) && turn.continues(START, PAUSE, Local));
    }

    #[test]
    fn only_the_owners_of_locks_continue_after_a_whole_turn() {
        let mut turn = recalled();
        turn.begin_call();
        assert!(turn.continues(START, TURN - TICK, Local) && !turn.continues(START, TURN, Local));
        assert!(!turn.waits_for_unlock(START, TURN, Nothing) && turn.waits_for_unlock(START, TURN, InCluster));
        turn.end_call(TURN);
        assert!(!turn.waits_for_unlock(START, TURN + PAUSE, InCluster));
        assert!(turn.waits_for_unlock(START, LONGEST_TURN - TICK, Local));
        assert!(!turn.waits_for_unlock(START, LONGEST_TURN, Local));
    }

    #[test]
    fn any_other_recall_ends_a_turn_at_once() {
        let mut turn = recalled();
        turn.begin_call();
        assert!(turn.wants_next());
        turn.recalled(false);
        assert!(!turn.continues(START, START, Local) && !turn.waits_for_unlock(START, START, Local));
        assert!(!turn.wants_next());
    }
}
