//! The client's view of the exclusive lease on one file, which decides whether writes may be buffered. The lease itself
//! is part of the metadata servers' replicated state. The client never assumes more rights than the replicated state
//! gives it.

use std::time::Duration;

use crate::cluster::LeaseTime;

/// The delay before a refused lease is requested again. A refusal usually means that the file is contended.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A file's exclusive lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExclusiveLease {
    state: State,
    /// The number of in-flight messages that release the lease. While this number is not zero, the client neither
    /// serves requests from memory under the lease nor requests the lease.
    leaving: u32,
    /// Whether a recall has arrived. Pages that the kernel fills from then on may remain cached after the lease ends.
    announced: bool,
    /// The earliest time at which the lease may be requested again.
    not_before: Duration,
    /// Whether the file was created under this lease and the lease has not been recalled since. If so, no other client
    /// can have the file open.
    unseen: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum State {
    #[default]
    None,
    Held,
    /// The lease is about to be released. Dirty data is being flushed, and new writes wait.
    LeaseRelease,
}

/// The state of the lease after the response to a request for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// The client holds the lease.
    Held,
    /// The client does not hold the lease.
    None,
    /// The cluster has given the lease to this client, but a recall arrived before the response. The client must
    /// release the lease without using it.
    GiveUp,
}

impl ExclusiveLease {
    /// Returns whether the data, size and times may be changed in memory.
    pub fn may_buffer(&self, time: &LeaseTime) -> bool {
        self.state == State::Held && time.exclusive_valid()
    }

    /// Returns whether requests may be served from memory.
    pub fn may_answer(&self, time: &LeaseTime) -> bool {
        matches!(self.state, State::Held | State::LeaseRelease) && time.exclusive_valid()
    }

    /// Returns whether the dirty data was written under this lease, even if the client may not serve that data at the
    /// moment. Without the lease, any dirty data comes from write calls that have not yet returned to the application.
    pub fn owns_memory(&self) -> bool {
        self.state != State::None
    }

    /// Returns whether the lease covers pages that the kernel fills now. Such pages are invalidated before the lease
    /// ends.
    pub fn covers_pages(&self, time: &LeaseTime) -> bool {
        self.may_buffer(time) && !self.announced
    }

    /// Records that a recall has arrived. The caller next invalidates the kernel's pages and then calls
    /// [`Self::recalled`]. Writes must still be accepted during that invalidation.
    pub fn announce_recall(&mut self) {
        self.announced = self.state == State::Held;
    }

    /// Returns whether the lease is held and is not being released.
    pub fn is_held(&self) -> bool {
        self.state == State::Held
    }

    /// Records that this client has just created the file.
    pub fn made(&mut self) {
        self.unseen = self.state == State::Held;
    }

    /// Returns whether it is certain that no other client has ever opened the file.
    pub fn is_unseen(&self, time: &LeaseTime) -> bool {
        self.unseen && self.may_buffer(time)
    }

    /// Returns whether the lease is being released. New writes wait until the release is complete.
    pub fn is_ending(&self) -> bool {
        self.state == State::LeaseRelease || self.leaving > 0
    }

    /// Returns whether the lease may be requested.
    pub fn may_ask(&self, now: Duration) -> bool {
        self.state == State::None && self.leaving == 0 && now >= self.not_before
    }

    /// Applies a response that says whether the session holds the lease. `recalled` means that the lease has been
    /// recalled or released since the request was sent.
    pub fn answered(&mut self, exclusive: bool, recalled: bool, now: Duration) -> LeaseOutcome {
        if self.state != State::None {
            return LeaseOutcome::Held;
        }
        if self.leaving > 0 {
            // A release of the lease is in flight, so the response is ignored. Even if the response includes the lease,
            // the cluster may have processed the release afterwards.
            return LeaseOutcome::None;
        }
        match (exclusive, recalled) {
            (true, true) => LeaseOutcome::GiveUp,
            (true, false) => {
                self.state = State::Held;
                LeaseOutcome::Held
            }
            (false, _) => {
                self.not_before = now + RETRY_DELAY;
                LeaseOutcome::None
            }
        }
    }

    /// Lets the next write request the lease at once. An open gets no lease while another client keeps the file's
    /// pages, which does not mean that a write would get none.
    pub fn end_delay(&mut self) {
        self.not_before = Duration::ZERO;
    }

    /// Starts to release the lease, which makes new writes wait. Returns whether the lease was held.
    pub fn recalled(&mut self) -> bool {
        self.unseen = false;
        if self.state == State::Held {
            self.state = State::LeaseRelease;
        }
        self.state == State::LeaseRelease
    }

    /// Records that the message that releases the lease is about to be sent.
    pub fn leave(&mut self) {
        self.unseen = false;
        self.announced = false;
        self.state = State::None;
        self.leaving += 1;
    }

    /// Records that the cluster has acknowledged the release.
    pub fn ended(&mut self) {
        self.leaving = self.leaving.saturating_sub(1);
    }
}
