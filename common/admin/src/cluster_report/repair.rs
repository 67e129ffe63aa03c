//! Reports when missing replicas will be repaired, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added but never renamed.

use std::fmt;

use serde::Serialize;

use crate::cluster_report::text::{counted, duration};
use cairn_proto::protocol::repair::RepairOutlook;

/// The state of repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairState {
    /// There is nothing to copy.
    Idle,
    /// Blocks are being copied.
    Running,
    /// The leader still waits for a chunk server to return.
    Scheduled,
    /// Too few chunk servers or disks are up, or the disks have no room.
    Blocked,
}

/// The repair of missing replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RepairView {
    /// The state of the repair.
    pub state: RepairState,
    /// The number of under-replicated blocks that still have a replica to copy from.
    pub blocks: u64,
    /// The number of seconds until the leader next starts to replace a server that is down. The value is null if the
    /// leader is not waiting for any server, or if too few other servers are up.
    pub begins_in_s: Option<u64>,
    /// The chunk servers that are down and still own partitions.
    pub absent: Vec<AbsentView>,
    /// How many more chunk servers must be up to replace the absent ones, and to store every shard.
    pub missing_servers: u32,
    /// How many more working disks are needed for the highest replication factor that is in use.
    pub missing_disks: u32,
}

/// A chunk server that is down and still owns partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AbsentView {
    /// The name of the server.
    pub name: String,
    /// The number of seconds until other servers take over this server's partitions, or null if too few servers are up.
    pub replaced_in_s: Option<u64>,
}

impl RepairView {
    pub fn of(outlook: &RepairOutlook, blocks: u64) -> Self {
        let RepairOutlook { ref absent, missing_servers, missing_disks } = *outlook;
        let absent = absent.iter().map(|server| AbsentView {
            name: server.name.clone(),
            replaced_in_s: (missing_servers == 0).then_some(server.wait_s),
        });
        let absent: Vec<AbsentView> = absent.collect();
        let begins_in_s = absent.iter().filter_map(|server| server.replaced_in_s).filter(|wait| *wait > 0).min();
        let is_replacing = absent.iter().any(|server| server.replaced_in_s == Some(0));
        let state = match begins_in_s {
            _ if blocks == 0 => RepairState::Idle,
            Some(_) if is_replacing => RepairState::Running,
            Some(_) => RepairState::Scheduled,
            None if missing_servers > 0 || missing_disks > 0 => RepairState::Blocked,
            None => RepairState::Running,
        };
        Self { state, blocks, begins_in_s, absent, missing_servers, missing_disks }
    }

    /// Adds the obstacles that do not keep the leader from replacing servers: the servers that a code lacks, and copies
    /// that cannot be stored.
    pub fn with(self, servers_for_shards: u32, copying_waits: bool) -> Self {
        let is_blocked = self.state == RepairState::Running && (servers_for_shards > 0 || copying_waits);
        let state = if is_blocked { RepairState::Blocked } else { self.state };
        Self { state, missing_servers: self.missing_servers.max(servers_for_shards), ..self }
    }

    /// Returns whether the repair needs more servers or disks.
    pub(super) fn has_need(&self) -> bool {
        self.missing_servers > 0 || self.missing_disks > 0
    }

    /// Returns the names of the absent servers that are not being replaced yet.
    pub(super) fn awaited(&self) -> Vec<String> {
        let awaited = self.absent.iter().filter(|server| server.replaced_in_s != Some(0));
        awaited.map(|server| server.name.clone()).collect()
    }

    /// Returns what a blocked repair needs, such as "1 more chunk server".
    pub(super) fn need(&self) -> String {
        match self.missing_servers {
            0 => counted(self.missing_disks.into(), "more disk"),
            servers => counted(servers.into(), "more chunk server"),
        }
    }
}

/// A clause such as "repair of 374 blocks begins in 8 minutes".
impl fmt::Display for RepairView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let blocks = counted(self.blocks, "block");
        match (self.state, self.begins_in_s.map(duration)) {
            (RepairState::Idle, _) => write!(f, "no block is waiting for repair"),
            (RepairState::Blocked, _) if self.has_need() => write!(f, "repair of {blocks} needs {}", self.need()),
            (RepairState::Blocked, _) => write!(f, "repair of {blocks} is waiting"),
            (RepairState::Scheduled, Some(wait)) => write!(f, "repair of {blocks} begins in {wait}"),
            (_, Some(wait)) => write!(f, "repair of {blocks} is in progress, and a part of it begins in {wait}"),
            (_, None) => write!(f, "repair of {blocks} is in progress"),
        }
    }
}
