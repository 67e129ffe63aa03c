//! Tracks how long the leases of a session remain valid. The keep-alive task writes this state, and code that serves
//! requests from the cache reads the state without a lock. A lease is timed from the moment when the keep-alive was
//! *sent*, on a clock that keeps running while the machine is suspended. As a result, a lease always expires on the
//! client before it expires on the leader.
//!
//! Every shared lease belongs to a lease epoch (`LeaseGeneration`). A new epoch invalidates the shared leases of all
//! earlier epochs.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use cairn_proto::clock::{Clock, HybridClock, Timestamp};
use cairn_proto::ids::LeaseGeneration;
use cairn_proto::limits;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation};

/// Clocks that differ by no more than this count as equal.
const EQUAL_WITHIN_NANOS: i128 = 1_000_000;

/// The expiry times of a session's leases.
pub struct LeaseClock {
    clock: Arc<dyn Clock>,
    /// The cluster's time of day. It has no effect on leases.
    time: HybridClock,
    /// How far the leader's clock is known to be ahead of `time`, in nanoseconds.
    leader_ahead: AtomicI64,
    /// The lease epoch whose leases the client accepts.
    adopted: AtomicU64,
    /// The lease epoch that the client reports in keep-alives. It becomes equal to `adopted` once the leases on open
    /// files have been reclaimed.
    checked_in: AtomicU64,
    /// The expiry of all shared leases, in nanoseconds on the monotonic clock. Zero means that no shared lease is
    /// valid.
    shared_expiry: AtomicU64,
    exclusive_expiry: AtomicU64,
    /// The send time of the last request that confirmed the session. A request confirms the session if the response
    /// says that the session is alive. Zero means that there has been no such response.
    confirmed: AtomicU64,
    /// The additional time, in nanoseconds, for which the leader keeps the session of an idle client in a large cluster.
    grace: AtomicU64,
}

/// A snapshot of the lease clock. A lease that is valid in the snapshot was valid at some point during the call that
/// took the snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseTime {
    /// The lease epoch whose leases the client accepts. The default (0) means that the client has no lease epoch yet.
    pub generation: LeaseGeneration,
    /// The time at which the shared leases of this lease epoch expire.
    pub shared_expiry: Duration,
    /// The time until which the client may use its exclusive leases.
    pub exclusive_expiry: Duration,
    /// The time of the snapshot, on the same clock as the two expiries.
    pub now: Duration,
}

impl LeaseTime {
    /// Returns whether shared leases are valid.
    pub fn shared_valid(&self) -> bool {
        self.now < self.shared_expiry
    }

    /// Returns whether the client may use its exclusive leases.
    pub fn exclusive_valid(&self) -> bool {
        self.now < self.exclusive_expiry
    }

    /// Returns the time until shared leases expire.
    pub fn shared_left(&self) -> Duration {
        self.shared_expiry.saturating_sub(self.now)
    }
}

impl LeaseClock {
    /// Creates a clock on which no lease is valid yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            time: HybridClock::new(clock.clone()),
            leader_ahead: AtomicI64::new(0),
            clock,
            adopted: AtomicU64::new(0),
            checked_in: AtomicU64::new(0),
            shared_expiry: AtomicU64::new(0),
            exclusive_expiry: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            grace: AtomicU64::new(0),
        }
    }

    /// Returns the current time on the clock that the expiries refer to.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Returns the time of day for the timestamps that this client sets. The result is the local time, unless the local
    /// time differs too much from the cluster's time. The result can move backward.
    pub fn time_of_day(&self) -> Timestamp {
        self.time.truth()
    }

    /// Returns the time with which a mutation is logged. The trash orders the removals and the changes of access of
    /// different clients by it, so these get the leader's time even if the local clock is only slightly wrong.
    pub(crate) fn time_of(&self, mutation: &Mutation) -> Timestamp {
        match mutation {
            Mutation::Unlink { .. }
            | Mutation::RemoveDirectory { .. }
            | Mutation::Rename { .. }
            | Mutation::SetAcl { .. }
            | Mutation::SetAttributes {
                changes: AttributeChanges { size: None, atime: None, mtime: None, .. }, ..
            } => {
                let ahead = self.leader_ahead.load(Ordering::Relaxed);
                Timestamp::from_nanos(self.time_of_day().as_nanos() + i128::from(ahead))
            }
            _ => self.time_of_day(),
        }
    }

    /// Records the cluster's time from a response that has just arrived. The request was sent at `sent`.
    pub(super) fn set_cluster_time(&self, time: Timestamp, sent: Duration) {
        let under_way = self.clock.monotonic().saturating_sub(sent).as_nanos() as i128;
        let wall = self.clock.wall().as_nanos();
        let (ahead, known) = (time.as_nanos() + under_way / 2 - wall, self.time.truth().as_nanos() - wall);
        // The leader may have read its clock at any time during the call, so a smaller difference proves nothing.
        let ahead = if (ahead - known).abs() <= under_way / 2 { known } else { ahead };
        // `agree` treats each value as a vote on the correct time, and the local clock has one vote. The leader's time
        // represents a majority of the servers, so it gets two votes and outweighs the local clock.
        self.time.agree(&[ahead, ahead]);
        // A slow response has wide bounds, and must not replace what a fast one has shown.
        let least = time.as_nanos() - self.time.truth().as_nanos();
        let known = i128::from(self.leader_ahead.load(Ordering::Relaxed));
        let ahead = known.clamp(least - EQUAL_WITHIN_NANOS, least + under_way + EQUAL_WITHIN_NANOS);
        self.leader_ahead.store(i64::try_from(ahead).unwrap_or_default(), Ordering::Relaxed);
    }

    /// Records that the response to a request sent at `sent` confirmed that the session is alive.
    pub(super) fn confirm_session(&self, sent: Duration) {
        self.confirm_session_with_grace(sent, Duration::ZERO);
    }

    /// Works like [`Self::confirm_session`] if the leader starts the session's timeout only after `grace`.
    pub(super) fn confirm_session_with_grace(&self, sent: Duration, grace: Duration) {
        self.confirmed.fetch_max(nanos(sent), Ordering::SeqCst);
        self.grace.store(nanos(grace), Ordering::SeqCst);
    }

    /// Returns whether the session may have expired. That is the case if the leader's last confirmation of the session
    /// is older than the duration of an exclusive lease. The leader waits at least that long before it ends the session
    /// of an unresponsive client.
    pub fn is_session_uncertain(&self) -> bool {
        let (grace, confirmed) = (self.grace.load(Ordering::SeqCst), self.confirmed.load(Ordering::SeqCst));
        confirmed != 0 && self.now() >= Duration::from_nanos(confirmed + grace) + limits::EXCLUSIVE_LEASE
    }

    /// Takes a snapshot of the expiry times, the lease epoch and the current time, in that order. The expiry times are
    /// read first, so they never belong to a newer epoch than the epoch in the snapshot. The expiry times can belong to
    /// an older epoch, but only to an epoch that was still valid when the times were read. The current time is read
    /// last. If the process is suspended between the reads, it therefore sees its leases as expired.
    pub fn read(&self) -> LeaseTime {
        let shared_expiry = Duration::from_nanos(self.shared_expiry.load(Ordering::SeqCst));
        let exclusive_expiry = Duration::from_nanos(self.exclusive_expiry.load(Ordering::SeqCst));
        let generation = LeaseGeneration(self.adopted.load(Ordering::SeqCst));
        LeaseTime { generation, shared_expiry, exclusive_expiry, now: self.clock.monotonic() }
    }

    /// Returns the lease epoch that the client reports in keep-alives.
    pub fn checked_in(&self) -> LeaseGeneration {
        LeaseGeneration(self.checked_in.load(Ordering::SeqCst))
    }

    /// Extends the leases after the leader has confirmed the lease epoch of a keep-alive that was sent at `sent`.
    /// Within one epoch, expiry times never move backward.
    pub(super) fn renewed(&self, generation: LeaseGeneration, sent: Duration, shared: Duration, exclusive: Duration) {
        if generation.0 == 0 || self.checked_in() != generation || self.adopted.load(Ordering::SeqCst) != generation.0 {
            return;
        }
        self.shared_expiry.fetch_max(nanos(sent + shared), Ordering::SeqCst);
        self.exclusive_expiry.fetch_max(nanos(sent + exclusive), Ordering::SeqCst);
    }

    /// Invalidates all shared leases, because the leader has no record of them. Exclusive leases remain valid, because
    /// they are part of the metadata servers' replicated state.
    pub(super) fn lose_shared(&self) {
        self.shared_expiry.store(0, Ordering::SeqCst);
    }

    /// Forbids the use of exclusive leases until the next renewal.
    pub(super) fn lose_exclusive(&self) {
        self.exclusive_expiry.store(0, Ordering::SeqCst);
    }

    /// Accepts only leases of the given lease epoch from now on. The caller must first drop everything that it cached
    /// in earlier epochs. The cache becomes usable again with the first keep-alive after [`Self::check_in`].
    pub fn adopt(&self, generation: LeaseGeneration) {
        self.lose_shared();
        self.adopted.store(generation.0, Ordering::SeqCst);
    }

    /// Records that the leases on open files have been reclaimed, so that keep-alives report the new lease epoch.
    pub(super) fn check_in(&self, generation: LeaseGeneration) {
        self.checked_in.store(generation.0, Ordering::SeqCst);
    }

    /// Invalidates all leases because the session has ended.
    pub(super) fn end(&self) {
        self.lose_shared();
        self.lose_exclusive();
        self.adopted.store(0, Ordering::SeqCst);
        self.checked_in.store(0, Ordering::SeqCst);
    }
}

impl fmt::Debug for LeaseClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseClock").field("time", &self.read()).finish_non_exhaustive()
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    struct ManualClock(Mutex<Duration>);

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            Timestamp::default()
        }
        fn monotonic(&self) -> Duration {
            *self.0.lock()
        }
    }

    const SHARED: Duration = Duration::from_secs(1);
    const EXCLUSIVE: Duration = Duration::from_secs(10);

    #[test]
    fn leases_count_from_the_sending_and_end_by_themselves() {
        let hand = Arc::new(ManualClock(Mutex::new(Duration::from_secs(100))));
        let clock = LeaseClock::new(hand.clone());
        let generation = LeaseGeneration(7);
        clock.renewed(generation, Duration::from_secs(100), SHARED, EXCLUSIVE);
        assert!(!clock.read().shared_valid(), "the generation is not adopted");
        clock.adopt(generation);
        clock.renewed(generation, Duration::from_secs(100), SHARED, EXCLUSIVE);
        assert!(!clock.read().shared_valid(), "open files are not reclaimed");
        clock.check_in(generation);
        clock.renewed(generation, Duration::from_millis(99_500), SHARED, EXCLUSIVE);
        assert_eq!(clock.read().shared_left(), Duration::from_millis(500));
        clock.renewed(generation, Duration::from_millis(99_000), SHARED, EXCLUSIVE);
        assert_eq!(clock.read().shared_left(), Duration::from_millis(500), "an older answer came later");
        *hand.0.lock() += Duration::from_millis(500);
        assert!(!clock.read().shared_valid() && clock.read().exclusive_valid());
        *hand.0.lock() += EXCLUSIVE;
        assert!(!clock.read().exclusive_valid());
    }

    #[test]
    fn a_session_that_nothing_has_confirmed_for_long_may_be_over() {
        let hand = Arc::new(ManualClock(Mutex::new(Duration::from_secs(100))));
        let clock = LeaseClock::new(hand.clone());
        *hand.0.lock() += limits::EXCLUSIVE_LEASE;
        assert!(!clock.is_session_uncertain(), "it has only begun");
        clock.confirm_session(Duration::from_secs(105));
        assert!(!clock.is_session_uncertain());
        *hand.0.lock() += Duration::from_secs(5);
        assert!(clock.is_session_uncertain());
        clock.confirm_session(Duration::from_secs(114));
        assert!(!clock.is_session_uncertain());
    }

    #[test]
    fn a_mount_whose_clock_is_wrong_stamps_with_the_groups_time() {
        let hand = Arc::new(ManualClock(Mutex::new(Duration::from_secs(100))));
        let clock = LeaseClock::new(hand.clone());
        assert_eq!(clock.time_of_day().seconds, 0, "no answer has set another time");
        clock.set_cluster_time(Timestamp { seconds: 1_800_000_000, nanos: 0 }, Duration::from_secs(98));
        *hand.0.lock() += Duration::from_secs(5);
        assert_eq!(clock.time_of_day().seconds, 1_800_000_006);
        clock.set_cluster_time(Timestamp { seconds: 0, nanos: 700_000_000 }, Duration::from_secs(105));
        assert_eq!(clock.time_of_day().seconds, 0, "nearly the same: its own clock is good enough");
        // The response is read 4 s after it was requested, so the leader has sent it at most that long ago.
        for (leader_s, stamped_s) in [(-4, 0), (0, 0), (-5, -3), (1, 3), (-1, 3)] {
            clock.set_cluster_time(Timestamp { seconds: leader_s, nanos: 0 }, Duration::from_secs(101));
            assert_eq!(clock.time_of_day().seconds, stamped_s, "the leader's time was {leader_s}");
        }
    }

    #[test]
    fn an_answer_for_an_older_generation_renews_nothing() {
        let hand = Arc::new(ManualClock(Mutex::new(Duration::from_secs(100))));
        let clock = LeaseClock::new(hand);
        clock.adopt(LeaseGeneration(1));
        clock.check_in(LeaseGeneration(1));
        clock.renewed(LeaseGeneration(1), Duration::from_secs(100), SHARED, EXCLUSIVE);
        clock.adopt(LeaseGeneration(2));
        assert!(!clock.read().shared_valid() && clock.read().exclusive_valid());
        clock.renewed(LeaseGeneration(1), Duration::from_secs(100), SHARED, EXCLUSIVE);
        clock.renewed(LeaseGeneration(2), Duration::from_secs(100), SHARED, EXCLUSIVE);
        assert!(!clock.read().shared_valid(), "not checked in with it");
        clock.end();
        assert!(!clock.read().exclusive_valid());
    }
}
