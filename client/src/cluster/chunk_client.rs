//! Writes and reads blocks on chunk servers. [`ChunkClient::put`] returns once a block is on stable storage on a write
//! quorum of its owners ([`super::block_write`]). [`ChunkClient::read`] returns only verified bytes
//! ([`super::block_read`]). The chunk client caches no data.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::duplicates::Duplicates;
use super::error::ClientError;
use super::forwarding::Forwarding;
use super::get_queue::GetQueues;
use super::hedges::Hedges;
use super::put_content::PutContent;
use super::put_queue::PutQueues;
use super::server_health::ServerHealth;
use cairn_net::short_circuit::LocalBlocks;
use cairn_net::transport::Transport;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, TableEpoch};
use cairn_proto::limits;
use cairn_proto::partition_table::PartitionTable;

/// The maximum number of damaged replicas that are remembered to avoid duplicate reports.
const REPORTED_MAX: usize = 4096;
/// A replica that is still bad after this time is reported again. It may have been repaired and become corrupt once
/// more, and a chunk server does not notice that when it serves a client.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// Provides the partition table and receives damage reports. In production, this is the metadata group.
#[async_trait]
pub trait TableSource: Send + Sync + 'static {
    /// Returns the newest cached table.
    fn table(&self) -> Arc<PartitionTable>;
    /// Returns a table newer than `known`, if there is one.
    async fn refresh(&self, known: TableEpoch) -> Result<Arc<PartitionTable>, ClientError>;
    /// Reports replicas that are corrupt or missing.
    async fn report_damage(&self, damaged: Vec<(BlockId, DiskId)>) -> Result<(), ClientError>;
}

/// The timeouts and options of a chunk client.
#[derive(Clone, Debug)]
pub struct ChunkClientSettings {
    /// The timeout of a whole put or read.
    pub call_timeout: Duration,
    /// The timeout of one put request to one server. It must allow for disks that are slow under load.
    pub put_timeout: Duration,
    /// The timeout of one read request to one server.
    pub get_timeout: Duration,
    /// How long a put that has its quorum waits for the other owners.
    pub straggler_grace: Duration,
    /// The minimum time that a read waits before it sends the same request to a second server.
    pub hedge_after: Duration,
    /// Whether blocks on chunk servers of this machine are read directly from the servers' files.
    pub reads_local_files: bool,
    /// Whether blocks are compressed.
    pub compresses: bool,
    /// The maximum number of large blocks that the caller uploads concurrently.
    pub most_uploads: usize,
}

impl Default for ChunkClientSettings {
    fn default() -> Self {
        Self {
            call_timeout: limits::CALL_TIMEOUT,
            put_timeout: Duration::from_secs(8),
            get_timeout: limits::ATTEMPT_TIMEOUT,
            straggler_grace: Duration::from_millis(250),
            hedge_after: Duration::from_millis(100),
            reads_local_files: false,
            compresses: true,
            most_uploads: 8,
        }
    }
}

/// Bytes of a block that were verified against the block hash.
#[derive(Clone, Debug)]
pub struct VerifiedRange {
    /// The offset of the bytes in the block, which is a multiple of `VERIFY_GROUP_BYTES`.
    pub offset: u32,
    /// Whole verification groups. The last group is shorter if the block ends there.
    pub bytes: Bytes,
    /// The proof with which the bytes were verified ([`cairn_proto::block_tree`]). It is empty for a whole block.
    pub proof: Bytes,
}

/// The client for the chunk servers. Cloning it is cheap.
#[derive(Clone)]
pub struct ChunkClient {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) tables: Arc<dyn TableSource>,
    pub(super) settings: ChunkClientSettings,
    pub(super) health: Arc<ServerHealth>,
    pub(super) puts: Arc<PutQueues>,
    pub(super) forwarding: Arc<Forwarding>,
    pub(super) gets: Arc<GetQueues>,
    pub(super) duplicates: Duplicates,
    pub(super) hedges: Hedges,
    /// Direct access to the files of chunk servers on this machine. If this is `None`, all reads use the network.
    pub(super) local: Option<Arc<LocalBlocks>>,
    reported: Mutex<HashMap<(BlockId, DiskId), Instant>>,
}

impl ChunkClient {
    /// Creates a client that places blocks according to the partition tables from `tables`.
    pub fn new(transport: Arc<dyn Transport>, tables: Arc<dyn TableSource>, settings: ChunkClientSettings) -> Self {
        let health = Arc::new(ServerHealth::default());
        let puts = PutQueues::new(transport.clone(), health.clone(), settings.put_timeout, settings.most_uploads);
        let (duplicates, hedges, reported) = (Duplicates::default(), Hedges::default(), Mutex::default());
        let local = settings.reads_local_files.then(|| LocalBlocks::start(transport.clone()));
        let gets = GetQueues::new(transport.clone(), settings.get_timeout);
        let forwarding = Forwarding::new(transport.clone(), health.clone(), puts.clone(), settings.most_uploads);
        let shared =
            Shared { transport, tables, settings, health, puts, forwarding, gets, duplicates, hedges, local, reported };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the transport that this client uses.
    pub fn transport(&self) -> Arc<dyn Transport> {
        self.shared.transport.clone()
    }
}

impl Shared {
    /// Returns whether a server runs on this machine. Such a server is preferred even if it does not let this client
    /// read its files. A client that is set not to bypass the network treats all servers as remote.
    pub(super) fn is_here(&self, server: SocketAddr) -> bool {
        self.settings.reads_local_files && self.health.is_here(server)
    }

    /// Returns a block in the form in which it is sent.
    pub(super) async fn content_of(&self, block: Bytes) -> PutContent {
        PutContent::of_block(block, self.settings.compresses).await
    }

    /// Reports a bad replica in the background, unless it was reported recently.
    pub(super) fn report_damage(self: &Arc<Self>, block: BlockId, disk: DiskId) {
        {
            let mut reported = self.reported.lock();
            if reported.len() >= REPORTED_MAX {
                reported.clear();
            }
            if reported.get(&(block, disk)).is_some_and(|at| at.elapsed() < REPORT_AGAIN_AFTER) {
                return;
            }
            reported.insert((block, disk), Instant::now());
        }
        let shared = self.clone();
        cairn_runtime::task::spawn(async move {
            if let Err(error) = shared.tables.report_damage(vec![(block, disk)]).await {
                tracing::warn!(%block, %disk, %error, "cannot report a damaged replica");
                shared.reported.lock().remove(&(block, disk));
            }
        });
    }
}
