//! Tests how many records a count of replicas reads, and what it reports before it has finished.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_proto::ids::{DiskId, DiskUuid, Incarnation, PartitionId, TableEpoch};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::chunk_control::{RegisteredDisk, Registration};
use cairn_proto::tunables::Tunables;

use super::super::tally::{DiskView, Tally};
use super::full_table;
use crate::namespace::cluster;
use crate::namespace::command::Action;
use crate::namespace::test_kit::generated::Generated;
use crate::namespace::test_kit::machine::Machine;

fn tally(table: PartitionTable, present: BTreeSet<DiskId>) -> Tally {
    Tally::new(DiskView { table: Arc::new(table), replicas: 3, present, queued: BTreeSet::new() })
}

#[test]
fn the_count_for_a_request_reads_a_bounded_part_of_ten_million_blocks() {
    let (disks, mut table) = full_table::cluster(5);
    let (down, up): (Vec<_>, Vec<_>) = disks.iter().partition(|disk| disk.node.0 == 0);
    // The last partition has no working owner.
    table.rows.last_mut().unwrap().current = down[..3].iter().map(|disk| disk.disk).collect();
    let (mut tally, machine) = (tally(table, up.iter().map(|disk| disk.disk).collect()), Machine::new());
    let view = Generated::new(&machine.base, 10_000_000, 300_000);
    tally.step(&view, Tunables::PRODUCTION.counted_per_request).unwrap();
    let result = tally.result(None);
    assert_eq!((result.is_complete, result.fewest_copies), (false, 0));
    assert_eq!(result.blocks_by_copies[..2], [10_000_000 / 65_536, 0], "all lost blocks are found");
    assert!(result.blocks_by_copies[2] > 100_000, "{result:?}");
}

/// Returns a state with 16 partitions on the disks 1 to 4. Partition `n` lacks disk 1 if `n` is even, else disk 2.
fn small_cluster() -> Machine {
    let mut machine = Machine::with(16, 3);
    let disks = (1..=4).map(|uuid| RegisteredDisk { uuid: DiskUuid(uuid), capacity_bytes: 1 }).collect();
    let (name, failure_domain, address) = ("chunk".to_owned(), String::new(), ([127, 0, 0, 1], 7000).into());
    let incarnation = Incarnation(1);
    machine.act(Action::RegisterChunkServer(Registration { incarnation, name, address, failure_domain, disks }));
    let row = |n: u32| PartitionRow { current: [2 - n % 2, 3, 4].map(DiskId).into(), next: Vec::new() };
    let rows = (0..16).map(|n| (PartitionId(n), row(n))).collect();
    machine.act(Action::InstallRows { base: TableEpoch(0), rows });
    machine
}

fn tally_of(machine: &Machine, present: &[u32]) -> Tally {
    tally(cluster::partition_table(&machine.base).unwrap(), present.iter().copied().map(DiskId).collect())
}

#[test]
fn steps_of_any_size_count_every_block_once() {
    let mut machine = small_cluster();
    let (all, referenced) = (Generated::new(&machine.base, 320, 0), Generated::new(&machine.base, 160, 0));
    // The queue lists every third referenced block for disk 3, and some unreferenced blocks for disk 4.
    let mut damaged: Vec<_> = (0..160).step_by(3).map(|number| (referenced.block(number), DiskId(3))).collect();
    damaged.extend((1..320).step_by(2).take(40).map(|number| (all.block(number), DiskId(4))));
    let blocks: BTreeSet<_> = (0..160).map(|number| referenced.block(number)).collect();
    machine.act(Action::RecordDamage { damaged: damaged.clone() });
    let table = cluster::partition_table(&machine.base).unwrap();
    for present in [&[1, 2, 3, 4][..], &[2, 3, 4], &[2, 3], &[3], &[]] {
        let mut expected = [0; 4];
        for block in blocks.iter().chain(damaged.iter().map(|(block, _)| block)).collect::<BTreeSet<_>>() {
            let has = |disk: &&DiskId| present.contains(&disk.0) && !damaged.contains(&(*block, **disk));
            let copies = table.row_of(block).unwrap().current.iter().filter(has).count();
            expected[copies] += u64::from(copies > 0 || blocks.contains(block));
        }
        for limit in [1, 7, 160, 10_000] {
            let (mut tally, mut steps) = (tally_of(&machine, present), 0);
            while !tally.is_finished() {
                assert!(!tally.result(None).is_complete);
                tally.step(&Generated::new(&machine.base, 160, 6 * limit + 200), limit as usize).unwrap();
                steps += 1;
            }
            assert_eq!(tally.result(None).blocks_by_copies, expected[..3], "{present:?} in steps of {limit}");
            assert!(steps == 1 || limit < 10_000);
        }
    }
}

#[test]
fn an_earlier_count_is_shown_as_incomplete_until_a_disk_returns() {
    let machine = small_cluster();
    let count = |present: &[u32], limit| {
        let mut tally = tally_of(&machine, present);
        tally.step(&Generated::new(&machine.base, 160, 1000), limit).unwrap();
        tally
    };
    let earlier = count(&[1, 2], 1000);
    let shown = |later: Tally| {
        let result = later.result(Some(&earlier));
        (result.blocks_by_copies, result.is_complete)
    };
    assert_eq!(shown(count(&[1, 2], 5)), (vec![0, 160, 0], false));
    assert_eq!(shown(count(&[], 5)), (vec![5, 160, 0], false));
    assert_eq!(shown(count(&[1, 2, 3], 5)), (vec![0, 0, 5], false));
    assert_eq!(shown(count(&[], 1000)), (vec![160, 0, 0], true));
}
