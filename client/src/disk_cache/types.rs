//! The settings, results and errors of the disk cache.

use std::path::PathBuf;

use cairn_proto::block::BlockHash;
use cairn_proto::ids::{ClusterId, InodeId};
use cairn_proto::protocol::access::{Grant, KnownGrant};
use serde::{Deserialize, Serialize};

use crate::cluster::ClientError;

/// The most bytes of a file that one call of `warm` handles.
pub const WARM_BYTES: u64 = 64 << 20;
/// The most bytes of a file that one call of `cached_share` examines.
pub const SHARE_BYTES: u64 = 1 << 30;

/// The place and the limits of a disk cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskCacheSettings {
    /// The directory, as an absolute path. Clients of the same user can share it.
    pub directory: PathBuf,
    /// The most bytes that the files of all clients in the directory may take.
    pub size_bytes: u64,
    /// The percentage of the disk's bytes and inodes that the cache leaves free.
    pub free_percent: u8,
    /// Whether the kernel keeps the pages of the cache's files. A mount does not need them, because the kernel caches
    /// the same data for the mounted files.
    pub keeps_pages: bool,
}

/// The progress of one call of `warm`. Holes and inline data need no cache, and are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Warmed {
    /// The offset for the next call, or `None` at the end of the file.
    pub next: Option<u64>,
    /// The bytes of the file that were fetched and stored.
    pub fetched_bytes: u64,
    /// The bytes of the file that were in the cache already.
    pub cached_bytes: u64,
}

/// How much of a part of a file is in the cache. Holes and inline data are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CachedShare {
    /// The offset for the next call, or `None` at the end of the file.
    pub next: Option<u64>,
    /// The bytes of the part that are stored in blocks.
    pub total_bytes: u64,
    /// How many of those bytes are in the cache.
    pub cached_bytes: u64,
}

/// The state of a cache. The counters are those of this process. Programs of different releases exchange this as JSON,
/// so fields can be added but not renamed or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheStatus {
    /// The cache's directory, as the client sees it.
    pub directory: String,
    /// The configured size.
    pub limit_bytes: u64,
    /// The bytes that all clients have stored in the directory, as of at most a second ago.
    pub used_bytes: u64,
    /// The ranges that the cache has served.
    pub hits: u64,
    /// The bytes in those ranges.
    pub hit_bytes: u64,
    /// The ranges that reads had to fetch from the network.
    pub misses: u64,
    /// The bytes in those ranges.
    pub miss_bytes: u64,
    /// The fetched ranges that were not stored, because the disk was too slow, full or failing.
    pub dropped_writes: u64,
    /// The files that failed verification and were removed.
    pub corrupt_files: u64,
    /// Whether the disk has reached its floor of free bytes or inodes, so that the cache cannot grow.
    #[serde(rename = "disk_full")]
    pub is_disk_full: bool,
    /// Whether the cache is out of use until its disk works again.
    #[serde(rename = "suspended")]
    pub is_suspended: bool,
    /// The most recent failure of the disk, even if the disk has recovered since.
    pub last_error: Option<String>,
    /// The number of files whose metadata the client keeps in memory.
    pub cached_files: u64,
}

/// The reason why a file cannot be warmed or examined.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    /// The client has no disk cache.
    #[error("this client has no disk cache: start it with a cache directory and a cache size")]
    NoCache,
    /// The size of the cache or the free space of its disk does not suffice.
    #[error("the data does not fit into the disk cache: raise the cache's size, or free space on its disk")]
    DoesNotFit,
    /// The cache's disk returns errors or does not respond.
    #[error("the disk of the cache is failing: {reason}")]
    DiskFailing {
        /// The most recent failure.
        reason: String,
    },
    /// The file could not be read from the cluster.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Identifies who may see an entry. Clients with different scopes share the space of a directory, but no entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope(pub(super) [u8; 32]);

impl Scope {
    /// Returns the scope of a client with this certificate name and grant, which has mounted the directory `root`.
    pub fn of(cluster: ClusterId, certificate: &str, known: KnownGrant, root: InodeId) -> Self {
        let KnownGrant { grant: Grant { folder, read_only, users: (first, last) }, is_subdirectory } = known;
        let text = format!("{cluster} {root} {folder} {read_only} {first} {last} {is_subdirectory} {certificate}");
        Self(BlockHash::of(text.as_bytes()).0)
    }
}
