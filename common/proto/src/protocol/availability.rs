//! Reports whether files can be written and read, optionally assuming that some chunk servers are down. An
//! administrator needs this report before stopping a server. The messages are part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::ChunkNodeId;

/// The state of the partitions, assuming that the chunk servers listed in the request are down. If the request lists at
/// least one server, only the partitions on the disks of the listed servers are counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Availability {
    /// False if a server has not reported yet. The real availability may then be better than the other fields show.
    pub is_complete: bool,
    /// The number of partitions counted.
    pub partitions: u64,
    /// The number of partitions that cannot be written because no write quorum of their owners is available.
    pub unwritable_partitions: u64,
    /// The number of partitions that are moving to other owners.
    pub moving_partitions: u64,
    /// The lowest number of available replicas in any partition. The value equals the replication factor if no replica
    /// is missing.
    pub fewest_copies: u8,
    /// The number of blocks in the repair queue that have fewer replicas than a write quorum. If the queue is long and
    /// the request lists no server, the leader examines only the beginning of the queue, so the number may be too low.
    pub short_blocks: u64,
    /// All chunk servers with a disk that owns a partition. A server that is not in this list holds no blocks that the
    /// cluster needs, and may stay down permanently.
    pub owners: Vec<ChunkNodeId>,
}
