//! The bounds of a mount, each with its reason. Defaults are what a mount runs with.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_common::limits;
use cairn_common::protocol::access::{Grant, KnownGrant};
use cairn_common::tunables::tunables;

use crate::lease::CacheLimits;

/// Whether reads change access times, as Linux's relatime does it. A remount may change that, in every clone.
#[derive(Clone, Debug)]
pub struct Relatime(Option<Arc<AtomicBool>>);

impl Relatime {
    /// The cluster takes no access times from this mount.
    pub const NEVER: Self = Self(None);

    /// On or off, until it is set.
    pub fn new(is_on: bool) -> Self {
        Self(Some(Arc::new(AtomicBool::new(is_on))))
    }

    /// Whether it is on.
    pub fn is_on(&self) -> bool {
        self.0.as_ref().is_some_and(|is_on| is_on.load(Ordering::Relaxed))
    }

    /// Turns it on or off, if it can be. Answers whether that is news.
    pub(crate) fn set(&self, is_on: bool) -> bool {
        self.0.as_ref().is_some_and(|switch| switch.swap(is_on, Ordering::Relaxed) != is_on)
    }
}

/// Bounds and sizes of a mount.
#[derive(Clone, Debug)]
pub struct MountSettings {
    /// Bytes that are written but not committed, all files together, as far as the cluster grants them; writers
    /// wait beyond it. Small
    /// enough that it drains within 2 s (P3).
    pub dirty_limit_bytes: u64,
    /// Data that nobody flushes is committed after this long.
    pub flush_interval: Duration,
    /// Data on stable storage but not committed yet, per file, that starts a commit in the background.
    pub commit_batch_bytes: u64,
    /// Whether reads change access times.
    pub relatime: Relatime,
    /// Changes of names are stored up to a second later, many at once.
    pub delays_names: bool,
    /// Names beside a changed one are held at once, also where others want them. For tests: leases then
    /// come and go all the time.
    pub holds_eagerly: bool,
    /// Blocks of chunk servers on this machine are read from their files.
    pub reads_local_files: bool,
    /// Programs can change nothing: the kernel tells them so.
    pub read_only: bool,
    /// What the certificate opens. A change of the grant ends the session.
    pub grant: KnownGrant,
    /// The kernel is told that reads change no access times.
    pub noatime: bool,
    /// Programs run without the rights of suid, sgid and capabilities.
    pub no_suid: bool,
    /// Device files do not work.
    pub no_devices: bool,
    /// Programs do not run.
    pub no_programs: bool,
    /// Paths do not follow symbolic links.
    pub no_symlinks: bool,
    /// Listings do not change the access times of directories.
    pub no_directory_atime: bool,
    /// The kernel treats every write as if its file had been opened with `O_DSYNC`.
    pub synchronous: bool,
    /// Other users get in, too, where that is not so anyway.
    pub allow_other: bool,
    /// What the kernel's table of mounts shows as the source.
    pub source: String,
    /// Access times of reads are sent to the cluster after this long.
    pub access_time_delay: Duration,
    /// Blocks on their way to chunk servers at once; of small ones several times as many.
    pub uploads_at_once: usize,
    /// Verified block data kept for reads, in bytes.
    pub block_cache_bytes: usize,
    /// Blocks fetched ahead of a sequential reader.
    pub read_ahead_blocks: u32,
    /// A registration for reading is kept so long after its last close: reopening is free.
    pub read_release_delay: Duration,
    /// The same for writing, with the exclusive lease, and not before the bytes are flushed.
    pub write_release_delay: Duration,
    /// Registrations that nobody uses; beyond it they are released without delay.
    pub idle_registrations_max: usize,
    /// What is remembered under shared leases: about 600 bytes an inode and 100 a name.
    pub cache: CacheLimits,
    /// Longest time that a request of the kernel takes.
    pub call_timeout: Duration,
    /// The longest time that an unmount takes to release files and close the session, after everything is stored.
    pub shutdown_timeout: Duration,
}

impl MountSettings {
    /// Returns these settings for a session with this grant.
    pub fn under(mut self, known: KnownGrant) -> Self {
        if known.grant.read_only {
            (self.read_only, self.relatime) = (true, Relatime::NEVER);
        }
        // Only the server can decide whether a limited range of users may change a name.
        self.delays_names &= known.grant.users == Grant::ALL.users;
        Self { grant: known, ..self }
    }
}

impl Default for MountSettings {
    fn default() -> Self {
        Self {
            dirty_limit_bytes: 64 << 20,
            flush_interval: Duration::from_secs(1),
            commit_batch_bytes: 16 << 20,
            relatime: Relatime::new(true),
            delays_names: true,
            holds_eagerly: false,
            reads_local_files: true,
            read_only: false,
            grant: KnownGrant::ALL,
            noatime: false,
            no_suid: false,
            no_devices: false,
            no_programs: false,
            no_symlinks: false,
            no_directory_atime: false,
            synchronous: false,
            allow_other: false,
            source: "cairn".to_owned(),
            access_time_delay: Duration::from_secs(1),
            uploads_at_once: 8,
            block_cache_bytes: 96 << 20,
            read_ahead_blocks: 2,
            read_release_delay: Duration::from_secs(1),
            write_release_delay: Duration::from_secs(1),
            idle_registrations_max: tunables().idle_registrations,
            cache: CacheLimits { inodes: tunables().cached_inodes, names: tunables().cached_names },
            call_timeout: limits::CALL_TIMEOUT,
            shutdown_timeout: Duration::from_secs(3),
        }
    }
}
