//! The leader's lease state for one session, apart from the state for individual inodes.

use std::time::Duration;

use cairn_proto::ids::LeaseGeneration;

use super::recall::Recalls;
use super::rules::LeaseRules;

/// The number of low bits in a lease epoch that hold the revocation counter. The remaining high bits hold the Raft
/// term.
const COUNT_BITS: u32 = 24;
const COUNT_MAX: u32 = (1 << COUNT_BITS) - 1;

/// The lease state of a session that exists in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Session {
    /// A counter that starts at 1 and increases each time the session's shared leases are revoked.
    pub(super) count: u32,
    /// Whether the client has confirmed this leader's lease epoch. If it has, the table knows all of the client's
    /// shared leases.
    pub(super) checked_in: bool,
    /// The time after which the client no longer uses any shared lease from the current epoch or an older epoch.
    pub(super) expiry: Duration,
    /// The time after which the client uses no exclusive lease.
    pub(super) exclusive_expiry: Duration,
    /// The session is being ended, so no lease is renewed or granted to it.
    pub(super) is_ending: bool,
    /// The sequence number of the last request with which the session returned leases.
    pub(super) returned: u64,
    /// The client has declared that it has no open file and uses no lease.
    pub(super) is_idle: bool,
    /// The highest number of a keep-alive or a declaration of idleness.
    pub(super) number: u64,
    pub(super) recalls: Recalls,
}

impl Session {
    /// Creates the state of a session. `checked_in` is true if the session is known to hold no leases from an earlier
    /// leader. Otherwise the session may hold such leases until `expiry`.
    pub(super) fn new(checked_in: bool, rules: &LeaseRules, now: Duration) -> Self {
        Self {
            count: 1,
            checked_in,
            expiry: now + LeaseRules::counted(rules.shared),
            exclusive_expiry: now + LeaseRules::counted(rules.exclusive),
            is_ending: false,
            returned: 0,
            is_idle: false,
            number: 0,
            recalls: Recalls::default(),
        }
    }

    pub(super) fn epoch(&self, term: u64) -> LeaseGeneration {
        LeaseGeneration((term << COUNT_BITS) | u64::from(self.count))
    }

    /// Starts a new epoch, which revokes all shared leases.
    pub(super) fn next_epoch(&mut self) {
        self.count = COUNT_MAX.min(self.count + 1);
        self.checked_in = false;
    }

    /// Gives a client whose shared leases were revoked the usual time for recalls while it adopts the new epoch.
    /// Otherwise each recall would start another epoch at once, and a busy client could never confirm one.
    pub(super) fn wait_for_confirmation(&mut self, received: Duration, rules: &LeaseRules) {
        if self.count > 1 {
            self.expiry = self.expiry.max(received + LeaseRules::counted(rules.shared));
        }
    }

    /// Returns whether leases may be granted to the session. They may not if it is idle or ending. Neither may they if
    /// the epoch counter is exhausted, because the leases could then not be revoked by starting a new epoch.
    pub(super) fn may_hold(&self) -> bool {
        !self.is_ending && !self.is_idle && self.count < COUNT_MAX
    }

    /// Renews shared and exclusive leases for a keep-alive that arrived at `received`.
    pub(super) fn renew(&mut self, received: Duration, rules: &LeaseRules) {
        self.checked_in = true;
        self.expiry = self.expiry.max(received + LeaseRules::counted(rules.shared));
        self.exclusive_expiry = self.exclusive_expiry.max(received + LeaseRules::counted(rules.exclusive));
    }
}
