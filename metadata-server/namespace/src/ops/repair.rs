//! Maintains the queue of replicas that repair must create, and the count of the blocks in that queue.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, PoolId, TableEpoch};

use super::partition_rows;
use crate::condemned;
use crate::keys::{self, Counter};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Marker, OwnedRow, Repair};
use crate::state::State;
use crate::storage::StorageError;

/// Looks up the owners of blocks, reading each row of the partition table only once.
#[derive(Default)]
pub(super) struct Owners {
    rows: BTreeMap<u32, OwnedRow>,
}

impl Owners {
    /// Queues the block's replica on `disk` for repair. Does nothing unless the disk owns the block's partition,
    /// because only the owners need a replica.
    pub(super) fn note_missing(
        &mut self,
        state: &mut State<'_, '_>,
        block: &BlockId,
        disk: DiskId,
    ) -> Result<(), StorageError> {
        match self.row(state, block)? {
            Some(OwnedRow { row, .. }) if row.owns(disk) => queue(state, block, disk),
            _ => Ok(()),
        }
    }

    /// Queues a replica for every disk to which the block's partition is moving. These disks may lack the block,
    /// because the client may have stored the block using a partition table from before the move. If a disk already has
    /// the block, the disk's server reports the replica as repaired.
    pub(super) fn note_moving(&mut self, state: &mut State<'_, '_>, block: &BlockId) -> Result<(), StorageError> {
        for name in block.parts() {
            let Some(OwnedRow { row, .. }) = self.row(state, &name)? else { continue };
            let new: Vec<DiskId> = row.next.iter().filter(|disk| !row.current.contains(disk)).copied().collect();
            new.into_iter().try_for_each(|disk| queue(state, &name, disk))?;
        }
        Ok(())
    }

    /// Returns whether a block is still on a write quorum of its owners. `table` is the epoch of the partition table
    /// that was used to store the block. Returns false if the block's pool was removed. Also returns false if the
    /// block's partition has gained owners since that epoch. The new owners might never receive the block
    /// (`docs/design/placement.md`).
    pub(super) fn have_block(
        &mut self,
        state: &mut State<'_, '_>,
        block: &BlockId,
        table: TableEpoch,
    ) -> Result<bool, StorageError> {
        let is_removed = |owned: &OwnedRow| block.pool != PoolId::DEFAULT && owned.row.current.is_empty();
        for name in block.parts() {
            if self.row(state, &name)?.is_some_and(|owned| owned.since > table || is_removed(owned)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn row(&mut self, state: &mut State<'_, '_>, block: &BlockId) -> Result<Option<&OwnedRow>, StorageError> {
        if block.pool != PoolId::DEFAULT && !block.pool.whole().is_directory_pool() {
            return Ok(None);
        }
        let partitions = state.cluster()?.map_or(0, |cluster| cluster.partitions);
        if partitions == 0 {
            return Ok(None);
        }
        let partition = block.partition(partitions);
        Ok(Some(match self.rows.entry(partition.0) {
            Entry::Occupied(read) => read.into_mut(),
            Entry::Vacant(unread) => unread.insert(partition_rows::row(state.view(), partition)?),
        }))
    }
}

fn queue(state: &mut State<'_, '_>, block: &BlockId, disk: DiskId) -> Result<(), StorageError> {
    let key = keys::repair(block, disk);
    let wanted = match state.follows(Rule::BlockGc)? {
        true => condemned::oldest_that_stays(state.view(), block)?,
        false => Generation(0),
    };
    match read::plain::<Repair>(state.view(), &key)? {
        Some(known) if known.wanted >= wanted => return Ok(()),
        Some(_) => {}
        None => {
            if !read::any(state.view(), keys::repairs_of(block))? {
                state.next(Counter::UnderReplicatedBlocks, 0)?;
            }
        }
    }
    // Every replica has generation 1 or newer, so a required generation of 1 or less is always met. In that case, the
    // queue entry is stored without a generation, in an encoding that is the same at every feature level.
    match wanted {
        Generation(..=1) => state.put(key, &Marker),
        wanted => state.put(key, &Repair { wanted }),
    }
    Ok(())
}

pub(crate) fn record_damage(state: &mut State<'_, '_>, damaged: &[(BlockId, DiskId)]) -> Result<(), StorageError> {
    let mut owners = Owners::default();
    for (block, disk) in damaged {
        owners.note_missing(state, block, *disk)?;
        // No file references the block, but a commit that references it may still be in flight. The replica is
        // therefore queued anyway. The block is also recorded as unreferenced, so that garbage collection deletes the
        // block if no commit arrives.
        if state.follows(Rule::BlockGc)? && !condemned::is_referenced(state.view(), block)? {
            state.put(keys::unreferenced(&block.whole()), &Marker);
        }
    }
    Ok(())
}

/// Removes entries from the queue, regardless of the generation that they require.
pub(crate) fn record_repair(state: &mut State<'_, '_>, repaired: &[(BlockId, DiskId)]) -> Result<(), StorageError> {
    repaired.iter().try_for_each(|(block, disk)| dequeue(state, block, *disk, None))
}

/// Removes an entry from the queue if the repaired replica has at least the generation that the entry requires.
pub(crate) fn record_repaired(
    state: &mut State<'_, '_>,
    repaired: &[(BlockId, DiskId, Generation)],
) -> Result<(), StorageError> {
    repaired.iter().try_for_each(|(block, disk, generation)| dequeue(state, block, *disk, Some(*generation)))
}

fn dequeue(
    state: &mut State<'_, '_>,
    block: &BlockId,
    disk: DiskId,
    generation: Option<Generation>,
) -> Result<(), StorageError> {
    let key = keys::repair(block, disk);
    let Some(entry) = read::plain::<Repair>(state.view(), &key)? else { return Ok(()) };
    if generation.is_some_and(|generation| generation < entry.wanted) {
        return Ok(());
    }
    state.delete(key);
    if !read::any(state.view(), keys::repairs_of(block))? {
        state.count_down(Counter::UnderReplicatedBlocks)?;
    }
    Ok(())
}

/// Removes all entries for a block from the queue.
pub(super) fn forget_block(state: &mut State<'_, '_>, block: &BlockId) -> Result<(), StorageError> {
    let entries = read::keys_of(state.view(), keys::repairs_of(block))?;
    if !entries.is_empty() {
        entries.into_iter().for_each(|key| state.delete(key));
        state.count_down(Counter::UnderReplicatedBlocks)?;
    }
    Ok(())
}
