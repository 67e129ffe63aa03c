//! The leader lease: the period in which this server is certain to be the only leader, so that a read needs no round of
//! heartbeats (Raft dissertation, section 6.4.1). If a majority responds to a round that began at `t0`, the lease is
//! valid until `t0 + length`. The lease is safe because every voter in that majority promised, at `t0` or later, not to
//! vote during the following `election_max`.
//!
//! Unlike openraft's own lease, this one allows for suspensions and drifting clocks. It is safe for these reasons:
//! - The leader uses CLOCK_BOOTTIME, so it does not trust an old lease after its machine was suspended. Voters use
//!   CLOCK_MONOTONIC, which stops during a suspension, so a suspension can only make a voter's promise last longer.
//! - A promise outlasts a restart of the voter. openraft renews a follower's promise when it starts, and
//!   [`super::ballot`] refuses all votes for `election_min`. The lease is shorter than `election_min`.
//! - The lease is one sixth shorter than the shortest promise, so the clocks may drift apart by up to one sixth.
//!
//! During a leadership transfer ([`super::handover`]), voters vote despite their promise, so the leader releases the
//! lease first.

use std::time::Duration;

use parking_lot::Mutex;

use super::options::GroupTimings;

/// A leader's lease.
pub(super) struct LeaderLease {
    length: Duration,
    held: Mutex<Held>,
}

#[derive(Clone, Copy, Default)]
struct Held {
    term: u64,
    until: Duration,
    /// The lease is never valid in this term or in an earlier term.
    retired: u64,
}

impl LeaderLease {
    /// Creates a lease that is not valid yet.
    pub(super) fn new(timings: &GroupTimings) -> Self {
        Self { length: timings.election_min * 5 / 6, held: Mutex::default() }
    }

    /// Extends the lease after a majority confirmed the leader of `term` in a round that began at `begun`.
    pub(super) fn confirm(&self, term: u64, begun: Duration) {
        let mut held = self.held.lock();
        let until = begun + self.length;
        if term <= held.retired {
            return;
        }
        if term > held.term {
            (held.term, held.until) = (term, until);
        } else if term == held.term {
            held.until = held.until.max(until);
        }
    }

    /// Releases the lease for the rest of `term`. Call this before a leadership transfer allows the voters to vote
    /// early.
    pub(super) fn retire(&self, term: u64) {
        let mut held = self.held.lock();
        (held.retired, held.until) = (held.retired.max(term), Duration::ZERO);
    }

    /// Returns the remaining time of the lease for `term`, or `None` if it has expired.
    pub(super) fn remaining(&self, term: u64, now: Duration) -> Option<Duration> {
        let held = *self.held.lock();
        let left = held.until.checked_sub(now).filter(|left| !left.is_zero())?;
        (held.term == term).then_some(left)
    }

    /// Returns whether the lease expires soon. If it does, the caller should renew the lease with a round of
    /// heartbeats, so that reads do not have to wait later.
    pub(super) fn is_short(&self, remaining: Duration) -> bool {
        remaining < self.length * 3 / 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn it_counts_from_the_start_of_the_round_and_only_for_its_term() {
        let lease = LeaderLease::new(&GroupTimings { election_min: MS * 300, ..GroupTimings::default() });
        assert_eq!(lease.remaining(3, MS), None);
        lease.confirm(3, MS * 1000);
        assert_eq!(lease.remaining(3, MS * 1100), Some(MS * 150));
        assert_eq!(lease.remaining(3, MS * 1250), None);
        assert_eq!(lease.remaining(2, MS * 1100), None);
        lease.confirm(3, MS * 900);
        assert_eq!(lease.remaining(3, MS * 1100), Some(MS * 150), "a late answer takes nothing away");
        lease.confirm(4, MS * 1100);
        lease.confirm(3, MS * 1200);
        assert_eq!(lease.remaining(3, MS * 1201), None, "an older term is over for good");
        assert_eq!(lease.remaining(4, MS * 1300), Some(MS * 50));
        assert!(lease.is_short(MS * 149) && !lease.is_short(MS * 151));
        lease.retire(4);
        lease.confirm(4, MS * 1300);
        assert_eq!(lease.remaining(4, MS * 1301), None, "a round that was under way brings nothing back");
        lease.confirm(5, MS * 1300);
        assert!(lease.remaining(5, MS * 1301).is_some());
    }
}
