//! The leader's warning that entries of the trash are about to expire early. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::DiskId;

/// What makes entries expire early, now or soon. The default value means that nothing does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashRisk {
    /// The disks that are short of space, or nearly so.
    pub disks: Vec<ShortDisk>,
    /// If there are such disks, where most of the blocks come from that only the trash keeps.
    pub most_blocks: Option<TrashSource>,
    /// The number of entries above which some expire, if the trash has nearly that many.
    pub entry_limit: Option<u64>,
    /// If it has, where most of the latest removals took place.
    pub most_entries: Option<TrashSource>,
}

/// A disk for which the trash has to give up space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortDisk {
    /// The disk.
    pub disk: DiskId,
    /// The name of its server.
    pub server: String,
    /// Its free space.
    pub free_bytes: u64,
    /// The free space below which entries expire.
    pub needed_bytes: u64,
}

/// The existing directory below which the largest part of a sample was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashSource {
    /// Its absolute path.
    pub path: Vec<u8>,
    /// Its part of the sample.
    pub count: u32,
    /// The size of the sample.
    pub sampled: u32,
}
