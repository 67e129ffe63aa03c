//! Reads which blocks are condemned (marked for deletion). Also reads the generation that a replica needs in order to
//! be safe from deletion. A shard shares the references and the deletion record of its block.

use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};

use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{Number, Repair};
use crate::block_gc::{Verdict, Watermark, may_refer};
use crate::storage::{ReadView, StorageError};

/// The initial value of the generation counter. The counter increases whenever blocks are marked for deletion.
const FIRST: u64 = 1;

/// Returns two generation numbers: the newest generation, and the floor. A replica from a generation below the floor
/// may have been deleted even if its block has no deletion record.
pub fn watermark(view: &dyn ReadView) -> Result<Watermark, StorageError> {
    Ok(Watermark {
        generation: Generation(read::counter(view, Counter::Generation, FIRST)?),
        floor: Generation(read::counter(view, Counter::GenerationFloor, FIRST)?),
    })
}

/// Returns the oldest generation whose replicas of this block are safe. Older replicas may be deleted, or may already
/// have been deleted.
pub fn oldest_that_stays(view: &dyn ReadView, block: &BlockId) -> Result<Generation, StorageError> {
    let floor = read::counter(view, Counter::GenerationFloor, FIRST)?;
    Ok(Generation(recorded(view, block)?.map_or(floor, |condemned| condemned.0.max(floor))))
}

/// Returns the generation in which a block was last marked for deletion, if the block's deletion record still exists.
pub fn recorded(view: &dyn ReadView, block: &BlockId) -> Result<Option<Generation>, StorageError> {
    Ok(read::plain::<Number>(view, &keys::condemned(&block.whole()))?.map(|generation| Generation(generation.0)))
}

/// Decides whether a commit may reference a block. `put` is the generation of the oldest replica that the commit relies
/// on. Call this function before the commit changes anything. The decision depends on whether a file already references
/// the block, and the commit may overwrite the only extent that references the block.
pub(crate) fn check_reference(
    view: &dyn ReadView,
    watermark: &Watermark,
    block: &BlockId,
    put: Generation,
) -> Result<Verdict, StorageError> {
    if put >= watermark.generation {
        return Ok(Verdict::Accept);
    }
    let is_referenced = read::any(view, keys::backrefs_of(block))?;
    Ok(may_refer(watermark, recorded(view, block)?, is_referenced, put))
}

/// Returns blocks that have lost a reference since they were last passed to `Action::CondemnBlocks`. The result starts
/// after the block `after`.
pub fn unreferenced(view: &dyn ReadView, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>, StorageError> {
    let (mut from, to) = keys::table_range(Table::Unreferenced, CLUSTER_WIDE);
    if let Some(block) = after {
        from = keys::end_of(&keys::unreferenced(&block));
    }
    let mut blocks = Vec::new();
    read::scan(view, (from, to), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        blocks.push(fields.block()?);
        fields.end()?;
        Ok(if blocks.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(blocks)
}

/// Returns whether the block is marked for deletion, even if a file has referenced the block again since.
pub fn is_condemned(view: &dyn ReadView, block: &BlockId) -> Result<bool, StorageError> {
    Ok(recorded(view, block)?.is_some())
}

/// Returns whether the block is marked for deletion and no file references it.
pub fn is_deleted(view: &dyn ReadView, block: &BlockId) -> Result<bool, StorageError> {
    Ok(is_condemned(view, block)? && !is_referenced(view, block)?)
}

/// Returns whether a file references the block.
pub fn is_referenced(view: &dyn ReadView, block: &BlockId) -> Result<bool, StorageError> {
    read::any(view, keys::backrefs_of(&block.whole()))
}

/// Returns up to `limit` generations that still have deletion records, in ascending order starting at `from`.
pub fn open_batches(view: &dyn ReadView, from: Generation, limit: usize) -> Result<Vec<Generation>, StorageError> {
    let mut batches: Vec<Generation> = Vec::new();
    let (_, end) = keys::table_range(Table::CondemnedBatch, CLUSTER_WIDE);
    let mut next = from;
    while batches.len() < limit {
        let mut found = None;
        let (start, _) = keys::condemned_batch(next);
        read::scan(view, (start, end.clone()), Direction::Forward, &mut |key, _| {
            found = Some(Generation(KeyFields::of(key).u64()?));
            Ok(ControlFlow::Break(()))
        })?;
        let Some(generation) = found else { break };
        batches.push(generation);
        next = Generation(generation.0 + 1);
    }
    Ok(batches)
}

/// Returns the blocks that were marked for deletion in a generation.
pub fn blocks_of_batch(view: &dyn ReadView, generation: Generation) -> Result<Vec<BlockId>, StorageError> {
    let mut blocks = Vec::new();
    read::scan(view, keys::condemned_batch(generation), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.u64()?;
        blocks.push(fields.block()?);
        fields.end()?;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(blocks)
}

/// Returns the minimum generation that a replica needs in order to count as repaired. Returns `None` if the replica is
/// not in the repair queue.
pub fn wanted(view: &dyn ReadView, block: &BlockId, disk: DiskId) -> Result<Option<Generation>, StorageError> {
    Ok(read::plain::<Repair>(view, &keys::repair(block, disk))?.map(|entry| entry.wanted))
}
