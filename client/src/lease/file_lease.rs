//! The client's view of the exclusive lease on one file, which decides whether writes may be buffered. The lease itself
//! is part of the metadata servers' replicated state. The client never assumes more rights than the replicated state
//! gives it.
//!
//! A release applies `Announced`, `StopBuffering`, `Begin(Sending)` and `End(Sending)` in that order. It skips the first
//! two if there is nothing to store. Several releases of one file may overlap.

use std::time::Duration;

use super::large_writes::UnbufferedWrite;
use super::looks::Looks;
use super::payback::Payback;
use super::turn::{FileLocking, Turn};
use crate::cluster::LeaseTime;

/// The number of leases in a row that need not pay. Two clients often touch a new file before one begins its work.
const FORGIVEN_LEASES: u8 = 2;

/// A file's exclusive lease, its releases that are in progress, and the use that applications make of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileLease {
    state: State,
    /// The number of recalls in [`ReleasePhase::TurnOver`].
    ended_turns: u32,
    /// The number of those recalls that are also in [`ReleasePhase::WritesWait`].
    stopping_writes: u32,
    turn: Turn,
    looks: Looks,
    payback: Payback,
    /// Whether the lease ends because of a recall.
    is_recalled: bool,
    /// The number of leases that were forgiven since one has paid.
    forgiven: u8,
    /// Whether the latest recalled lease was a turn with a single write. If the next request fails too, the writers
    /// probably wait for each other after each write.
    has_wasted_turn: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum State {
    #[default]
    None,
    /// A file is unseen if it was created under this lease, so that no other client can have it open. Once a release is
    /// announced, pages that the kernel fills may remain cached after the lease ends.
    Held { is_unseen: bool, is_announced: bool },
    /// The buffered changes are being stored before a release.
    Storing,
    /// This many messages that release the lease are in flight.
    Sending(u32),
}

/// A part of a release during which calls wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleasePhase {
    /// New lock owners wait from the end of a turn until its recall is acknowledged.
    TurnOver,
    /// Once the kernel has stored its pages, new writes wait as long, because the leader would refuse the lease.
    WritesWait,
    /// The client neither uses nor requests the lease until the cluster has responded to the release.
    Sending,
}

/// A transition of a [`FileLease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// [`FileLease::answered`] has accepted the lease.
    Granted,
    /// This client has just created the file.
    Created,
    /// The kernel's pages are invalidated next. Writes continue, because the kernel stores its pages with them.
    Announced,
    /// The buffered changes are stored next, and new writes wait.
    StopBuffering,
    /// A release enters a phase.
    Begin(ReleasePhase),
    /// A release leaves a phase that it has entered.
    End(ReleasePhase),
}

impl FileLease {
    /// Checks and performs a transition. No other function changes the lease or its releases.
    pub fn apply(&mut self, event: LeaseEvent) {
        use {LeaseEvent::*, ReleasePhase::*};
        debug_assert!(self.allows(event), "{event:?} is not allowed in {self:?}");
        match (event, &mut self.state) {
            (Granted, state) => *state = State::Held { is_unseen: false, is_announced: false },
            (Created, State::Held { is_unseen, .. }) => *is_unseen = true,
            (Announced, State::Held { is_announced, .. }) => *is_announced = true,
            (StopBuffering, State::Held { .. }) => self.state = State::Storing,
            // The lease was never granted, or another release is ahead.
            (Created | Announced | StopBuffering, _) => {}
            (Begin(Sending), State::Sending(count)) => *count += 1,
            (Begin(Sending), state) => *state = State::Sending(1),
            (End(Sending), State::Sending(count @ 2..)) => *count -= 1,
            (End(Sending), state) => *state = State::None,
            (Begin(WritesWait), _) => self.stopping_writes += 1,
            (End(WritesWait), _) => self.stopping_writes -= 1,
            (Begin(TurnOver), _) => self.ended_turns += 1,
            (End(TurnOver), _) => {
                self.ended_turns -= 1;
                if self.ended_turns == 0 {
                    self.turn.begin_next();
                }
            }
        }
    }

    fn allows(&self, event: LeaseEvent) -> bool {
        use {LeaseEvent::*, ReleasePhase::*};
        match event {
            Granted => self.state == State::None,
            End(Sending) => matches!(self.state, State::Sending(_)),
            End(WritesWait) => self.stopping_writes > 0,
            Begin(WritesWait) | End(TurnOver) => self.ended_turns > self.stopping_writes,
            Created | Announced | StopBuffering | Begin(TurnOver | Sending) => true,
        }
    }

    /// Applies a response that says whether the session holds the lease. `recalled` means that the lease has been
    /// recalled or released since the request was sent. Returns whether the client must release the lease unused.
    #[must_use]
    pub fn answered(&mut self, exclusive: bool, recalled: bool, now: Duration) -> bool {
        match (self.state, exclusive) {
            (State::None, true) if recalled => return true,
            (State::None, true) => self.apply(LeaseEvent::Granted),
            (State::None, false) if self.has_wasted_turn => self.payback.give_up(now),
            (State::None, false) => self.payback.refused(now),
            // Even if the response includes the lease, the cluster may have processed a release in flight afterwards.
            (State::Held { .. } | State::Storing | State::Sending(_), _) => {}
        }
        false
    }

    /// Returns the record of the applications' calls.
    pub fn turn(&mut self) -> &mut Turn {
        &mut self.turn
    }

    /// Returns the record of the readers' recalls.
    pub fn looks(&mut self) -> &mut Looks {
        &mut self.looks
    }

    /// Records a buffered write of this length.
    pub fn buffered(&mut self, bytes: usize, now: Duration) {
        self.turn.wrote(now);
        self.turn.large_writes().wrote(bytes);
        self.payback.served();
    }

    /// Records a completed write that was not buffered.
    pub fn committed(&mut self, write: UnbufferedWrite, now: Duration) {
        self.turn.wrote(now);
        self.payback.unleased_call();
        if self.turn.large_writes().committed(write) {
            self.payback.still_shared(now);
        }
    }

    /// Records a lock request. Passing the lease costs as much as one lock and its unlock, so a lease pays with its first
    /// lock. Only the leader knows whether several clients could lock at the same time.
    pub fn locked(&mut self) {
        if self.is_held() { self.payback.paid() } else { self.payback.unleased_call() }
    }

    /// Records that the client begins to handle a recall.
    pub fn recalled(&mut self) {
        self.is_recalled |= self.is_held();
    }

    /// Records the response to a release, before the calls that wait for it continue.
    pub fn released(&mut self, now: Duration) {
        if !std::mem::take(&mut self.is_recalled) {
            return;
        }
        let is_wasted_turn = self.turn.wants_next() && self.payback.is_wasted();
        if std::mem::replace(&mut self.has_wasted_turn, is_wasted_turn) && is_wasted_turn {
            return self.payback.give_up(now);
        }
        if self.payback.has_paid() {
            self.forgiven = 0;
        } else if self.forgiven < FORGIVEN_LEASES {
            (self.forgiven, self.payback) = (self.forgiven + 1, Payback::default());
            return;
        }
        self.payback.recalled(now);
    }

    /// Lets the next write request the lease at once. An open gets no lease while another client keeps the file's
    /// pages, which does not mean that a write would get none.
    pub fn end_hold_off(&mut self) {
        (self.payback, self.has_wasted_turn) = (Payback::default(), false);
    }

    /// Returns how long a write should wait for the end of a reader's look before it requests the lease. Other writers
    /// need no such pause, because the leader serves them first.
    pub fn rest_of_look(&self, now: Duration) -> Duration {
        match self.state == State::None && !self.turn.wants_next() {
            true => self.payback.rest_of_look(now.saturating_sub(self.looks.extension())),
            false => Duration::ZERO,
        }
    }

    /// Returns whether the applications keep writing, so that a turn before a reader's look is of use.
    pub fn is_busy(&self, now: Duration) -> bool {
        !self.stops_writes() && self.turn.is_busy(now, FileLocking::Nothing)
    }

    /// Returns whether the lease is held and is not being released.
    pub fn is_held(&self) -> bool {
        matches!(self.state, State::Held { .. })
    }

    /// Returns whether the dirty data was written under this lease, even if the client may not serve that data at the
    /// moment. Without the lease, any dirty data comes from write calls that have not yet returned to the application.
    pub fn owns_memory(&self) -> bool {
        matches!(self.state, State::Held { .. } | State::Storing)
    }

    /// Returns whether the data, size and times may be changed in memory.
    pub fn may_buffer(&self, time: &LeaseTime) -> bool {
        self.is_held() && time.exclusive_valid()
    }

    /// Returns whether requests may be served from memory.
    pub fn may_answer(&self, time: &LeaseTime) -> bool {
        self.owns_memory() && time.exclusive_valid()
    }

    /// Returns whether the lease covers pages that the kernel fills now. Such pages are invalidated before the lease
    /// ends.
    pub fn covers_pages(&self, time: &LeaseTime) -> bool {
        matches!(self.state, State::Held { is_announced: false, .. }) && time.exclusive_valid()
    }

    /// Returns whether it is certain that no other client has ever opened the file.
    pub fn is_unseen(&self, time: &LeaseTime) -> bool {
        matches!(self.state, State::Held { is_unseen: true, .. }) && time.exclusive_valid()
    }

    /// Returns whether the lease may be requested.
    pub fn may_ask(&self, now: Duration) -> bool {
        self.state == State::None && self.payback.may_ask(now)
    }

    /// Returns whether the lease is being released.
    pub fn is_ending(&self) -> bool {
        matches!(self.state, State::Storing | State::Sending(_))
    }

    /// Returns whether new writes must wait for the end of a release.
    pub fn stops_writes(&self) -> bool {
        self.is_ending() || self.stopping_writes > 0
    }

    /// Returns whether new lock owners must wait for the next turn.
    pub fn stops_lock_owners(&self) -> bool {
        self.ended_turns > 0
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::DataVersion;

    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    /// Acquires the lease, uses it and releases it after a recall. Returns whether it may be requested again at once.
    fn lease_for(lease: &mut FileLease, writes: u32, locks: bool) -> bool {
        lease.apply(LeaseEvent::Granted);
        (0..writes).for_each(|_| lease.buffered(1, NOW));
        if locks {
            lease.locked();
        }
        lease.recalled();
        lease.apply(LeaseEvent::Begin(ReleasePhase::Sending));
        lease.released(NOW);
        lease.apply(LeaseEvent::End(ReleasePhase::Sending));
        lease.may_ask(NOW)
    }

    /// Returns the number of unbuffered writes until the lease may be requested. Each takes `step`, and follows this
    /// many commits of other clients.
    fn hold_off(lease: &mut FileLease, others: u64, step: Duration) -> u32 {
        let mut writes = 0;
        while !lease.may_ask(NOW + step * writes) {
            writes += 1;
            let version = DataVersion(u64::from(writes) * (others + 1));
            let write = UnbufferedWrite { bytes: 1, version, upload: step / 2, commit: step / 2 };
            lease.committed(write, NOW + step * writes);
        }
        writes
    }

    /// Returns the lease after turns with these numbers of writes.
    fn after_turns(writes: &[u32]) -> FileLease {
        let mut lease = FileLease::default();
        lease.turn().recalled(true);
        for writes in writes {
            lease_for(&mut lease, *writes, false);
        }
        lease
    }

    #[test]
    fn a_wasted_turn_and_another_failure_start_the_longest_hold_off() {
        for (turns, expected) in [(&[2][..], 0), (&[2, 2], 128), (&[2, 3], 0), (&[2, 8, 2], 0)] {
            assert_eq!(hold_off(&mut after_turns(turns), 0, Duration::ZERO), expected, "{turns:?}");
        }
        for (writes, expected) in [(2, 128), (3, 4)] {
            let mut lease = after_turns(&[writes]);
            assert!(!lease.answered(false, false, NOW));
            assert_eq!(hold_off(&mut lease, 0, Duration::ZERO), expected);
        }
    }

    #[test]
    fn slow_writes_shorten_a_hold_off_only_if_the_other_writers_have_gone() {
        let step = Duration::from_millis(100);
        assert_eq!([1, 0].map(|others| hold_off(&mut after_turns(&[1, 1]), others, step)), [128, 10]);
    }

    #[test]
    fn the_third_lease_in_a_row_that_does_not_pay_starts_a_hold_off() {
        let mut lease = FileLease::default();
        assert_eq!(
            [7, 7, 8, 7, 7, 7].map(|writes| lease_for(&mut lease, writes, false)),
            [true, true, true, true, true, false]
        );
        assert_eq!(hold_off(&mut lease, 0, Duration::ZERO), 4);
        assert!(lease_for(&mut lease, 0, true), "one lock pays");
    }

    #[test]
    fn only_a_reader_gets_time_for_a_look() {
        for in_turn in [false, true] {
            let mut lease = FileLease::default();
            lease.turn().recalled(in_turn);
            lease_for(&mut lease, 8, false);
            assert_eq!(lease.rest_of_look(NOW).is_zero(), in_turn);
        }
    }
}
