//! The account of a cluster's space, from which `statfs`, `cairnctl df` and the status take their figures. This is part
//! of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::DiskId;
use crate::storage_class::StorageClass;

/// How much can be written, and what takes the rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceAccount {
    /// The class of the root directory, which `room` assumes.
    pub class: StorageClass,
    /// How much can be written.
    pub room: Room,
    /// What the blocks belong to, or `None` if the leader could not find that out in time.
    pub contents: Option<Contents>,
    /// The number of metadata backups whose blocks the cluster retains.
    pub backups: u64,
    /// The size of the state on each metadata server.
    pub metadata_bytes: u64,
    /// The space that remains for the metadata, if it is known.
    pub metadata_available_bytes: Option<u64>,
    /// Whether the metadata disks are too full for new data, so that nothing is available.
    pub is_metadata_full: bool,
}

/// How much incompressible data can be written in full blocks. All sizes are without redundancy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// What would fit on empty disks.
    pub capacity_bytes: u64,
    /// What fits until a partition loses its write quorum.
    pub available_bytes: u64,
    /// The part of `available_bytes` for which the trash has to expire.
    pub from_trash_bytes: u64,
    /// The part of `available_bytes` that fits until the first disk is full.
    pub until_full_disk_bytes: u64,
    /// The disks that are full once nothing is available, each with the name of its server.
    pub limiting_disks: Vec<(DiskId, String)>,
    /// The number of disks that own partitions and do not respond, but may return.
    pub silent_disks: u32,
    /// Whether writes wait for those disks. The sizes then hold for the time after their return.
    pub writes_wait: bool,
    /// The number of disks whose free space is assumed, because they have not reported to this leader.
    pub unreported_disks: u32,
    /// Whether partitions are moving to other disks.
    pub is_moving: bool,
}

/// What the blocks belong to. A shared block counts for the first of these holders that needs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The files that exist now.
    pub files: Held,
    /// The snapshots of directories.
    pub snapshots: Held,
    /// The metadata backups.
    pub backups: Held,
    /// The trash.
    pub trash: Held,
    /// Whether the sizes were estimated from a part of the blocks.
    pub is_estimated: bool,
}

/// The size of some blocks, after compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The size without redundancy.
    pub data_bytes: u64,
    /// The size of all replicas and shards.
    pub disk_bytes: u64,
}
