//! The servers and their disks, as the cluster report shows them.

use std::net::SocketAddr;

use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::protocol::admin::{ChunkStatus, MetadataStatus, NodeState};
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed, WeightStatus};
use serde::Serialize;

use crate::cluster_report::drains::DrainView;
use crate::cluster_report::programs::ProgramView;
use crate::cluster_report::progress::ProgressView;
use crate::cluster_report::upgrade::CheckpointView;

/// A server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeReport {
    /// The name of the server.
    pub name: String,
    /// "metadata" or "chunk".
    pub role: &'static str,
    /// "up", "down", "degraded", "learner", "stalled" or "starting".
    pub state: &'static str,
    /// The server's ID in the cluster.
    pub node: Option<u64>,
    /// The address that the server listens on.
    pub address: SocketAddr,
    /// The process ID, if the server is part of a local cluster.
    pub pid: Option<u32>,
    /// Whether this is a metadata server of a local cluster that the group does not list, as after a restore.
    #[serde(skip)]
    pub is_former_member: bool,
    /// The number of Raft log entries by which a metadata server lags.
    pub lag_entries: Option<u64>,
    /// How long the oldest entries of a metadata server have waited.
    #[serde(flatten)]
    pub progress: ProgressView,
    /// How far the server's clock is ahead of the leader's clock, in milliseconds.
    pub clock_skew_ms: Option<i64>,
    /// The server's software version, or null if it has not reported one.
    pub program: Option<ProgramView>,
    /// The free space in a metadata server's data directory, in bytes.
    pub data_free_bytes: Option<u64>,
    /// The size of the file system that contains the data directory, in bytes.
    pub data_capacity_bytes: Option<u64>,
    /// A metadata server's checkpoint.
    pub checkpoint: Option<CheckpointView>,
    /// Whether a metadata server has reported if it has a checkpoint.
    pub checkpoint_known: bool,
    /// A chunk server's failure domain.
    pub failure_domain: Option<String>,
    /// Time since a chunk server's last report.
    pub silent_ms: Option<u64>,
    /// The weight of a chunk server, in percent. Only this percentage of the server's capacity counts when data is
    /// distributed among the servers.
    pub weight_percent: Option<u32>,
    /// The progress of the drain, if the chunk server is draining or drained.
    pub drain: Option<DrainView>,
    /// A chunk server's disks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskView>,
}

/// A disk of a chunk server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DiskView {
    /// The disk's ID in the cluster.
    pub disk: u32,
    /// The capacity of the disk, in bytes.
    pub capacity_bytes: u64,
    /// The free space, in bytes.
    pub free_bytes: u64,
    /// Whether the disk works but has too little free space for a block of the maximum size.
    pub full: bool,
    /// The number of blocks on the disk.
    pub blocks: u64,
    /// The number of damaged blocks that are not repaired yet.
    pub damaged_blocks: u64,
    /// A description of the failure, if the disk has failed.
    pub failure: Option<String>,
    /// The progress of the drain, if the disk is draining or drained.
    pub drain: Option<DrainView>,
}

impl NodeReport {
    /// Creates the entry for a server whose state is unknown. The server is shown as down.
    pub fn unknown(name: String, role: &'static str, node: Option<u64>, address: SocketAddr) -> Self {
        Self {
            name,
            role,
            state: NodeState::Down.as_str(),
            node,
            address,
            pid: None,
            is_former_member: false,
            lag_entries: None,
            progress: ProgressView::default(),
            clock_skew_ms: None,
            program: None,
            data_free_bytes: None,
            data_capacity_bytes: None,
            checkpoint: None,
            checkpoint_known: false,
            failure_domain: None,
            silent_ms: None,
            weight_percent: None,
            drain: None,
            disks: Vec::new(),
        }
    }

    /// Returns whether the leader has no contact with the server.
    pub(super) fn is_down(&self) -> bool {
        matches!(self.state, "down" | "lost" | "starting")
    }

    /// Returns the server's full disks. If the server is down, its last report is ignored.
    pub(super) fn full_disks(&self) -> impl Iterator<Item = &DiskView> {
        self.disks.iter().filter(|disk| disk.full && !self.is_down())
    }

    /// Applies the reported weight of the server or of one of its disks.
    pub(super) fn weigh(&mut self, weight: &WeightStatus) {
        match &weight.of {
            Weighed::Server(_) => (self.weight_percent, self.drain) = (Some(weight.percent), DrainView::of(weight)),
            Weighed::Disk(number) => {
                let disks = self.disks.iter_mut().filter(|disk| disk.disk == number.0);
                disks.for_each(|disk| disk.drain = DrainView::of(weight));
            }
        }
    }

    pub(super) fn metadata(status: &MetadataStatus) -> Self {
        let member = &status.member;
        Self {
            state: status.state.as_str(),
            lag_entries: status.lag_entries,
            clock_skew_ms: status.clock_skew_ms,
            ..Self::unknown(member.name.clone(), "metadata", Some(member.node.0), member.address)
        }
    }

    pub(super) fn chunk(status: &ChunkStatus) -> Self {
        let disks = status.disks.iter().map(|disk| DiskView {
            disk: disk.disk.0,
            capacity_bytes: disk.capacity_bytes,
            free_bytes: disk.free_bytes,
            full: disk.failure.is_none() && disk.free_bytes < MAX_BLOCK_BYTES as u64,
            blocks: disk.blocks,
            damaged_blocks: disk.damaged_blocks,
            failure: disk.failure.clone(),
            drain: None,
        });
        Self {
            state: status.state.as_str(),
            failure_domain: Some(status.failure_domain.clone()),
            weight_percent: Some(FULL_WEIGHT),
            silent_ms: status.silent_ms,
            disks: disks.collect(),
            ..Self::unknown(status.name.clone(), "chunk", Some(u64::from(status.node.0)), status.address)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::ids::{ChunkNodeId, DiskId};
    use cairn_proto::protocol::chunk_control::DiskReport;

    #[test]
    fn a_disk_is_full_when_the_largest_block_does_not_fit() {
        let is_full = |free_bytes, failure: Option<&str>| {
            let disk = DiskReport {
                disk: DiskId(1),
                capacity_bytes: 1 << 30,
                free_bytes,
                reserve_bytes: 0,
                room_bytes: free_bytes,
                file_system: 0,
                blocks: 0,
                damaged_blocks: 0,
                failure: failure.map(str::to_owned),
            };
            let status = ChunkStatus {
                node: ChunkNodeId(1),
                name: "chunk1".to_owned(),
                address: SocketAddr::from(([127, 0, 0, 1], 7101)),
                failure_domain: String::new(),
                state: NodeState::Up,
                silent_ms: None,
                disks: vec![disk],
            };
            NodeReport::chunk(&status).disks[0].full
        };
        let largest = MAX_BLOCK_BYTES as u64;
        assert_eq!([is_full(largest - 1, None), is_full(largest, None), is_full(0, Some("EIO"))], [true, false, false]);
    }
}
