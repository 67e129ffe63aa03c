//! The partition table, which maps blocks to the disks that store them. The metadata leader computes the table
//! (`metadata-server/src/placement`), and Raft replicates it. Clients and servers use the table to locate blocks.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::{ChunkNodeId, DiskId, PartitionId, PoolId, TableEpoch};
use crate::limits::{DEFAULT_REPLICAS, MAX_HEADER_BYTES, MAX_REPLICAS};

/// The next three constants are the sizes of a row without its owners, of one owner, and of the location of one disk.
/// The sizes are measured as the decoder measures them when it checks its size limit: each integer counts with its full
/// width, not with its encoded length.
const ROW_BYTES: usize = 16;
const OWNER_BYTES: usize = 4;
/// A location with a name of 63 bytes and an IPv6 address uses 101 bytes.
const LOCATION_BYTES: usize = 104;

/// How much of the table's [capacity](PartitionTable::capacity_for_owners) one disk location uses.
pub const LOCATION_CAPACITY: usize = LOCATION_BYTES / OWNER_BYTES;
/// The capacity that new disks and new pools must leave free, so that partitions can always move.
pub const CAPACITY_FOR_MOVES: usize = 4096;

/// Returns the capacity of a table that has no rows and lists the locations of `disks` disks. The calculation counts
/// one extra location to leave space for the other fields of the message.
fn capacity_without_rows(disks: usize) -> usize {
    let used = usize::from(MAX_REPLICAS) * ROW_BYTES + (disks + 1) * LOCATION_BYTES;
    MAX_HEADER_BYTES.saturating_sub(used) / OWNER_BYTES
}

/// Returns the maximum number of partitions for a replication factor. The table must fit into one message, and an
/// eighth of that message is reserved for moving partitions and disk locations.
pub fn most_partitions(replicas: u8) -> u32 {
    let rows = MAX_HEADER_BYTES / 8 * 7 / (ROW_BYTES + OWNER_BYTES * usize::from(replicas));
    // The result fits into a `u32`, because `rows` is less than the maximum size of a message in bytes.
    1 << rows.ilog2()
}

/// The disks that own one partition, in order of preference. While the partition moves, a put needs a quorum of
/// `current` and a quorum of `next`. At other times, `next` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRow {
    /// Disks that hold the partition's blocks.
    pub current: Vec<DiskId>,
    /// The future owners, while the partition's blocks are being copied to them.
    pub next: Vec<DiskId>,
}

impl PartitionRow {
    /// Returns every disk that a put must be sent to: those in `current`, followed by the remaining ones in `next`.
    pub fn write_set(&self) -> Vec<DiskId> {
        let mut set = self.current.clone();
        set.extend(self.next.iter().filter(|disk| !self.current.contains(disk)));
        set
    }

    /// Returns the [capacity](PartitionTable::capacity_for_owners) that the row uses. A row without owners is not part
    /// of a table and uses none.
    pub fn capacity_used(&self) -> usize {
        if self.current.is_empty() { 0 } else { ROW_BYTES / OWNER_BYTES + self.current.len() + self.next.len() }
    }

    /// Returns whether the disk is a current or future owner of the partition.
    pub fn owns(&self, disk: DiskId) -> bool {
        self.current.contains(&disk) || self.next.contains(&disk)
    }

    /// Returns whether the disks that confirmed a put form a write quorum. A quorum is a majority of `current` and,
    /// during a move, also a majority of `next`.
    pub fn is_quorum(&self, confirmed: impl Fn(DiskId) -> bool) -> bool {
        let majority = |owners: &[DiskId]| owners.iter().filter(|d| confirmed(**d)).count() > owners.len() / 2;
        !self.current.is_empty() && majority(&self.current) && (self.next.is_empty() || majority(&self.next))
    }

    /// Returns whether a disk is a future owner that no write quorum needs, such as one that replaces the third owner.
    pub fn is_surplus(&self, disk: DiskId) -> bool {
        let all_stay = self.current.iter().all(|owner| self.next.contains(owner));
        all_stay && !self.current.contains(&disk) && self.current.len() / 2 == self.next.len() / 2
    }
}

/// The location of a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskLocation {
    /// The chunk server that has the disk.
    pub node: ChunkNodeId,
    /// The server's name, for log and error messages.
    pub name: String,
    /// The address that the server listens on.
    pub address: SocketAddr,
}

/// The partition table of the default pool and of all [directory pools](crate::pools).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionTable {
    /// The version of the table. It increases whenever a row or a location changes.
    pub epoch: TableEpoch,
    /// The pool that `replicas` and `rows` describe, which is the default pool.
    pub pool: PoolId,
    /// The replication factor of the default pool.
    pub replicas: u8,
    /// One row per partition. The length is a power of two, or zero until enough disks have registered.
    pub rows: Vec<PartitionRow>,
    /// The location of every disk that appears in a row.
    pub disks: BTreeMap<DiskId, DiskLocation>,
    /// The rows of the directory pools, which hold the blocks of directories with their own replication factor.
    pub folder_pools: BTreeMap<PoolId, Vec<PartitionRow>>,
}

impl Default for PartitionTable {
    /// Returns the empty table of a cluster in which no disk has registered yet.
    fn default() -> Self {
        let (rows, disks, folder_pools) = Default::default();
        Self { epoch: TableEpoch(0), pool: PoolId::DEFAULT, replicas: 0, rows, disks, folder_pools }
    }
}

impl PartitionTable {
    /// Returns the pools that have rows, in order.
    pub fn pools(&self) -> impl Iterator<Item = PoolId> {
        [self.pool].into_iter().chain(self.folder_pools.keys().copied())
    }

    /// Returns the pools that extents name, in order. A coded pool stands for its shard pools.
    pub fn block_pools(&self) -> impl Iterator<Item = PoolId> {
        self.pools().filter(|pool| pool.shard().is_none_or(|(_, position)| position == 0)).map(PoolId::whole)
    }

    /// Returns whether disks have been assigned to a pool.
    pub fn contains(&self, pool: PoolId) -> bool {
        pool.parts().all(|part| !self.rows_of(part).is_empty())
    }

    /// Returns the replication factor of a pool, or its equivalent ([`PoolId::copies`]).
    pub fn replicas_of(&self, pool: PoolId) -> u8 {
        pool.copies(self.replicas)
    }

    /// Returns the highest replication factor of all pools.
    pub fn most_replicas(&self) -> u8 {
        self.block_pools().map(|pool| self.replicas_of(pool)).fold(self.replicas, u8::max)
    }

    /// Returns the pool for a block that the pool of its directory does not accept. That is the default pool, unless
    /// it has too few replicas to stay writable without a server, and the cluster has since gained a stronger pool.
    pub fn fallback_pool(&self) -> PoolId {
        let factors = (DEFAULT_REPLICAS..=MAX_REPLICAS).chain([2]);
        let stronger = factors.filter(|factor| self.replicas < DEFAULT_REPLICAS.min(*factor));
        stronger.map(PoolId::with_replicas).find(|pool| self.contains(*pool)).unwrap_or(PoolId::DEFAULT)
    }

    /// Returns the rows of a pool, which are empty if the table does not contain the pool.
    pub fn rows_of(&self, pool: PoolId) -> &[PartitionRow] {
        if pool == self.pool { &self.rows } else { self.folder_pools.get(&pool).map_or(&[], Vec::as_slice) }
    }

    /// Returns the partitions of all pools, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &PartitionRow)> {
        self.pools().flat_map(|pool| pool.partitions(self.rows.len() as u32).map(PartitionId).zip(self.rows_of(pool)))
    }

    /// Returns the rows of all pools.
    pub fn all_rows(&self) -> impl Iterator<Item = &PartitionRow> {
        self.partitions().map(|(_, row)| row)
    }

    /// Returns the row of a partition, or a row without owners if the table does not contain the partition.
    pub fn row(&self, partition: PartitionId) -> &PartitionRow {
        static NOBODY: PartitionRow = PartitionRow { current: Vec::new(), next: Vec::new() };
        self.rows_of(partition.pool()).get(partition.index() as usize).unwrap_or(&NOBODY)
    }

    /// Returns how much of the [remaining capacity](Self::capacity_for_owners) the rows of a new pool would use.
    pub fn capacity_needed_by_pool(&self, pool: PoolId) -> usize {
        pool.parts().map(|part| self.capacity_at_rest(part, self.rows.len() as u32)).sum()
    }

    fn capacity_at_rest(&self, pool: PoolId, partitions: u32) -> usize {
        pool.partitions(partitions).len() * (ROW_BYTES / OWNER_BYTES + usize::from(self.replicas_of(pool)))
    }

    /// Returns the maximum number of disks that may own partitions, if the default pool has `partitions` partitions.
    pub fn most_disks(&self, partitions: u32) -> usize {
        let rows: usize = self.pools().map(|pool| self.capacity_at_rest(pool, partitions)).sum();
        capacity_without_rows(0).saturating_sub(rows + CAPACITY_FOR_MOVES) / LOCATION_CAPACITY
    }

    /// Returns how many more owners can be added to the rows before the table is too large for one message. The
    /// calculation assumes that the table lists the locations of `disks` disks.
    pub fn capacity_for_owners(&self, disks: usize) -> usize {
        capacity_without_rows(disks).saturating_sub(self.all_rows().map(PartitionRow::capacity_used).sum())
    }

    /// Returns the row of a block, or `None` if the table has no rows for the block's pool yet.
    pub fn row_of(&self, block: &BlockId) -> Option<&PartitionRow> {
        let rows = self.rows_of(block.pool);
        rows.len().is_power_of_two().then(|| &rows[block.hash.part(rows.len() as u32) as usize])
    }

    /// Returns the current and future owners of a block or of all its shards, each with the name that it stores.
    pub fn owners(&self, block: BlockId) -> impl Iterator<Item = (BlockId, DiskId)> {
        let disks = |name| self.row_of(&name).map(PartitionRow::write_set).unwrap_or_default();
        block.parts().flat_map(move |name| disks(name).into_iter().map(move |disk| (name, disk)))
    }

    /// Returns whether the disk is a current or future owner of the block.
    pub fn owns(&self, disk: DiskId, block: &BlockId) -> bool {
        self.row_of(block).is_some_and(|row| row.owns(disk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    /// Returns a table whose rows have `replicas` owners each. The first `moving` rows also have `replicas` future
    /// owners.
    fn table(partitions: u32, replicas: u8, moving: usize) -> PartitionTable {
        let owners = |from: u32| (from..from + u32::from(replicas)).map(DiskId).collect::<Vec<_>>();
        let mut rows = vec![PartitionRow { current: owners(u32::MAX - 99), next: vec![] }; partitions as usize];
        rows.iter_mut().take(moving).for_each(|row| row.next = owners(u32::MAX - 50));
        let name = "n".repeat(63);
        let location = DiskLocation { node: ChunkNodeId(u32::MAX), name, address: ([255; 16], u16::MAX).into() };
        let disks = (u32::MAX - 99..u32::MAX).map(|disk| (DiskId(disk), location.clone())).collect();
        PartitionTable { epoch: TableEpoch(u64::MAX), replicas, rows, disks, ..PartitionTable::default() }
    }

    fn travels(table: &PartitionTable) -> bool {
        codec::encode(table).is_ok_and(|bytes| codec::decode::<PartitionTable>(&bytes).is_ok())
    }

    #[test]
    fn only_a_default_pool_of_fewer_than_three_replicas_yields_to_a_stronger_pool() {
        let fallback = |default, factors: &[u8]| {
            let mut table = table(1, default, 0);
            let pools = factors.iter().map(|factor| (PoolId::with_replicas(*factor), table.rows.clone()));
            table.folder_pools = pools.collect();
            table.replicas_of(table.fallback_pool())
        };
        assert_eq!([fallback(1, &[]), fallback(1, &[2]), fallback(1, &[2, 5]), fallback(1, &[2, 3, 5])], [1, 2, 5, 3]);
        assert_eq!([fallback(2, &[1]), fallback(2, &[3]), fallback(3, &[2, 4]), fallback(4, &[3])], [2, 3, 3, 4]);
    }

    #[test]
    fn a_table_of_most_disks_has_room_for_moves_and_is_a_message() {
        for (partitions, replicas, most) in [(65_536, 3, 22_525), (131_072, 3, 4_881), (65_536, 8, 9_922)] {
            let mut full = table(partitions, replicas, CAPACITY_FOR_MOVES / usize::from(replicas));
            assert_eq!(full.most_disks(partitions), most);
            let location = full.disks.pop_first().unwrap().1;
            full.disks = (0..most as u32).map(|disk| (DiskId(disk), location.clone())).collect();
            assert!(travels(&full) && full.capacity_for_owners(most) < 2 * LOCATION_CAPACITY);
        }
    }

    #[test]
    fn a_table_of_most_partitions_is_a_message_and_a_larger_one_is_none() {
        assert_eq!((most_partitions(3), most_partitions(8)), (131_072, 65_536));
        for replicas in 1..=8 {
            let most = most_partitions(replicas);
            let at_rest = table(most, replicas, 0);
            assert!(travels(&at_rest), "{replicas} replicas");
            assert!(!travels(&table(most * 4, replicas, 0)), "{replicas} replicas");
            let moving = at_rest.capacity_for_owners(at_rest.disks.len()) / usize::from(replicas);
            assert!(moving > 10_000, "{replicas} replicas: {moving} rows may move at once");
            assert!(travels(&table(most, replicas, moving.min(most as usize))), "{replicas} replicas, moving");
        }
        assert!(!travels(&table(65_536, 8, 65_536)), "not all rows can move at once");
    }

    #[test]
    fn a_surplus_owner_never_decides_a_quorum() {
        let disks = |bits: u32| (0..5).filter(|disk| bits >> disk & 1 == 1).map(DiskId).collect::<Vec<_>>();
        let row = |current, next| PartitionRow { current: disks(current), next: disks(next) };
        assert!(row(0b110, 0b111).is_surplus(DiskId(0)));
        for row in (0..1024).map(|bits| row(bits >> 5, bits & 31)).filter(|row| row.is_surplus(DiskId(0))) {
            let is_quorum = |bits| row.is_quorum(|disk| disks(bits).contains(&disk));
            assert!((0..32).all(|bits| is_quorum(bits) == is_quorum(bits | 1)), "{row:?}");
        }
    }
}
