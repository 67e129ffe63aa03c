//! Finds the oldest entries whose early expiry frees a scarce resource. The leader searches in bounded steps and keeps
//! the position, so removals need no further index, and the entries of every release are found.

use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::trash::TrashKey;

use super::{index, queues};
use crate::keys;
use crate::read::{self, Direction};
use crate::records::{self, StoredExtent};
use crate::storage::{ReadView, StorageError};
use crate::{block_holders, file_map};

/// Where a search continues.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    entry: queues::Position,
    /// The offset up to which the file of that entry has been examined.
    offset: u64,
}

impl Position {
    fn after((second, id): queues::Position) -> Self {
        Self { entry: (second, id + 1), offset: 0 }
    }
}

/// The result of one step of a search.
#[derive(Debug, Default)]
pub struct Victims {
    /// The entries to evict, oldest first.
    pub keys: Vec<TrashKey>,
    /// About the bytes that they release.
    pub bytes: u64,
    /// Where the search continues.
    pub next: Position,
    /// The number of entries and extents that were examined in vain.
    pub skipped: u64,
    /// Whether a skipped entry may free blocks later, as when a snapshot is deleted or another disk fills.
    pub may_change: bool,
    /// Whether the search has reached the latest removal.
    pub is_at_end: bool,
}

/// Searches for `wanted` bytes in files that have a block which only the trash keeps, and whose space is scarce. It
/// examines at most `limit` entries and as many extents.
pub fn for_space(
    view: &dyn ReadView,
    from: Position,
    (wanted, limit): (u64, usize),
    is_scarce: &dyn Fn(BlockId) -> bool,
) -> Result<Victims, StorageError> {
    let (page, following) = queues::merged(view, (from.entry, u64::MAX), limit)?;
    let (mut found, mut extents_left) = (Victims { next: from, ..Victims::default() }, limit);
    for (position, key) in page {
        found.next = Position::after(position);
        let Some(entry) = index::entry(view, &key)? else { continue };
        let (trashed, inode) = index::inode_of(view, &entry)?;
        let has_name = trashed.saved.is_none() && inode.links > 0;
        // A file that still exists may gain blocks, and lose its last name.
        found.may_change |= trashed.saved.is_none();
        let (mut frees, mut rest, before) = (false, None, extents_left);
        if inode.allocated > 0 && !has_name {
            let start = if position == from.entry { from.offset } else { 0 };
            blocks_of(view, entry.inode, start, &mut |offset, block| {
                if extents_left == 0 {
                    rest = Some(offset);
                    return Ok(ControlFlow::Break(()));
                }
                extents_left -= 1;
                let Some(block) = block else { return Ok(ControlFlow::Continue(())) };
                frees = is_scarce(block) && block_holders::may_leave_with(view, &block, entry.inode)?;
                found.may_change |= !frees;
                Ok(if frees { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        if frees {
            found.keys.push(key);
            found.bytes = found.bytes.saturating_add(inode.allocated.div_ceil(trashed.entries));
        } else {
            found.skipped += (before - extents_left).max(1) as u64;
        }
        if let Some(offset) = rest {
            return Ok(Victims { next: Position { entry: position, offset }, ..found });
        }
        if found.bytes >= wanted {
            return Ok(found);
        }
    }
    Ok(Victims { is_at_end: following.is_none(), ..found })
}

type Visitor<'v> = dyn FnMut(u64, Option<BlockId>) -> Result<ControlFlow<()>, StorageError> + 'v;

/// Visits the offset and the block of each stored extent. Those that a truncation hides keep their blocks too.
fn blocks_of(view: &dyn ReadView, id: InodeId, from: u64, visit: &mut Visitor<'_>) -> Result<(), StorageError> {
    read::scan(view, (keys::extent(id, from), keys::extents(id).1), Direction::Forward, &mut |key, value| {
        let (_, StoredExtent { content, .. }) = records::decode_versioned(value)?;
        let block = if let ExtentContent::Block(reference) = content { Some(reference.block) } else { None };
        visit(file_map::offset_of(key)?, block)
    })
}

/// Searches for `wanted` short-lived entries, and examines at most `limit`. The superseded ones come first, because
/// they have less than an hour left.
pub fn for_number(
    view: &dyn ReadView,
    from: Position,
    (wanted, limit): (usize, usize),
) -> Result<Victims, StorageError> {
    let superseded = queues::read_queue(view, true, ((0, 0), u64::MAX), Direction::Forward, wanted.min(limit))?;
    let mut found = Victims { next: from, ..Victims::default() };
    if !superseded.is_empty() {
        return Ok(Victims { keys: Vec::from_iter(superseded.into_iter().map(|(_, key)| key)), ..found });
    }
    let page = queues::read_queue(view, false, (from.entry, u64::MAX), Direction::Forward, limit)?;
    let is_at_end = page.len() < limit;
    for (position, key) in page {
        found.next = Position::after(position);
        match index::entry(view, &key)? {
            Some(entry) if index::was_young(view, &entry)? => found.keys.push(key),
            _ => found.skipped += 1,
        }
        if found.keys.len() >= wanted {
            return Ok(found);
        }
    }
    Ok(Victims { is_at_end, ..found })
}
