//! All durations of the lease rules are defined here, so that a test or a model can choose its own values.

use std::time::Duration;

use cairn_proto::limits::{EXCLUSIVE_LEASE, SHARED_LEASE};
use cairn_proto::tunables::tunables;

/// The durations and limits of leases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseRules {
    /// The time for which a client may use shared leases after it sent its last keep-alive.
    pub shared: Duration,
    /// The time for which a client may use exclusive leases after it sent its last keep-alive.
    pub exclusive: Duration,
    /// If a client does not acknowledge a shared recall within this time, the leader stops renewing the client's
    /// leases. The leases then expire even though the client still sends keep-alives.
    pub recall_timeout: Duration,
    /// The interval at which an unacknowledged recall is sent again.
    pub redeliver: Duration,
    /// The number of recalls that makes an inode busy, and of wasted exclusive leases that makes it contended.
    pub hot_recalls: u32,
    /// An inode without a mutation for this long is quiet, and thus neither busy nor contended.
    pub quiet: Duration,
    /// The maximum number of leases per session.
    pub max_leases: usize,
    /// The number of leases of all sessions from which a session gets no more than an equal share.
    pub max_total: usize,
}

impl Default for LeaseRules {
    fn default() -> Self {
        Self {
            shared: SHARED_LEASE,
            exclusive: EXCLUSIVE_LEASE,
            recall_timeout: SHARED_LEASE / 3,
            redeliver: SHARED_LEASE / 4,
            hot_recalls: 4,
            quiet: Duration::from_millis(100),
            max_leases: tunables().leases_per_session,
            max_total: tunables().leases_in_total,
        }
    }
}

impl LeaseRules {
    /// Returns how long the leader treats a lease of the duration `lease` as valid. The result includes a safety
    /// margin, because the clocks of two machines may drift apart by 2%, and a message may be handled slightly late.
    pub fn counted(lease: Duration) -> Duration {
        lease + lease / 50 + Duration::from_millis(10)
    }
}
