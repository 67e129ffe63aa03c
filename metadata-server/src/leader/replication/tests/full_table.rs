//! Tests placement with so many disks that the size limit of the partition table matters.

use std::collections::BTreeSet;

use cairn_proto::codec;
use cairn_proto::ids::{ChunkNodeId, DiskId, PoolId, TableEpoch};
use cairn_proto::partition_table::{DiskLocation, PartitionRow, PartitionTable};
use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::table_changes::TableUpdate;

use super::super::rebalance::plan_pools;
use crate::placement::PlacementDisk;

const PARTITIONS: u32 = 65_536;

/// Returns servers of 12 disks each and their balanced table. Names and addresses have the maximum length.
pub(super) fn cluster(servers: u32) -> (Vec<PlacementDisk>, PartitionTable) {
    let disk = |number: u32| PlacementDisk {
        disk: DiskId(number + 1),
        node: ChunkNodeId(number % servers),
        failure_domain: (number % servers).to_string(),
        weight: 1,
        gains: true,
        label: None,
    };
    let disks: Vec<PlacementDisk> = (0..servers * 12).map(disk).collect();
    let row = |row: usize| PartitionRow {
        current: (3 * row..3 * row + 3).map(|slot| disks[slot % disks.len()].disk).collect(),
        next: Vec::new(),
    };
    let location = |node| DiskLocation { node, name: "n".repeat(63), address: ([255; 16], u16::MAX).into() };
    let table = PartitionTable {
        epoch: TableEpoch(1),
        pool: PoolId::DEFAULT,
        replicas: 3,
        rows: (0..PARTITIONS as usize).map(row).collect(),
        disks: disks.iter().map(|disk| (disk.disk, location(disk.node))).collect(),
        folder_pools: Default::default(),
    };
    (disks, table)
}

fn moving(table: &PartitionTable) -> usize {
    table.rows.iter().filter(|row| !row.next.is_empty()).count()
}

/// Plans once without one server. Checks that all its disks have successors, and that the table is still one message.
fn lose_a_server(mut disks: Vec<PlacementDisk>, mut table: PartitionTable) -> PartitionTable {
    let lost: BTreeSet<DiskId> =
        disks.extract_if(.., |disk| disk.node == ChunkNodeId(7)).map(|disk| disk.disk).collect();
    for (partition, row) in plan_pools(&disks, PARTITIONS, &table, &[]).changes {
        table.rows[partition.0 as usize] = row;
    }
    for row in &table.rows {
        assert!(lost.iter().all(|disk| !row.owns(*disk)), "{row:?} still has one of {lost:?}");
        assert_eq!(row.current.len().max(row.next.len()), 3, "{row:?}");
    }
    let bytes = codec::encode(&MetadataReply::Table(TableUpdate::Whole(table.clone()))).unwrap();
    codec::decode::<MetadataReply>(&bytes).expect("the table is within the limit of a message");
    table
}

#[test]
fn lost_disks_are_replaced_among_twelve_thousand() {
    let (disks, table) = cluster(1000);
    assert!(moving(&lose_a_server(disks, table)) >= 12 * 16);
}

#[test]
fn lost_disks_are_replaced_while_a_rebalance_fills_the_table() {
    let (disks, mut table) = cluster(1700);
    let moves = table.capacity_for_owners(disks.len()) / 3;
    for row in 0..moves {
        table.rows[row].next = table.rows[(row + 1) % moves].current.clone();
    }
    let after = lose_a_server(disks, table);
    let cancelled = after.rows[..moves].iter().filter(|row| row.next.is_empty()).count();
    assert!((1..100).contains(&cancelled), "{cancelled} of {moves} moves were cancelled");
}
