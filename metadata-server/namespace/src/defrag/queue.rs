//! The replicated queue of file ranges that may be fragmented and of blocks that may be partly unused. Commands add to
//! the queue when they write or drop extents, so the leader never has to search the whole namespace for work.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use crate::command::DefragItem;
use crate::keys::{self, KeyFields};
use crate::migrate::rules::Rule;
use crate::read::{self, Direction};
use crate::records::{self, Number};
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// Returns false if an administrator has switched defragmentation off.
pub fn is_enabled(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(view.get(&keys::defrag_disabled())?.is_none())
}

/// Returns up to `limit` items that follow `after`, each with the [`mark`] of the last command that queued it. All
/// ranges precede all blocks.
pub fn items(
    view: &dyn ReadView,
    after: Option<DefragItem>,
    limit: usize,
) -> Result<Vec<(DefragItem, u64)>, StorageError> {
    let (first, end) = keys::defrag_items();
    let from = after.map_or(first, |after| keys::end_of(&key(&after)));
    let mut items = Vec::new();
    read::scan(view, (from, end), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let item = match fields.u8()? {
            keys::DEFRAG_RANGE => DefragItem::Range { file: InodeId(fields.u64()?), from: fields.u64()? },
            _ => DefragItem::Block(fields.block()?),
        };
        fields.end()?;
        items.push((item, records::decode::<Number>(value)?.0));
        Ok(if items.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(items)
}

/// Converts a command's time to the value that the queue stores: nanoseconds since the Unix epoch.
pub(crate) fn mark(time: Timestamp) -> u64 {
    time.as_nanos() as u64
}

pub(crate) fn key(item: &DefragItem) -> Vec<u8> {
    match item {
        DefragItem::Range { file, from } | DefragItem::SmallBlocks { file, from } => keys::defrag_range(*file, *from),
        DefragItem::Block(block) => keys::defrag_block(block),
    }
}

/// Queues the items.
pub(crate) fn add(state: &mut State<'_, '_>, items: impl IntoIterator<Item = DefragItem>) -> Result<(), StorageError> {
    if state.follows(Rule::Defragmentation)? {
        let mark = Number(mark(state.time));
        for item in BTreeSet::from_iter(items) {
            state.put(key(&item), &mark);
        }
    }
    Ok(())
}

/// Queues the file ranges and blocks that may need defragmentation after these extents were written. `allocated` is the
/// file's new number of allocated bytes.
pub(crate) fn written(
    state: &mut State<'_, '_>,
    file: InodeId,
    allocated: u64,
    extents: &[Extent],
) -> Result<(), StorageError> {
    add(state, extents.iter().flat_map(|extent| suspects(file, extent, extent.length == allocated)))
}

/// Returns the items to queue for an extent. If the extent uses only part of its block, the block is included. If the
/// extent is short, the file ranges that it overlaps are included. `is_alone` means that the file has no other extent
/// to merge with.
pub(crate) fn suspects(file: InodeId, extent: &Extent, is_alone: bool) -> impl Iterator<Item = DefragItem> + use<> {
    let block = match &extent.content {
        ExtentContent::Block(used) if extent.length < u64::from(used.block_length) => {
            Some(DefragItem::Block(used.block))
        }
        _ => None,
    };
    let size = tunables().defrag_range_bytes;
    let is_short = !is_alone && extent.length < size && extent.content != ExtentContent::Unwritten;
    let ranges =
        [extent.offset, extent.end().saturating_sub(1)].map(|at| DefragItem::Range { file, from: at - at % size });
    block.into_iter().chain(ranges.into_iter().filter(move |_| is_short))
}
