//! Implements the POSIX semantics of each call, independently of the kernel and on any backend. Data that is covered by
//! a lease is served from memory, and any other call takes one request to the cluster. All clients therefore see one
//! consistent file system (guarantee P1 in `docs/guarantees.md`).
//!
//! [`Filesystem`] forwards each call to a component. A component owns its state, and can call only the components that
//! are created before it in `Filesystem::assemble`.

#[macro_use]
mod component;

mod access_pattern;
pub mod access_times;
pub mod cache;
mod caller;
mod delegation_policy;
pub mod delegations;
pub mod directories;
pub mod flags;
pub mod gate;
pub mod handles;
mod handover;
mod idle_caches;
pub mod kernel_writes;
mod late_changes;
pub mod locations;
pub mod locks;
pub mod lookups;
mod mapped_pages;
pub mod names;
pub mod objects;
pub mod reads;
mod recalls;
mod registrations;
mod router;
pub mod session_recovery;
mod shared;
pub mod shutdown;
mod turns;
pub mod updates;
pub mod usage;
pub mod warming;
pub mod writeback;
pub mod writes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, Attributes, NewNode, RenameMode, Statfs, XattrMode,
};
use cairn_proto::protocol::publication::{Condition, Publication, ScannedEntry};
use cairn_proto::protocol::trash::TrashKey;
use cairn_runtime::boxed;
pub use caller::{Caller, CallerGroups};
use tokio::sync::mpsc::UnboundedReceiver;

use self::access_times::AccessTimes;
use self::cache::{CachedName, MetadataCache};
use self::delegation_policy::DelegationPolicy;
use self::delegations::{Delegations, LogPosition};
use self::directories::{Directories, ListedEntry};
use self::flags::Flags;
use self::gate::{Access, Gate};
use self::handles::Handles;
use self::handover::suspension::{self, Suspension};
use self::idle_caches::Resting;
use self::kernel_writes::{DelayedWrite, HeldPages, KernelWrite, KernelWrites};
use self::locations::{Location, Locations};
use self::locks::owners::LockOrigin;
use self::locks::{Locked, LockingHandle, Locks};
use self::lookups::Lookups;
use self::mapped_pages::MappedPages;
use self::names::Names;
use self::objects::Objects;
use self::reads::Reader;
use self::recalls::Recalls;
use self::registrations::Registrations;
use self::router::Router;
use self::shared::Shared;
use self::updates::Updates;
use self::warming::Warming;
use self::writeback::{SyncScope, Writeback};
use self::writes::{Place, Requires, Writer};
use crate::backend::Backend;
use crate::blocks::block_reader::{self, BlockReader};
use crate::calls::detached_call::Bound;
use crate::cluster::{ClientError, ClientEvent};
use crate::disk_cache::{CacheError, CacheStatus, CachedShare, DiskCache, Warmed};
use crate::handover::{HandoverError, Journal};
use crate::kernel::kernel_caches::KernelCaches;
use crate::open_files::data_reader::DataReader;
use crate::open_files::{FileHandle, OpenOptions};
use crate::settings::MountSettings;
use crate::snapshots::{SnapshotReader, SnapshotTree};

/// A mounted file system for the duration of one session. Variables and methods that refer to this structure are named
/// `core`.
pub struct Filesystem {
    shared: Arc<Shared>,
    cache: Arc<MetadataCache>,
    delegations: Arc<Delegations>,
    router: Arc<Router>,
    access_times: Arc<AccessTimes>,
    lookups: Arc<Lookups>,
    directories: Arc<Directories>,
    registrations: Arc<Registrations>,
    writeback: Arc<Writeback>,
    updates: Arc<Updates>,
    locations: Arc<Locations>,
    locks: Arc<Locks>,
    handles: Arc<Handles>,
    gate: Arc<Gate>,
    names: Arc<Names>,
    objects: Arc<Objects>,
    reader: Arc<Reader>,
    warming: Arc<Warming>,
    writer: Arc<Writer>,
    kernel_writes: Arc<KernelWrites>,
    snapshots: SnapshotReader,
    recalls: Arc<Recalls>,
    flags: Arc<Flags>,
    /// The session has only a weak reference to this component.
    _resting: Arc<Resting>,
    suspension: Suspension,
}

impl Filesystem {
    /// Creates a file system on a backend, and starts its background tasks on the current tokio runtime. `events`
    /// delivers the recalls and new lease epochs from the cluster.
    pub fn start(
        backend: Arc<dyn Backend>,
        settings: MountSettings,
        events: UnboundedReceiver<ClientEvent>,
    ) -> Arc<Self> {
        // A resumed session must keep its exclusive leases until the predecessor's changes are stored.
        let is_paused = backend.metadata().is_resumed();
        Self::assemble(backend, settings, events, is_paused)
    }

    fn assemble(
        backend: Arc<dyn Backend>,
        settings: MountSettings,
        events: UnboundedReceiver<ClientEvent>,
        is_paused: bool,
    ) -> Arc<Self> {
        let blocks = BlockReader::new(backend.clone(), settings.read_memory_bytes, settings.disk_cache.clone());
        let data = DataReader::new(blocks.clone());
        let snapshots = SnapshotReader::new(backend.clone(), data.clone());
        let shared = Shared::new(backend, settings, is_paused);
        let cache = MetadataCache::new(&shared);
        let delegations = Delegations::new(&shared, &cache);
        let router = Router::new(&shared, &cache, &delegations);
        let access_times = AccessTimes::new(&shared, &router);
        let lookups = Lookups::new(&shared, &cache, &router, &access_times);
        let directories = Directories::new(&shared, &cache, &router, &access_times, &lookups);
        let policy = DelegationPolicy::new(&shared, &cache, &delegations, &router, &directories);
        let registrations = Registrations::new(&shared, &cache, &delegations, &router, &lookups);
        let writeback = Writeback::new(&shared, &delegations, &router, &access_times, &blocks);
        let updates = Updates::new(&shared, &cache, &delegations, &router, &access_times, &lookups, &writeback);
        let locations = Locations::new(&shared, &router, &writeback);
        let locks = Locks::new(&shared, &delegations, &router, &registrations, &writeback);
        let handles = Handles::new(&shared, &cache, &access_times, &policy, &registrations, &updates, &locks);
        let gate = Gate::new(&shared, &router, &lookups, &handles);
        let names = Names::new(&shared, &cache, &router, &lookups, &policy, &writeback);
        let objects = Objects::new(&shared, &cache, &router, &lookups, &writeback);
        let reader = Reader::new(&shared, &cache, &router, &access_times, &lookups, &writeback, &data);
        let warming = Warming::new(&shared, &router, &writeback, &reader);
        let writer = Writer::new(&shared, &delegations, &router, &lookups, &registrations, &writeback, &updates);
        let mapped_pages = MappedPages::new(&shared, &cache, &blocks, &reader, &writer);
        let kernel_writes = KernelWrites::new(&shared, &cache, &writeback, &handles, &gate, &writer, &mapped_pages);
        let recalls = Recalls::new(&shared, &cache, &delegations, &router, &registrations, &writeback, &locks);
        let flags = Flags::new(&router, &lookups, &recalls);
        let resting = Resting::new(&shared, &cache, &delegations, &router, &recalls);
        shared.backend.metadata().rest_with(Arc::<Resting>::downgrade(&resting));
        cairn_runtime::task::spawn(writeback::background_flush::run(Arc::downgrade(&writeback)));
        cairn_runtime::task::spawn(writeback::discard::run(Arc::downgrade(&writeback)));
        cairn_runtime::task::spawn(registrations::release_idle::run(Arc::downgrade(&registrations)));
        let files = Arc::downgrade(&shared.files);
        let is_needed = move || files.upgrade().is_some_and(|files| files.any_contended());
        cairn_runtime::task::spawn(block_reader::clear_when_idle(Arc::downgrade(&blocks), is_needed));
        cairn_runtime::task::spawn(access_times::run(Arc::downgrade(&access_times)));
        // Without directory delegations, the client does not use the operation log.
        if shared.settings.delays_names {
            cairn_runtime::task::spawn(delegation_policy::background::run(Arc::downgrade(&policy)));
            cairn_runtime::task::spawn(delegation_policy::background::reserve_numbers(Arc::downgrade(&policy)));
        }
        cairn_runtime::task::spawn(recalls::session_events::run(
            Arc::downgrade(&recalls),
            events,
            shared.paused.subscribe(),
        ));
        Arc::new(Self {
            shared,
            cache,
            delegations,
            router,
            access_times,
            lookups,
            directories,
            registrations,
            writeback,
            updates,
            locations,
            locks,
            handles,
            gate,
            names,
            objects,
            reader,
            warming,
            writer,
            kernel_writes,
            snapshots,
            recalls,
            flags,
            _resting: resting,
            suspension: Suspension::default(),
        })
    }

    /// Sets the kernel whose caches are invalidated when leases end. Until this is called, no reply to the kernel may
    /// have a TTL.
    pub fn set_kernel(&self, kernel: Arc<dyn KernelCaches>) {
        self.shared.set_kernel(kernel);
    }

    pub(crate) fn kernel(&self) -> Arc<dyn KernelCaches> {
        self.shared.kernel()
    }

    /// Keeps the open files and the buffered changes in the journal from now on, so that a successor can take them over
    /// after a crash. Must be called before requests are served.
    pub fn keep_journal(&self, journal: &Arc<Journal>, snapshots: &SnapshotTree) {
        snapshots.keep_journal(journal);
        handover::inventory::keep_journal(self, journal);
    }

    /// Stores the buffered changes and buffers only little from now on, so that a [suspension](Self::suspend) is short.
    /// Requests are still served.
    pub async fn prepare_handover(self: &Arc<Self>) {
        suspension::prepare(self).await;
    }

    /// Freezes the session, and returns the [record](crate::handover::Record) with which another process continues it.
    /// No request may be in progress, and all TTLs that the kernel has received must have expired. The returned future
    /// must be polled to completion.
    ///
    /// # Errors
    /// Fails if the changes cannot be stored `within` this time. The `Filesystem` then continues.
    pub async fn suspend(
        self: &Arc<Self>,
        snapshots: &SnapshotTree,
        within: Duration,
    ) -> Result<Vec<u8>, HandoverError> {
        suspension::suspend(self, snapshots, within).await
    }

    /// Cancels a handover, unless a successor has already resumed the session. Must be called before requests are
    /// served again.
    pub fn go_on(&self) {
        suspension::cancel(self);
    }

    /// Returns the timeout for an application's call.
    pub fn bound(&self) -> Bound {
        self.shared.bound()
    }

    /// Returns the reader of snapshots, which shares only the session and the block cache with the live files.
    pub fn snapshots(&self) -> &SnapshotReader {
        &self.snapshots
    }

    /// Returns the backend, for requests that involve no lease. A mutation must not be sent this way, because it would
    /// bypass the caches.
    pub fn backend(&self) -> &dyn Backend {
        &*self.shared.backend
    }

    /// Returns the client's settings.
    pub fn settings(&self) -> &MountSettings {
        &self.shared.settings
    }

    /// Returns the number of requests served from memory and the number of queries sent to the cluster.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        self.shared.leases.hits_and_misses()
    }

    /// Returns the state of the disk cache, if the client has one. This does not wait for the disk.
    pub fn disk_cache_status(&self) -> Option<CacheStatus> {
        self.shared.settings.disk_cache.as_ref().map(DiskCache::status)
    }

    /// Returns the number of inodes that are cached under shared leases.
    pub fn leases_held(&self) -> usize {
        self.shared.leases.lock().len()
    }

    /// Returns the number of bytes that are written but not committed.
    pub fn dirty_bytes(&self) -> u64 {
        self.shared.files.dirty_files().iter().map(|file| file.lock().dirty.bytes()).sum()
    }

    /// Returns the size of the space reservation, which limits the written but uncommitted bytes.
    pub fn granted_bytes(&self) -> u64 {
        self.shared.backend.space_reservation().granted()
    }

    /// Works like [`Self::try_read`], but takes a handle number.
    pub fn try_read_of(&self, handle: u64, offset: u64, length: u32) -> Option<Bytes> {
        let handle = self.handles.table().get(handle).ok()?;
        self.reader.try_read(&handle, offset, length)
    }

    /// Buffers a write without waiting. Returns `None` if the write has to wait.
    pub fn try_write(&self, caller: Caller, handle: u64, offset: u64, data: &[u8]) -> Option<Result<u32, ClientError>> {
        match self.handles.table().get(handle) {
            Ok(handle) => {
                handle.check_intact().ok()?;
                let target = (Place::new(offset, handle.opened_to_append()), Requires::Nothing);
                self.writer.try_write_to(caller, handle.file(), target, data)
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Locks a range through a handle that has no loss to report. Fails with `Locked` if another lock conflicts.
    pub async fn lock(&self, request: RequestId, handle: u64, lock: LockRequest) -> Result<(), ClientError> {
        self.locks.lock(request, &self.locking_handle(handle)?, lock).await
    }

    /// Works like [`Self::lock`], but waits until the lock is available or `interrupted` completes.
    pub async fn lock_waiting(
        &self,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        self.locks.lock_waiting(request, &self.locking_handle(handle)?, lock, interrupted).await
    }

    /// Returns the owner of a lock request. `observed` is awaited only for a lock that an older client has handed over.
    pub async fn lock_owner(&self, origin: LockOrigin, observed: impl Future<Output = Option<LockKind>>) -> LockOwner {
        locks::owners::owner_of(&self.shared.locks, origin, observed).await
    }

    fn locking_handle(&self, number: u64) -> Result<LockingHandle, ClientError> {
        let handle = LockingHandle { number, open: self.handles.table().get(number).ok() };
        handle.check().map(|()| handle)
    }

    /// Records a READ that fills pages. Must be called before any data is read.
    pub fn reads_into_pages(&self, inode: InodeId) {
        self.cache.pages().reads_into_pages(inode);
    }

    /// Records that such a READ waits for a rate limit, until the result is dropped.
    pub fn delay_read(&self, inode: InodeId) -> impl Send + Sync + use<> {
        self.cache.pages().read_is_delayed(inode)
    }

    /// Returns whether the kernel must not learn a file's size yet, because it may still have the old last page.
    pub fn is_growing(&self, inode: InodeId) -> bool {
        self.shared.files.get(inode).is_some_and(|file| file.is_growing())
    }

    /// Waits until the kernel may learn the size that a file has now.
    #[boxed]
    pub async fn until_grown(&self, inode: InodeId) {
        if let Some(file) = self.shared.files.get(inode).filter(|file| file.is_growing()) {
            drop(file.growing.write().await);
        }
    }

    /// Returns whether only a new modification time may be left to make the kernel drop outdated pages of a file.
    pub fn may_have_raced_pages(&self, inode: InodeId) -> bool {
        self.shared.files.get(inode).is_some_and(|file| file.lock().pages.are_read_and_written())
    }

    /// Returns whether the reply to a GETATTR must make the kernel drop pages that no lease covers.
    pub fn answer_drops_pages(&self, inode: InodeId) -> bool {
        self.cache.pages().answer_drops_pages(inode)
    }

    /// Returns the open files whose pages may have been stale for too long.
    pub fn with_overdue_pages(&self) -> Vec<InodeId> {
        self.cache.pages().overdue()
    }

    /// Makes the kernel drop the pages of a file if they are still overdue. Returns after a fixed time at the latest.
    #[boxed]
    pub async fn drop_overdue_pages(&self, inode: InodeId) {
        self.cache.pages().drop_overdue(inode).await;
    }
}

/// Defines methods of [`Filesystem`] that call the method of the same name on a component. An `async fn` returns a
/// boxed future, so that other crates do not compile it again. Generic methods are thin, and return their future as it
/// is.
macro_rules! forward {
    ($field:ident: $component:ident {
        $(fn $name:ident($($argument:ident: $kind:ty),*) $(-> $result:ty)?;)*
        $(async fn $async_name:ident($($async_argument:ident: $async_kind:ty),*) $(-> $async_result:ty)?;)*
    }) => {
        impl Filesystem {
            $(
                #[doc = concat!("See [`", stringify!($component), "::", stringify!($name), "`].")]
                pub fn $name(&self, $($argument: $kind),*) $(-> $result)? {
                    self.$field.$name($($argument),*)
                }
            )*
            $(
                #[doc = concat!("See [`", stringify!($component), "::", stringify!($async_name), "`].")]
                pub async fn $async_name(&self, $($async_argument: $async_kind),*) $(-> $async_result)? {
                    self.$field.$async_name($($async_argument),*).await
                }
            )*
        }
    };
}

type Result<T, E = ClientError> = std::result::Result<T, E>;

forward! { cache: MetadataCache {
    fn may_list(directory: InodeId) -> bool;
    fn cached_name(parent: InodeId, name: &Name) -> Option<CachedName>;
    fn cached_attributes(inode: InodeId) -> Option<(Attributes, Duration)>;
    fn try_lookup(parent: InodeId, name: &Name) -> Option<Result<Attributes>>;
    fn try_attributes(inode: InodeId) -> Option<Attributes>;
    fn try_read_link(inode: InodeId) -> Option<Bytes>;
    fn try_xattr(inode: InodeId, name: &[u8]) -> Option<Result<Bytes>>;
    fn let_kernel_cache_acl(inode: InodeId, name: &[u8], value: Option<&Bytes>) -> bool;
    fn attribute_ttl(inode: InodeId) -> Duration;
    fn attribute_ttl_of(shown: &Attributes) -> Duration;
    fn name_ttl(parent: InodeId, name: &Name, stands_for: Option<InodeId>) -> Duration;
    fn kernel_forgot(inode: InodeId);
}}

forward! { delegations: Delegations {
    fn performs_mutations_locally() -> bool;
    fn log_position() -> LogPosition;
    fn unsent_operations() -> u64;
}}

forward! { access_times: AccessTimes {
    async fn send_accesses(delay: Duration);
}}

forward! { flags: Flags {
    async fn set_flags(request: RequestId, inode: InodeId, flags: InodeFlags) -> Result<()>;
}}

forward! { lookups: Lookups {
    async fn flags(request: RequestId, inode: InodeId) -> Result<InodeFlags>;
    async fn xattr(caller: Caller, inode: InodeId, name: Bytes) -> Result<Bytes>;
    async fn xattr_names(caller: Caller, inode: InodeId, shows_trusted: bool) -> Result<Bytes>;
    async fn statfs(caller: Caller) -> Result<Statfs>;
    async fn space(caller: Caller, inode: InodeId) -> Result<usage::Space>;
    async fn lookup(caller: Caller, parent: InodeId, name: Name) -> Result<Attributes>;
    async fn read_link(caller: Caller, inode: InodeId) -> Result<Bytes>;
}}

forward! { directories: Directories {
    fn open_directory(inode: InodeId) -> u64;
    fn release_directory(handle: u64);
    fn list(caller: Caller, handle: u64, after: u64, plus: bool,
        take: impl FnMut(&ListedEntry<'_>) -> bool + Send) -> impl Future<Output = Result<()>>;
    fn list_for_kernel(caller: Caller, handle: u64, after: u64, counting: impl Fn(bool) + Send + Sync,
        take: impl FnMut(&ListedEntry<'_>) -> bool + Send) -> impl Future<Output = Result<()>>;
    async fn parent(request: RequestId, inode: InodeId) -> Result<InodeId>;
    async fn check_in_root(request: RequestId, inode: InodeId) -> Result<()>;
    async fn check_listing(request: RequestId, directory: InodeId) -> Result<()>;
}}

forward! { writeback: Writeback {
    fn note_reported_losses();
    async fn sync_directory(caller: Caller) -> Result<()>;
    async fn sync_open_directory(caller: Caller, directory: Option<(InodeId, u64)>) -> Option<Result<()>>;
    async fn flush(request: RequestId, handle: &FileHandle) -> Result<()>;
    async fn sync(request: RequestId, handle: &FileHandle) -> Result<()>;
    async fn sync_with_scope(request: RequestId, handle: &FileHandle, wanted: SyncScope) -> Option<Result<()>>;
}}

forward! { updates: Updates {
    fn may_lose_setgid(caller: Caller, inode: InodeId) -> bool;
    fn set_acl(caller: Caller, inode: InodeId, kind: AclKind, acl: Option<Bytes>,
        groups: impl Future<Output = CallerGroups> + Send) -> impl Future<Output = Result<()>>;
    fn clear_setgid_after_change(caller: Caller, inode: InodeId,
        groups: impl Future<Output = CallerGroups> + Send) -> impl Future<Output = Result<()>>;
    fn clear_setgid(caller: Caller, inode: InodeId, groups: impl Future<Output = CallerGroups> + Send)
        -> impl Future<Output = Result<()>>;
    async fn check_clearing(caller: Caller, inode: InodeId) -> Result<()>;
    async fn allocate(caller: Caller, handle: &FileHandle, range: (u64, u64), mode: AllocateMode, keep_size: bool)
        -> Result<()>;
    async fn allocate_ranges(caller: Caller, handle: &FileHandle, ranges: Vec<(u64, u64)>, mode: AllocateMode,
        keep_size: bool) -> Result<()>;
    async fn copy_range(caller: Caller, source: (&FileHandle, u64), to: (&FileHandle, u64), length: u64) -> Result<u64>;
    async fn copy_files(caller: Caller, sources: Vec<(u64, InodeId, u64)>, to: &FileHandle) -> Result<()>;
    async fn copy_from_snapshot(caller: Caller, source: (SnapshotId, InodeId, u64), to: (&FileHandle, u64), length: u64)
        -> Result<u64>;
    async fn copy_from_trash(caller: Caller, source: TrashKey, to: (&FileHandle, u64), length: u64) -> Result<u64>;
    async fn leaves_copy_to_kernel(source: &FileHandle, to: &FileHandle) -> bool;
    async fn set_xattr(caller: Caller, inode: InodeId, name: Bytes, value: Bytes, mode: XattrMode) -> Result<()>;
    async fn remove_xattr(caller: Caller, inode: InodeId, name: Bytes) -> Result<()>;
    async fn set_attributes(caller: Caller, inode: InodeId, changes: AttributeChanges) -> Result<Attributes>;
}}

forward! { locations: Locations {
    async fn locations(request: RequestId, inode: InodeId, from: u64) -> Result<Vec<Location>>;
    async fn locations_in_snapshot(request: RequestId, file: (SnapshotId, InodeId), from: u64) -> Result<Vec<Location>>;
}}

forward! { locks: Locks {
    fn concerns_locks(inode: InodeId) -> bool;
    fn unlock_lost(origin: LockOrigin, range: LockRange);
    fn closes_locks(inode: InodeId, process: u64) -> bool;
    async fn unlock(request: RequestId, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<()>;
    async fn lock_in_the_way(request: RequestId, lock: LockRequest) -> Result<Option<(HeldLock, bool)>>;
    async fn close_locks(request: RequestId, inode: InodeId, process: u64);
}}

forward! { handles: Handles {
    fn try_open(caller: Caller, inode: InodeId, options: OpenOptions) -> Option<(u64, Arc<FileHandle>)>;
    fn release(handle: u64);
    fn open_handles() -> usize;
    fn handle(number: u64) -> Result<Arc<FileHandle>>;
    async fn open(caller: Caller, inode: InodeId, options: OpenOptions) -> Result<u64>;
    async fn create(caller: Caller, parent: InodeId, name: Name, mode: u32, options: OpenOptions)
        -> Result<(Attributes, u64)>;
    async fn create_unnamed(caller: Caller, parent: InodeId, mode: u32, options: OpenOptions)
        -> Result<(Attributes, u64)>;
}}

forward! { gate: Gate {
    fn clear_losses();
    fn admit(access: &Access) -> impl Future<Output = Result<()>>;
}}

forward! { names: Names {
    async fn make_node(caller: Caller, parent: InodeId, name: Name, node: NewNode, mode: u32) -> Result<Attributes>;
    async fn link(caller: Caller, inode: InodeId, parent: InodeId, name: Name) -> Result<Attributes>;
    async fn unlink(caller: Caller, parent: InodeId, name: Name) -> Result<()>;
    async fn remove_directory(caller: Caller, parent: InodeId, name: Name) -> Result<()>;
    async fn rename(caller: Caller, from: (InodeId, Name), to: (InodeId, Name), mode: RenameMode) -> Result<()>;
}}

forward! { objects: Objects {
    fn lacks_label(file: &Attributes) -> bool;
    async fn publish(caller: Caller, publication: Publication) -> Result<Attributes>;
    async fn remove_if(caller: Caller, parent: InodeId, name: Name, condition: Condition) -> Result<()>;
    async fn scan(caller: Caller, directory: InodeId, from: Bytes, limit: u32) -> Result<(Vec<ScannedEntry>, bool)>;
    async fn label(caller: Caller, inode: InodeId) -> Result<(Attributes, Bytes)>;
    async fn prefetch_object(caller: Caller, inode: InodeId, xattrs: Vec<Bytes>);
}}

forward! { reader: Reader {
    fn try_read(handle: &FileHandle, offset: u64, length: u32) -> Option<Bytes>;
    fn try_read_pages(handle: &FileHandle, offset: u64, length: u32) -> Option<Bytes>;
    async fn read_pages(request: RequestId, handle: &FileHandle, offset: u64, length: u32) -> Result<Bytes>;
    async fn seek(request: RequestId, handle: &FileHandle, offset: u64, data: bool) -> Result<u64>;
    async fn read(request: RequestId, handle: &FileHandle, offset: u64, length: u32) -> Result<Vec<u8>>;
    async fn attributes(request: RequestId, inode: InodeId) -> Result<Attributes>;
}}

forward! { warming: Warming {
    async fn warm(request: RequestId, inode: InodeId, from: u64) -> Result<Warmed, CacheError>;
    async fn warm_in_snapshot(request: RequestId, file: (SnapshotId, InodeId), from: u64) -> Result<Warmed, CacheError>;
    async fn cached_share(request: RequestId, inode: InodeId, from: u64) -> Result<CachedShare, CacheError>;
    async fn cached_share_in_snapshot(request: RequestId, file: (SnapshotId, InodeId), from: u64)
        -> Result<CachedShare, CacheError>;
}}

forward! { writer: Writer {
    async fn write(caller: Caller, handle: &FileHandle, offset: u64, data: Bytes) -> Result<u32>;
}}

forward! { kernel_writes: KernelWrites {
    fn try_write_for_kernel(caller: Caller, write: &KernelWrite, data: &[u8]) -> Option<Result<u32>>;
    fn delay_write(write: &KernelWrite, data: &Bytes) -> Option<DelayedWrite>;
    fn delay_keeps_stale_pages(inode: InodeId) -> bool;
    fn hold_pages(inode: InodeId) -> HeldPages;
    async fn write_for_kernel(caller: Caller, write: KernelWrite, data: Bytes) -> Result<u32>;
    async fn write_held_pages(held: &mut HeldPages, caller: Caller, write: KernelWrite, data: Bytes)
        -> Option<Result<u32>>;
}}
