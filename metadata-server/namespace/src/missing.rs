//! Read-only queries that list, for each block in the repair queue, the disks that lack a replica.

use std::ops::{ControlFlow, Range};

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PartitionId};

use super::keys::{self, KeyFields};
use super::partition_blocks::first_block;
use super::read::{self, Direction};
use crate::storage::{ReadView, StorageError};

/// A visitor that receives a block and all disks that lack it.
pub type Visit<'v> = &'v mut dyn FnMut(BlockId, &[DiskId]) -> ControlFlow<()>;

/// Visits the queued blocks in a range of partitions of one pool, in order, until the visitor breaks.
pub fn in_partitions(
    view: &dyn ReadView,
    range: Range<u32>,
    partitions: u32,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let first = |partition| keys::repair(&first_block(PartitionId(partition), partitions), DiskId(0));
    by_block(view, (first(range.start), first(range.end)), visit)
}

/// Visits the queued blocks from `first` to `last`.
pub fn between(view: &dyn ReadView, first: &BlockId, last: &BlockId, visit: Visit<'_>) -> Result<(), StorageError> {
    by_block(view, (keys::repair(first, DiskId(0)), key_after(last)), visit)
}

/// Returns, for each name under which a block is stored ([`BlockId::parts`]), the disks that lack it.
pub fn of_parts(view: &dyn ReadView, block: BlockId) -> Result<Vec<Vec<DiskId>>, StorageError> {
    let of_name = |name| {
        let mut lacking = Vec::new();
        between(view, &name, &name, &mut |_, disks| {
            lacking.extend(disks);
            ControlFlow::Break(())
        })?;
        Ok(lacking)
    };
    block.parts().map(of_name).collect()
}

fn key_after(block: &BlockId) -> Vec<u8> {
    keys::end_of(&keys::repair(block, DiskId(u32::MAX)))
}

fn by_block(view: &dyn ReadView, range: (Vec<u8>, Vec<u8>), visit: Visit<'_>) -> Result<(), StorageError> {
    let (mut now, mut disks): (Option<BlockId>, Vec<DiskId>) = (None, Vec::new());
    let mut goes_on = true;
    read::scan(view, range, Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        let (block, disk) = (fields.block()?, DiskId(fields.u32()?));
        fields.end()?;
        if let Some(before) = now.replace(block).filter(|before| *before != block) {
            goes_on = visit(before, &disks).is_continue();
            disks.clear();
        }
        disks.push(disk);
        Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    if let Some(last) = now.filter(|_| goes_on) {
        let _ = visit(last, &disks);
    }
    Ok(())
}
