//! The space and the inodes of the whole file system. This is part of the `Metadata` service.

use serde::{Deserialize, Serialize};

/// The file system's usage of space and inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statfs {
    /// The usable capacity in bytes, counting the replicas of a block only once.
    pub total_bytes: u64,
    /// The usable free space in bytes, counting the replicas of a block only once.
    pub free_bytes: u64,
    /// Inodes in use.
    pub inodes: u64,
}
