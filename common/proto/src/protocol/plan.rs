//! The disks of the cluster, and what a change of their use would do. The messages are part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, DiskUuid};
use crate::pools::DiskLabel;
use crate::protocol::weights::Weighed;
use crate::storage_class::StorageClass;

/// A proposed change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Sets or removes the label of disks.
    Label(Vec<DiskId>, Option<DiskLabel>),
    /// Sets the weight of servers or disks, in percent.
    Weight(Vec<Weighed>, u32),
    /// Sets or removes the class of the directory with this path.
    Class(Vec<u8>, Option<StorageClass>),
}

/// The state after a change, once all background work has ended. The sizes are estimates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The bytes that moves and conversions will write.
    pub moved_bytes: u64,
    /// The disk with the smallest share of free space, or `None` if no disk has reported its space.
    pub fullest: Option<FullestDisk>,
    /// The failures that the affected classes tolerate.
    pub tolerances: Vec<Tolerance>,
    /// The assumptions behind the figures, and further effects of the change.
    pub notes: Vec<String>,
    /// The reason for which the leader would refuse the change, with the remedy.
    pub refusal: Option<String>,
}

/// The fullest disk after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullestDisk {
    /// The disk.
    pub disk: DiskId,
    /// The name of its chunk server.
    pub server: String,
    /// The capacity in bytes.
    pub capacity_bytes: u64,
    /// The bytes that are not free, including the write reserve. This can exceed the capacity.
    pub used_bytes: u64,
}

/// How many chunk servers and how many failure domains may fail. `None` means that no disks are assigned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tolerance {
    /// The class that the data has after the change.
    pub class: StorageClass,
    /// The numbers before the change.
    pub before: Option<(u8, u8)>,
    /// The numbers after the change.
    pub after: Option<(u8, u8)>,
}

/// A registered disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedDisk {
    /// The disk.
    pub disk: DiskId,
    /// The UUID in the disk's `disk.toml`.
    pub uuid: DiskUuid,
    /// The name of its chunk server.
    pub server: String,
    /// The label.
    pub label: Option<DiskLabel>,
    /// The weight in percent, including the weight of the server.
    pub percent: u32,
    /// The number of partitions that the disk owns or is receiving.
    pub partitions: u32,
    /// What the leader knows of the disk.
    pub condition: DiskCondition,
}

/// Where a disk is on its machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskPlace {
    /// The disk.
    pub disk: DiskId,
    /// The directory in the server's configuration.
    pub directory: String,
    /// The source of the mount that contained the directory when the server started, such as `/dev/sdb1`. It is unknown
    /// if the disk was missing then.
    pub device: Option<String>,
}

/// What the leader knows of a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCondition {
    /// The disk works.
    Working {
        /// The capacity in bytes.
        capacity_bytes: u64,
        /// The free bytes, excluding the write reserve.
        free_bytes: u64,
    },
    /// The disk has failed for this reason.
    Failed(String),
    /// The disk's server is unresponsive.
    Down,
    /// The server has not reported on the disk yet.
    Unreported,
}
