//! POSIX semantics without a kernel: what each call does, on any backend. One file a group of calls.
//! What leases cover is answered from memory ([`from_memory`]); everything else is one request to the cluster (P1).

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
mod setgid;
pub mod shutdown;
pub mod succession;
mod suspended_entries;
pub mod synced_writes;
mod unlinked_inodes;
mod writes;
pub mod xattrs;

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_common::client::{ClientError, ClientEvent, WriteGrant};
use cairn_common::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_common::protocol::metadata::Attributes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use crate::access_times::AccessTimes;
use crate::backend::Backend;
use crate::blocks::block_reader::BlockReader;
use crate::blocks::discards::Discards;
use crate::blocks::upload_slots::UploadSlots;
use crate::filesystem::directories::DirectoryHandle;
use crate::filesystem::existing_names::ChangedNames;
use crate::filesystem::held_directories::MadeNames;
use crate::filesystem::neighbours::Neighbours;
use crate::filesystem::page_cache::PageCache;
use crate::filesystem::unlinked_inodes::UnlinkedInodes;
use crate::kernel_caches::{KernelCaches, NoKernel};
use crate::lease_book::LeaseBook;
use crate::lock_book::LockBook;
use crate::open_files::{FileHandle, HandleTable, OpenFiles};
use crate::operation_log::{LogPosition, OperationLog};
use crate::outlive::Bound;
use crate::recent_recalls::RecentRecalls;
use crate::settings::MountSettings;

/// Who calls, and the id that follows the call through every server.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// Traces the call.
    pub request: RequestId,
    /// Effective user.
    pub uid: u32,
    /// Effective group.
    pub gid: u32,
    /// Permission bits that what it makes is not to have, unless a default access control list decides that.
    /// Known only of calls that make something.
    pub umask: u32,
    /// May change a file and leave suid and sgid on it (CAP_FSETID).
    pub keeps_suid_sgid: bool,
}

/// A mounted file system.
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
    pub(crate) leases: Arc<LeaseBook>,
    pub(crate) locks: Arc<LockBook>,
    pub(crate) log: OperationLog,
    made_names: MadeNames,
    changed_names: ChangedNames,
    kernel: RwLock<Arc<dyn KernelCaches>>,
    page_cache: PageCache,
    neighbours: Neighbours,
    pub(crate) recent_recalls: RecentRecalls,
    /// Tickets of recalls that are being handled.
    recalls: Mutex<BTreeSet<u64>>,
    /// Held while the mount goes over to a new lease epoch.
    taking_over: tokio::sync::Mutex<()>,
    newest_epoch: watch::Sender<LeaseGeneration>,
}

impl Filesystem {
    /// A file system on a backend, with its background tasks on the current tokio runtime. `events`
    /// are what the cluster wants of this mount.
    pub fn start(
        backend: Arc<dyn Backend>,
        settings: MountSettings,
        events: UnboundedReceiver<ClientEvent>,
    ) -> Arc<Self> {
        let leases = Arc::new(LeaseBook::new(backend.leases(), settings.cache));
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
        // Without a directory of its own a mount logs nothing.
        if filesystem.settings.delays_names {
            tokio::spawn(logged_mutations::run(Arc::downgrade(&filesystem)));
            tokio::spawn(logged_mutations::reserve_numbers(Arc::downgrade(&filesystem)));
        }
        tokio::spawn(session_events::run(Arc::downgrade(&filesystem), events));
        filesystem
    }

    /// From here on the caches of this kernel follow the leases. Before it is set nothing may go out
    /// with a TTL.
    pub fn set_kernel(&self, kernel: Arc<dyn KernelCaches>) {
        *self.kernel.write() = kernel;
    }

    pub(crate) fn kernel(&self) -> Arc<dyn KernelCaches> {
        self.kernel.read().clone()
    }

    /// Requests answered from memory, and queries sent to the cluster.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        self.leases.hits_and_misses()
    }

    /// Inodes that are remembered under shared leases.
    pub fn leases_held(&self) -> usize {
        self.leases.lock().len()
    }

    /// The bounds of this mount.
    pub fn settings(&self) -> &MountSettings {
        &self.settings
    }

    /// How long a program waits for a call.
    pub(crate) fn bound(&self) -> Bound {
        Bound::new(self.settings.call_timeout, self.backend.transport())
    }

    /// Bytes that are written but not committed.
    pub fn dirty_bytes(&self) -> u64 {
        self.files.dirty_files().iter().map(|file| file.lock().dirty.bytes()).sum()
    }

    /// Whether it makes changes of names by itself where it can.
    pub fn makes_changes_itself(&self) -> bool {
        self.log.lock().is_on()
    }

    /// How far the cluster knows of the changes that it has made by itself.
    pub fn log_position(&self) -> LogPosition {
        self.log.lock().position()
    }

    /// Changes that it has made and the cluster does not have yet.
    pub fn unsent_operations(&self) -> u64 {
        self.log.lock().unsent()
    }

    /// Bytes that may be written and not committed.
    pub fn granted_bytes(&self) -> u64 {
        self.grant.granted()
    }

    /// An open file.
    pub fn handle(&self, number: u64) -> Result<Arc<FileHandle>, ClientError> {
        self.handles.get(number)
    }

    /// Attributes from the cluster, as programs on this mount are to see them.
    pub(crate) fn observe(&self, fresh: Attributes) -> Attributes {
        let fresh = self.leases.lock().accesses().shown(fresh);
        match self.files.get(fresh.inode) {
            Some(file) => file.observe(fresh),
            None => self.unlinked.attributes(fresh.inode).unwrap_or(fresh),
        }
    }

    /// Flushes a file if it is one that this mount has dirty bytes of.
    pub(crate) async fn flush_inode(self: &Arc<Self>, request: RequestId, inode: InodeId) -> Result<(), ClientError> {
        match self.files.get(inode) {
            Some(file) => self.flush_file(request, &file).await,
            None => Ok(()),
        }
    }

    /// Flushes everything that this mount has pending.
    pub(crate) async fn flush_all(self: &Arc<Self>, request: RequestId) -> Result<(), ClientError> {
        let files = self.files.dirty_files();
        self.store_log_behind(files.iter().map(|file| self.flush_file(request, file))).await
    }

    /// Stores files at the same time, and then the whole log, whatever became of them.
    async fn store_log_behind(
        &self,
        files: impl Iterator<Item = impl Future<Output = Result<(), ClientError>>>,
    ) -> Result<(), ClientError> {
        let stored: Result<(), ClientError> = futures::future::join_all(files).await.into_iter().collect();
        self.store_whole_log().await.and(stored)
    }
}
