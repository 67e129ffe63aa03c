//! Removes inodes that have no directory entry and are not open. If an inode has very many extents or very large
//! extended attributes, these stay behind as garbage, which `CollectGarbage` later removes in bounded steps. They can
//! never appear in another inode, because inode numbers are never reused.

use std::ops::ControlFlow;

use cairn_proto::extent::Extent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;

use super::file_map;
use super::keys::{self, Counter, KeyFields, Table};
use super::migrate::rules::Rule;
use super::read::{self, Direction};
use super::records::{self, Garbage, Inode, StoredExtent, TrashedInode};
use super::state::State;
use super::trash::index;
use crate::storage::StorageError;

/// Removes an inode and all records that belong to it. The inode must have no directory entry and must not be open.
/// Returns true if the records stay, because the trash has a name of the inode.
pub(crate) fn remove_inode(state: &mut State<'_, '_>, id: InodeId, inode: Inode) -> Result<bool, StorageError> {
    // The search for snapshots reads the inode, so it must happen before the inode is deleted.
    state.coverage(id)?;
    state.delete_inode(id, &inode)?;
    state.count_down(Counter::Inodes)?;
    if let Some(holder) = read::exclusive_holder(state.view(), id)? {
        state.delete(keys::exclusive(id));
        state.delete(keys::session_open(holder, id));
    }
    let trashed = if state.trash_keep_s()?.is_some() { index::trashed(state.view(), id)? } else { None };
    let Some(trashed) = trashed else { return remove_contents(state, id, inode).map(|()| false) };
    // Without the inode, `collect` would remove all extents. The saved inode continues to hide the truncated ones.
    if inode.trim.is_some() {
        state.delete(keys::garbage(id));
    }
    let mut totals = index::totals(state.view())?;
    totals.bytes += u128::from(inode.allocated);
    state.put(keys::trash_totals(), &totals);
    // A session that has expired may have buffered writes.
    let complete = if read::claimants(state.view(), id)?.is_empty() { trashed.complete } else { None };
    state.put(keys::trash_inode(id), &TrashedInode { saved: Some(inode), complete, ..trashed });
    Ok(true)
}

/// Removes the extended attributes, the symlink target and the extents of a deleted inode, or leaves them as garbage.
pub(crate) fn remove_contents(state: &mut State<'_, '_>, id: InodeId, mut inode: Inode) -> Result<(), StorageError> {
    if inode.xattr_list_bytes > 0 {
        let is_bounded = state.follows(Rule::StrictQuotas)?;
        let limit = if is_bounded { state.removals_left } else { usize::MAX };
        match first_xattrs(state, id, limit)? {
            Xattrs { keys, cost, are_all: true } if cost <= limit => {
                state.removals_left -= if is_bounded { cost } else { 0 };
                keys.into_iter().try_for_each(|key| state.delete_versioned(key))?;
            }
            _ => state.put(keys::garbage(id), &Garbage { cursor: 0 }),
        }
    }
    match inode.kind {
        NodeKind::Symlink => state.delete_versioned(keys::symlink(id))?,
        NodeKind::File if inode.allocated > 0 => {
            let cost = state.removal_cost(id)?;
            let limit = if inode.trim.is_some() { 0 } else { state.removals_left / cost };
            let (extents, _) = stored(state, id, 0, limit.saturating_add(1))?;
            if extents.len() > limit {
                state.put(keys::garbage(id), &Garbage { cursor: 0 });
            } else {
                state.removals_left -= extents.len() * cost;
                for (extent, _) in &extents {
                    file_map::remove(state, id, &mut inode, extent)?;
                }
            }
        }
        NodeKind::File
        | NodeKind::Directory
        | NodeKind::Fifo
        | NodeKind::Socket
        | NodeKind::CharDevice
        | NodeKind::BlockDevice => {}
    }
    Ok(())
}

/// Returns how many extents a command can process instead of one extended attribute whose record has this size. The
/// result affects the replicated state.
pub(crate) fn xattr_cost(record_bytes: usize) -> usize {
    4 + record_bytes / 512
}

/// The first extended attributes of an inode.
struct Xattrs {
    keys: Vec<Vec<u8>>,
    /// The cost of removing them, in the unit of `removals_left`.
    cost: usize,
    are_all: bool,
}

/// Returns the first attributes of an inode, up to and including the one with which their cost exceeds `limit`.
fn first_xattrs(state: &mut State<'_, '_>, id: InodeId, limit: usize) -> Result<Xattrs, StorageError> {
    let (copies, mut found) = (state.removal_cost(id)?, Xattrs { keys: Vec::new(), cost: 0, are_all: true });
    read::scan(state.view(), keys::xattrs(id), Direction::Forward, &mut |key, value| {
        if found.cost > limit {
            found.are_all = false;
            return Ok(ControlFlow::Break(()));
        }
        found.keys.push(key.to_vec());
        found.cost += copies * xattr_cost(value.len());
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

type Stored = (Extent, cairn_proto::ids::CommitSequence);

/// Returns up to `limit` stored extents, starting at the offset `from`, and whether the list is complete. The list
/// includes extents that a truncation has hidden.
fn stored(state: &State<'_, '_>, id: InodeId, from: u64, limit: usize) -> Result<(Vec<Stored>, bool), StorageError> {
    let (mut found, mut all) = (Vec::new(), true);
    let (_, end) = keys::extents(id);
    read::scan(state.view(), (keys::extent(id, from), end), Direction::Forward, &mut |key, value| {
        if found.len() == limit {
            all = false;
            return Ok(ControlFlow::Break(()));
        }
        let (sequence, stored) = records::decode_versioned::<StoredExtent>(value)?;
        found.push((stored.at(file_map::offset_of(key)?), sequence));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((found, all))
}

/// Examines at most `limit` extents of the files that have garbage, and removes those that are no longer visible.
/// Removes the extended attributes of deleted inodes within the same limit.
pub(crate) fn collect(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let mut left = limit;
    while left > 0 {
        let Some((id, garbage)) = first_garbage(state)? else { return Ok(()) };
        let live = read::inode(state.view(), id)?;
        let cost = file_map::step_cost(state, id)?;
        let (extents, all) = stored(state, id, garbage.cursor, left.div_ceil(cost))?;
        left = left.saturating_sub(extents.len() * cost);
        match live {
            Some(mut inode) => {
                for (extent, sequence) in &extents {
                    if !inode.is_live_extent(extent.offset, *sequence) {
                        file_map::remove(state, id, &mut inode, extent)?;
                    }
                }
                if all {
                    inode.trim = None;
                }
                state.put_inode(id, &inode)?;
            }
            None => {
                for (extent, _) in &extents {
                    file_map::forget(state, id, extent)?;
                }
                if all && read::any(state.view(), keys::xattrs(id))? {
                    let Xattrs { keys, cost, are_all } = first_xattrs(state, id, left)?;
                    keys.into_iter().try_for_each(|key| state.delete_versioned(key))?;
                    left = left.saturating_sub(cost);
                    if !are_all {
                        return Ok(());
                    }
                }
            }
        }
        match extents.last() {
            Some((last, _)) if !all => {
                state.put(keys::garbage(id), &Garbage { cursor: last.offset.saturating_add(1) });
            }
            _ => state.delete(keys::garbage(id)),
        }
    }
    Ok(())
}

fn first_garbage(state: &State<'_, '_>) -> Result<Option<(InodeId, Garbage)>, StorageError> {
    let mut first = None;
    let range = keys::table_range(Table::Garbage, keys::VOLUME);
    read::scan(state.view(), range, Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let id = InodeId(fields.u64()?);
        fields.end()?;
        first = Some((id, records::decode::<Garbage>(value)?));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(first)
}
