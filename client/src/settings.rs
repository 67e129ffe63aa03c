//! The client's limits and options, with the reasons for them. The defaults are the values used in production.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_proto::limits;
use cairn_proto::protocol::access::{Grant, KnownGrant};
use cairn_proto::protocol::metadata::AccessRule;
use cairn_proto::tunables::tunables;
use cairn_runtime::rate_options::Rates;

use crate::disk_cache::DiskCache;
use crate::lease::CacheLimits;
use crate::xattrs::origin::Origin;

/// The smallest write buffer that a user may choose, in MiB.
pub const MIN_DIRTY_LIMIT_MIB: u64 = 8;

/// Whether reads update access times. A remount may change the setting, and all clones share it.
#[derive(Clone, Debug)]
pub struct Relatime(Option<Arc<AtomicBool>>);

impl Relatime {
    /// The value for a client that is not allowed to store access times in the cluster. With this value, reads never
    /// update access times, and [`Self::set`] has no effect.
    pub const NEVER: Self = Self(None);

    /// Creates a setting with this initial value.
    pub fn new(is_on: bool) -> Self {
        Self(Some(Arc::new(AtomicBool::new(is_on))))
    }

    /// Returns whether reads update access times.
    pub fn is_on(&self) -> bool {
        self.0.as_ref().is_some_and(|is_on| is_on.load(Ordering::Relaxed))
    }

    /// Changes the setting, unless it is [`Self::NEVER`]. Returns whether the value changed.
    pub fn set(&self, is_on: bool) -> bool {
        self.0.as_ref().is_some_and(|switch| switch.swap(is_on, Ordering::Relaxed) != is_on)
    }
}

/// The client's limits and options.
#[derive(Clone, Debug)]
pub struct MountSettings {
    /// The maximum number of written but uncommitted bytes across all files. A smaller space reservation from the
    /// cluster lowers this limit. Writers wait when the limit is reached. The default is small enough that the data can
    /// be flushed within 2 s (guarantee P3).
    pub dirty_limit_bytes: u64,
    /// The time after which the client commits data that no application has flushed.
    pub flush_interval: Duration,
    /// A background commit starts when a file has this many bytes that are uploaded but not committed.
    pub commit_batch_bytes: u64,
    /// Whether reads update access times.
    pub relatime: Relatime,
    /// Which reads update access times. Under `strictatime`, files bypass the page cache.
    pub access_rule: AccessRule,
    /// Whether the client buffers namespace operations for up to a second and stores them in batches.
    pub delays_names: bool,
    /// Whether the client immediately requests exclusive leases on the neighboring entries when an application removes
    /// or renames a directory entry. The client does so even if other clients use those entries. Tests set this so that
    /// leases are acquired and recalled constantly.
    pub leases_eagerly: bool,
    /// Whether blocks on chunk servers of this machine are read directly from the servers' files.
    pub reads_local_files: bool,
    /// Whether the client compresses the blocks that it writes.
    pub compresses: bool,
    /// Whether the mount is read-only. The kernel then rejects all changes.
    pub read_only: bool,
    /// The grant (access rule) for the client's certificate. A change of the grant ends the session.
    pub grant: KnownGrant,
    /// Whether the file system is mounted with the kernel's noatime flag.
    pub noatime: bool,
    /// Whether setuid bits, setgid bits and file capabilities are ignored.
    pub no_suid: bool,
    /// Whether access to devices through device files is denied.
    pub no_devices: bool,
    /// Whether executing files is denied.
    pub no_programs: bool,
    /// Whether path resolution refuses to follow symbolic links.
    pub no_symlinks: bool,
    /// Whether listing a directory leaves its access time unchanged.
    pub no_directory_atime: bool,
    /// Whether the kernel treats every write as if the file had been opened with `O_DSYNC`.
    pub synchronous: bool,
    /// Whether other users may access the mount. This is always the case when root mounts the file system.
    pub allow_other: bool,
    /// Whether ID-mapped mounts may be made of this mount.
    pub idmap: bool,
    /// Whether the kernel is told not to offer file handles.
    pub no_export: bool,
    /// The rate limits for the kernel's requests.
    pub rates: Rates,
    /// The name that the kernel's mount table shows as the source.
    pub source: String,
    /// The delay before updated access times are sent to the cluster.
    pub access_time_delay: Duration,
    /// The initial limit on concurrent block uploads, which grows on a fast link as far as `dirty_limit_bytes` allows.
    /// For small blocks the limit is several times higher, and fixed.
    pub uploads_at_once: usize,
    /// The memory for read-ahead and for the cache of verified block data, in bytes.
    pub read_memory_bytes: usize,
    /// The cache of block data on a local disk, if there is one. The `Connector` sets its scope for each session.
    pub disk_cache: Option<DiskCache>,
    /// What the client shows. The `Connector` sets this for each session.
    pub origin: Option<Origin>,
    /// The size of the kernel's own read-ahead, in KiB. Linux also reads this much around every page fault.
    pub kernel_read_ahead_kib: u32,
    /// How long a file stays registered as open for reading after its last close, so that reopening it needs no
    /// request.
    pub read_release_delay: Duration,
    /// How long a file stays registered as open for writing, with its exclusive lease, after its last close. The
    /// registration and the lease are never released before the data has been flushed.
    pub write_release_delay: Duration,
    /// The size limits of the metadata cache. A cached inode takes about 600 bytes, and a directory entry about 100
    /// bytes.
    pub cache: CacheLimits,
    /// How long the client must be unused before it stops renewing its leases. With `None`, it never stops.
    pub idle_after: Option<Duration>,
    /// The timeout of one attempt at a call.
    pub call_timeout: Duration,
    /// Whether a request from the kernel is repeated until the cluster responds, as on a hard mount of NFS. Otherwise it
    /// fails after `call_timeout`, as the calls of a [`Client`](crate::api::Client) always do. `cairn-mount` sets this
    /// by default.
    pub is_hard: bool,
    /// The local directory in which the client saves acknowledged changes that it could not store. With `None`, the
    /// client only reports such changes.
    pub recovery_directory: Option<PathBuf>,
}

impl MountSettings {
    /// Returns these settings for a session with this grant.
    pub fn under(mut self, known: KnownGrant) -> Self {
        if known.grant.read_only {
            (self.read_only, self.relatime) = (true, Relatime::NEVER);
        }
        // If the grant is limited to a range of users, only the server can decide whether a namespace operation is
        // allowed.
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
            access_rule: AccessRule::Relative,
            delays_names: true,
            leases_eagerly: false,
            reads_local_files: true,
            compresses: true,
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
            idmap: false,
            no_export: false,
            rates: Rates::default(),
            source: "cairn".to_owned(),
            access_time_delay: Duration::from_secs(1),
            uploads_at_once: 8,
            read_memory_bytes: 96 << 20,
            disk_cache: None,
            origin: None,
            kernel_read_ahead_kib: 128,
            read_release_delay: Duration::from_secs(1),
            write_release_delay: Duration::from_secs(1),
            cache: CacheLimits { inodes: tunables().cached_inodes, names: tunables().cached_names },
            idle_after: Some(limits::IDLE_AFTER),
            call_timeout: limits::CALL_TIMEOUT,
            is_hard: false,
            recovery_directory: None,
        }
    }
}
