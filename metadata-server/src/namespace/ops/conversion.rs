//! The conversion queue. Every file with a block of another pool than its folder's is in it, or a directory above it is:
//! whatever may change that queues what it concerns. A conversion changes no byte, time or version of a file, so it needs
//! no lease.

use std::ops::ControlFlow;

use cairn_common::block::BlockId;
use cairn_common::extent::{BlockReference, Extent, ExtentContent};
use cairn_common::ids::{InodeId, PoolId};
use cairn_common::protocol::metadata::NodeKind;
use cairn_common::tunables::tunables;

use super::repair::Owners;
use crate::block_gc::Verdict;
use crate::namespace::command::ConvertedBlocks;
use crate::namespace::folder_pools::{self, Misplaced, Target};
use crate::namespace::keys::{self, KeyFields, Table, VOLUME};
use crate::namespace::read::{self, Direction};
use crate::namespace::records::{self, Entry, Number, OrderedEntry};
use crate::namespace::state::State;
use crate::namespace::{condemned, file_map};
use crate::storage::StorageError;

/// In the queue, the directory of all open files without a name. No inode has this number.
const ORPHANS: InodeId = InodeId(0);

/// A folder has given up its number, and may have been the last one with it.
pub(super) fn queue_orphans(state: &mut State<'_, '_>) {
    queue(state, true, ORPHANS);
}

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

/// Whether new extents of a file have fewer replicas than both its folder and the default pool: the mount's advice is out
/// of date. An administrator who was told that all data has followed may take their only disk away.
pub(super) fn have_too_few_replicas(
    state: &mut State<'_, '_>,
    id: InodeId,
    extents: &[Extent],
) -> Result<bool, StorageError> {
    let in_folder_pool = |extent: &Extent| matches!(&extent.content, ExtentContent::Block(reference) if reference.block.pool != PoolId::DEFAULT);
    if !extents.iter().any(in_folder_pool) {
        return Ok(false);
    }
    let default = state.cluster()?.map_or(0, |cluster| cluster.replicas);
    let Some(target) = Target::of(state.view(), id)? else { return Ok(false) };
    let least = target.pool.replicas().map_or(default, |wanted| wanted.min(default));
    Ok(extents.iter().filter_map(|extent| target.wrong_pool(extent)?.replicas()).any(|replicas| replicas < least))
}

/// A file has got these extents, ascending.
pub(super) fn written(state: &mut State<'_, '_>, id: InodeId, extents: &[Extent]) -> Result<(), StorageError> {
    let has_blocks = extents.iter().any(|extent| matches!(extent.content, ExtentContent::Block(_)));
    if !has_blocks || folder_pools::pools(state.view())?.is_empty() {
        return Ok(());
    }
    let Some(target) = Target::of(state.view(), id)? else { return Ok(()) };
    let key = keys::conversion(false, id);
    if let Some(first) = extents.iter().find(|extent| target.wrong_pool(extent).is_some())
        && read::plain::<Number>(state.view(), &key)?.is_none_or(|from| first.offset < from.0)
    {
        state.put(key, &Number(first.offset));
    }
    Ok(())
}

/// Puts the next entries of queued directories into the queue in their place.
pub(crate) fn walk_folders(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    let mut left = tunables().conversion_step;
    for directory in folder_pools::queued(state.view(), true, InodeId(0), tunables().conversion_step)? {
        let key = keys::conversion(true, directory);
        let from = read::plain::<Number>(state.view(), &key)?.map_or(0, |cookie| cookie.0);
        let range = match directory {
            ORPHANS => (keys::orphan(InodeId(from)), keys::table_range(Table::Orphan, VOLUME).1),
            _ => (keys::entry_order(directory, from), keys::entry_order(directory, u64::MAX)),
        };
        let (mut entries, mut rest) = (Vec::new(), None);
        read::scan(state.view(), range, Direction::Forward, &mut |key, value| {
            let mut fields = KeyFields::of(key);
            let first = fields.u64()?;
            let (position, inode, kind) = if directory == ORPHANS {
                (first, InodeId(first), NodeKind::File)
            } else {
                let (_, entry) = records::decode_versioned::<OrderedEntry>(value)?;
                (fields.u64()?, entry.inode, entry.kind)
            };
            if entries.len() == left {
                rest = Some(position);
                return Ok(ControlFlow::Break(()));
            }
            entries.push((inode, kind));
            Ok(ControlFlow::Continue(()))
        })?;
        left -= entries.len();
        entries.into_iter().try_for_each(|(inode, kind)| reconsider(state, inode, kind))?;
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
    let (mut left, mut owners) = (tunables().conversion_step, Owners::default());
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
