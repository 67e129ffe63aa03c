//! The servers and sessions of a cluster, as the `Admin` service reports them.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::chunk_control::DiskReport;
use super::refused_servers::RefusedPeer;
use super::write_reserve::ReserveStatus;
use crate::clock::Timestamp;
use crate::ids::{ChunkNodeId, ClusterId, Incarnation, MetadataNodeId, SessionId, TableEpoch};

/// A metadata server as it is recorded in the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataMember {
    /// The node ID, which is never reused.
    pub node: MetadataNodeId,
    /// The incarnation of the server's data directory.
    pub incarnation: Incarnation,
    /// The server's name.
    pub name: String,
    /// The address that the server listens on.
    pub address: SocketAddr,
}

/// The health of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The server is responding.
    Up,
    /// The server is unresponsive.
    Down,
    /// The server is responding, but has a failed disk or damaged blocks.
    Degraded,
    /// A metadata server that is catching up.
    Learner,
}

impl NodeState {
    /// Returns the name of the state for text and JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::Learner => "learner",
        }
    }
}

/// The status of a metadata server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataStatus {
    /// The server.
    pub member: MetadataMember,
    /// The server's state.
    pub state: NodeState,
    /// The number of log entries by which the server lags behind the leader, or None if unknown.
    pub lag_entries: Option<u64>,
    /// How far the server's wall clock is ahead of the leader's clock, in milliseconds, or `None` if this is unknown.
    pub clock_skew_ms: Option<i64>,
}

/// The status of a chunk server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkStatus {
    /// The server's node ID.
    pub node: ChunkNodeId,
    /// The server's name.
    pub name: String,
    /// The address that the server listens on.
    pub address: SocketAddr,
    /// The server's failure domain.
    pub failure_domain: String,
    /// The server's state.
    pub state: NodeState,
    /// The milliseconds since the server's last heartbeat, or `None` if the current leader has received no heartbeat
    /// from the server.
    pub silent_ms: Option<u64>,
    /// The state of the server's disks, as last reported.
    pub disks: Vec<DiskReport>,
}

/// The status of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStatus {
    /// The session ID.
    pub session: SessionId,
    /// Host and mount point.
    pub client: String,
    /// The milliseconds since the session's last message, or `None` if the current leader has received no message from
    /// the session.
    pub silent_ms: Option<u64>,
    /// The number of files that the session has open.
    pub open_files: u64,
    /// The milliseconds since the recall of an exclusive lease for which another client still waits, if that is longer
    /// than the lease timeout.
    pub blocking_ms: Option<u64>,
}

/// The state of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The leader, which is the responding server.
    pub leader: MetadataNodeId,
    /// The leader's Raft term.
    pub term: u64,
    /// The index of the last applied log entry.
    pub applied_index: u64,
    /// The metadata servers.
    pub metadata: Vec<MetadataStatus>,
    /// The chunk servers.
    pub chunk: Vec<ChunkStatus>,
    /// The epoch of the partition table, or 0 until the first table is complete.
    pub table: TableEpoch,
    /// The replication factor of the default pool.
    pub replicas: u8,
    /// The number of partitions that are moving to other owners.
    pub moving_partitions: u64,
    /// The number of blocks that have missing or damaged replicas and await repair.
    pub under_replicated_blocks: u64,
    /// The sessions.
    pub sessions: Vec<SessionStatus>,
    /// The write reserve.
    pub write_reserve: ReserveStatus,
    /// The current feature level.
    pub feature_level: u32,
}

/// The state of one metadata server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalStatus {
    /// The responding server.
    pub member: MetadataMember,
    /// The leader, if this server knows it.
    pub leader: Option<MetadataNodeId>,
    /// The server's Raft term.
    pub term: u64,
    /// The index of the last applied log entry.
    pub applied_index: u64,
    /// The server's wall-clock time, in nanoseconds since 1970.
    pub wall_nanos: i64,
    /// The peers that this server has recently refused because they speak another protocol.
    pub refused_peers: Vec<RefusedPeer>,
    /// How far the server is with an upgrade.
    pub upgrade: Upgrade,
}

/// How far a metadata server is with an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The progress of the migration, while the server's state is not ready to be served.
    pub migration: Option<String>,
    /// The metadata of the earlier release, while the server keeps it.
    pub checkpoint: Option<Checkpoint>,
}

/// The metadata of an earlier release, which `cairn-meta roll-back` restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The size of its files. It shares some of them with the present metadata.
    pub bytes: u64,
    /// When it is removed, unless a change removes it earlier. `None` until the migration has begun.
    pub expires: Option<Timestamp>,
}
