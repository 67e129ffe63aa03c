//! The conversion queue. Every file with a block of another pool than its folder's is in it, or a directory above it is:
//! whatever may change that queues what it concerns. A conversion changes no byte, time or version of a file, so it needs
//! no lease.

use std::ops::ControlFlow;

use cairn_common::block::BlockId;
use cairn_common::extent::{BlockReference, Extent, ExtentContent};
use cairn_common::ids::{InodeId, PoolId};
use cairn_common::protocol::metadata::NodeKind;

use super::repair::Owners;
use crate::block_gc::Verdict;
use crate::namespace::command::ConvertedBlocks;
use crate::namespace::folder_pools::{self, CONVERSION_STEP, Misplaced};
use crate::namespace::keys::{self, KeyFields};
use crate::namespace::read::{self, Direction};
use crate::namespace::records::{self, Entry, Number, OrderedEntry};
use crate::namespace::state::State;
use crate::namespace::{condemned, file_map};
use crate::storage::StorageError;

/// All of a directory or file is to be looked at.
pub(super) fn queue(state: &mut State<'_, '_>, is_directory: bool, inode: InodeId) {
    state.put(keys::conversion(is_directory, inode), &Number(0));
}

/// What decides on the pool of an inode has changed: one of its names, or a folder above.
pub(super) fn reconsider(state: &mut State<'_, '_>, inode: InodeId, kind: NodeKind) -> Result<(), StorageError> {
    if folder_pools::pools(state.view())?.is_empty() {
        return Ok(());
    }
    match kind {
        NodeKind::File => queue(state, false, inode),
        NodeKind::Directory if folder_pools::own_replicas(state.view(), inode)?.is_none() => queue(state, true, inode),
        _ => {}
    }
    Ok(())
}

/// An entry has moved.
pub(super) fn moved(state: &mut State<'_, '_>, entry: &Entry, from: InodeId, to: InodeId) -> Result<(), StorageError> {
    let view = state.view();
    if folder_pools::pools(view)?.is_empty() {
        return Ok(());
    }
    // While directories are walked it may have come from before the walk to behind it.
    if folder_pools::pool_of(view, from)? != folder_pools::pool_of(view, to)?
        || read::any(view, keys::conversions(true))?
    {
        reconsider(state, entry.inode, entry.kind)?;
    }
    Ok(())
}

/// A file has got these extents, ascending.
pub(super) fn written(state: &mut State<'_, '_>, id: InodeId, extents: &[Extent]) -> Result<(), StorageError> {
    let has_blocks = extents.iter().any(|extent| matches!(extent.content, ExtentContent::Block(_)));
    if !has_blocks || folder_pools::pools(state.view())?.is_empty() {
        return Ok(());
    }
    let Some(pool) = folder_pools::pool_of(state.view(), id)? else { return Ok(()) };
    let key = keys::conversion(false, id);
    if let Some(first) = extents.iter().find(|extent| folder_pools::is_misplaced(extent, pool))
        && read::plain::<Number>(state.view(), &key)?.is_none_or(|from| first.offset < from.0)
    {
        state.put(key, &Number(first.offset));
    }
    Ok(())
}

/// Puts the next entries of queued directories into the queue in their place.
pub(crate) fn walk_folders(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    let mut left = CONVERSION_STEP;
    for directory in folder_pools::queued(state.view(), true, InodeId(0), CONVERSION_STEP)? {
        let key = keys::conversion(true, directory);
        let from = read::plain::<Number>(state.view(), &key)?.map_or(0, |cookie| cookie.0);
        let range = (keys::entry_order(directory, from), keys::entry_order(directory, u64::MAX));
        let (mut entries, mut rest) = (Vec::new(), None);
        read::scan(state.view(), range, Direction::Forward, &mut |key, value| {
            if entries.len() == left {
                let mut fields = KeyFields::of(key);
                fields.u64()?;
                rest = Some(fields.u64()?);
                return Ok(ControlFlow::Break(()));
            }
            entries.push(records::decode_versioned::<OrderedEntry>(value)?.1);
            Ok(ControlFlow::Continue(()))
        })?;
        left -= entries.len();
        entries.iter().try_for_each(|entry| reconsider(state, entry.inode, entry.kind))?;
        go_on(state, key, rest);
        if left == 0 {
            break;
        }
    }
    Ok(())
}

/// Lets extents of queued files name the same bytes in their own pool, as far as those are stored.
pub(crate) fn convert_files(
    state: &mut State<'_, '_>,
    files: &[InodeId],
    stored: &ConvertedBlocks,
) -> Result<(), StorageError> {
    let (mut left, mut owners) = (CONVERSION_STEP, Owners::default());
    for id in files {
        let mut from = None;
        if let Some(Misplaced { pool, extents, rest }) = folder_pools::misplaced(state.view(), *id, &mut left)? {
            for extent in extents {
                match in_pool(state, &mut owners, &extent, pool, stored)? {
                    Some(reference) => file_map::refer_to(state, *id, &extent, reference)?,
                    None => from = from.or(Some(extent.offset)),
                }
            }
            from = from.or(rest);
        }
        go_on(state, keys::conversion(false, *id), from);
    }
    Ok(())
}

/// The same place of the same bytes in a pool, if a commit could refer to it.
fn in_pool(
    state: &mut State<'_, '_>,
    owners: &mut Owners,
    extent: &Extent,
    pool: PoolId,
    stored: &ConvertedBlocks,
) -> Result<Option<BlockReference>, StorageError> {
    let ExtentContent::Block(reference) = extent.content else { return Ok(None) };
    let block = BlockId { pool, ..reference.block };
    if !stored.blocks.contains(&block) || !owners.have_it(state, &block, stored.table)? {
        return Ok(None);
    }
    let verdict = condemned::judge(state.view(), &condemned::watermark(state.view())?, &block, stored.generation)?;
    Ok((verdict == Verdict::Accept).then_some(BlockReference { block, ..reference }))
}

fn go_on(state: &mut State<'_, '_>, key: Vec<u8>, from: Option<u64>) {
    match from {
        Some(from) => state.put(key, &Number(from)),
        None => state.delete(key),
    }
}
