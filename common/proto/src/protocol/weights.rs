//! Weights, which set how much of the capacity of a chunk server or a disk is used for data placement. A weight of zero
//! drains the server or disk: its data moves to others. This is part of the `Admin` service.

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
    /// The number of partitions that it owned when the weight was set.
    pub partitions_before: u32,
    /// The number of partitions that it owns now, including those that are still moving away from it.
    pub partitions: u32,
    /// The reason why its data cannot move at present, and the remedy.
    pub waits_for: Option<String>,
}
