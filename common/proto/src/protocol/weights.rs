//! Weights, which set how much of the capacity of a chunk server or a disk is used for data placement. A weight of zero
//! drains the server or disk, which means that its data moves to other disks. The messages are part of the `Admin`
//! service.

use serde::{Deserialize, Serialize};

use crate::ids::DiskId;

/// The weight, in percent, at which the whole capacity is used.
pub const FULL_WEIGHT: u32 = 100;

/// The server or disk that a weight applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Weighed {
    /// All disks of the chunk server with this name, including disks that are added later.
    Server(String),
    /// One disk.
    Disk(DiskId),
}

/// A server or disk whose weight is reduced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightStatus {
    /// The server or disk.
    pub of: Weighed,
    /// The name of the chunk server, or None for a disk that belongs to no server.
    pub server: Option<String>,
    /// The percentage of the capacity that is used for placement. 0 drains the server or disk.
    pub percent: u32,
    /// The number of partitions that the server or disk owned when the weight was set.
    pub partitions_before: u32,
    /// The number of partitions that the server or disk owns now, including partitions that are still moving away.
    pub partitions: u32,
    /// If the data cannot move at present, a description of the reason and the remedy.
    pub waits_for: Option<String>,
}
