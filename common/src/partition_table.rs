//! The partition table: which disks hold which blocks. The metadata leader computes it
//! (`metadata-server/src/placement`), Raft replicates it, everybody looks blocks up in it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::{ChunkNodeId, DiskId, PartitionId, PoolId, TableEpoch};
use crate::limits::MAX_HEADER_BYTES;

/// What the codec counts for a row besides its disks, for one of its disks, and for the location of a disk: it
/// goes by the widths of integers, not by the bytes that they take.
const ROW_BYTES: usize = 16;
const OWNER_BYTES: usize = 4;
const LOCATION_BYTES: usize = 128;

/// Most partitions of a cluster with so many replicas: the table is one message, and an eighth of it is for
/// moves and locations.
pub fn most_partitions(replicas: u8) -> u32 {
    let rows = MAX_HEADER_BYTES / 8 * 7 / (ROW_BYTES + OWNER_BYTES * usize::from(replicas));
    // Less than 2^32: a row takes more than a byte.
    1 << rows.ilog2()
}

/// Owners of one partition, best first. During a move a put needs a quorum of `current` and of
/// `next`; otherwise `next` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRow {
    /// Disks that hold the partition's blocks.
    pub current: Vec<DiskId>,
    /// Disks that will hold them, while they are being filled.
    pub next: Vec<DiskId>,
}

impl PartitionRow {
    /// Every disk that a put must be sent to: `current`, then those of `next` not among them.
    pub fn write_set(&self) -> Vec<DiskId> {
        let mut set = self.current.clone();
        set.extend(self.next.iter().filter(|disk| !self.current.contains(disk)));
        set
    }

    /// Whether the disk is in the write set.
    pub fn owns(&self, disk: DiskId) -> bool {
        self.current.contains(&disk) || self.next.contains(&disk)
    }

    /// Whether the disks that confirmed make a write quorum (majority of `current`, and of `next`
    /// during a move).
    pub fn is_quorum(&self, confirmed: impl Fn(DiskId) -> bool) -> bool {
        let majority = |owners: &[DiskId]| owners.iter().filter(|d| confirmed(**d)).count() > owners.len() / 2;
        !self.current.is_empty() && majority(&self.current) && (self.next.is_empty() || majority(&self.next))
    }
}

/// Where a disk is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskLocation {
    /// The chunk server that has the disk.
    pub node: ChunkNodeId,
    /// Its name, for messages to people.
    pub name: String,
    /// Where it listens.
    pub address: SocketAddr,
}

/// The table of the default pool, and of the [folder pools](crate::pools) that there are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionTable {
    /// Grows with every change of a row or of a location.
    pub epoch: TableEpoch,
    /// The pool that `replicas` and `rows` are of: the default one.
    pub pool: PoolId,
    /// Replicas that the pool asks for.
    pub replicas: u8,
    /// One row a partition; the length is a power of two, or 0 while too few disks have registered.
    pub rows: Vec<PartitionRow>,
    /// Every disk that a row names.
    pub disks: BTreeMap<DiskId, DiskLocation>,
    /// The rows of folder pools. `cairn/1` does not know them: they travel in a [`WholeTable`].
    #[serde(skip)]
    pub folder_pools: BTreeMap<PoolId, Vec<PartitionRow>>,
}

/// A table with its folder pools, as a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WholeTable(PartitionTable, BTreeMap<PoolId, Vec<PartitionRow>>);

impl From<PartitionTable> for WholeTable {
    fn from(mut table: PartitionTable) -> Self {
        let folder_pools = std::mem::take(&mut table.folder_pools);
        Self(table, folder_pools)
    }
}

impl From<WholeTable> for PartitionTable {
    fn from(WholeTable(table, folder_pools): WholeTable) -> Self {
        Self { folder_pools, ..table }
    }
}

impl Default for PartitionTable {
    /// Before any disk has registered.
    fn default() -> Self {
        let (rows, disks, folder_pools) = Default::default();
        Self { epoch: TableEpoch(0), pool: PoolId::DEFAULT, replicas: 0, rows, disks, folder_pools }
    }
}

impl PartitionTable {
    /// Its pools, in order.
    pub fn pools(&self) -> impl Iterator<Item = PoolId> {
        [self.pool].into_iter().chain(self.folder_pools.keys().copied())
    }

    /// Replicas that a pool asks for.
    pub fn replicas_of(&self, pool: PoolId) -> u8 {
        pool.replicas().unwrap_or(self.replicas)
    }

    /// The most that any of its pools asks for.
    pub fn most_replicas(&self) -> u8 {
        self.pools().filter_map(PoolId::replicas).fold(self.replicas, u8::max)
    }

    /// The rows of a pool; none if the table does not have it.
    pub fn rows_of(&self, pool: PoolId) -> &[PartitionRow] {
        if pool == self.pool { &self.rows } else { self.folder_pools.get(&pool).map_or(&[], Vec::as_slice) }
    }

    /// The partitions of all pools, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &PartitionRow)> {
        self.pools().flat_map(|pool| pool.partitions(self.rows.len() as u32).map(PartitionId).zip(self.rows_of(pool)))
    }

    /// Their rows.
    pub fn all_rows(&self) -> impl Iterator<Item = &PartitionRow> {
        self.partitions().map(|(_, row)| row)
    }

    /// The row of a partition; without owners if the table does not have it.
    pub fn row(&self, partition: PartitionId) -> &PartitionRow {
        static NOBODY: PartitionRow = PartitionRow { current: Vec::new(), next: Vec::new() };
        self.rows_of(partition.pool()).get(partition.index() as usize).unwrap_or(&NOBODY)
    }

    /// How much of [that room](Self::room_for_owners) the rows of a new pool take.
    pub fn room_of_pool(&self, pool: PoolId) -> usize {
        let rows = pool.partitions(self.rows.len() as u32).len();
        rows * (ROW_BYTES / OWNER_BYTES + usize::from(self.replicas_of(pool)))
    }

    /// How many further owners rows can name until the table is too large for a message, when it names
    /// `disks` disks.
    pub fn room_for_owners(&self, disks: usize) -> usize {
        let owners: usize = self.all_rows().map(|row| row.current.len() + row.next.len()).sum();
        let used = (self.all_rows().count() + self.folder_pools.len()) * ROW_BYTES
            + owners * OWNER_BYTES
            + (disks + 1) * LOCATION_BYTES;
        MAX_HEADER_BYTES.saturating_sub(used) / OWNER_BYTES
    }

    /// The row of a block, or None while the table has no rows of its pool.
    pub fn row_of(&self, block: &BlockId) -> Option<&PartitionRow> {
        let rows = self.rows_of(block.pool);
        rows.len().is_power_of_two().then(|| &rows[block.hash.part(rows.len() as u32) as usize])
    }

    /// Whether the disk has the block, or will have it.
    pub fn owns(&self, disk: DiskId, block: &BlockId) -> bool {
        self.row_of(block).is_some_and(|row| row.owns(disk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    /// A table whose rows have `replicas` owners; `moving` of them as many more.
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
    fn a_table_of_most_partitions_is_a_message_and_a_larger_one_is_none() {
        assert_eq!((most_partitions(3), most_partitions(8)), (131_072, 65_536));
        for replicas in 1..=8 {
            let most = most_partitions(replicas);
            let at_rest = table(most, replicas, 0);
            assert!(travels(&at_rest), "{replicas} replicas");
            assert!(!travels(&table(most * 4, replicas, 0)), "{replicas} replicas");
            let moving = at_rest.room_for_owners(at_rest.disks.len()) / usize::from(replicas);
            assert!(moving > 10_000, "{replicas} replicas: {moving} rows may move at once");
            assert!(travels(&table(most, replicas, moving.min(most as usize))), "{replicas} replicas, moving");
        }
        assert!(!travels(&table(65_536, 8, 65_536)), "not all rows can move at once");
    }
}
