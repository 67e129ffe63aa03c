//! Reports on storage classes, disk labels and compression. The messages are part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, PoolId};
use crate::pools::DiskLabel;
use crate::storage_class::StorageClass;

/// All directories that have their own class, and the state of their pools.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassReport {
    /// The replication factor of the files that are not below any of the listed directories.
    pub default: u8,
    /// The path of each directory, and its class.
    pub directories: Vec<(Vec<u8>, StorageClass)>,
    /// The default pool and the directory pools.
    pub pools: Vec<PoolReport>,
    /// The disks of each label that any disk has, and the disks without a label.
    pub labels: Vec<LabelReport>,
    /// Whether `waiting_bytes` covers all waiting blocks. If not, the numbers are lower bounds.
    pub is_complete: bool,
    /// Whether the cluster has metadata backups, which retain the blocks that a conversion replaces.
    pub has_backups: bool,
}

/// The state of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolReport {
    /// The pool.
    pub pool: PoolId,
    /// How many chunk servers and how many failure domains may fail without making a block unreadable that is in the
    /// pool or awaits conversion to it. This is `None` until disks have been assigned to the pool, or if it is unknown.
    pub tolerated: Option<(u8, u8)>,
    /// The size of the blocks that will be converted to this pool when they are due.
    pub waiting_bytes: u64,
}

/// The working disks that have one label, and are not drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelReport {
    /// The label.
    pub label: Option<DiskLabel>,
    /// The disks.
    pub disks: Vec<DiskId>,
    /// The number of chunk servers that have such a disk.
    pub servers: u32,
    /// The total capacity, in bytes.
    pub capacity_bytes: u64,
    /// The total free space, in bytes.
    pub free_bytes: u64,
}

/// What compression saves on some disks. The leader's sum covers no blocks at all if a running server did not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compression {
    /// The space that live blocks occupy, in bytes.
    pub stored_bytes: u64,
    /// The additional space that they would occupy without compression, in bytes.
    pub saved_bytes: u64,
}

/// What the stored data tolerates, whether files, snapshots or metadata backups use it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredData {
    /// The pools to which disks have been assigned.
    pub pools: Vec<StoredPool>,
    /// Whether every chunk server has just reported or is known to be down. If not, fewer failures may be tolerated.
    pub have_reported: bool,
    /// At least this many blocks that only metadata backups use cannot be read.
    pub lost_backup_blocks: u64,
}

/// The data in one pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPool {
    /// The pool.
    pub pool: PoolId,
    /// Whether a file, a snapshot or a backup uses a block of the pool.
    pub has_blocks: bool,
    /// Whether the default class or the class of a directory stores data in the pool.
    pub has_class: bool,
    /// How many more chunk servers, or else failure domains, may fail without making a block unreadable. This is `None`
    /// if too many blocks await repair to examine them all.
    pub tolerated: Option<(u8, u8)>,
    /// How many more working chunk servers the pool's code needs, so that each shard has its own.
    pub missing_servers: u8,
    /// How many more chunk servers need a working disk with the pool's label, so that no other disk has to stand in.
    pub missing_labelled_servers: u8,
    /// If the label confines the pool to few failure domains: how many of them may fail at best, and how many could
    /// fail if every server had such a disk.
    pub confined_domains: Option<(u8, u8)>,
}
