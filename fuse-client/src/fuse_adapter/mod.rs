//! The only module that uses the fuser library. This module translates the kernel's requests into calls to the
//! `Filesystem`, which implements the file system semantics. It translates the results into replies with TTLs for the
//! kernel's caches. A fatal signal can end every request, and no request blocks the threads that read the kernel's queue.

pub mod caches;
mod callers;
mod convert;
pub mod cpu_affinity;
mod dispatch;
pub mod guarded;
mod handlers;
pub mod handover;
mod locking;
pub mod mounting;
mod overlayfs;
mod replies;
mod request_timeout;
mod snapshots;
mod traffic;
pub mod xattrs;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cairn_client::filesystem::Filesystem;
use cairn_client::handover::Journal;
use cairn_client::lifecycle::serving::Serving;
use cairn_client::snapshots::SnapshotTree;

use self::caches::kernel::Kernel;
use self::callers::interrupts::Interrupts;
use self::cpu_affinity::CpuAffinity;
use self::handlers::space::Space;
use self::handover::in_flight::InFlight;
use self::locking::lock_queue::LockQueue;
use self::mounting::abilities::Abilities;
use self::mounting::unmounting::UnmountGuard;
use self::overlayfs::overlays::UpperLayers;
use self::xattrs::cache_requests::CacheJobs;
use self::xattrs::no_replace::NoReplaceThreads;

/// The FUSE interface of a mounted file system.
pub struct FuseAdapter {
    serving: Arc<Serving>,
    /// The inodes and handles in snapshots, which stay valid when the client opens a new session.
    snapshots: Arc<SnapshotTree>,
    runtime: tokio::runtime::Handle,
    interrupts: Arc<Interrupts>,
    kernel: Arc<Kernel>,
    cpu_affinity: Arc<CpuAffinity>,
    space: Arc<Space>,
    unmount_guard: Arc<UnmountGuard>,
    no_replace: NoReplaceThreads,
    upper_layers: UpperLayers,
    cache_jobs: CacheJobs,
    in_flight: InFlight,
    lock_queue: Arc<LockQueue>,
    /// How long a request may wait, if the kernel aborts the mount when one takes too long.
    longest_wait: Option<Duration>,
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
        let (interrupts, maps_ids) = (Arc::<Interrupts>::default(), filesystem.settings().idmap);
        let refuses_handles = filesystem.settings().no_export;
        let kernel = Arc::new(Kernel::new(filesystem.settings().rates));
        let (serving, in_flight) = (Arc::new(Serving::new(filesystem)), InFlight::default());
        let longest_wait = request_timeout::longest_wait();
        Self {
            lock_queue: Arc::new(LockQueue::new(serving.clone(), in_flight.clone(), interrupts.clone(), longest_wait)),
            longest_wait,
            serving,
            snapshots: Arc::default(),
            runtime,
            interrupts,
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
}
