//! Computes how much can be written until a partition loses its write quorum.
//!
//! Each disk fills at a rate that follows from its share of the partitions. The computation advances to the moment at
//! which the next disk is full, and then continues with the rates at which clients would write without that disk.

use std::collections::BTreeMap;

use cairn_proto::ids::{DiskId, PoolId, TableEpoch};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::partition_table::{PartitionRow, PartitionTable};

/// The number of times that the rates are computed. If that is not enough, the result is too low.
const STEPS_MAX: usize = 32;
/// Disks count as full together if the amounts that fill them differ by less than this share.
const TOLERANCE: f64 = 0.005;

/// The owners of all pools. Apart from `disks`, it refers to a disk by its position in that list.
pub(super) struct Layout {
    pub(super) epoch: TableEpoch,
    pub(super) disks: Vec<DiskId>,
    pub(super) is_moving: bool,
    pools: BTreeMap<PoolId, Pool>,
}

struct Pool {
    /// The distinct sets of owners, each with its share of the partitions.
    owners: Vec<(PartitionRow, f64)>,
    /// The share of the blocks of which each disk stores a replica or a shard.
    shares: Vec<f64>,
    /// The number of data shards, if the pool has a code. Such a pool needs all owners, and not only a quorum.
    data_shards: Option<u8>,
}

impl Pool {
    /// Returns the share of a block that each owner stores.
    fn part(&self) -> f64 {
        1.0 / f64::from(self.data_shards.unwrap_or(1))
    }

    fn accepts(&self, owners: &PartitionRow, is_open: &[bool]) -> bool {
        match self.data_shards {
            Some(_) => positions(owners).all(|disk| is_open[disk]),
            None => owners.is_quorum(|disk| is_open[disk.0 as usize]),
        }
    }
}

fn positions(owners: &PartitionRow) -> impl Iterator<Item = usize> {
    let added = owners.next.iter().filter(|disk| !owners.current.contains(disk));
    owners.current.iter().chain(added).map(|disk| disk.0 as usize)
}

/// The space of one disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskRoom {
    /// What may be written now. Disks on one file system report the same free space.
    pub(super) free: u64,
    /// What the deletion of this disk's own blocks adds.
    pub(super) returning: u64,
    /// Identifies the file system, or is 0 if the disk does not compete with others.
    pub(super) file_system: u64,
}

/// How much fits.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Fit {
    pub(super) bytes: u64,
    pub(super) until_full_disk_bytes: u64,
    /// The disks that are full in the end.
    pub(super) full: Vec<DiskId>,
}

/// The space of a disk, or of a file system with several disks.
struct Store {
    disks: Vec<usize>,
    bytes: f64,
}

impl Store {
    fn sum(&self, of_disks: &[f64]) -> f64 {
        self.disks.iter().map(|disk| of_disks[*disk]).sum()
    }
}

impl Layout {
    pub(super) fn of(table: &PartitionTable) -> Self {
        let (mut disks, mut numbers) = (Vec::new(), BTreeMap::new());
        let mut number = |disk: &DiskId| {
            *numbers.entry(*disk).or_insert_with(|| {
                disks.push(*disk);
                DiskId(disks.len() as u32 - 1)
            })
        };
        let mut distinct = Vec::new();
        for pool in table.block_pools().filter(|pool| table.contains(*pool)) {
            let (parts, mut sets) = (Vec::from_iter(pool.parts().map(|part| table.rows_of(part))), BTreeMap::new());
            for index in 0..parts[0].len() {
                let rows = || parts.iter().filter_map(|rows| rows.get(index));
                let mut current = Vec::from_iter(rows().flat_map(|row| &row.current).map(&mut number));
                let mut next = Vec::from_iter(rows().flat_map(|row| &row.next).map(&mut number));
                current.sort_unstable();
                next.sort_unstable();
                *sets.entry((current, next)).or_insert(0.0) += 1.0 / parts[0].len() as f64;
            }
            distinct.push((pool, sets));
        }
        let mut pools = BTreeMap::new();
        for (pool, sets) in distinct {
            let owners = sets.into_iter().map(|((current, next), share)| (PartitionRow { current, next }, share));
            let (owners, mut shares) = (Vec::from_iter(owners), vec![0.0; disks.len()]);
            for (owners, share) in &owners {
                positions(owners).for_each(|disk| shares[disk] += *share);
            }
            pools.insert(pool, Pool { owners, shares, data_shards: pool.code().map(|code| code.data()) });
        }
        Self { epoch: table.epoch, disks, is_moving: table.all_rows().any(|row| !row.next.is_empty()), pools }
    }

    /// Returns how much each disk stores of one byte in this pool. The result is empty if the pool has no owners.
    pub(super) fn loads(&self, pool: PoolId) -> impl Iterator<Item = f64> {
        self.pools.get(&pool).into_iter().flat_map(|pool| pool.shares.iter().map(move |share| share * pool.part()))
    }

    /// Returns how much fits if each block goes to the first of the pools that accepts it. A disk without room takes
    /// nothing.
    pub(super) fn fit(&self, pools: &[PoolId], rooms: &[Option<DiskRoom>]) -> Fit {
        let pools = Vec::from_iter(pools.iter().filter_map(|pool| self.pools.get(pool)));
        let Some(first) = pools.first() else { return Fit::default() };
        let (mut stores, mut is_full) = (stores(rooms), vec![false; rooms.len()]);
        for store in &mut stores {
            // Chance decides how many blocks a disk gets, so one standard deviation is not promised.
            let variance = store.bytes * MAX_BLOCK_BYTES as f64 * first.part() * (1.0 - store.sum(&first.shares));
            store.bytes -= variance.max(0.0).sqrt();
            store.disks.iter().for_each(|disk| is_full[*disk] |= store.bytes <= 0.0);
        }
        let (mut written, mut until_full_disk) = (0.0_f64, None);
        for _ in 0..STEPS_MAX {
            if is_full.iter().zip(&first.shares).any(|(is_full, share)| *is_full && *share > 0.0) {
                until_full_disk.get_or_insert(written);
            }
            let is_open = Vec::from_iter(rooms.iter().zip(&is_full).map(|(room, is_full)| room.is_some() && !is_full));
            let Some(rates) = rates(&pools, &is_open) else { break };
            let filling = stores.iter_mut().map(|store| (store.sum(&rates), store));
            let filling = Vec::from_iter(filling.filter(|(rate, _)| *rate > 0.0));
            let Some(step) = filling.iter().map(|(rate, store)| store.bytes / rate).reduce(f64::min) else { break };
            written += step;
            for (rate, store) in filling {
                store.bytes -= rate * step;
                store.disks.iter().for_each(|disk| is_full[*disk] |= store.bytes <= rate * written * TOLERANCE);
            }
        }
        let is_used = |disk: usize| pools.iter().any(|pool| pool.shares[disk] > 0.0);
        let full = (0..rooms.len()).filter(|disk| is_full[*disk] && is_used(*disk));
        let mut full = Vec::from_iter(full.map(|disk| self.disks[disk]));
        full.sort_unstable();
        let until_full_disk_bytes = until_full_disk.unwrap_or(written).round() as u64;
        Fit { bytes: written.round() as u64, until_full_disk_bytes, full }
    }
}

/// Returns a store for each disk, and one for each file system that disks have named.
fn stores(rooms: &[Option<DiskRoom>]) -> Vec<Store> {
    let (mut stores, mut file_systems) = (Vec::new(), BTreeMap::<u64, (Vec<usize>, u64, f64)>::new());
    for (disk, room) in rooms.iter().enumerate() {
        let Some(DiskRoom { free, returning, file_system }) = *room else { continue };
        stores.push(Store { disks: vec![disk], bytes: free as f64 + returning as f64 });
        if file_system != 0 {
            // A disk reports less than its file system has if its own limit is lower.
            let (disks, most_free, all_returning) = file_systems.entry(file_system).or_default();
            disks.push(disk);
            (*most_free, *all_returning) = (free.max(*most_free), *all_returning + returning as f64);
        }
    }
    let shared = file_systems.into_values().map(|(disks, free, more)| Store { disks, bytes: free as f64 + more });
    stores.extend(shared);
    stores
}

/// Returns how much each disk receives of one written byte, or `None` if some blocks would be refused by all pools.
fn rates(pools: &[&Pool], is_open: &[bool]) -> Option<Vec<f64>> {
    let (mut rates, mut remaining) = (vec![0.0; is_open.len()], 1.0_f64);
    for pool in pools {
        let mut refused = 0.0_f64;
        for (owners, share) in &pool.owners {
            if pool.accepts(owners, is_open) {
                let rate = remaining * share * pool.part();
                positions(owners).filter(|disk| is_open[*disk]).for_each(|disk| rates[disk] += rate);
            } else {
                refused += share;
            }
        }
        remaining *= refused;
        if remaining <= 0.0 {
            return Some(rates);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use cairn_proto::pools::Code;

    use super::*;
    use crate::tests::{row, table_of};

    const MIB: u64 = 1 << 20;
    /// On disks of this order, the allowance for chance disappears when a result is rounded.
    const PIB: u64 = 1 << 50;
    const DEFAULT: &[PoolId] = &[PoolId::DEFAULT];

    fn table(rows: &[&[u32]]) -> PartitionTable {
        table_of(3, rows.iter().map(|owners| row(owners, &[])).collect())
    }

    fn room(free: u64) -> Option<DiskRoom> {
        Some(DiskRoom { free, ..DiskRoom::default() })
    }

    /// The rooms are listed by disk number.
    fn fit(table: &PartitionTable, pools: &[PoolId], rooms: &[Option<DiskRoom>]) -> Fit {
        let layout = Layout::of(table);
        layout.fit(pools, &Vec::from_iter(layout.disks.iter().map(|disk| rooms[disk.0 as usize])))
    }

    /// A disk of size 0 has no room at all.
    fn pib(table: &PartitionTable, pools: &[PoolId], free: &[u64]) -> u64 {
        let rooms = Vec::from_iter(free.iter().map(|free| room(free * PIB).filter(|_| *free > 0)));
        (fit(table, pools, &rooms).bytes + PIB / 2) / PIB
    }

    #[test]
    fn the_space_ends_with_the_first_quorum() {
        let three = table(&[&[2, 0, 1]]);
        assert_eq!(pib(&three, DEFAULT, &[3, 3, 30]), 3);
        assert_eq!(pib(&three, DEFAULT, &[0, 20, 30]), 20, "one owner may be missing");
        assert_eq!(pib(&three, DEFAULT, &[0, 0, 30]), 0);
        let expected = Fit { bytes: 2000, until_full_disk_bytes: 300, full: vec![DiskId(0), DiskId(2)] };
        assert_eq!(fit(&three, DEFAULT, &[300, 3000, 2000].map(room)), expected);
        assert_eq!(fit(&three, DEFAULT, &[0, 3000, 2000].map(room)), Fit { until_full_disk_bytes: 0, ..expected });
        assert_eq!(pib(&table(&[&[0, 1]]), DEFAULT, &[3, 20]), 3, "two owners are both needed");
        assert_eq!(pib(&table(&[]), DEFAULT, &[3]), 0, "too few servers for a table");
    }

    #[test]
    fn a_disk_counts_by_its_share_of_the_partitions() {
        assert_eq!(pib(&table(&[&[0], &[1], &[1], &[1]]), DEFAULT, &[10, 60, 500]), 40);
        let apart = table(&[&[0, 2, 3], &[1, 2, 3]]);
        assert_eq!(pib(&apart, DEFAULT, &[1, 1, 20, 30]), 20, "the two small disks share no partition");
        let moving = table_of(3, vec![row(&[0, 1, 2], &[0, 3, 4])]);
        assert_eq!(pib(&moving, DEFAULT, &[30, 30, 30, 5, 7]), 7, "a move needs two quorums");
    }

    #[test]
    fn disks_on_one_file_system_share_its_free_space_but_return_their_own() {
        let bytes = |file_system, free: [u64; 3], returning| {
            let rooms = free.map(|free| Some(DiskRoom { free, returning, file_system }));
            fit(&table(&[&[0, 1, 2]]), DEFAULT, &rooms).bytes
        };
        assert_eq!([bytes(0, [900; 3], 0), bytes(7, [900; 3], 0), bytes(7, [900; 3], 50)], [900, 300, 350]);
        assert_eq!(bytes(7, [100, 200, 900], 0), 200, "the disks have limits of their own");
    }

    #[test]
    fn a_code_needs_all_its_owners_and_then_falls_back() {
        let (coded, mut table) = (PoolId::with_code(Code::ALL[0]), table(&[&[0, 1, 2]]));
        assert_eq!(pib(&table, &[coded, PoolId::DEFAULT], &[10, 10, 10]), 10, "the pool has no owners yet");
        table.folder_pools.extend(coded.parts().zip(0..).map(|(part, disk)| (part, vec![row(&[disk], &[])])));
        assert_eq!(pib(&table, &[coded, PoolId::DEFAULT], &[10, 10, 10]), 20);
        assert_eq!(pib(&table, &[coded, PoolId::DEFAULT], &[10, 50, 50]), 20 + 40);
        assert_eq!(pib(&table, &[coded, PoolId::DEFAULT], &[0, 50, 50]), 50);
        assert_eq!(Vec::from_iter(Layout::of(&table).loads(coded)), [0.5; 3]);
    }

    #[test]
    fn only_a_disk_that_gets_some_of_the_blocks_has_an_allowance_for_chance() {
        let mib = |rows: &[&[u32]], free: u64| fit(&table(rows), DEFAULT, &[room(free * MIB); 2]).bytes / MIB;
        assert_eq!([mib(&[&[0, 1]], 200), mib(&[&[0], &[1]], 200), mib(&[&[0], &[1]], 2)], [200, 360, 0]);
    }

    #[test]
    fn the_result_is_too_low_if_too_many_disks_fill_one_after_another() {
        for (small, expected) in [(STEPS_MAX - 1, 10_000), (STEPS_MAX, STEPS_MAX as u64 * 64)] {
            let rows = Vec::from_iter((0..64).map(|disk| row(&[0, 1, 2 + disk], &[])));
            let free = Vec::from_iter([10_000; 2].into_iter().chain(1..=small as u64).chain([10_000; 64]));
            assert_eq!(pib(&table_of(3, rows), DEFAULT, &free), expected);
        }
    }
}
