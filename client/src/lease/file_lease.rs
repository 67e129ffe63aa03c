//! The client's view of the exclusive lease on one file, which decides whether writes may be buffered. The lease itself
//! is part of the metadata servers' replicated state. The client never assumes more rights than the replicated state
//! gives it.
//!
//! A release applies `Announced`, `StopBuffering`, `Begin(Sending)` and `End(Sending)` in that order. It skips the first
//! two if there is nothing to store. Several releases of one file may overlap.

use std::time::Duration;

use super::turn::Turn;
use crate::cluster::LeaseTime;

/// A file's exclusive lease, its releases that are in progress, and the use that applications make of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileLease {
    state: State,
    /// The number of recalls in [`ReleasePhase::TurnOver`].
    ended_turns: u32,
    /// The number of those recalls that are also in [`ReleasePhase::WritesWait`].
    stopping_writes: u32,
    turn: Turn,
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
            (State::None, false) => self.turn.refused(now),
            // Even if the response includes the lease, the cluster may have processed a release in flight afterwards.
            (State::Held { .. } | State::Storing | State::Sending(_), _) => {}
        }
        false
    }

    /// Returns the record of the applications' calls.
    pub fn turn(&mut self) -> &mut Turn {
        &mut self.turn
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
        self.state == State::None && !self.turn.holds_off(now)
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
