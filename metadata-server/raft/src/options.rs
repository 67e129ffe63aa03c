//! The options for starting a group member, and the errors that can prevent the start.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_proto::clock::Clock;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::progress::STALLED_MS;
use cairn_runtime::config::NodeConfig;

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

/// The timings and sizes of a group. The timings must be the same on every member.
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
    /// A server has stalled if an entry has waited this long to be synced or applied. It then does not stand for
    /// election, and gives up its leadership if the others can continue without it.
    pub stall_timeout: Duration,
    /// A follower takes no further entries while it has this many bytes that it has not applied.
    pub unapplied_bytes: usize,
    /// The number of entries after which a snapshot is taken and the log is purged.
    pub snapshot_entries: u64,
    /// The number of bytes of entries after which a snapshot is taken, regardless of the number of entries.
    pub snapshot_bytes: u64,
    /// The number of entries that the log keeps although a snapshot already includes them. With these entries, a
    /// briefly disconnected follower can catch up without receiving the snapshot.
    pub keep_entries: u64,
    /// The maximum size of the entries that the leader retains, beyond `keep_entries`, for a member that is behind or
    /// is receiving a snapshot. A restart reads the whole log, so this size also limits the duration of a restart.
    pub retained_bytes: u64,
    /// The state is flushed to stable storage at least this often while it changes.
    pub flush_interval: Duration,
    /// The size of the state engine's block cache, in bytes.
    pub cache_bytes: usize,
    /// The number of threads that compact the state and the log.
    pub compaction_threads: usize,
}

impl Default for GroupTimings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(500),
            propose_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_millis(STALLED_MS),
            unapplied_bytes: 64 << 20,
            snapshot_entries: 20_000,
            snapshot_bytes: 256 << 20,
            keep_entries: 5_000,
            retained_bytes: 4 << 30,
            flush_interval: Duration::from_secs(10),
            cache_bytes: 256 << 20,
            compaction_threads: 1,
        }
    }
}

impl GroupTimings {
    /// Returns the defaults for a server that may use `memory` bytes and `processors` CPUs, overridden by the
    /// configuration. The cache takes only an eighth of the memory, because other servers may share the machine, and
    /// because the kernel caches the same files in their compressed form.
    pub fn for_server(config: &NodeConfig, memory: u64, processors: usize) -> Self {
        let (defaults, bytes) = (Self::default(), |mib: u32| u64::from(mib) << 20);
        Self {
            retained_bytes: config.retained_log_mib.map_or(defaults.retained_bytes, bytes),
            cache_bytes: config.cache_mib.map_or((memory / 8).max(32 << 20), bytes) as usize,
            compaction_threads: config.compaction_threads.map_or((processors / 4).clamp(1, 8), |count| count as usize),
            ..defaults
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

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(keys: &str, memory_mib: u64, processors: usize) -> (usize, usize, u64) {
        let text = format!(
            "name = 'a'\nmetadata = ['127.0.0.1:1']\n{keys}\n[identity]\nca = 'a'\ncertificate = 'b'\nkey = 'c'"
        );
        let config = cairn_runtime::config::parse(&text, "a.toml".as_ref()).unwrap();
        let timings = GroupTimings::for_server(&config, memory_mib << 20, processors);
        (timings.cache_bytes >> 20, timings.compaction_threads, timings.retained_bytes >> 20)
    }

    #[test]
    fn sizes_follow_the_machine_unless_they_are_configured() {
        assert_eq!(sizes("", 128, 2), (32, 1, 4096));
        assert_eq!(sizes("", 65_536, 16), (8192, 4, 4096));
        assert_eq!(sizes("", 65_536, 128), (8192, 8, 4096));
        assert_eq!(sizes("cache_mib = 9\ncompaction_threads = 20\nretained_log_mib = 0", 65_536, 16), (9, 20, 0));
    }
}
