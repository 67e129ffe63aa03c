//! The placement of coded and labelled pools while servers come and go, and how shards are counted and rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{ChunkNodeId, DiskId, InodeId, PartitionId, PoolId};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::pools::{Code, DiskLabel};
use cairn_proto::protocol::classes::StoredData;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::storage_class::StorageClass;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::rebalance::plan_pools;
use super::super::redundancy::stored_data::{assess, with_conversions};
use super::super::repair::count_spare_shards;
use super::super::repair_tasks::{RepairInputs, RepairTasks};
use super::super::tally::{DiskView, Tally};
use crate::namespace::cluster;
use crate::namespace::command::Action;
use crate::namespace::test_kit::machine::Machine;
use crate::placement::{FLOOR, PlacementDisk};
use crate::tests::disk_on;

const PARTITIONS: u32 = 16;

fn four_two() -> PoolId {
    PoolId::with_code(Code::ALL[1])
}

/// Server n has the disks 10·n and 10·n + 1.
fn servers(count: u32) -> Vec<PlacementDisk> {
    let disk = |node, number| PlacementDisk { weight: 1 << 40, ..disk_on(10 * node + number, node) };
    (1..=count).flat_map(|node| [disk(node, 0), disk(node, 1)]).collect()
}

fn set_row(table: &mut PartitionTable, partition: PartitionId, row: PartitionRow) {
    let rows = match partition.pool() {
        PoolId::DEFAULT => &mut table.rows,
        pool => table.folder_pools.entry(pool).or_default(),
    };
    rows.resize(PARTITIONS as usize, PartitionRow::default());
    rows[partition.index() as usize] = row;
}

/// Installs those planned changes and finishes those moves that `chance` selects. Returns whether anything was planned.
fn step(table: &mut PartitionTable, disks: &[PlacementDisk], pool: PoolId, mut chance: impl FnMut() -> bool) -> bool {
    let changes = plan_pools(disks, PARTITIONS, table, &[pool]).changes;
    let has_changes = !changes.is_empty();
    changes.into_iter().for_each(|(partition, row)| {
        if chance() {
            set_row(table, partition, row)
        }
    });
    let moves = table.partitions().filter(|(_, row)| !row.next.is_empty());
    for (partition, current) in moves.map(|(partition, row)| (partition, row.next.clone())).collect::<Vec<_>>() {
        if chance() {
            set_row(table, partition, PartitionRow { current, next: Vec::new() });
        }
    }
    has_changes
}

fn settled(mut table: PartitionTable, disks: &[PlacementDisk], pool: PoolId) -> PartitionTable {
    assert!((0..9).any(|_| !step(&mut table, disks, pool, || true)), "the placement does not settle");
    table
}

fn new_table(disks: &[PlacementDisk], pool: PoolId) -> PartitionTable {
    settled(PartitionTable { replicas: 3, ..PartitionTable::default() }, disks, pool)
}

fn disks_of(table: &PartitionTable, pool: PoolId) -> BTreeSet<u32> {
    pool.parts().flat_map(|part| table.rows_of(part)).flat_map(PartitionRow::write_set).map(|disk| disk.0).collect()
}

#[test]
fn no_server_ever_has_two_positions_and_every_lost_position_gets_a_free_server() {
    assert!(!new_table(&servers(5), four_two()).contains(four_two()));
    for seed in 0..100 {
        let (rng, all) = (&mut StdRng::seed_from_u64(seed), servers(9));
        let (mut table, mut disks) = (new_table(&servers(6), four_two()), servers(6));
        for _ in 0..30 {
            let node = rng.random_range(1..=9);
            disks.retain(|disk| disk.node.0 != node);
            if rng.random_bool(0.75) {
                let weight = if rng.random_bool(0.2) { 0 } else { 1 << 40 };
                disks.extend(
                    all.iter().filter(|disk| disk.node.0 == node).map(|disk| PlacementDisk { weight, ..disk.clone() }),
                );
            }
            step(&mut table, &disks, four_two(), || rng.random_bool(0.6));
            for partition in four_two().partitions(PARTITIONS).map(PartitionId) {
                let nodes = |part| BTreeSet::from_iter(table.row(part).write_set().iter().map(|disk| disk.0 / 10));
                let listed: Vec<u32> = partition.parts().flat_map(nodes).collect();
                assert_eq!(BTreeSet::from_iter(&listed).len(), listed.len(), "seed {seed}");
                assert!(partition.parts().all(|part| table.row(part).current.len() == 1), "seed {seed}");
            }
        }
        let (table, count) = (settled(table, &disks, four_two()), disks.len() / 2);
        for partition in four_two().partitions(PARTITIONS).map(PartitionId) {
            let present =
                partition.parts().filter(|part| disks.iter().any(|disk| table.row(*part).current == [disk.disk]));
            assert_eq!(present.count(), count.min(6), "seed {seed}");
        }
    }
}

#[test]
fn a_lost_server_moves_only_its_own_shards_if_one_other_server_is_free() {
    let (before, left) = (new_table(&servers(7), four_two()), servers(6));
    let after = settled(before.clone(), &left, four_two());
    let server = |row: &PartitionRow| row.current[0].0 / 10;
    for part in four_two().partitions(PARTITIONS).map(PartitionId).flat_map(PartitionId::parts) {
        assert_eq!(server(before.row(part)) == 7, server(before.row(part)) != server(after.row(part)));
    }
}

#[test]
fn a_relabelled_disk_keeps_its_rows_until_they_are_copied_and_stands_in_if_it_is_needed() {
    let on_ssd = PoolId::with_replicas(3).with_label(Some(DiskLabel::Ssd));
    let labelled = |count: u32| {
        let label = |disk: &PlacementDisk| (disk.disk.0 % 10 == 1 && disk.node.0 <= count).then_some(DiskLabel::Ssd);
        Vec::from_iter(servers(4).into_iter().map(|disk| PlacementDisk { label: label(&disk), ..disk }))
    };
    let table = new_table(&labelled(4), on_ssd);
    assert_eq!(
        [disks_of(&table, on_ssd), disks_of(&table, PoolId::DEFAULT)],
        [[11, 21, 31, 41].into(), [10, 20, 30, 40].into()]
    );
    let changes = plan_pools(&labelled(3), PARTITIONS, &table, &[on_ssd]).changes;
    assert!(!changes.is_empty() && changes.iter().all(|(partition, row)| row.current == table.row(*partition).current));
    assert_eq!(disks_of(&settled(table.clone(), &labelled(3), on_ssd), on_ssd), [11, 21, 31].into());
    let short = settled(table, &labelled(2), on_ssd);
    assert!(short.rows_of(on_ssd).iter().all(|row| row.current.len() == 3));
    let rows_of = |disk| short.rows_of(on_ssd).iter().filter(|row| row.owns(DiskId(disk))).count() as f64;
    assert!([11, 21].into_iter().all(|disk| rows_of(disk) >= (FLOOR * f64::from(PARTITIONS)).floor()));
}

/// Returns a state with three referenced 4+2 blocks, whose position n is on disk n + 1.
fn coded_blocks() -> (Machine, [BlockId; 3]) {
    let mut machine = Machine::with(1, 3);
    machine.register(1, "a", &[1, 2, 3, 4, 5, 6]);
    machine.act(Action::SetClass { directory: InodeId::ROOT, class: StorageClass { pool: four_two(), after_s: 0 } });
    let row = |disks: &[u32]| PartitionRow { current: disks.iter().copied().map(DiskId).collect(), next: Vec::new() };
    let parts = PartitionId(four_two().partitions(1).start).parts().zip(1..).map(|(part, disk)| (part, row(&[disk])));
    let rows = parts.chain([(PartitionId(0), row(&[4, 5, 6]))]).collect();
    machine.act(Action::InstallRows { base: cluster::table_epoch(&machine.base).unwrap(), rows });
    let session = machine.open_session();
    let file = machine.create(session, InodeId::ROOT, "file", NewNode::File, None).inode;
    let blocks = [1, 2, 3].map(|byte| BlockId { pool: four_two(), hash: BlockHash([byte; 32]) });
    let extent = |(offset, block)| Extent {
        offset,
        length: 1,
        content: ExtentContent::Block(BlockReference { block, block_offset: 0, block_length: 1 }),
    };
    machine.mutate(session, machine.stored_commit(file, (0..).zip(blocks).map(extent).collect(), None)).unwrap();
    (machine, blocks)
}

/// Returns a disk on its own server for each letter, which names its failure domain.
fn in_racks(racks: &str) -> Vec<PlacementDisk> {
    let disk = |(number, rack): (u32, char)| PlacementDisk { failure_domain: rack.into(), ..disk_on(number, number) };
    (1..).zip(racks.chars()).map(disk).collect()
}

fn disk_view(machine: &Machine, disks: &[PlacementDisk], present: impl Iterator<Item = u32>) -> DiskView {
    let mut table = cluster::partition_table(&machine.base).unwrap();
    table.disks.values_mut().zip(disks).for_each(|(location, disk)| location.node = disk.node);
    DiskView { table: Arc::new(table), replicas: 3, present: present.map(DiskId).collect(), queued: BTreeSet::new() }
}

/// Assesses the default pool and the coded pool while the first disks work.
fn stored(machine: &Machine, disks: &[PlacementDisk], working: u32, limit: usize) -> StoredData {
    assess(&machine.base, &disk_view(machine, disks, 1..=working), disks, limit).unwrap()
}

/// Records that a block lacks its first shards.
fn damage(machine: &mut Machine, block: BlockId, shards: usize) {
    machine.act(Action::RecordDamage { damaged: block.parts().zip((1..).map(DiskId)).take(shards).collect() });
}

#[test]
fn a_coded_block_counts_once_with_as_many_copies_as_it_can_lose_shards_plus_one() {
    let (mut machine, blocks) = coded_blocks();
    damage(&mut machine, blocks[1], 1);
    damage(&mut machine, blocks[2], 2);
    for (present, expected) in [(1..=6, [0, 1, 1]), (1..=5, [1, 1, 1]), (2..=6, [0, 1, 2]), (4..=6, [3, 0, 0])] {
        for limit in [1, 1000] {
            let mut tally = Tally::new(disk_view(&machine, &in_racks("abcdef"), present.clone()));
            while !tally.is_finished() {
                tally.step(&machine.base, limit).unwrap();
            }
            let result = tally.result(None);
            assert_eq!((&result.blocks_by_copies[..], result.lost.len() as u64), (&expected[..], expected[0]));
            assert!(result.lost.iter().all(|lost| lost.block.pool == four_two() && lost.files.len() == 1));
        }
    }
}

#[test]
fn the_shards_with_the_least_spare_are_rebuilt_first_and_only_hopeless_ones_are_sought() {
    let (mut machine, blocks) = coded_blocks();
    blocks.into_iter().zip([1, 2, 3]).for_each(|(block, shards)| damage(&mut machine, block, shards));
    let (table, live): (_, BTreeSet<DiskId>) =
        (cluster::partition_table(&machine.base).unwrap(), (1..=6).map(DiskId).collect());
    let spare_shards = count_spare_shards(&machine.base, &table, &live, blocks.into()).unwrap();
    assert_eq!(spare_shards, BTreeMap::from([(blocks[0], 1), (blocks[1], 0)]));
    let inputs = RepairInputs {
        table: &table,
        live: live.clone().into(),
        spare_shards,
        retry: Duration::from_secs(1),
        now: Duration::ZERO,
    };
    let tasks = RepairTasks::default();
    tasks.add(&cluster::repair_queue(&machine.base, None, 99).unwrap(), true, &inputs, &live);
    let handed =
        tasks.hand_out(&[DiskId(1)].into(), &inputs).into_iter().map(|task| (task.block.whole(), task.sources.len()));
    assert_eq!(Vec::from_iter(handed), [(blocks[1], 0), (blocks[0], 0), (blocks[2], 5)]);
}

#[test]
fn two_shards_on_one_server_are_lost_together() {
    let ((mut machine, blocks), mut disks) = (coded_blocks(), in_racks("abcdee"));
    disks[5].node = ChunkNodeId(5);
    damage(&mut machine, blocks[0], 1);
    damage(&mut machine, blocks[1], 2);
    let mut tally = Tally::new(disk_view(&machine, &disks, 1..=6));
    tally.step(&machine.base, 1000).unwrap();
    assert_eq!(tally.result(None).blocks_by_copies, [0, 2, 1]);
    assert_eq!(stored(&machine, &disks, 6, 1000).pools[1].missing_servers, 1);
}

#[test]
fn a_pool_tolerates_what_its_worst_used_block_does() {
    let ((mut machine, blocks), disks) = (coded_blocks(), in_racks("aabbcc"));
    let tolerated = |machine: &Machine, working, limit| stored(machine, &disks, working, limit).pools[1].tolerated;
    assert_eq!([6, 5].map(|working| tolerated(&machine, working, 0)), [Some((2, 1)), Some((1, 0))]);
    damage(&mut machine, blocks[0], 1);
    assert_eq!([5, 6].map(|limit| tolerated(&machine, 6, limit)), [None, Some((1, 0))]);
    assert_eq!(tolerated(&machine, 4, 5), Some((0, 0)), "no block can tolerate less");
    damage(&mut machine, BlockId { hash: BlockHash([9; 32]), ..blocks[0] }, 3);
    assert_eq!(tolerated(&machine, 6, 1000), Some((1, 0)));
}

#[test]
fn a_lost_block_of_a_backup_is_reported() {
    let ((mut machine, blocks), disks) = (coded_blocks(), in_racks("abcdef"));
    damage(&mut machine, blocks[0], 3);
    damage(&mut machine, blocks[1], 2);
    assert_eq!(stored(&machine, &disks, 6, 1000).lost_backup_blocks, 0);
    machine.act(Action::BeginBackup { until: cairn_proto::clock::Timestamp { seconds: 1 << 40, nanos: 0 } });
    let file = crate::namespace::partition_blocks::users_of(&machine.base, &blocks[0], 1).unwrap()[0];
    let content = ExtentContent::Block(BlockReference { block: blocks[2], block_offset: 0, block_length: 1 });
    let (session, extents) =
        (machine.open_session(), [0, 1].map(|offset| Extent { offset, length: 1, content: content.clone() }));
    machine.mutate(session, machine.stored_commit(file, extents.into(), None)).unwrap();
    assert_eq!(stored(&machine, &disks, 6, 1000).lost_backup_blocks, 1);
}

#[test]
fn labels_can_leave_a_pool_too_few_domains_or_servers() {
    let of_default = |racks, unlabelled: usize| {
        let mut disks = in_racks(racks);
        disks[unlabelled..].iter_mut().for_each(|disk| disk.label = Some(DiskLabel::Hdd));
        let default = stored(&coded_blocks().0, &disks, 6, 0).pools.remove(0);
        (default.confined_domains, default.missing_labelled_servers)
    };
    let expected = [(None, 0), (Some((1, 2)), 0), (Some((0, 2)), 0), (None, 1)];
    assert_eq!([6, 5, 3, 2].map(|unlabelled| of_default("aaaabc", unlabelled)), expected);
    assert_eq!(of_default("aaaaaa", 3), (None, 0));
}

#[test]
fn data_that_awaits_conversion_counts_for_its_new_class() {
    let ((mut machine, _), disks) = (coded_blocks(), in_racks("aaaabc"));
    let of_default = |machine: &Machine, limit| {
        with_conversions(&machine.base, &stored(machine, &disks, 6, 0).pools, 3, limit).unwrap()[&PoolId::DEFAULT]
    };
    // The root directory is the only entry of the queue.
    assert_eq!([1, 0].map(|limit| of_default(&machine, limit)), [(2, 2), (2, 0)]);
    machine.act(Action::SetReplicas { folder: InodeId::ROOT, replicas: None });
    assert_eq!(of_default(&machine, 1), (2, 0));
}

#[test]
fn a_move_into_one_domain_counts_before_it_has_ended() {
    let (mut machine, rows) = (coded_blocks().0, vec![(PartitionId(0), crate::tests::row(&[4, 5, 6], &[1, 2, 3]))]);
    machine.act(Action::InstallRows { base: cluster::table_epoch(&machine.base).unwrap(), rows });
    assert_eq!(stored(&machine, &in_racks("aaaabc"), 6, 0).pools[0].tolerated, Some((2, 0)));
}
