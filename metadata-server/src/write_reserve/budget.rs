//! Computes the budget: the total number of bytes that all clients may have acknowledged but not yet committed.
//!
//! A client acknowledges a write before it knows the hash of the block, so the block could belong to any partition. In
//! the worst case, all acknowledged writes belong to the same partition. Every partition must therefore have a write
//! quorum of disks with enough space for the whole budget.

use std::collections::BTreeMap;

use cairn_proto::ids::DiskId;
use cairn_proto::partition_table::PartitionRow;

/// A disk's reserve as its server reported it, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskReserve {
    /// The size of the disk's write reserve.
    pub reserve: u64,
    /// The total free space, including the reserve.
    pub available: u64,
    /// Identifies the file system that the disk is on. 0 means that the disk does not share its file system.
    pub file_system: u64,
}

/// The part of a disk's reserve that the budget may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Usable {
    bytes: u64,
    /// The disk is full, and accepts only writes that a client has already acknowledged.
    is_full: bool,
}

/// The usable reserves of the disks that send reports. The value changes only while a disk is full, or when a disk is
/// added or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reserves(BTreeMap<DiskId, Usable>);

impl Reserves {
    /// Computes the usable reserves. Disks on the same file system share one reserve. For a full disk, the usable
    /// reserve is the free space minus half of the reserve. The subtracted half allows for the bytes that the disk has
    /// received since its last report.
    pub fn of(live: &BTreeMap<DiskId, DiskReserve>) -> Self {
        let mut sharing: BTreeMap<u64, u64> = BTreeMap::new();
        for disk in live.values().filter(|disk| disk.file_system != 0) {
            *sharing.entry(disk.file_system).or_default() += 1;
        }
        let usable = |disk: &DiskReserve| {
            let is_full = disk.available < disk.reserve;
            let bytes = if is_full { disk.available.saturating_sub(disk.reserve / 2) } else { disk.reserve };
            Usable { bytes: bytes / sharing.get(&disk.file_system).copied().unwrap_or(1), is_full }
        };
        Self(live.iter().map(|(id, disk)| (*id, usable(disk))).collect())
    }

    /// Returns the budget for the pool whose partitions are described by `rows`. For each partition, the function picks
    /// the write quorum with the largest reserves, and takes the smallest reserve in that quorum. The budget is half of
    /// the minimum over all partitions. The other half is left for records, the index and the file system. The budget
    /// is 0 when the cluster is full, which means that every write quorum of every partition includes a full disk.
    pub fn budget(&self, rows: &[PartitionRow]) -> u64 {
        let (mut least, mut has_space) = (None, false);
        for row in rows {
            // During a move, a put needs a quorum of the current owners and a quorum of the next owners.
            let needed = [&row.current, &row.next].map(|owners| self.needed_by(owners));
            let Some(bytes) = needed.iter().flatten().map(|needed| needed.bytes).min() else { continue };
            least = Some(least.map_or(bytes, |least: u64| least.min(bytes)));
            has_space |= needed.iter().flatten().all(|needed| !needed.is_full);
        }
        match least {
            Some(bytes) if has_space => bytes / 2,
            Some(_) => 0,
            // No owner sends reports, or there is no partition table yet. Any disk may become an owner, so the disk
            // with the smallest reserve determines the budget.
            None => self.0.values().map(|disk| if disk.is_full { 0 } else { disk.bytes / 2 }).min().unwrap_or(0),
        }
    }

    /// Chooses the write quorum of these owners that has the largest reserves, and returns the smallest reserve in that
    /// quorum. Returns None if no owner sends reports. A quorum can omit a minority of the owners, and unresponsive
    /// owners are omitted first. If too few owners respond to form a quorum, only the responding owners are considered.
    /// In that case, a put does not fail, but waits for the other owners.
    fn needed_by(&self, owners: &[DiskId]) -> Option<Usable> {
        let mut live: Vec<Usable> = owners.iter().filter_map(|disk| self.0.get(disk).copied()).collect();
        let spare = live.len().saturating_sub(owners.len() / 2 + 1);
        live.sort_unstable_by_key(|disk| disk.bytes);
        let is_full = live.iter().filter(|disk| disk.is_full).count() > spare;
        Some(Usable { bytes: live.get(spare)?.bytes, is_full })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::row;

    const HEALTHY: DiskReserve = disk(100, 100, 0);
    /// A full disk with no usable reserve.
    const EXHAUSTED: DiskReserve = disk(100, 50, 0);

    const fn disk(reserve: u64, available: u64, file_system: u64) -> DiskReserve {
        DiskReserve { reserve, available, file_system }
    }

    /// Numbers the disks from 0. Owners with higher numbers count as unresponsive.
    fn reserves(disks: &[DiskReserve]) -> Reserves {
        Reserves::of(&(0..).map(DiskId).zip(disks.iter().copied()).collect())
    }

    fn budget(disks: &[DiskReserve], rows: &[&[u32]]) -> u64 {
        reserves(disks).budget(&rows.iter().map(|owners| row(owners, &[])).collect::<Vec<_>>())
    }

    #[test]
    fn the_smallest_reserve_that_a_quorum_needs_counts_half() {
        let disks = [disk(100, 1000, 1), disk(400, 1000, 2), disk(600, 1000, 3), disk(800, 1000, 0), disk(900, 900, 0)];
        assert_eq!(budget(&disks, &[&[0, 1, 2], &[1, 2, 3]]), 200, "one of three owners may be short");
        assert_eq!(budget(&disks, &[&[0, 1, 9]]), 50, "but not if another is silent");
        assert_eq!(budget(&disks, &[&[0, 1]]), 50, "or gone");
        assert_eq!(budget(&disks, &[&[0], &[1], &[9]]), 50);
        assert_eq!(budget(&disks, &[&[0, 1, 2, 3, 4]]), 300);
        assert_eq!(budget(&disks, &[&[1, 8, 9]]), 200, "a lost quorum is no lack of room");
        assert_eq!(budget(&disks, &[]), 50);
        assert_eq!(budget(&[HEALTHY, disk(100, 99, 0)], &[]), 0);
        assert_eq!(budget(&[], &[&[0, 1, 2]]), 0);
    }

    #[test]
    fn disks_of_one_file_system_share_its_reserve() {
        assert_eq!(budget(&[disk(900, 1000, 7); 3], &[&[0, 1, 2]]), 150);
        assert_eq!(budget(&[disk(900, 1000, 0); 3], &[&[0, 1, 2]]), 450);
    }

    #[test]
    fn nothing_when_no_partition_has_a_quorum_without_a_full_disk() {
        let full = disk(100, 99, 0);
        assert_eq!(budget(&[full, HEALTHY, HEALTHY], &[&[0, 1, 2]]), 50);
        assert_eq!(budget(&[full, full, HEALTHY], &[&[0, 1, 2]]), 0);
        assert_eq!(budget(&[full, HEALTHY], &[&[0, 1, 9]]), 0);
    }

    #[test]
    fn full_and_silent_disks_that_share_no_partition_cost_nothing() {
        let disks = [EXHAUSTED, EXHAUSTED, HEALTHY, HEALTHY];
        assert_eq!(budget(&disks, &[&[0, 2, 3], &[1, 2, 3]]), 50);
        assert_eq!(budget(&disks, &[&[0, 2, 3], &[9, 2, 3]]), 50);
        assert_eq!(budget(&disks, &[&[2], &[3]]), 50, "the full disks are drained");
    }

    #[test]
    fn full_disks_that_share_a_partition_count_until_half_of_their_reserve_is_used() {
        for shared in [[0, 1, 2], [0, 9, 2]] {
            let with_available =
                |available| budget(&[disk(100, available, 0), EXHAUSTED, HEALTHY, HEALTHY], &[&shared, &[0, 2, 3]]);
            assert_eq!([100, 99, 70, 52, 50, 0].map(with_available), [50, 24, 10, 1, 0, 0], "{shared:?}");
        }
    }

    #[test]
    fn a_move_needs_room_on_both_sets_of_owners() {
        let reserves = reserves(&[EXHAUSTED, EXHAUSTED, HEALTHY, HEALTHY]);
        assert_eq!(reserves.budget(&[row(&[0, 2, 3], &[1, 2, 3])]), 50);
        assert_eq!(reserves.budget(&[row(&[0, 2, 3], &[0, 1, 2]), row(&[0, 2, 3], &[])]), 0);
        assert_eq!(reserves.budget(&[row(&[0, 1, 2], &[0, 2, 3]), row(&[0, 2, 3], &[])]), 0);
    }

    proptest! {
        #[test]
        fn every_partition_has_a_quorum_with_room_for_twice_the_budget(
            disks in prop::collection::vec((1..200u64, 0..400u64), 6),
            owners in prop::collection::vec(prop::sample::subsequence(vec![0u32, 1, 2, 3, 4, 5, 9], 3), 1..6),
        ) {
            let disks: Vec<DiskReserve> =
                disks.into_iter().map(|(reserve, available)| disk(reserve, available, 0)).collect();
            let rows: Vec<PartitionRow> = owners.iter().map(|owners| row(owners, &[])).collect();
            let budget = reserves(&disks).budget(&rows);
            let has_space = |id: DiskId| disks.get(id.0 as usize).is_some_and(|disk| disk.available >= 2 * budget);
            prop_assert!(rows.iter().all(|row| row.is_quorum(has_space)));
        }
    }
}
