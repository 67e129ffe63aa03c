//! The options for starting a group member, and the errors that can prevent the start.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_proto::clock::Clock;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::admin::MetadataMember;

use super::logic::StateMachineLogic;
use super::node_identity::IdentityError;

/// Everything that [`super::MetadataGroup::start`] needs.
pub struct GroupOptions {
    /// The formatted data directory (`node_identity::format`). The group keeps `log/`, `state/` and `snapshots/` in it.
    pub data: PathBuf,
    /// The cluster.
    pub cluster: ClusterId,
    /// This server. The ID and incarnation come from its identity, and the name and address from its configuration.
    pub member: MetadataMember,
    /// The initial members of the group. Every initial member has the same list. The list is empty for a server that
    /// was formatted later and is waiting to be added as a learner.
    pub initial_members: Vec<MetadataMember>,
    /// The configured addresses of the metadata servers. A server that is waiting to be added contacts these addresses.
    pub servers: Vec<SocketAddr>,
    /// The transport for requests to the other members.
    pub transport: Arc<dyn Transport>,
    /// The clock of this machine.
    pub clock: Arc<dyn Clock>,
    /// The replicated state machine, normally `Arc::new(namespace::apply)`.
    pub logic: Arc<dyn StateMachineLogic>,
    /// Timings and sizes.
    pub timings: GroupTimings,
}

/// The timings and sizes of a group. They are the same on every member.
#[derive(Clone, Debug)]
pub struct GroupTimings {
    /// The interval between the leader's heartbeats. openraft also uses this value as the timeout of a heartbeat, so it
    /// must be longer than a round trip between the members.
    pub heartbeat: Duration,
    /// The lower bound of the random part of the election timeout. A follower that receives nothing first waits for
    /// `election_max`, during which the leader's lease may be valid. The follower then waits for a random time between
    /// `election_min` and `election_max`, and starts an election.
    pub election_min: Duration,
    /// See `election_min`.
    pub election_max: Duration,
    /// The timeout for the outcome of a proposal and for the leadership confirmation of a read.
    pub propose_timeout: Duration,
    /// The number of entries after which a snapshot is taken and the log is purged.
    pub snapshot_entries: u64,
    /// The number of bytes of commands after which a snapshot is taken, regardless of the number of entries.
    pub snapshot_bytes: u64,
    /// The number of entries that the log keeps although a snapshot already includes them. With these entries, a
    /// briefly disconnected follower can catch up without receiving the snapshot.
    pub keep_entries: u64,
    /// The state is flushed to stable storage at least this often while it changes.
    pub flush_interval: Duration,
    /// The size of the state engine's block cache, in bytes.
    pub cache_bytes: usize,
}

impl Default for GroupTimings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(500),
            propose_timeout: Duration::from_secs(10),
            snapshot_entries: 20_000,
            snapshot_bytes: 256 << 20,
            keep_entries: 5_000,
            flush_interval: Duration::from_secs(10),
            cache_bytes: 256 << 20,
        }
    }
}

/// The reason why a group fails to start. The server must not run without its group.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The data directory is not formatted or belongs to another server.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A file operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The error.
        source: std::io::Error,
    },
    /// This server has lost its Raft state or was superseded, and must be replaced.
    #[error("{0}")]
    Refused(String),
    /// The consensus library refuses to start.
    #[error("raft: {0}")]
    Raft(String),
}
