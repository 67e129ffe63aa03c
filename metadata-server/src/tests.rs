//! The values that the unit tests of several modules build.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{ChunkNodeId, DiskId, PoolId, TableEpoch};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};

use crate::placement::PlacementDisk;

/// Returns the block of the default pool whose hash repeats this byte.
pub(crate) fn block(byte: u8) -> BlockId {
    BlockId { pool: PoolId::DEFAULT, hash: BlockHash([byte; 32]) }
}

/// Returns a working disk of weight 1, on a server that is its own failure domain.
pub(crate) fn disk_on(disk: u32, node: u32) -> PlacementDisk {
    let failure_domain = node.to_string();
    PlacementDisk { disk: DiskId(disk), node: ChunkNodeId(node), failure_domain, weight: 1, gains: true, label: None }
}

pub(crate) fn row(current: &[u32], next: &[u32]) -> PartitionRow {
    let ids = |disks: &[u32]| disks.iter().copied().map(DiskId).collect();
    PartitionRow { current: ids(current), next: ids(next) }
}

/// Returns a table of epoch 1 that has no disk locations.
pub(crate) fn table_of(replicas: u8, rows: Vec<PartitionRow>) -> PartitionTable {
    PartitionTable { epoch: TableEpoch(1), replicas, rows, ..PartitionTable::default() }
}
