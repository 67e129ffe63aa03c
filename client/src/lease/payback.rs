//! Decides when a client requests an exclusive lease again after a conflict. The rule is the same for files and
//! directories: a lease must pay for its recall with the calls that it has served.
//!
//! After a lease that has paid, the client requests the next one as soon as the other client has had time for its look.
//! After any other lease, and after a refusal, some calls must go to the leader first. Their number doubles until a lease
//! pays again. No guarantee depends on these decisions, because they only delay a request.

use std::time::Duration;

/// A lease has paid once it has served this many calls. Acquiring, flushing and releasing take three Raft entries and
/// two recalls, and delay the other client.
const PAYING_CALLS: u8 = 8;
/// A lease that has served at most this many calls has served one write, which Linux may have split.
const ONE_WRITE: u8 = 2;
/// The number of calls without a lease that follow the first lease that has not paid.
const FEWEST_CALLS: u8 = 4;
/// The limit of the doubling.
const MOST_CALLS: u8 = 128;
/// An inode without a recall or a refusal for this long counts as quiet, which ends a hold-off.
const QUIET: Duration = Duration::from_secs(1);
/// A short hold-off ends sooner: after this time for each of its calls.
const QUIET_PER_CALL: Duration = Duration::from_millis(25);
/// The time that another client gets for the remaining calls of its look.
pub(super) const LOOK: Duration = Duration::from_millis(5);

/// What the exclusive leases on one inode have been worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Payback {
    /// The calls that the current lease has served, up to [`PAYING_CALLS`].
    served: u8,
    /// The length of the latest hold-off in calls, or zero if the latest lease has paid.
    hold_off: u8,
    /// The calls that remain of that hold-off.
    remaining: u8,
    /// The time of the latest recall or refusal.
    conflict: Option<Duration>,
}

impl Payback {
    /// Records a call that the lease has served without the leader.
    pub fn served(&mut self) {
        self.served = PAYING_CALLS.min(self.served + 1);
    }

    /// Records that the lease has paid, whatever the number of its calls.
    pub fn paid(&mut self) {
        self.served = PAYING_CALLS;
    }

    /// Returns whether the current lease has served enough calls to pay for its recall.
    pub fn has_paid(&self) -> bool {
        self.served == PAYING_CALLS
    }

    /// Returns whether the current lease has saved no commit at all.
    pub(super) fn is_wasted(&self) -> bool {
        self.served <= ONE_WRITE
    }

    /// Records that a recall has ended the lease. Must be called once for each lease, when it has been released.
    pub fn recalled(&mut self, now: Duration) {
        match self.has_paid() {
            true => *self = Self { conflict: Some(now), ..Self::default() },
            false => self.refused(now),
        }
    }

    /// Records that a request for the lease was refused.
    pub fn refused(&mut self, now: Duration) {
        let hold_off = self.hold_off.saturating_mul(2).clamp(FEWEST_CALLS, MOST_CALLS);
        *self = Self { served: 0, hold_off, remaining: hold_off, conflict: Some(now) };
    }

    /// Starts the longest hold-off without the doubling.
    pub(super) fn give_up(&mut self, now: Duration) {
        self.hold_off = MOST_CALLS;
        self.refused(now);
    }

    /// Records that the conflict continues, so that a hold-off lasts for its calls however slow they are.
    pub(super) fn still_shared(&mut self, now: Duration) {
        if self.remaining > 0 {
            self.conflict = Some(now);
        }
    }

    /// Records a call that went to the leader because the client had no lease.
    pub fn unleased_call(&mut self) {
        self.remaining = self.remaining.saturating_sub(1);
    }

    /// Returns whether the lease may be requested.
    pub fn may_ask(&self, now: Duration) -> bool {
        let quiet = QUIET.min(QUIET_PER_CALL * u32::from(self.hold_off));
        self.remaining == 0 || self.conflict.is_none_or(|at| now >= at + quiet)
    }

    /// Returns how long a change should wait before it requests the lease, so that the other client's look causes only
    /// one recall. The result is zero unless a lease that had paid has just ended.
    pub fn rest_of_look(&self, now: Duration) -> Duration {
        self.conflict.filter(|_| self.hold_off == 0).map_or(Duration::ZERO, |at| (at + LOOK).saturating_sub(now))
    }

    /// Returns whether there has been no conflict recently. A table may then drop the record of an inode without a lease.
    pub fn is_quiet(&self, now: Duration) -> bool {
        self.conflict.is_none_or(|at| now >= at + QUIET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(10);
    const TICK: Duration = Duration::from_micros(1);

    /// Ends a lease that has served `calls` calls, and returns the length of the hold-off in calls.
    fn hold_off_after(payback: &mut Payback, calls: u8) -> u8 {
        (0..calls).for_each(|_| payback.served());
        payback.recalled(NOW);
        let mut unleased = 0;
        while !payback.may_ask(NOW) {
            payback.unleased_call();
            unleased += 1;
        }
        unleased
    }

    #[test]
    fn the_hold_off_doubles_until_a_lease_pays() {
        let mut payback = Payback::default();
        assert!(payback.may_ask(Duration::ZERO));
        assert_eq!([(); 7].map(|()| hold_off_after(&mut payback, PAYING_CALLS - 1)), [4, 8, 16, 32, 64, 128, 128]);
        assert_eq!([PAYING_CALLS, u8::MAX, 0].map(|calls| hold_off_after(&mut payback, calls)), [0, 0, 4]);
    }

    #[test]
    fn a_hold_off_ends_when_the_inode_is_quiet() {
        let mut payback = Payback::default();
        for quiet in [100, 200, 400, 800, 1000, 1000].map(Duration::from_millis) {
            payback.refused(NOW);
            assert!(!payback.may_ask(NOW + quiet - TICK) && payback.may_ask(NOW + quiet));
        }
        assert!(!payback.is_quiet(NOW + QUIET - TICK) && payback.is_quiet(NOW + QUIET));
    }

    #[test]
    fn only_a_lease_that_has_paid_is_followed_by_a_pause() {
        let mut payback = Payback::default();
        assert_eq!(payback.rest_of_look(Duration::ZERO), Duration::ZERO);
        hold_off_after(&mut payback, PAYING_CALLS);
        assert_eq!([NOW, NOW + LOOK].map(|now| payback.rest_of_look(now)), [LOOK, Duration::ZERO]);
        hold_off_after(&mut payback, 0);
        assert_eq!(payback.rest_of_look(NOW), Duration::ZERO);
    }
}
