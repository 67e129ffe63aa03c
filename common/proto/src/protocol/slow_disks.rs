//! Reports disks that are much slower than the others. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::DiskId;

/// A disk that delays writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowDisk {
    /// The chunk server's name.
    pub server: String,
    /// The disk.
    pub disk: DiskId,
    /// The duration of a sync on this disk, in microseconds.
    pub sync_micros: u32,
    /// The median duration of a sync across all disks, in microseconds.
    pub usual_micros: u32,
}
