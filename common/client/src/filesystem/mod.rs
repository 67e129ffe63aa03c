//! Implements the POSIX semantics of each call, independently of the kernel and on any backend. Each submodule handles
//! one group of calls. Whatever leases cover is served from memory ([`from_memory`]), and everything else is one
//! request to the cluster (P1).

mod accesses;
pub mod acls;
pub mod attributes;
mod background_flush;
mod cluster_calls;
pub mod directories;
mod directory_offset;
mod discard;
mod existing_names;
pub mod files;
mod flush;
mod folder_pools;
pub mod from_memory;
mod granted;
mod held_directories;
mod kept_locks;
pub mod locks;
mod logged_mutations;
mod lost;
pub mod names;
mod neighbours;
mod orphaned_registrations;
pub mod page_cache;
pub mod ranges;
mod reads;
mod recalls;
mod recent_directories;
mod release_idle;
pub mod seek;
pub mod session_events;
pub mod session_recovery;
mod setgid;
pub mod shutdown;
mod suspended_entries;
pub mod synced_writes;
mod unlinked_inodes;
mod writes;
pub mod xattrs;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::{ClientError, ClientEvent, WriteGrant};
use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_proto::protocol::metadata::Attributes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use crate::access_times::AccessTimes;
use crate::backend::Backend;
use crate::blocks::block_reader::BlockReader;
use crate::blocks::discards::Discards;
use crate::blocks::upload_slots::UploadSlots;
use crate::detached_call::Bound;
use crate::filesystem::directories::DirectoryHandle;
use crate::filesystem::existing_names::ChangedNames;
use crate::filesystem::held_directories::MadeNames;
use crate::filesystem::neighbours::Neighbours;
use crate::filesystem::page_cache::PageCache;
use crate::filesystem::unlinked_inodes::UnlinkedInodes;
use crate::kernel_caches::{KernelCaches, NoKernel};
use crate::lease_manager::LeaseManager;
use crate::lock_table::LockTable;
use crate::open_files::{FileHandle, HandleTable, OpenFiles};
use crate::operation_log::{LogPosition, OperationLog};
use crate::recent_recalls::RecentRecalls;
use crate::settings::MountSettings;

/// The identity of a caller, and the ID that traces its call through every server.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The ID that traces the call.
    pub request: RequestId,
    /// The effective user ID.
    pub uid: u32,
    /// The effective group ID.
    pub gid: u32,
    /// The permission bits that are cleared on new inodes, unless a default access control list applies. The umask is
    /// known only for calls that create an inode.
    pub umask: u32,
    /// Whether the caller may change a file without clearing its setuid and setgid bits (CAP_FSETID).
    pub keeps_suid_sgid: bool,
}

/// A mounted file system for the duration of one session. It is also called the core.
pub struct Filesystem {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) settings: MountSettings,
    pub(crate) runtime: Handle,
    pub(crate) files: Arc<OpenFiles>,
    pub(crate) handles: HandleTable<FileHandle>,
    pub(crate) directories: HandleTable<DirectoryHandle>,
    pub(crate) unlinked: UnlinkedInodes,
    pub(crate) access_times: AccessTimes,
    pub(crate) grant: Arc<WriteGrant>,
    pub(crate) uploads: UploadSlots,
    pub(crate) discards: Arc<Discards>,
    pub(crate) blocks: Arc<BlockReader>,
    pub(crate) leases: Arc<LeaseManager>,
    pub(crate) locks: Arc<LockTable>,
    pub(crate) log: OperationLog,
    made_names: MadeNames,
    changed_names: ChangedNames,
    kernel: RwLock<Arc<dyn KernelCaches>>,
    page_cache: PageCache,
    neighbours: Neighbours,
    pub(crate) recent_recalls: RecentRecalls,
    /// The tickets of the recalls that are being handled.
    recalls: Mutex<BTreeSet<u64>>,
    /// Held while the client switches to a new lease epoch.
    taking_over: tokio::sync::Mutex<()>,
    newest_epoch: watch::Sender<LeaseGeneration>,
}

impl Filesystem {
    /// Creates a file system on a backend, and starts its background tasks on the current tokio runtime. `events`
    /// delivers the recalls and new lease epochs from the cluster.
    pub fn start(
        backend: Arc<dyn Backend>,
        settings: MountSettings,
        events: UnboundedReceiver<ClientEvent>,
    ) -> Arc<Self> {
        let leases = Arc::new(LeaseManager::new(backend.leases(), settings.cache));
        let uploads = UploadSlots::new(settings.uploads_at_once, settings.dirty_limit_bytes);
        backend.write_grant().set_limit(uploads.buffered_bytes_max());
        let filesystem = Arc::new(Self {
            files: Arc::new(OpenFiles::new(leases.clone())),
            handles: HandleTable::default(),
            directories: HandleTable::default(),
            unlinked: UnlinkedInodes::default(),
            access_times: AccessTimes::default(),
            grant: backend.write_grant(),
            uploads,
            discards: Arc::default(),
            blocks: BlockReader::new(backend.clone(), settings.block_cache_bytes),
            runtime: Handle::current(),
            leases,
            locks: Arc::default(),
            log: OperationLog::default(),
            made_names: MadeNames::default(),
            changed_names: ChangedNames::default(),
            kernel: RwLock::new(Arc::new(NoKernel)),
            page_cache: PageCache::default(),
            neighbours: Neighbours::default(),
            recent_recalls: RecentRecalls::default(),
            recalls: Mutex::default(),
            taking_over: tokio::sync::Mutex::default(),
            newest_epoch: watch::Sender::new(LeaseGeneration(0)),
            backend,
            settings,
        });
        tokio::spawn(background_flush::run(Arc::downgrade(&filesystem)));
        tokio::spawn(discard::run(Arc::downgrade(&filesystem)));
        tokio::spawn(release_idle::run(Arc::downgrade(&filesystem)));
        tokio::spawn(accesses::run(Arc::downgrade(&filesystem)));
        // Without directory delegations, the client does not use the operation log.
        if filesystem.settings.delays_names {
            tokio::spawn(logged_mutations::run(Arc::downgrade(&filesystem)));
            tokio::spawn(logged_mutations::reserve_numbers(Arc::downgrade(&filesystem)));
        }
        tokio::spawn(session_events::run(Arc::downgrade(&filesystem), events));
        filesystem
    }

    /// Sets the kernel whose caches are invalidated when leases end. No reply may have a TTL before this is called.
    pub fn set_kernel(&self, kernel: Arc<dyn KernelCaches>) {
        *self.kernel.write() = kernel;
    }

    pub(crate) fn kernel(&self) -> Arc<dyn KernelCaches> {
        self.kernel.read().clone()
    }

    /// Returns the number of requests served from memory and the number of queries sent to the cluster.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        self.leases.hits_and_misses()
    }

    /// Returns the number of inodes that are cached under shared leases.
    pub fn leases_held(&self) -> usize {
        self.leases.lock().len()
    }

    /// Returns the client's settings.
    pub fn settings(&self) -> &MountSettings {
        &self.settings
    }

    /// Returns the timeout for an application's call.
    pub fn bound(&self) -> Bound {
        Bound::new(self.settings.call_timeout, self.backend.transport())
    }

    /// Returns the number of bytes that are written but not committed.
    pub fn dirty_bytes(&self) -> u64 {
        self.files.dirty_files().iter().map(|file| file.lock().dirty.bytes()).sum()
    }

    /// Returns whether the client performs namespace operations locally where it can.
    pub fn makes_changes_itself(&self) -> bool {
        self.log.lock().is_on()
    }

    /// Returns how many of the locally performed operations have been sent and stored.
    pub fn log_position(&self) -> LogPosition {
        self.log.lock().position()
    }

    /// Returns the number of logged operations that the cluster has not stored yet.
    pub fn unsent_operations(&self) -> u64 {
        self.log.lock().unsent()
    }

    /// Returns the size of the space reservation, which limits the written but uncommitted bytes.
    pub fn granted_bytes(&self) -> u64 {
        self.grant.granted()
    }

    /// Returns the open file with this handle number.
    pub fn handle(&self, number: u64) -> Result<Arc<FileHandle>, ClientError> {
        self.handles.get(number)
    }

    /// Merges attributes from the cluster with local state, and returns the attributes that applications should see.
    pub(crate) fn observe(&self, fresh: Attributes) -> Attributes {
        let fresh = self.leases.lock().accesses().shown(fresh);
        match self.files.get(fresh.inode) {
            Some(file) => file.observe(fresh),
            None => self.unlinked.attributes(fresh.inode).unwrap_or(fresh),
        }
    }

    /// Flushes a file if this client has buffered changes for it.
    pub(crate) async fn flush_inode(self: &Arc<Self>, request: RequestId, inode: InodeId) -> Result<(), ClientError> {
        match self.files.get(inode) {
            Some(file) => self.flush_file(request, &file).await,
            None => Ok(()),
        }
    }

    /// Flushes all of this client's pending changes.
    pub(crate) async fn flush_all(self: &Arc<Self>, request: RequestId) -> Result<(), ClientError> {
        let files = self.files.dirty_files();
        self.store_log_behind(files.iter().map(|file| self.flush_file(request, file))).await
    }

    /// Stores files concurrently, and then stores the whole log even if some of the files failed.
    async fn store_log_behind(
        &self,
        files: impl Iterator<Item = impl Future<Output = Result<(), ClientError>>>,
    ) -> Result<(), ClientError> {
        let stored: Result<(), ClientError> = futures::future::join_all(files).await.into_iter().collect();
        self.store_whole_log().await.and(stored)
    }
}
