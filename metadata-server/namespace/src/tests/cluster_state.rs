//! Chunk servers, the partition table, the repair queue, and the cluster's own numbers.

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{
    ChunkNodeId, ClusterId, DiskId, DiskUuid, MetadataNodeId, PartitionId, PoolId, RequestId, TableEpoch,
};
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::chunk_control::Registration;
use cairn_proto::protocol::metadata::{NewNode, Query, QueryResult};

use crate::command::{Action, Command, Outcome};
use crate::migrate::FORMAT;
use crate::storage::{StorageError, Transaction};
use crate::test_kit::builders::{ROOT, block, commit, new_extent, registration, row, whole_block};
use crate::test_kit::machine::Machine;
use crate::{apply, cluster, migrate};

fn register(machine: &mut Machine, new: Registration) -> (u32, Vec<u32>) {
    match machine.act(Action::RegisterChunkServer(new)) {
        Outcome::Registered { node, disks } => (node.0, disks.iter().map(|disk| disk.0).collect()),
        other => panic!("{other:?}"),
    }
}

fn install(machine: &mut Machine, base: u64, rows: Vec<(PartitionId, PartitionRow)>) -> (u64, bool) {
    match machine.act(Action::InstallRows { base: TableEpoch(base), rows }) {
        Outcome::TableInstalled { epoch, installed } => (epoch.0, installed),
        other => panic!("{other:?}"),
    }
}

#[test]
fn chunk_servers_keep_their_numbers_and_wiped_ones_get_new_ones() {
    let mut machine = Machine::new();
    assert_eq!(register(&mut machine, registration(1, 7001, &[11, 12])), (1, vec![1, 2]));
    assert_eq!(register(&mut machine, registration(2, 7002, &[21])), (2, vec![3]));
    assert_eq!(register(&mut machine, registration(1, 7001, &[12, 11])), (1, vec![2, 1]), "order of the registration");
    assert_eq!(cluster::table_epoch(&machine.base).unwrap().0, 0, "nothing that a table says has changed");
    assert_eq!(register(&mut machine, registration(1, 7009, &[11, 12])), (1, vec![1, 2]));
    assert_eq!(cluster::table_epoch(&machine.base).unwrap().0, 1, "an address has changed");
    assert_eq!(register(&mut machine, registration(3, 7001, &[31])), (3, vec![4]), "another life is another server");
    // A disk carried to another server keeps its number.
    assert_eq!(register(&mut machine, registration(3, 7001, &[31, 12])), (3, vec![4, 2]));
    assert_eq!(cluster::table_epoch(&machine.base).unwrap().0, 2);
    let servers = cluster::chunk_servers(&machine.base).unwrap();
    let disks: Vec<_> = servers.iter().map(|s| (s.node, s.disks.iter().map(|d| d.0.0).collect::<Vec<_>>())).collect();
    assert_eq!(disks, [(ChunkNodeId(1), vec![1]), (ChunkNodeId(2), vec![3]), (ChunkNodeId(3), vec![2, 4])]);
    assert_eq!(servers[0].address.port(), 7009);
    assert_eq!((servers[0].disks[0].1, servers[0].disks[0].2), (DiskUuid(11), 1 << 30));
    machine.check();
}

#[test]
fn rows_go_in_against_the_epoch_and_only_if_they_are_sound() {
    let mut machine = Machine::at_level(1);
    register(&mut machine, registration(1, 7001, &[11, 12]));
    let one = |partition: u32, row: PartitionRow| vec![(PartitionId(partition), row)];
    assert_eq!(install(&mut machine, 1, one(0, row(&[1], &[]))), (0, false), "another base");
    assert_eq!(install(&mut machine, 0, one(1024, row(&[1], &[]))), (0, false), "no such partition");
    assert_eq!(install(&mut machine, 0, one(0, row(&[], &[1]))), (0, false), "no owner");
    assert_eq!(install(&mut machine, 0, one(0, row(&[1], &[9]))), (0, false), "unknown disk");
    assert_eq!(install(&mut machine, 0, one(300, row(&[1], &[]))), (1, true));
    assert!(cluster::partition_table(&machine.base).unwrap().rows.is_empty(), "some rows are missing still");
    let all = (0..1024).map(|partition| (PartitionId(partition), row(&[1 + partition % 2], &[]))).collect();
    assert_eq!(install(&mut machine, 1, all), (2, true));
    assert_eq!(install(&mut machine, 2, one(700, row(&[2], &[1]))), (3, true));
    let table = cluster::partition_table(&machine.base).unwrap();
    assert_eq!((table.epoch.0, table.rows.len(), table.replicas, table.pool), (3, 1024, 3, PoolId::DEFAULT));
    assert_eq!((&table.rows[699], &table.rows[700]), (&row(&[2], &[]), &row(&[2], &[1])));
    assert_eq!(table.disks.keys().map(|disk| disk.0).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(table.disks[&DiskId(1)].name, "chunk1");
    machine.check();
}

/// A quorum of owners that were: nobody would ever give the block to those that are (`docs/design/placement.md`).
#[test]
fn a_commit_by_owners_that_were_is_refused() {
    let (mut machine, session) = Machine::with_session();
    register(&mut machine, registration(1, 7001, &[11, 12, 13, 14]));
    let everywhere = |row: PartitionRow| (0..1024).map(|partition| (PartitionId(partition), row.clone())).collect();
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    let append = |machine: &mut Machine, table: u64| {
        let extents = vec![new_extent(whole_block(0, block(7), 5), table, &[])];
        machine.mutate(session, commit(inode, extents, true, None)).map(drop)
    };
    install(&mut machine, 0, everywhere(row(&[1, 2], &[])));
    assert_eq!(append(&mut machine, 1), Ok(()));
    install(&mut machine, 1, everywhere(row(&[1, 2], &[3, 4])));
    assert_eq!(append(&mut machine, 1), Err(FsError::PutAgain), "it is on no quorum of the owners to be");
    assert_eq!(append(&mut machine, 2), Ok(()));
    install(&mut machine, 2, everywhere(row(&[3, 4], &[])));
    assert_eq!(append(&mut machine, 1), Err(FsError::PutAgain), "the end of the move makes no difference");
    assert_eq!(append(&mut machine, 2), Ok(()), "a quorum of both is one of the new owners");
    install(&mut machine, 3, everywhere(row(&[3, 4], &[1, 2])));
    install(&mut machine, 4, everywhere(row(&[3, 4], &[])));
    assert_eq!(append(&mut machine, 3), Err(FsError::PutAgain));
    assert_eq!(append(&mut machine, 4), Ok(()), "so is one of a move that was cancelled");
    machine.check();
}

#[test]
fn what_a_commit_missed_waits_for_repair_if_the_disk_is_an_owner() {
    // A later format would skip the move, because the pool is empty.
    let mut machine = Machine::at_level(7);
    let session = machine.open_session();
    register(&mut machine, registration(1, 7001, &[11, 12, 13, 14]));
    let all = (0..1024).map(|partition| (PartitionId(partition), row(&[1, 2], &[3]))).collect();
    install(&mut machine, 0, all);
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    let new = |at: u64, block: BlockId, missed: &[u32]| new_extent(whole_block(at, block, 5), 1, missed);
    let extents = vec![new(0, block(7), &[2, 3, 4]), new(5, block(9), &[]), new(10, block(3), &[1])];
    machine.mutate(session, commit(inode, extents, true, None)).unwrap();
    let queue = |machine: &Machine, after| cluster::repair_queue(&machine.base, after, 2).unwrap();
    // Disk 3 is being filled: it is asked for every block, for the sender may not know.
    assert_eq!(queue(&machine, None), [(block(3), DiskId(1)), (block(3), DiskId(3))]);
    assert_eq!(queue(&machine, Some((block(3), DiskId(3)))), [(block(7), DiskId(2)), (block(7), DiskId(3))]);
    assert_eq!(queue(&machine, Some((block(7), DiskId(3)))), [(block(9), DiskId(3))]);
    let under = |machine: &Machine| cluster::under_replicated_blocks(&machine.base).unwrap();
    assert_eq!(under(&machine), 3);
    let act = |machine: &mut Machine, action| assert_eq!(machine.act(action), Outcome::Done);
    let filled = [block(3), block(9)].map(|block| (block, DiskId(3))).to_vec();
    act(&mut machine, Action::RecordRepair { repaired: filled });
    assert_eq!(under(&machine), 2);
    act(&mut machine, Action::RecordRepair { repaired: vec![(block(7), DiskId(2)), (block(8), DiskId(2))] });
    assert_eq!(under(&machine), 2, "one replica of the block is still missing");
    act(&mut machine, Action::RecordRepair { repaired: vec![(block(7), DiskId(3)), (block(7), DiskId(3))] });
    assert_eq!(under(&machine), 1);
    let damaged = vec![(block(5), DiskId(1)), (block(5), DiskId(1)), (block(5), DiskId(2)), (block(6), DiskId(4))];
    act(&mut machine, Action::RecordDamage { damaged });
    assert_eq!(under(&machine), 2);
    machine.check();
}

#[test]
fn initializing_twice_changes_nothing() {
    let mut machine = Machine::new();
    let before = machine.base.clone();
    machine.act(Action::Initialize { cluster: ClusterId(8), partitions: 4, replicas: 1 });
    assert!(machine.base == before);
    let record = cluster::cluster(&machine.base).unwrap().unwrap();
    assert_eq!(
        (record.cluster, record.partitions, record.replicas, record.feature_level),
        (ClusterId(7), 1024, 3, FORMAT)
    );
    let Ok(QueryResult::Statfs(statfs)) = machine.ask(Query::Statfs) else { panic!() };
    assert_eq!(statfs.inodes, 1);
}

#[test]
fn node_ids_and_feature_levels_only_grow() {
    let mut machine = Machine::at_level(1);
    assert_eq!(machine.act(Action::AllocateMetadataNode), Outcome::MetadataNode(MetadataNodeId(101)));
    assert_eq!(machine.act(Action::AllocateMetadataNode), Outcome::MetadataNode(MetadataNodeId(102)));
    for (level, expected) in [(2, 2), (1, 2)] {
        assert_eq!(machine.act(Action::RaiseFeatureLevel { level }), Outcome::Done);
        assert_eq!(cluster::cluster(&machine.base).unwrap().unwrap().feature_level, expected);
    }
}

#[test]
fn a_level_of_a_newer_program_is_not_applied() {
    let machine = Machine::new();
    migrate::check_state(&machine.base).unwrap();
    let action = Action::RaiseFeatureLevel { level: FORMAT + 1 };
    let command = Command { request: RequestId(1), time: Timestamp { seconds: 1, nanos: 0 }, action };
    let refused = apply(&mut Transaction::new(&machine.base), &command);
    assert!(matches!(refused, Err(StorageError::TooNew { .. })), "{refused:?}");
}
