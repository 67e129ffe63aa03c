//! Changes rows of the partition table with a compare-and-set on the table's epoch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{DiskId, PartitionId, PoolId, TableEpoch};
use cairn_proto::partition_table::PartitionRow;

use crate::command::Outcome;
use crate::fault::corrupt;
use crate::keys::{self, Counter, ROWS_PER_CHUNK};
use crate::migrate::rules::Rule;
use crate::records::{Disk, OwnedRow, PartitionRows};
use crate::state::State;
use crate::storage::{ReadView, StorageError};
use crate::{folder_pools, partition_blocks, read};

/// The maximum number of disks in each of a partition's two lists: the current owners, and the owners after a move.
const ROW_DISKS_MAX: usize = 64;

/// Installs the rows if `base` is the current epoch and every row is valid. A row is valid if its partition exists, and
/// the row lists at least one owner and only known disks.
pub(crate) fn install_rows(
    state: &mut State<'_, '_>,
    base: TableEpoch,
    rows: &[(PartitionId, PartitionRow)],
) -> Result<Outcome, StorageError> {
    let epoch = read::counter(state.view(), Counter::TableEpoch, 0)?;
    let Some(cluster) = state.cluster()?.filter(|_| epoch == base.0) else {
        return Ok(Outcome::TableInstalled { epoch: TableEpoch(epoch), installed: false });
    };
    if !are_valid(state.view(), cluster.partitions, rows)? {
        return Ok(Outcome::TableInstalled { epoch: TableEpoch(epoch), installed: false });
    }
    let empty = empty_pools(state, cluster.partitions, rows)?;
    let mut chunks: BTreeMap<(PoolId, u32), PartitionRows> = BTreeMap::new();
    for (partition, row) in rows {
        let (pool, number) = (partition.pool(), partition.index() / ROWS_PER_CHUNK);
        let chunk = match chunks.entry((pool, number)) {
            Entry::Occupied(read) => read.into_mut(),
            Entry::Vacant(unread) => unread.insert(chunk(state.view(), pool, number, cluster.partitions)?),
        };
        let stored = &mut chunk.0[(partition.index() % ROWS_PER_CHUNK) as usize];
        // If the only change is a move with nothing to copy, the move ends at once. `install` records the epoch of the
        // new owners, so a block that is being uploaded to the former ones cannot be committed.
        let is_finished = empty.contains(&pool) && !row.next.is_empty() && row.current == stored.row.current;
        let finished = is_finished.then(|| PartitionRow { current: row.next.clone(), next: Vec::new() });
        stored.install(finished.as_ref().unwrap_or(row), TableEpoch(epoch + 1));
    }
    for ((pool, number), chunk) in &chunks {
        state.put(keys::partition_rows(*pool, *number), chunk);
    }
    let epoch = state.next(Counter::TableEpoch, 0)?;
    Ok(Outcome::TableInstalled { epoch: TableEpoch(epoch), installed: true })
}

/// Returns the pools of the moving rows in which no file, snapshot or backup references a block.
fn empty_pools(
    state: &mut State<'_, '_>,
    partitions: u32,
    rows: &[(PartitionId, PartitionRow)],
) -> Result<Vec<PoolId>, StorageError> {
    let mut empty = Vec::new();
    if state.follows(Rule::EmptyPools)? {
        let moving = rows.iter().filter(|(_, row)| !row.next.is_empty());
        for pool in BTreeSet::from_iter(moving.map(|(partition, _)| partition.pool())) {
            let all = pool.partitions(partitions);
            if partition_blocks::blocks_of_partitions(state.view(), all, partitions, None, 1)?.is_empty() {
                empty.push(pool);
            }
        }
    }
    Ok(empty)
}

fn are_valid(view: &dyn ReadView, partitions: u32, rows: &[(PartitionId, PartitionRow)]) -> Result<bool, StorageError> {
    let mut known: BTreeMap<DiskId, bool> = BTreeMap::new();
    let pools: Vec<PoolId> =
        folder_pools::pools(view)?.into_iter().flat_map(PoolId::parts).chain([PoolId::DEFAULT]).collect();
    for (partition, row) in rows {
        if !pools.iter().any(|pool| pool.partitions(partitions).contains(&partition.0))
            || row.current.is_empty()
            || row.current.len() > ROW_DISKS_MAX
            || row.next.len() > ROW_DISKS_MAX
        {
            return Ok(false);
        }
        for disk in row.current.iter().chain(&row.next) {
            if let Entry::Vacant(unread) = known.entry(*disk) {
                unread.insert(read::plain::<Disk>(view, &keys::disk(*disk))?.is_some());
            }
        }
    }
    Ok(known.values().all(|known| *known))
}

/// Returns a chunk, which is a group of consecutive rows of the partition table that are stored in one value. Rows that
/// were never installed are empty.
pub(crate) fn chunk(
    view: &dyn ReadView,
    pool: PoolId,
    number: u32,
    partitions: u32,
) -> Result<PartitionRows, StorageError> {
    let partitions = pool.partitions(partitions).len() as u32;
    let rows = ROWS_PER_CHUNK.min(partitions.saturating_sub(number * ROWS_PER_CHUNK)) as usize;
    let key = keys::partition_rows(pool, number);
    match read::plain::<PartitionRows>(view, &key)? {
        None => Ok(PartitionRows(vec![OwnedRow::default(); rows])),
        Some(chunk) if chunk.0.len() == rows => Ok(chunk),
        Some(chunk) => Err(corrupt(format!("partition chunk {number} has {} rows", chunk.0.len()))),
    }
}

/// Returns one row, which is empty if it was never installed. This is cheaper than decoding the whole chunk.
pub(super) fn row(view: &dyn ReadView, partition: PartitionId) -> Result<OwnedRow, StorageError> {
    let key = keys::partition_rows(partition.pool(), partition.index() / ROWS_PER_CHUNK);
    match view.get(&key)? {
        None => Ok(OwnedRow::default()),
        Some(value) => PartitionRows::row(&value, (partition.index() % ROWS_PER_CHUNK) as usize),
    }
}
