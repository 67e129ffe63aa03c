//! Implements the POSIX semantics of each call, independently of the kernel and on any backend. Data that is covered by
//! a lease is served from memory, and any other call takes one request to the cluster. All clients therefore see one
//! consistent file system (guarantee P1 in `docs/guarantees.md`).
//!
//! [`Filesystem`] consists of components, which callers use directly. A component can call only the components that are
//! created before it in `Filesystem::assemble`.

#[macro_use]
mod component;

mod access_pattern;
pub mod access_times;
pub mod cache;
mod caller;
mod carried_flush;
mod commits;
mod delegation_policy;
pub mod delegations;
pub mod directories;
pub mod flags;
pub mod gate;
pub mod handles;
mod handover;
mod idle_caches;
pub mod kernel_writes;
pub mod locations;
pub mod locks;
pub mod lookups;
mod mapped_pages;
pub mod names;
pub mod objects;
pub mod reads;
mod recalls;
mod registrations;
mod returned_pages;
mod router;
pub mod session_recovery;
mod shared;
mod shared_memory;
pub mod shutdown;
mod space_wait;
pub mod stops;
mod turns;
pub mod unstored;
pub mod updates;
pub mod usage;
pub mod warming;
pub mod writeback;
pub mod writes;

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::locks::LockRequest;
use cairn_proto::protocol::metadata::Attributes;
pub use caller::{Caller, CallerGroups};
use tokio::sync::mpsc::UnboundedReceiver;

use self::access_times::AccessTimes;
use self::cache::MetadataCache;
use self::carried_flush::CarriedFlush;
use self::commits::Commits;
use self::delegation_policy::DelegationPolicy;
use self::delegations::Delegations;
use self::directories::Directories;
use self::flags::Flags;
use self::gate::Gate;
use self::handles::Handles;
use self::handover::suspension::{self, Suspension};
use self::idle_caches::Resting;
use self::kernel_writes::KernelWrites;
use self::locations::Locations;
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
use self::shared_memory::SharedMemory;
use self::stops::Stops;
use self::unstored::UnstoredChanges;
use self::updates::Updates;
use self::warming::Warming;
use self::writeback::Writeback;
use self::writes::{Buffering, Writer};
use crate::backend::Backend;
use crate::blocks::block_reader::{self, BlockReader};
use crate::calls::detached_call::Bound;
use crate::cluster::{ClientError, ClientEvent};
use crate::disk_cache::{CacheStatus, DiskCache};
use crate::handover::{HandoverError, Journal};
use crate::kernel::kernel_caches::KernelCaches;
use crate::open_files::data_reader::DataReader;
use crate::settings::MountSettings;
use crate::snapshots::{SnapshotReader, SnapshotTree, StoreLog};

/// A mounted file system for the duration of one session. Variables and methods that refer to this structure are named
/// `core`.
pub struct Filesystem {
    shared: Arc<Shared>,
    /// The metadata that can be served from memory.
    pub cache: Arc<MetadataCache>,
    /// The delegated directories and the operation log.
    pub delegations: Arc<Delegations>,
    router: Arc<Router>,
    /// The access times that reads have changed.
    pub access_times: Arc<AccessTimes>,
    /// Queries about names and attributes.
    pub lookups: Arc<Lookups>,
    /// The open directories.
    pub directories: Arc<Directories>,
    registrations: Arc<Registrations>,
    /// The flushes of single files.
    pub writeback: Arc<Writeback>,
    /// Changes of attributes, extended attributes and ranges.
    pub updates: Arc<Updates>,
    /// The servers that store the data of a file.
    pub locations: Arc<Locations>,
    /// File locks.
    pub locks: Arc<Locks>,
    /// The open files.
    pub handles: Arc<Handles>,
    /// The check that stops a user after a loss.
    pub gate: Arc<Gate>,
    /// The list of those who are stopped.
    pub stops: Arc<Stops>,
    /// Changes of the namespace.
    pub names: Arc<Names>,
    /// The calls of the S3 gateway.
    pub objects: Arc<Objects>,
    /// Reads of live files.
    pub reader: Arc<Reader>,
    /// Filling the disk cache.
    pub warming: Arc<Warming>,
    /// Writes that do not come from the kernel.
    pub writer: Arc<Writer>,
    /// The kernel's WRITE requests.
    pub kernel_writes: Arc<KernelWrites>,
    /// What is not stored yet.
    pub unstored: Arc<UnstoredChanges>,
    snapshots: SnapshotReader,
    recalls: Arc<Recalls>,
    /// The flags of `chattr`.
    pub flags: Arc<Flags>,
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
        let shared = Shared::new(backend, settings, is_paused);
        let cache = MetadataCache::new(&shared);
        let delegations = Delegations::new(&shared, &cache);
        let log = delegations.clone();
        let store_log: StoreLog = Box::new(move || {
            let log = log.clone();
            Box::pin(async move { log.store_whole_log().await })
        });
        let snapshots = SnapshotReader::new(shared.backend.clone(), store_log, data.clone());
        let router = Router::new(&shared, &cache, &delegations);
        let access_times = AccessTimes::new(&shared, &delegations, &router);
        let lookups = Lookups::new(&shared, &cache, &router, &access_times);
        let directories = Directories::new(&shared, &cache, &router, &access_times, &lookups);
        let policy = DelegationPolicy::new(&shared, &cache, &delegations, &router, &directories);
        let registrations = Registrations::new(&shared, &cache, &delegations, &router, &lookups);
        let commits = Commits::new(&shared, &delegations, &router, &access_times);
        let writeback = Writeback::new(&shared, &delegations, &commits, &blocks);
        let unstored = UnstoredChanges::new(&shared, &delegations, &writeback);
        let updates =
            Updates::new(&shared, &cache, &delegations, &router, &access_times, &lookups, &registrations, &writeback);
        let locations = Locations::new(&shared, &router, &writeback);
        let carried_flush = CarriedFlush::new(&shared, &delegations, &writeback);
        let reader = Reader::new(&shared, &cache, &router, &access_times, &lookups, &writeback, &data);
        let shared_memory = SharedMemory::new(&shared, &router, &reader);
        let locks = Locks::new(&shared, &delegations, &router, &registrations, &carried_flush, &shared_memory);
        let handles =
            Handles::new(&shared, &cache, &delegations, &access_times, &policy, &registrations, &updates, &locks);
        let gate = Gate::new(&shared, &handles);
        let stops = Stops::new(&shared, &handles);
        let names = Names::new(&shared, &cache, &delegations, &router, &lookups, &policy, &writeback, &locks);
        let objects = Objects::new(&shared, &cache, &router, &lookups, &writeback);
        let warming = Warming::new(&shared, &router, &writeback, &reader);
        let writer = Writer::new(&shared, &delegations, &router, &lookups, &registrations, &writeback, &updates);
        let mapped_pages = MappedPages::new(&shared, &cache, &blocks, &reader, &writer);
        let kernel_writes = KernelWrites::new(&shared, &cache, &writeback, &handles, &gate, &writer, &mapped_pages);
        let recalls = Recalls::new(&shared, &cache, &delegations, &router, &registrations, &writeback, &locks);
        let flags = Flags::new(&router, &lookups, &recalls);
        let resting = Resting::new(&shared, &cache, &delegations, &router, &recalls);
        shared.backend.metadata().rest_with(Arc::<Resting>::downgrade(&resting));
        keep_running("the flusher", &writeback, writeback::background_flush::run);
        keep_running("sending the operation log", &delegations, delegations::send_batches);
        keep_running("flushing closed files", &writeback, writeback::closed_files::run);
        cairn_runtime::task::spawn(writeback::discard::run(Arc::downgrade(&writeback)));
        keep_running("releasing idle files", &registrations, registrations::release_idle::run);
        let files = Arc::downgrade(&shared.files);
        let is_needed = move || files.upgrade().is_some_and(|files| files.any_contended());
        cairn_runtime::task::spawn(block_reader::clear_when_idle(Arc::downgrade(&blocks), is_needed));
        keep_running("reporting stopped users", &stops, stops::report_changes);
        keep_running("access times", &access_times, access_times::run);
        // Without directory delegations, the client does not use the operation log.
        if shared.settings.delays_names {
            keep_running("the operation log", &policy, delegation_policy::background::run);
            keep_running("reserving inode numbers", &policy, delegation_policy::background::reserve_numbers);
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
            stops,
            names,
            objects,
            reader,
            warming,
            writer,
            kernel_writes,
            unstored,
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
        self.shared.files.dirty_files().iter().map(|file| file.lock().buffer.dirty().bytes()).sum()
    }

    /// Returns the size of the space reservation, which limits the written but uncommitted bytes.
    pub fn granted_bytes(&self) -> u64 {
        self.shared.backend.space_reservation().granted()
    }

    /// Buffers a write without waiting. Returns `None` if the write has to wait.
    pub fn try_write(&self, caller: Caller, handle: u64, offset: u64, data: &[u8]) -> Option<Result<u32, ClientError>> {
        let outcome =
            self.handles.handle(handle).and_then(|handle| self.writer.try_write(caller, &handle, offset, data));
        outcome.map(|outcome| (outcome == Buffering::Done).then_some(data.len() as u32)).transpose()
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

    /// Works like [`Self::lock`] for the write lock with which LMDB opens its lock table. While another mount uses the
    /// file as such a table, the call waits, until `interrupted` completes.
    pub async fn lock_table(
        &self,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        self.locks.lock_table(request, &self.locking_handle(handle)?, lock, interrupted).await
    }

    fn locking_handle(&self, number: u64) -> Result<LockingHandle, ClientError> {
        let handle = LockingHandle { number, open: self.handles.table().get(number).ok() };
        handle.check().map(|()| handle)
    }

    /// Returns the user of an open file, if it is known.
    pub fn user_of(&self, handle: u64) -> Option<u32> {
        self.handles.handle(handle).ok()?.user()
    }

    /// Returns the last attributes that the client has seen of a file that is in use, with the size at which reads end.
    pub fn last_attributes(&self, inode: InodeId) -> Option<Attributes> {
        let file = self.shared.files.get(inode)?;
        let inner = file.lock();
        Some(Attributes { size: inner.shown_size(), ..inner.shown(inner.known.newest()?) })
    }

    /// Returns whether applications on this client have a file open or are opening it.
    pub fn is_open(&self, inode: InodeId) -> bool {
        self.shared.files.get(inode).is_some_and(|file| file.is_open())
    }

    /// Returns whether only a new modification time may be left to make the kernel drop outdated pages of a file.
    pub fn may_have_raced_pages(&self, inode: InodeId) -> bool {
        self.shared.files.get(inode).is_some_and(|file| file.lock().pages.may_have_raced())
    }
}

/// Starts the background work of a component, and starts it again after a panic.
fn keep_running<C: Send + Sync + 'static, F>(what: &'static str, component: &Arc<C>, work: fn(Weak<C>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let component = Arc::downgrade(component);
    cairn_runtime::task::spawn(cairn_runtime::persistent::run(what, move || work(component.clone())));
}
