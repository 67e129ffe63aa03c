//! Reports what the repair of missing replicas is waiting for. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// The conditions that must be met before all missing replicas can be restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairOutlook {
    /// The chunk servers that are down and still own partitions.
    pub absent: Vec<AbsentServer>,
    /// How many more chunk servers must be up before the absent ones can be replaced.
    pub missing_servers: u32,
    /// How many more working disks are needed for the largest replication factor in use.
    pub missing_disks: u32,
}

/// A chunk server that is down and still owns partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentServer {
    /// The server's name.
    pub name: String,
    /// How much longer the leader waits for the server to return, in seconds.
    pub wait_s: u64,
}
