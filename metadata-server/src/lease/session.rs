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
    count: u32,
    /// Whether the client has confirmed this leader's lease epoch. If it has, the table knows all of the client's
    /// shared leases.
    pub(super) checked_in: bool,
    /// The time after which the client no longer uses any shared lease from the current epoch or an older epoch.
    pub(super) expiry: Duration,
    /// The time after which the client uses no exclusive lease.
    pub(super) exclusive_expiry: Duration,
    /// The time at which the session last acknowledged a recall or committed something.
    pub(super) progress: Duration,
    /// The session is being ended, so no lease is renewed or granted to it.
    pub(super) fenced: bool,
    /// The caller has been told to evict the session.
    pub(super) evicting: bool,
    /// The sequence number of the last request with which the session returned leases.
    pub(super) returned: u64,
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
            progress: now,
            fenced: false,
            evicting: false,
            returned: 0,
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

    /// Returns whether leases may be granted to the session. Returns false if the session is being ended. Also returns
    /// false if the epoch counter is exhausted, because the leases could then not be revoked by starting a new epoch.
    pub(super) fn may_hold(&self) -> bool {
        !self.fenced && self.count < COUNT_MAX
    }

    /// If the recall of an exclusive lease is outstanding, returns the time since which the session has made no
    /// progress.
    pub(super) fn stuck_since(&self) -> Option<Duration> {
        self.recalls.oldest(true).map(|issued| issued.max(self.progress))
    }

    /// Renews shared and exclusive leases for a keep-alive that arrived at `received`. Returns how long the client may
    /// use exclusive leases, measured from the time at which the keep-alive was sent.
    pub(super) fn renew(&mut self, received: Duration, rules: &LeaseRules) -> Duration {
        self.checked_in = true;
        self.expiry = self.expiry.max(received + LeaseRules::counted(rules.shared));
        // The leader may evict a session that makes no progress on a recall. The session's exclusive leases are
        // extended only up to the earliest time of that eviction.
        let limit = self.stuck_since().map(|since| (since + rules.exclusive).saturating_sub(received));
        let exclusive = limit.map_or(rules.exclusive, |limit| limit.min(rules.exclusive));
        self.exclusive_expiry = self.exclusive_expiry.max(received + LeaseRules::counted(exclusive));
        exclusive
    }
}
