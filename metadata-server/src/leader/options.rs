//! The options of the metadata service, including the timeouts and intervals that tests can shorten. All other
//! intervals are constants next to the code that uses them.

use std::time::Duration;

use cairn_proto::ids::ClusterId;
use cairn_proto::limits::{CHUNK_SERVER_TIMEOUT, LEASE_TIMEOUT, SESSION_TIMEOUT};

use crate::lease::LeaseRules;

/// The options of the metadata service.
#[derive(Clone, Debug)]
pub struct ServiceOptions {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The number of partitions for a new cluster, which must be a power of two. An existing cluster keeps its number.
    pub partitions: u32,
    /// The replication factor of a new cluster's default pool. An existing cluster keeps its replication factor.
    pub replicas: u8,
    /// The retention time in seconds of a trash that has never been switched on. With 0, it stays off. With `None`, only
    /// a cluster without files gets a trash.
    pub trash_keep_s: Option<u64>,
    /// The timeouts and intervals.
    pub timings: ServiceTimings,
}

/// The adjustable timeouts and intervals of the leader.
#[derive(Clone, Debug)]
pub struct ServiceTimings {
    /// A session expires if its client sends no request for this long.
    pub session_timeout: Duration,
    /// See [`Self::lease_timeout()`].
    pub lease_timeout: Duration,
    /// The durations and limits of leases.
    pub leases: LeaseRules,
    /// A chunk server is shown as down if it sends no report for this long.
    pub chunk_timeout: Duration,
    /// How long a new cluster with fewer chunk servers than its replication factor waits for another server to
    /// register. After this time, the leader creates the first partition table anyway.
    pub first_table_grace: Duration,
    /// The time within which every client fetches a new partition table. A partition move takes at least this long.
    pub table_spread: Duration,
    /// The time after which an unfinished repair task is sent again.
    pub repair_retry: Duration,
    /// If a chunk server sends no report for this long, other servers take over its partitions. This requires that
    /// enough other servers exist.
    pub chunk_lost: Duration,
    /// The interval at which each disk is compared with the blocks that files reference.
    pub inventory_interval: Duration,
    /// The delay between finding an unreferenced block and deleting it. An upload in progress may still need the block.
    pub orphan_age: Duration,
    /// Defragmentation leaves a file alone for this long after each change.
    pub defrag_delay: Duration,
}

impl ServiceTimings {
    /// Returns the silence after which a session loses its space reservation, and its exclusive leases and locks if
    /// another session needs one of them.
    pub fn lease_timeout(&self) -> Duration {
        self.lease_timeout.min(self.session_timeout)
    }
}

impl Default for ServiceTimings {
    fn default() -> Self {
        Self {
            session_timeout: SESSION_TIMEOUT,
            lease_timeout: LEASE_TIMEOUT,
            leases: LeaseRules::default(),
            chunk_timeout: CHUNK_SERVER_TIMEOUT,
            first_table_grace: Duration::from_secs(2),
            table_spread: Duration::from_secs(8),
            repair_retry: Duration::from_secs(5),
            chunk_lost: Duration::from_secs(600),
            inventory_interval: Duration::from_secs(1800),
            orphan_age: Duration::from_secs(600),
            defrag_delay: Duration::from_secs(10),
        }
    }
}
