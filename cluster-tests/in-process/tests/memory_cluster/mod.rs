//! A cluster in this process, for tests of the mount without a kernel: one metadata server with its real service,
//! Raft group and namespace, and blocks in memory. A test can delay and lose the messages of a mount, refuse it
//! leases and disk space, let calls fail, and restart the leader.
//!
//! In a test with paused time (`start_paused = true`), the server runs on the test's runtime and all clocks follow that
//! time, so the speed of the machine does not matter. In real time, the server has its own threads.

mod backend;
mod calls;
mod kernel;
mod metadata_server;
mod mount;
mod network;
mod time;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_meta::namespace::{self, access, cluster, locks};
use cairn_meta::storage::ReadView;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::BlockTree;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, SessionId, SnapshotId, SnapshotUuid};
use cairn_proto::limits::SESSION_TIMEOUT;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::metadata::{Attributes, MetadataReply, MetadataRequest, Query, QueryResult};
use cairn_proto::protocol::programs::DataRoom;
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest};
use cairn_proto::protocol::{FsError, Service, ServiceError};
use cairn_runtime::boxed;
use parking_lot::Mutex;

pub use calls::*;
pub use kernel::{Answer, Kernel};
use metadata_server::MetadataServer;
pub use mount::{
    Mount, impatient, mount, mount_as, mount_skewed, mount_under, mount_with, one_mount, two_mounts, until,
};
use network::Traffic;
pub use time::random_delay;

/// The cluster, and what a test tells it to do.
pub struct MemoryCluster {
    server: MetadataServer,
    traffic: Traffic,
    blocks: Mutex<HashMap<BlockId, Bytes>>,
    /// The trees of the blocks that have been read, so that a small read does not hash its whole block again.
    trees: Mutex<HashMap<BlockId, BlockTree>>,
    /// So many puts fail as if no quorum answered.
    pub failing_puts: AtomicU32,
    /// So many puts are refused for good.
    pub refused_puts: AtomicU32,
    /// Only the write reserve is left, and keep-alives say so.
    pub disks_are_full: AtomicBool,
    /// Another program has used up the write reserve, so all puts fail.
    pub reserve_is_gone: AtomicBool,
    /// While locked, puts wait.
    pub block_writes: tokio::sync::Mutex<()>,
    /// Bytes that puts took of the write reserve.
    pub reserve_bytes: AtomicU64,
    /// Bytes that each mount may buffer.
    pub granted: AtomicU64,
    /// So many reads of blocks and of metadata fail.
    pub failing_reads: AtomicU32,
    /// So many looks at the state of the session, which every write takes, meet a defect of the mount.
    pub defects_when_writing: AtomicU32,
    /// The same of queries.
    pub defects_when_asking: AtomicU32,
    /// While locked, commits wait.
    pub commits: tokio::sync::Mutex<()>,
    /// While locked, batches of the operation log wait.
    pub batches: tokio::sync::Mutex<()>,
    /// While locked, answers about removed names wait.
    pub removals: tokio::sync::Mutex<()>,
    /// While locked, removals wait that are not made yet.
    pub removals_to_come: tokio::sync::Mutex<()>,
    /// While locked, exclusive leases that are given up stay.
    pub giving_up: tokio::sync::Mutex<()>,
    /// While locked, answers to queries wait.
    pub answers: tokio::sync::Mutex<()>,
    /// While locked, reads of blocks wait.
    pub block_reads: tokio::sync::Mutex<()>,
    /// While set, the extents of snapshots name a deleted block, like extents that were read before a relocation.
    pub snapshots_name_deleted_blocks: AtomicBool,
    /// While locked, reads of that deleted block wait.
    pub deleted_block_reads: tokio::sync::Mutex<()>,
    /// While set, the mounts read blocks from files on their machine.
    pub blocks_are_local: AtomicBool,
    /// Messages take up to so many milliseconds, and overtake each other.
    pub jitter_ms: AtomicU32,
    /// Each message takes at least this many milliseconds.
    pub latency_ms: AtomicU32,
    /// Each put takes this many milliseconds.
    pub put_ms: AtomicU32,
    /// Each read of a block takes this many milliseconds.
    pub get_ms: AtomicU32,
    /// Mounts ask for no leases and get none.
    pub no_leases: AtomicBool,
    /// `RetainFile` is refused, as between a narrowing of the grant and the end of its sessions.
    pub refuses_retention: AtomicBool,
    /// The disk space that programs are shown as used.
    pub used_disk_bytes: AtomicU64,
    /// Blocks that were put.
    pub puts: AtomicU32,
    /// The number of reads of blocks.
    pub gets: AtomicU64,
    /// The bytes that these reads have returned.
    pub got_bytes: AtomicU64,
    /// The number of blocks that clients have reported as never committed.
    pub discards: AtomicU32,
    /// Answers have no more entries of a directory than this. At first a few, so that those make several pages.
    pub listed_at_once: AtomicU32,
    /// The maximum number of extents in an answer. It is small at first, so that few extents fill several pages.
    pub extents_at_once: AtomicU32,
}

impl MemoryCluster {
    /// An empty cluster whose leader serves.
    pub async fn start() -> Arc<Self> {
        Self::with_session_timeout(SESSION_TIMEOUT).await
    }

    /// The same with another session timeout.
    pub async fn with_session_timeout(timeout: Duration) -> Arc<Self> {
        // The lease timeout is just longer than an exclusive lease, so that tests wait little for a silent client.
        Self::with_timeouts(Duration::from_millis(10_500), timeout).await
    }

    /// The same with another lease timeout too.
    #[boxed]
    pub async fn with_timeouts(lease: Duration, session: Duration) -> Arc<Self> {
        Arc::new(Self {
            server: MetadataServer::start(lease, session).await,
            traffic: Traffic::default(),
            blocks: Mutex::default(),
            trees: Mutex::default(),
            failing_puts: AtomicU32::new(0),
            refused_puts: AtomicU32::new(0),
            disks_are_full: AtomicBool::new(false),
            reserve_is_gone: AtomicBool::new(false),
            block_writes: tokio::sync::Mutex::default(),
            reserve_bytes: AtomicU64::new(0),
            granted: AtomicU64::new(u64::MAX),
            failing_reads: AtomicU32::new(0),
            defects_when_writing: AtomicU32::new(0),
            defects_when_asking: AtomicU32::new(0),
            commits: tokio::sync::Mutex::default(),
            batches: tokio::sync::Mutex::default(),
            removals: tokio::sync::Mutex::default(),
            removals_to_come: tokio::sync::Mutex::default(),
            giving_up: tokio::sync::Mutex::default(),
            answers: tokio::sync::Mutex::default(),
            block_reads: tokio::sync::Mutex::default(),
            snapshots_name_deleted_blocks: AtomicBool::new(false),
            deleted_block_reads: tokio::sync::Mutex::default(),
            blocks_are_local: AtomicBool::new(false),
            jitter_ms: AtomicU32::new(0),
            latency_ms: AtomicU32::new(0),
            put_ms: AtomicU32::new(0),
            get_ms: AtomicU32::new(0),
            no_leases: AtomicBool::new(false),
            refuses_retention: AtomicBool::new(false),
            used_disk_bytes: AtomicU64::new(0),
            puts: AtomicU32::new(0),
            gets: AtomicU64::new(0),
            got_bytes: AtomicU64::new(0),
            discards: AtomicU32::new(0),
            listed_at_once: AtomicU32::new(3),
            extents_at_once: AtomicU32::new(3),
        })
    }

    /// Restarts the metadata server, and returns when it serves requests. The new leader knows no shared leases.
    pub async fn change_leader(&self) {
        self.server.restart().await;
    }

    /// Sets the space that the metadata server finds on its disk.
    pub fn set_metadata_room(&self, room: DataRoom) {
        self.server.set_room(room);
    }

    /// Applies a command that only the leader's background work would propose.
    #[boxed]
    pub async fn propose(&self, action: namespace::command::Action) {
        self.server.propose(action).await;
    }

    /// The session's messages are lost from here on, or arrive again.
    pub fn cut_off(&self, session: SessionId, silent: bool) {
        self.traffic.cut_off(session, silent);
    }

    /// Ends a session as if its mount had asked for it. The mount does not know.
    pub async fn end(&self, session: SessionId) {
        let epoch = cluster::session(&*self.view(), session).expect("state").expect("a session").epoch;
        let owner = access::session_owner(&*self.view(), session).expect("state").unwrap_or_default();
        self.ask(&owner, &MetadataRequest::CloseSession { session, epoch }).await.expect("the session ends");
    }

    /// Sends any request under the name of a certificate, as a modified client could.
    #[boxed]
    pub async fn ask(&self, certificate: &str, message: &MetadataRequest) -> Result<MetadataReply, ServiceError> {
        self.server.ask(certificate, Service::Metadata, message).await
    }

    /// Sends any request as an administrator.
    #[boxed]
    pub async fn administer(&self, message: &AdminRequest) -> Result<AdminReply, ServiceError> {
        self.server.ask("admin", Service::Admin, message).await
    }

    /// Gives a certificate a grant, as `cairnctl grant add` does.
    pub async fn grant(&self, certificate: &str, folder: &str, read_only: bool, users: (u32, u32)) {
        let (certificate, folder) = (certificate.to_owned(), Some(folder.as_bytes().to_vec()));
        let message = AdminRequest::Grant { certificate, folder, read_only, users };
        self.server.ask::<AdminReply>("admin", Service::Admin, &message).await.expect("the grant is recorded");
        // The leader ends the sessions that are not newer than the grant.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    /// Creates a snapshot, as `cairnctl snapshot create` does.
    pub async fn create_snapshot(&self, path: &str, name: &str) -> SnapshotId {
        let create = SnapshotRequest::Create { path: path.into(), name: name.into(), uuid: SnapshotUuid::random() };
        match self.server.ask("admin", Service::Admin, &AdminRequest::Snapshot(create)).await {
            Ok(AdminReply::Snapshot(SnapshotReply::Created(created))) => created.id,
            other => panic!("{other:?}"),
        }
    }

    /// Deletes a snapshot.
    pub async fn delete_snapshot(&self, snapshot: SnapshotId) {
        let message = AdminRequest::Snapshot(SnapshotRequest::Delete(snapshot));
        self.server.ask::<AdminReply>("admin", Service::Admin, &message).await.expect("the snapshot is deleted");
    }

    /// Returns the number of requests that have arrived so far, except those that clients send periodically.
    pub fn requests(&self) -> u64 {
        self.traffic.requests.load(Ordering::SeqCst)
    }

    /// Returns the number of entries that the Raft log has received so far.
    pub fn raft_entries(&self) -> u64 {
        self.server.last_log_index()
    }

    /// Returns the number of keys that the metadata server has written or deleted so far.
    pub fn written_keys(&self) -> u64 {
        self.server.written_keys()
    }

    /// Returns [`Self::requests`] without the polls that have brought no event, plus the writes and reads of blocks.
    pub fn calls(&self) -> u64 {
        let blocks = u64::from(self.puts.load(Ordering::SeqCst)) + self.gets.load(Ordering::SeqCst);
        self.requests() - self.traffic.empty_polls.load(Ordering::SeqCst) + blocks
    }

    /// Queries that have arrived so far.
    pub fn queries(&self) -> u64 {
        self.traffic.queries.load(Ordering::SeqCst)
    }

    /// Returns the number of recalls that the leader has sent so far, one for each inode and holder.
    pub fn recalls(&self) -> u64 {
        self.traffic.recalls.load(Ordering::SeqCst)
    }

    /// Returns the number of extents that the leader has read for queries so far.
    pub fn queried_extents(&self) -> u64 {
        self.traffic.extents.load(Ordering::SeqCst)
    }

    /// Opens that mounts have registered so far.
    pub fn opens(&self) -> u64 {
        self.traffic.opens.load(Ordering::SeqCst)
    }

    /// Changes of locks that were made so far, refused ones included.
    pub fn lock_changes(&self) -> u64 {
        self.traffic.lock_changes.load(Ordering::SeqCst)
    }

    /// Attributes as the cluster has them; None if the inode is gone.
    pub fn find(&self, inode: InodeId) -> Option<Attributes> {
        match namespace::answer(&*self.view(), &Query::Attributes { inode }).expect("state") {
            Ok(QueryResult::Attributes(attributes)) => Some(attributes),
            Err(FsError::Stale) => None,
            other => panic!("{other:?}"),
        }
    }

    /// Attributes as the cluster has them.
    ///
    /// # Panics
    /// If the inode is gone.
    pub fn attributes(&self, inode: InodeId) -> Attributes {
        self.find(inode).expect("the inode is there")
    }

    /// The session with the exclusive lease on a file.
    pub fn exclusive_holder(&self, inode: InodeId) -> Option<SessionId> {
        cluster::exclusive_holder(&*self.view(), inode).expect("state")
    }

    /// Number of files that a session has registered as open.
    pub fn open_files(&self, session: SessionId) -> u64 {
        cluster::open_files(&*self.view(), session).expect("state")
    }

    /// The same of all sessions together.
    pub fn all_open_files(&self) -> u64 {
        let view = self.view();
        let sessions = cluster::sessions(&*view).expect("state");
        sessions.iter().map(|record| cluster::open_files(&*view, record.session).expect("state")).sum()
    }

    /// Number of locks on a file.
    pub fn held_locks(&self, inode: InodeId) -> usize {
        locks::held(&*self.view(), inode).expect("state").len()
    }

    /// The bytes of a file as the cluster has them.
    pub fn contents(&self, inode: InodeId) -> Vec<u8> {
        let view = self.view();
        let mut bytes = vec![0; self.attributes(inode).size as usize];
        let mut from = 0;
        while from < bytes.len() as u64 {
            let query = Query::Extents { inode, from, to: u64::MAX };
            let answer = namespace::answer(&*view, &query).expect("state").expect("a file");
            let QueryResult::Extents { extents, complete_to, .. } = answer else { panic!("{answer:?}") };
            extents.iter().for_each(|extent| self.copy_extent(extent, &mut bytes));
            from = complete_to;
        }
        bytes
    }

    fn copy_extent(&self, extent: &Extent, file: &mut [u8]) {
        let target = &mut file[extent.offset as usize..extent.end() as usize];
        match &extent.content {
            ExtentContent::Inline(inline) => target.copy_from_slice(inline),
            ExtentContent::Unwritten => {}
            ExtentContent::Block(reference) => {
                let (from, block) = (reference.block_offset as usize, self.block(&reference.block));
                assert_eq!(block.len(), reference.block_length as usize);
                target.copy_from_slice(&block[from..from + extent.length as usize]);
            }
        }
    }

    /// Deletes all blocks, as the cluster does with those that no file refers to any more.
    pub fn delete_blocks(&self) {
        self.blocks.lock().values_mut().for_each(Bytes::clear);
    }

    /// Returns the bytes of a block, or none if it was deleted.
    fn block(&self, block: &BlockId) -> Bytes {
        self.blocks.lock().get(block).expect("a block that was put").clone()
    }

    fn view(&self) -> Box<dyn ReadView + Send + Sync> {
        self.server.view()
    }
}
