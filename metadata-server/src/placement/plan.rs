//! Converts the desired owners of the partitions into rows of the partition table. During a move, `current` lists the
//! disks that have the blocks, and `next` lists the disks that will have the blocks. A disk that is gone is removed
//! from `current` immediately, so that no write waits for the disk and no server uses the disk as a source.

use std::collections::BTreeSet;

use cairn_proto::ids::{DiskId, PartitionId};
use cairn_proto::partition_table::PartitionRow;

use super::eligibility::eligible_disks;
use super::{PlacementDisk, assign};

/// Returns the rows that must change so that the table matches the disks. `rows` is the current table, or is empty.
/// [`super::fit`] then selects the changes for which the table has space.
///
/// A partition is never changed to have fewer owners than a write quorum of `replicas`. If there are too few disks, the
/// partition keeps its owners and accepts no writes. If it accepted writes on so few disks, one more disk failure would
/// lose the data. Like [`assign`], this function is pure.
pub fn plan(
    disks: &[PlacementDisk],
    partitions: u32,
    replicas: u8,
    rows: &[PartitionRow],
) -> Vec<(PartitionId, PartitionRow)> {
    let present: BTreeSet<DiskId> = disks.iter().map(|disk| disk.disk).collect();
    let old: Vec<Vec<DiskId>> = rows.iter().map(|row| goal(row, &present)).collect();
    let owners = assign(&eligible_disks(disks, replicas), partitions, replicas, &old);
    let mut changes = Vec::new();
    for (partition, owners) in (0u32..).map(PartitionId).zip(owners) {
        let row = rows.get(partition.0 as usize);
        let wanted = match row {
            // A partition without owners has no stored blocks, so its new owners are installed directly, without a
            // move.
            Some(row) if !row.current.is_empty() => towards(row, owners, &present, replicas),
            _ => PartitionRow { current: owners, next: Vec::new() },
        };
        if row != Some(&wanted) {
            changes.push((partition, wanted));
        }
    }
    changes
}

/// Returns the disks that a partition should end up on. If one of these disks is gone, it is replaced by a current
/// owner that was about to leave the partition. That owner already has the blocks.
pub(super) fn goal(row: &PartitionRow, present: &BTreeSet<DiskId>) -> Vec<DiskId> {
    let goal = if row.next.is_empty() { &row.current } else { &row.next };
    let mut spare = row.current.iter().copied().filter(|disk| present.contains(disk) && !goal.contains(disk));
    let stay = |disk: &DiskId| if present.contains(disk) { *disk } else { spare.next().unwrap_or(*disk) };
    let mut owners: Vec<DiskId> = goal.iter().map(stay).collect();
    owners.extend(spare);
    owners
}

/// Returns the row that moves the partition from `row` to `owners`.
fn towards(row: &PartitionRow, mut owners: Vec<DiskId>, present: &BTreeSet<DiskId>, replicas: u8) -> PartitionRow {
    let replicas = usize::from(replicas);
    let left: Vec<DiskId> = row.current.iter().copied().filter(|disk| present.contains(disk)).collect();
    // A current owner is dropped only if another disk takes its place.
    let kept: Vec<DiskId> = left.iter().copied().filter(|disk| !owners.contains(disk)).collect();
    owners.extend(kept.into_iter().take(replicas.saturating_sub(owners.len())));
    if owners.len() < replicas / 2 + 1 {
        return row.clone();
    }
    let is_in_place = owners.len() == left.len() && owners.iter().all(|disk| left.contains(disk));
    match (is_in_place, left.is_empty()) {
        (true, _) => PartitionRow { current: left, next: Vec::new() },
        // All current owners are gone. They stay listed as `current` until the new owners have copied all blocks that
        // can still be found.
        (false, true) => PartitionRow { current: row.current.clone(), next: owners },
        (false, false) => PartitionRow { current: left, next: owners },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{disk_on, row};

    fn disks(numbers: &[u32]) -> Vec<PlacementDisk> {
        numbers.iter().map(|number| disk_on(*number, *number)).collect()
    }

    /// Returns the single row of a table with three replicas, after planning for the disks in `present`.
    fn after(before: PartitionRow, present: &[PlacementDisk]) -> PartitionRow {
        plan(present, 1, 3, std::slice::from_ref(&before)).pop().map_or(before, |(_, row)| row)
    }

    #[test]
    fn a_disk_that_is_gone_leaves_the_row_at_once() {
        assert_eq!(after(row(&[1, 2, 3], &[]), &disks(&[1, 2, 3])), row(&[1, 2, 3], &[]));
        assert_eq!(after(row(&[1, 2, 3], &[]), &disks(&[1, 3, 4])), row(&[1, 3], &[1, 4, 3]));
        assert_eq!(after(row(&[1, 2, 3], &[]), &disks(&[1, 3])), row(&[1, 3], &[]), "nobody to take its place");
        assert_eq!(after(row(&[1, 3], &[]), &disks(&[1, 2, 3])), row(&[1, 3], &[1, 3, 2]), "it is back");
    }

    #[test]
    fn disks_that_go_one_after_another_during_a_move() {
        let moving = row(&[1, 3], &[1, 4, 3]);
        assert_eq!(after(moving.clone(), &disks(&[1, 4, 5])), row(&[1], &[1, 4, 5]), "one that had the blocks");
        assert_eq!(after(moving.clone(), &disks(&[1, 3, 5])), row(&[1, 3], &[1, 5, 3]), "one that was to have them");
        let all_new = after(moving, &disks(&[4, 5, 6]));
        assert_eq!(all_new.current, row(&[1, 3], &[]).current, "a row always has owners");
        assert_eq!((all_new.next.len(), all_new.next[1]), (3, DiskId(4)), "who was being filled stays");
    }

    #[test]
    fn a_row_never_shrinks_below_a_write_quorum() {
        assert_eq!(after(row(&[1, 2, 3], &[]), &disks(&[1])), row(&[1, 2, 3], &[]));
        assert_eq!(after(row(&[1, 2, 3], &[]), &disks(&[1, 4])), row(&[1], &[1, 4]));
    }

    #[test]
    fn who_has_the_blocks_takes_the_place_back() {
        let before = row(&[1, 2, 3], &[1, 2, 4]);
        assert_eq!(after(before, &disks(&[1, 2, 3])), row(&[1, 2, 3], &[]));
    }

    #[test]
    fn a_drained_disk_has_its_blocks_until_others_have_them() {
        let mut drained = disks(&[1, 2, 3, 4, 5]);
        drained[2].weight = 0;
        let moving = after(row(&[1, 2, 3], &[]), &drained);
        assert_eq!((&moving.current, moving.next.len()), (&row(&[1, 2, 3], &[]).current, 3));
        assert!(!moving.next.contains(&DiskId(3)));
        assert_eq!(after(moving.clone(), &drained), moving, "it goes on");
        assert_eq!(after(row(&[1, 2, 3], &[]), &drained[..3]), row(&[1, 2, 3], &[]), "there is nobody else");
        assert_eq!(after(row(&[2, 3, 4], &[]), &drained[..3]).next.len(), 3, "the one that goes is needed first");
        drained[3].gains = false;
        assert_eq!(after(row(&[1, 2, 3], &[]), &drained[..4]), row(&[1, 2, 3], &[]), "the other one is silent");
    }

    #[test]
    fn silent_disks_keep_what_they_have_and_get_nothing() {
        let mut silent = disks(&[1, 2, 3, 4]);
        silent[3].gains = false;
        assert_eq!(after(row(&[1, 2, 3], &[]), &silent), row(&[1, 2, 3], &[]));
        assert_eq!(after(row(&[1, 2, 3], &[]), &silent[1..]), row(&[2, 3], &[]), "not to the silent one");
        silent[2].gains = false;
        assert_eq!(after(row(&[1, 2, 3], &[]), &silent), row(&[1, 2, 3], &[]));
    }
}
