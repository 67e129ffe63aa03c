//! The only module that uses the fuser library. This module translates the kernel's requests into calls to the
//! `Filesystem`, which implements the file system semantics. It translates the results into replies with TTLs for the
//! kernel's caches. Every request has a timeout, and no request blocks the threads that read the kernel's queue.

mod abilities;
mod acls;
mod adoption;
mod attribute_changes;
mod attributes;
mod cache_requests;
mod cache_ttls;
mod caller_groups;
mod caller_ids;
mod caller_task;
mod convert;
mod copy_up;
pub mod cpu_affinity;
mod delays;
mod directory_dentries;
mod dispatch;
mod flags;
pub mod guarded;
pub mod handover;
mod in_flight;
mod kernel;
mod late_lookups;
mod listing;
mod listing_reply;
mod load;
mod locations;
mod lock_queue;
mod lock_request;
mod lock_waiters;
mod locks;
mod making;
mod meters;
pub mod mount;
mod mount_call;
pub mod mount_point;
mod moved_directories;
mod name_ttls;
mod no_replace;
pub mod notifier;
mod overdue_pages;
mod overlays;
mod own_lookup;
mod pause;
mod procfs;
mod rate_limits;
mod readers;
mod recent_replies;
mod release_barrier;
pub mod remounts;
mod renames;
mod replies;
mod requests;
mod snapshot_entries;
mod snapshot_names;
mod snapshot_reads;
mod space;
mod task_status;
mod token_bucket;
mod unmounting;
pub mod virtual_xattrs;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use cairn_client::detached_call::Bound;
use cairn_client::filesystem::Filesystem;
use cairn_client::handover::Journal;
use cairn_client::serving::Serving;
use cairn_client::snapshots::SnapshotTree;
use fuser::Request;

use self::abilities::Abilities;
use self::cache_requests::CacheJobs;
use self::caller_ids::caller;
use self::cpu_affinity::CpuAffinity;
use self::in_flight::InFlight;
use self::kernel::Kernel;
use self::lock_queue::LockQueue;
use self::no_replace::NoReplaceThreads;
use self::overlays::UpperLayers;
use self::space::Space;
use self::unmounting::UnmountGuard;

/// The FUSE interface of a mounted file system.
pub struct FuseAdapter {
    serving: Arc<Serving>,
    /// The inodes and handles in snapshots, which stay valid when the client opens a new session.
    snapshots: Arc<SnapshotTree>,
    runtime: tokio::runtime::Handle,
    bound: Bound,
    kernel: Arc<Kernel>,
    cpu_affinity: Arc<CpuAffinity>,
    space: Arc<Space>,
    unmount_guard: Arc<UnmountGuard>,
    no_replace: NoReplaceThreads,
    upper_layers: UpperLayers,
    cache_jobs: CacheJobs,
    in_flight: InFlight,
    lock_queue: Arc<LockQueue>,
    /// The journal that records the outcomes of writes, if the mount can outlive this process.
    journal: Option<Arc<Journal>>,
    abilities: Abilities,
    /// Whether ID-mapped mounts are allowed. This cannot change while the file system is mounted.
    maps_ids: bool,
    /// Whether FUSE_INIT must switch file handles off.
    refuses_handles: bool,
    /// Whether the kernel has unmounted the file system.
    ended: Arc<AtomicBool>,
}

impl FuseAdapter {
    /// Creates an adapter whose requests run on `runtime`.
    pub fn new(filesystem: Arc<Filesystem>, runtime: tokio::runtime::Handle) -> Self {
        let (bound, maps_ids) = (filesystem.bound(), filesystem.settings().idmap);
        let refuses_handles = filesystem.settings().no_export;
        let kernel = Arc::new(Kernel::new(filesystem.settings().rates));
        let (serving, in_flight) = (Arc::new(Serving::new(filesystem)), InFlight::default());
        Self {
            lock_queue: Arc::new(LockQueue::new(serving.clone(), in_flight.clone())),
            serving,
            snapshots: Arc::default(),
            runtime,
            bound,
            kernel,
            cpu_affinity: CpuAffinity::start(),
            space: Arc::default(),
            unmount_guard: Arc::default(),
            no_replace: NoReplaceThreads::default(),
            upper_layers: UpperLayers::default(),
            cache_jobs: CacheJobs::default(),
            in_flight,
            journal: None,
            abilities: Abilities::default(),
            maps_ids,
            refuses_handles,
            ended: Arc::default(),
        }
    }

    /// Records the outcomes of writes in a journal, which no other process may change any more.
    fn watch_writes(&mut self, journal: &Arc<Journal>) {
        journal.watch_writes();
        self.journal = Some(journal.clone());
    }

    /// Returns the current `Filesystem`, for requests that are served from memory.
    fn core(&self) -> Arc<Filesystem> {
        self.serving.core()
    }

    /// Counts a request that may be served from memory, and returns its start time.
    fn begun(&self, request: &Request) -> Instant {
        self.cpu_affinity.count_request(request.pid());
        Instant::now()
    }
}
