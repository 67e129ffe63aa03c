//! Selects the changes for which the partition table has space. The table must fit into one message, and a move adds
//! its future owners to the table until it finishes.
//!
//! Partitions that have fewer owners than their replication factor come first. If the table has no space for their
//! changes, the moves of other partitions are cancelled. A cancelled move loses only its progress, because the
//! partition's current owners still have all blocks.

use std::collections::BTreeSet;

use cairn_proto::ids::{DiskId, PartitionId};
use cairn_proto::partition_table::{CAPACITY_FOR_MOVES, LOCATION_CAPACITY, PartitionRow, PartitionTable};

type Change = (PartitionId, PartitionRow);

/// The changes to make to the partition table.
#[derive(Debug, Default)]
pub struct Plan {
    /// The rows that change. They must be installed in this order, so that every intermediate table fits as well.
    pub changes: Vec<Change>,
    /// The plan is partial: more rows must change after some of these moves have finished.
    pub is_part: bool,
}

/// Returns whether fewer of a partition's current owners are `present` than its replication factor requires.
pub fn lacks_owner(table: &PartitionTable, partition: PartitionId, present: &BTreeSet<DiskId>) -> bool {
    let owners = table.row(partition).current.iter().filter(|disk| present.contains(disk));
    owners.count() < table.replicas_of(partition.pool()).into()
}

/// Returns as many of the `wanted` changes as fit into `capacity`, which is the table's remaining
/// [capacity](PartitionTable::capacity_for_owners). The changes of each pool must be adjacent in `wanted`.
pub fn fit(table: &PartitionTable, wanted: Vec<Change>, present: &BTreeSet<DiskId>, capacity: usize) -> Plan {
    let mut space = Space { table, capacity, new_disks: BTreeSet::new(), changes: Vec::new() };
    let (new_rows, moves): (Vec<_>, Vec<_>) =
        wanted.into_iter().partition(|(partition, _)| table.row(*partition).current.is_empty());
    let (urgent, others): (Vec<_>, Vec<_>) =
        moves.into_iter().partition(|(partition, _)| lacks_owner(table, *partition, present));
    // These moves may be cancelled, starting with the last one. Blocks are copied in partition order, so the last move
    // has made the least progress.
    let mut optional: Vec<_> = table
        .partitions()
        .filter(|(partition, row)| !row.next.is_empty() && !lacks_owner(table, *partition, present))
        .collect();
    let (mut cancelled, mut is_part) = (BTreeSet::new(), false);
    for change in urgent.chunks(1) {
        while !space.take(change, 0) {
            let Some((partition, row)) = optional.pop() else {
                is_part = true;
                break;
            };
            space.take(&[(partition, PartitionRow { current: row.current.clone(), next: Vec::new() })], 0);
            cancelled.insert(partition);
        }
    }
    if !is_part {
        // A pool is usable only with all its rows.
        for pool in new_rows.chunk_by(|a, b| a.0.pool().whole() == b.0.pool().whole()) {
            is_part |= !space.take(pool, CAPACITY_FOR_MOVES);
        }
        for change in others.chunks(1).filter(|change| !cancelled.contains(&change[0].0)) {
            is_part |= !space.take(change, 0);
        }
    }
    Plan { changes: space.changes, is_part: is_part || !cancelled.is_empty() }
}

/// The accepted changes, and the capacity that they leave.
struct Space<'t> {
    table: &'t PartitionTable,
    capacity: usize,
    /// The disks whose locations the accepted changes add to the table.
    new_disks: BTreeSet<DiskId>,
    changes: Vec<Change>,
}

impl Space<'_> {
    /// Accepts all of the changes if they leave at least `keep` of the table's capacity unused. Otherwise accepts none
    /// of them.
    fn take(&mut self, changes: &[Change], keep: usize) -> bool {
        let disks = changes.iter().flat_map(|(_, row)| row.current.iter().chain(&row.next)).copied();
        let new: BTreeSet<DiskId> =
            disks.filter(|disk| !self.table.disks.contains_key(disk) && !self.new_disks.contains(disk)).collect();
        let freed: usize = changes.iter().map(|(partition, _)| self.table.row(*partition).capacity_used()).sum();
        let used: usize = changes.iter().map(|(_, row)| row.capacity_used()).sum();
        let left = (self.capacity + freed).checked_sub(used + new.len() * LOCATION_CAPACITY);
        let Some(left) = left.filter(|left| *left >= keep) else { return false };
        self.capacity = left;
        self.new_disks.extend(new);
        self.changes.extend_from_slice(changes);
        true
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{ChunkNodeId, PoolId};
    use cairn_proto::partition_table::DiskLocation;

    use super::*;
    use crate::tests::row;

    /// Returns the partitions that change, in order, and whether the plan is partial. The table lists the disks 1 to 5.
    /// Disk 5 is lost, and disk 6 is new.
    fn fitted(rows: &[PartitionRow], wanted: &[(u32, PartitionRow)], capacity: usize) -> (Vec<u32>, bool) {
        let at = DiskLocation { node: ChunkNodeId(1), name: String::new(), address: ([127, 0, 0, 1], 1).into() };
        let disks = (1..=5).map(|disk| (DiskId(disk), at.clone())).collect();
        let table = PartitionTable { replicas: 3, rows: rows.to_vec(), disks, ..PartitionTable::default() };
        let wanted = wanted.iter().map(|(partition, row)| (PartitionId(*partition), row.clone())).collect();
        let plan = fit(&table, wanted, &[1, 2, 3, 4, 6].map(DiskId).into(), capacity);
        (plan.changes.iter().map(|(partition, _)| partition.0).collect(), plan.is_part)
    }

    #[test]
    fn only_so_many_rows_move_at_once() {
        let rows = vec![row(&[1, 2, 5], &[]); 8];
        // Each row loses one current owner and gets three next owners.
        let wanted: Vec<_> = (0..8).map(|partition| (partition, row(&[1, 2], &[1, 2, 4]))).collect();
        assert_eq!(fitted(&rows, &wanted, 5), (vec![0, 1], true));
        assert_eq!(fitted(&rows, &wanted, 16), ((0..8).collect(), false));
    }

    #[test]
    fn a_row_that_lacks_an_owner_takes_the_space_of_other_moves() {
        let (resting, moving) = (row(&[1, 2, 3], &[]), row(&[1, 2, 3], &[1, 2, 4]));
        let healing = row(&[1, 2], &[1, 2, 4]);
        let rows = [resting, moving.clone(), moving.clone(), healing.clone(), row(&[1, 2, 5], &[])];
        let wanted = [(0, moving), (2, row(&[1, 2, 3], &[1, 3, 4])), (4, healing)];
        assert_eq!(fitted(&rows, &wanted, 5), (vec![4, 0, 2], false));
        assert_eq!(fitted(&rows, &wanted, 4), (vec![4, 2], true), "no other move starts");
        assert_eq!(fitted(&rows, &wanted, 1), (vec![2, 4], true), "the last optional move is cancelled first");
    }

    #[test]
    fn the_location_of_a_new_disk_counts_once() {
        let rows = vec![row(&[1, 2, 3], &[]); 2];
        let wanted = [0, 1].map(|partition| (partition, row(&[1, 2, 3], &[1, 2, 6])));
        assert_eq!(fitted(&rows, &wanted, LOCATION_CAPACITY + 2), (vec![], true));
        assert_eq!(fitted(&rows, &wanted, LOCATION_CAPACITY + 6), (vec![0, 1], false));
    }

    #[test]
    fn a_new_pool_is_added_completely_and_leaves_space_for_moves() {
        let rows = vec![row(&[1, 2, 3], &[]); 2];
        let wanted: Vec<_> = PoolId::with_replicas(1).partitions(2).map(|number| (number, row(&[1], &[]))).collect();
        assert_eq!(fitted(&rows, &wanted, CAPACITY_FOR_MOVES + 9), (vec![], true));
        assert_eq!(fitted(&rows, &wanted, CAPACITY_FOR_MOVES + 10).0.len(), 2);
    }
}
