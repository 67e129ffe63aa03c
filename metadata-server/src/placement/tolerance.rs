//! Computes how many failures a placement tolerates.

use std::collections::BTreeMap;

use cairn_proto::ids::{DiskId, PartitionId, PoolId};
use cairn_proto::partition_table::PartitionTable;

use super::PlacementDisk;

/// Returns how many servers and how many failure domains may fail in the worst partition of a pool, if only the
/// `working` disks count.
pub fn tolerated(table: &PartitionTable, pool: PoolId, working: &[PlacementDisk]) -> Option<(u8, u8)> {
    let working: BTreeMap<DiskId, &PlacementDisk> = working.iter().map(|disk| (disk.disk, disk)).collect();
    let needed = pool.code().map_or(1, |code| usize::from(code.data()));
    let of_partition = |number| {
        let owners = PartitionId(number).parts().flat_map(|part| &table.row(part).current);
        let owners = || owners.clone().filter_map(|disk| working.get(disk));
        (
            spare_groups(owners().map(|disk| disk.node), needed),
            spare_groups(owners().map(|disk| &disk.failure_domain), needed),
        )
    };
    let all = pool.partitions(table.rows.len() as u32).filter(|_| table.contains(pool)).map(of_partition);
    all.reduce(|worst, next| (worst.0.min(next.0), worst.1.min(next.1)))
}

/// Given the group of each replica or shard, returns how many of the largest groups can fail while `needed` remain.
pub fn spare_groups<G: Ord>(groups: impl Iterator<Item = G>, needed: usize) -> u8 {
    let mut sizes = BTreeMap::<G, usize>::new();
    groups.for_each(|group| *sizes.entry(group).or_default() += 1);
    let mut sizes: Vec<usize> = sizes.into_values().collect();
    sizes.sort_unstable();
    (1..sizes.len()).filter(|left| sizes[..*left].iter().sum::<usize>() >= needed).count() as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_may_fail_only_if_enough_shards_remain_without_the_largest() {
        let spare = |groups: &str, needed| spare_groups(groups.chars(), needed);
        assert_eq!(
            ["abcdef", "aabbcc", "aaabcd", "aabcde", "abcde", "abc"].map(|groups| spare(groups, 4)),
            [2, 1, 0, 1, 1, 0]
        );
        assert_eq!(["abc", "aab", "aaa", ""].map(|groups| spare(groups, 1)), [2, 1, 0, 0]);
    }
}
