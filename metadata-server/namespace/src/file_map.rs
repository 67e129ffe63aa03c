//! The extent map of a file, with its back-references. A stored extent is part of the file unless the inode's trim (a
//! pending truncation) hides it. The visible extents never overlap and never extend beyond the file size.

use std::ops::ControlFlow;

use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{CommitSequence, InodeId};
use cairn_proto::protocol::FsError;
use cairn_proto::tunables::tunables;

use super::fault::{Fault, corrupt};
use super::kept_blocks;
use super::keys::{self, KeyFields};
use super::migrate::rules::Rule;
use super::read::{self, Direction};
use super::records::{self, Garbage, Inode, Marker, StoredExtent, Trim};
use super::state::State;
use crate::storage::{ReadView, StorageError};

/// Returns the offset in an extent's key.
pub(crate) fn offset_of(key: &[u8]) -> Result<u64, StorageError> {
    let mut fields = KeyFields::of(key);
    fields.u64()?;
    let offset = fields.u64()?;
    fields.end()?;
    Ok(offset)
}

/// Visits the file's extents that overlap `[from, to)` in ascending order, until the visitor returns `Break`. The
/// visitor receives whole extents, which may extend beyond the range.
pub(crate) fn visit(
    view: &dyn ReadView,
    id: InodeId,
    inode: &Inode,
    (from, to): (u64, u64),
    visit: &mut dyn FnMut(Extent) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    // The scan stops at the end of the file. Any extents beyond the end are left over from a truncation and are
    // invisible, and there may be very many of them.
    let to = to.min(inode.size);
    if from >= to || inode.allocated == 0 {
        return Ok(());
    }
    let visit_before = |visit: &mut dyn FnMut(Extent) -> ControlFlow<()>| {
        let before = before(view, id, inode, from)?.filter(|before| before.end() > from);
        Ok::<_, StorageError>(before.map_or(ControlFlow::Continue(()), visit))
    };
    let mut is_first = true;
    let range = (keys::extent(id, from), keys::extent(id, to));
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        let offset = offset_of(key)?;
        let (sequence, stored) = records::decode_versioned::<StoredExtent>(value)?;
        if !inode.is_live_extent(offset, sequence) {
            return Ok(ControlFlow::Continue(()));
        }
        // An extent may begin before `from` and reach into the range, and only a backward scan can find that extent.
        // The backward scan costs as much as the rest of the lookup. It is therefore skipped if an extent begins
        // exactly at `from`, because no earlier extent can then reach into the range.
        if std::mem::take(&mut is_first) && offset > from && visit_before(visit)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
        Ok(visit(stored.at(offset)))
    })?;
    if is_first {
        let _ = visit_before(visit)?;
    }
    Ok(())
}

/// Returns the file's last extent that begins before an offset.
fn before(view: &dyn ReadView, id: InodeId, inode: &Inode, offset: u64) -> Result<Option<Extent>, StorageError> {
    let mut found = None;
    let range = (keys::extent(id, 0), keys::extent(id, offset));
    read::scan(view, range, Direction::Reverse, &mut |key, value| {
        let offset = offset_of(key)?;
        let (sequence, stored) = records::decode_versioned::<StoredExtent>(value)?;
        if !inode.is_live_extent(offset, sequence) {
            return Ok(ControlFlow::Continue(()));
        }
        found = Some(stored.at(offset));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Returns the file's extents that overlap `[from, to)`.
pub(crate) fn touching(
    view: &dyn ReadView,
    id: InodeId,
    inode: &Inode,
    range: (u64, u64),
) -> Result<Vec<Extent>, StorageError> {
    let mut extents = Vec::new();
    visit(view, id, inode, range, &mut |extent| {
        extents.push(extent);
        ControlFlow::Continue(())
    })?;
    Ok(extents)
}

/// Removes a stored extent and its back-reference. The caller stores the inode.
pub(crate) fn remove(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    extent: &Extent,
) -> Result<(), StorageError> {
    forget(state, id, extent)?;
    inode.allocated = inode
        .allocated
        .checked_sub(extent.length)
        .ok_or_else(|| corrupt(format!("the extents of inode {id} exceed its allocated size")))?;
    Ok(())
}

/// Removes a stored extent and its back-reference without updating an inode, for example because the file is deleted.
pub(crate) fn forget(state: &mut State<'_, '_>, id: InodeId, extent: &Extent) -> Result<(), StorageError> {
    drop_reference(state, id, extent)?;
    state.delete_versioned(keys::extent(id, extent.offset))
}

/// Removes the back-reference of a stored extent, if the extent is in a block.
fn drop_reference(state: &mut State<'_, '_>, id: InodeId, extent: &Extent) -> Result<(), StorageError> {
    let ExtentContent::Block(BlockReference { block, .. }) = &extent.content else { return Ok(()) };
    // Only backups need to know when the extent was written.
    let stored = match state.newest_backup()? {
        CommitSequence(0) => None,
        _ => read::latest::<StoredExtent>(state.view(), &keys::extent(id, extent.offset))?,
    };
    let written_at = stored.map_or(state.sequence, |(written_at, _)| written_at);
    kept_blocks::drop_reference(state, block, keys::backref(block, id, extent.offset), written_at)
}

/// Stores an extent in a range where the file has no visible extent. The caller stores the inode. Returns `NoSpace` if
/// the count of allocated bytes would overflow. That count includes truncated extents until they are garbage-collected.
pub(crate) fn insert(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, extent: &Extent) -> Result<(), Fault> {
    // An extent that a truncation has hidden may still be stored under the same key. That extent must be removed
    // together with its back-reference.
    if inode.trim.is_some()
        && let Some((_, hidden)) = read::latest::<StoredExtent>(state.view(), &keys::extent(id, extent.offset))?
    {
        remove(state, id, inode, &hidden.at(extent.offset))?;
    }
    store(state, id, extent)?;
    inode.allocated = inode.allocated.checked_add(extent.length).ok_or(FsError::NoSpace)?;
    Ok(())
}

fn store(state: &mut State<'_, '_>, id: InodeId, extent: &Extent) -> Result<(), StorageError> {
    let stored = StoredExtent { length: extent.length, content: extent.content.clone() };
    state.put_versioned(keys::extent(id, extent.offset), &stored)?;
    if let ExtentContent::Block(reference) = &extent.content {
        state.put(keys::backref(&reference.block, id, extent.offset), &Marker);
    }
    Ok(())
}

/// Points an extent of the file at another block with the same bytes. The inode does not change. Snapshots that share
/// the extent follow it to the new block.
pub(crate) fn refer_to(
    state: &mut State<'_, '_>,
    id: InodeId,
    extent: &Extent,
    reference: BlockReference,
) -> Result<(), StorageError> {
    let key = keys::extent(id, extent.offset);
    match read::latest::<StoredExtent>(state.view(), &key)? {
        // The extent keeps its commit sequence, because its bytes are not new. A truncated extent therefore stays hidden.
        Some((written_at, old)) if state.follows(Rule::Defragmentation)? => {
            drop_reference(state, id, extent)?;
            state.put_as_of(key, written_at, &StoredExtent { content: ExtentContent::Block(reference), ..old });
            state.put(keys::backref(&reference.block, id, extent.offset), &Marker);
            Ok(())
        }
        _ => rewrite(state, id, extent, reference),
    }
}

/// Does the same as [`refer_to`] for a visible extent, but as a new version, so that snapshots keep the old block.
pub(crate) fn rewrite(
    state: &mut State<'_, '_>,
    id: InodeId,
    extent: &Extent,
    reference: BlockReference,
) -> Result<(), StorageError> {
    forget(state, id, extent)?;
    store(state, id, &Extent { content: ExtentContent::Block(reference), ..*extent })
}

/// Writes an extent over the file's existing contents in that range. The caller stores the inode.
pub(crate) fn replace(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, extent: &Extent) -> Result<(), Fault> {
    let (from, to) = (extent.offset, extent.end());
    // No visible extent lies beyond the end of the file, so an append needs no lookup.
    let old = if from < inode.size { touching(state.view(), id, inode, (from, to))? } else { Vec::new() };
    remove_range(state, id, inode, &old, (from, to))?;
    insert(state, id, inode, extent)
}

/// Removes the range `[from, to)` from `extents`, which all overlap the range. The parts outside the range are kept.
fn remove_range(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    extents: &[Extent],
    (from, to): (u64, u64),
) -> Result<(), Fault> {
    for extent in extents {
        remove(state, id, inode, extent)?;
        for rest in [extent.slice(0, from), extent.slice(to, u64::MAX)].into_iter().flatten() {
            insert(state, id, inode, &rest)?;
        }
    }
    Ok(())
}

/// Removes all data beyond `size`. If this affects many extents, the extents are only hidden, and garbage collection
/// removes them later. The caller stores the inode with the new size.
pub(crate) fn cut(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, size: u64) -> Result<(), Fault> {
    if inode.allocated == 0 {
        return Ok(());
    }
    if let Some(last) = before(state.view(), id, inode, size)?
        && let Some(kept) = last.slice(0, size)
        && kept.length < last.length
    {
        remove(state, id, inode, &last)?;
        insert(state, id, inode, &kept)?;
    }
    let cost = state.removal_cost(id)?;
    let limit = match inode.trim {
        // An earlier truncation is still pending, which means that its extents have not been removed yet. The new
        // truncation starts at the same or a lower offset, so it covers the pending truncation and can replace it.
        Some(trim) if size <= trim.from => {
            hide(state, id, inode, size);
            return Ok(());
        }
        // An inode can record only one pending truncation, and the new truncation does not cover the existing one. The
        // affected extents are therefore removed immediately. These are only the few extents that were written since
        // the pending truncation.
        Some(_) => usize::MAX,
        None => state.removals_left / cost,
    };
    let mut cut = Vec::new();
    visit(state.view(), id, inode, (size, u64::MAX), &mut |extent| {
        cut.push(extent);
        if cut.len() > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if cut.len() > limit {
        hide(state, id, inode, size);
        return Ok(());
    }
    state.removals_left = state.removals_left.saturating_sub(cut.len() * cost);
    for extent in &cut {
        remove(state, id, inode, extent)?;
    }
    Ok(())
}

/// Truncates a file to zero, even if this command has written to it. The caller stores the inode.
pub(crate) fn empty(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode) -> Result<(), Fault> {
    cut(state, id, inode, 0)?;
    // A trim hides only the extents of earlier commands, and not those of an earlier operation of the batch.
    if inode.trim.is_some() && state.affected.changed.contains(&id) {
        for extent in touching(state.view(), id, inode, (0, u64::MAX))? {
            remove(state, id, inode, &extent)?;
        }
    }
    inode.size = 0;
    Ok(())
}

/// Hides the extents at or after the offset `from`, and queues them for garbage collection.
fn hide(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, from: u64) {
    inode.trim = Some(Trim { from, before: state.sequence });
    state.put(keys::garbage(id), &Garbage { cursor: from });
}

/// Returns how much the removal of one extent of a file counts towards the limit of a command that works in steps.
pub(crate) fn step_cost(state: &mut State<'_, '_>, id: InodeId) -> Result<usize, StorageError> {
    if state.follows(Rule::BoundedSnapshotWork)? { state.removal_cost(id) } else { Ok(1) }
}

/// Punches a hole in `[from, to)`, processing a limited number of extents. Returns the offset up to which the hole was
/// punched. The caller stores the inode.
pub(crate) fn clear(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    (from, to): (u64, u64),
) -> Result<u64, Fault> {
    let limit = tunables().extents_per_message.div_ceil(step_cost(state, id)?);
    let (extents, to) = some_touching(state.view(), id, inode, (from, to), limit)?;
    remove_range(state, id, inode, &extents, (from, to))?;
    Ok(to)
}

/// Allocates the holes in `[from, to)`, processing at most `limit` extents. Returns the offset up to which the holes
/// were allocated. The caller stores the inode.
pub(crate) fn fill(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    (from, to): (u64, u64),
    limit: usize,
) -> Result<u64, Fault> {
    let (extents, to) = some_touching(state.view(), id, inode, (from, to), limit)?;
    let mut at = from;
    let taken = extents.iter().map(|extent| (extent.offset.max(from), extent.end().min(to)));
    for (begin, end) in taken.chain([(to, to)]) {
        if at < begin {
            let hole = Extent { offset: at, length: begin - at, content: ExtentContent::Unwritten };
            insert(state, id, inode, &hole)?;
        }
        at = end;
    }
    Ok(to)
}

/// Returns the first `limit` extents that overlap `[from, to)`, and the offset up to which this list is complete.
pub(crate) fn some_touching(
    view: &dyn ReadView,
    id: InodeId,
    inode: &Inode,
    (from, to): (u64, u64),
    limit: usize,
) -> Result<(Vec<Extent>, u64), StorageError> {
    let (mut extents, mut end) = (Vec::new(), to);
    visit(view, id, inode, (from, to), &mut |extent| {
        if extents.len() == limit {
            end = extent.offset;
            return ControlFlow::Break(());
        }
        extents.push(extent);
        ControlFlow::Continue(())
    })?;
    Ok((extents, end))
}
