//! The queue of files whose blocks must be converted (moved to another pool). If a file has a block outside the pool of
//! the file's directory, the queue contains the file or one of its ancestors. Every operation that could violate this
//! invariant queues the affected inodes. A conversion does not change a file's contents, timestamps or version, so it
//! needs no lease.

use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::tunables::tunables;

use super::repair::Owners;
use crate::block_gc::Verdict;
use crate::command::ConvertedBlocks;
use crate::defrag;
use crate::folder_pools::{self, Misplaced, Target};
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Entry, Number, OrderedEntry};
use crate::state::State;
use crate::storage::StorageError;
use crate::waiting_blocks::{self, Age};
use crate::{condemned, file_map};

/// A pseudo-directory in the queue that represents all open, unlinked files. No inode has this number.
const ORPHANS: InodeId = InodeId(0);

/// Queues the open, unlinked files. Call this when the replication factor that was set on a directory is removed. The
/// blocks of these files may be in a pool that no directory requires any more.
pub(super) fn queue_orphans(state: &mut State<'_, '_>) {
    queue(state, true, ORPHANS);
}

/// Queues a whole directory or file, so that its blocks are checked for being in the wrong pool.
pub(super) fn queue(state: &mut State<'_, '_>, is_directory: bool, inode: InodeId) {
    state.put(keys::conversion(is_directory, inode), &Number(0));
}

/// Queues an inode whose pool may have changed because one of its directory entries or ancestors has changed.
pub(super) fn queue_for_conversion(
    state: &mut State<'_, '_>,
    inode: InodeId,
    kind: NodeKind,
) -> Result<(), StorageError> {
    if folder_pools::pools(state.view())?.is_empty() {
        return Ok(());
    }
    match kind {
        NodeKind::File => queue(state, false, inode),
        NodeKind::Directory if folder_pools::own_class(state.view(), inode)?.is_none() => queue(state, true, inode),
        _ => {}
    }
    Ok(())
}

/// Queues the inode of a moved directory entry if the inode may now belong in a different pool.
pub(super) fn moved(state: &mut State<'_, '_>, entry: &Entry, from: InodeId, to: InodeId) -> Result<(), StorageError> {
    let view = state.view();
    if folder_pools::pools(view)?.is_empty() {
        return Ok(());
    }
    // While queued directories are being scanned, the inode is queued even if both directories have the same pool. The
    // scan could miss the entry, because the entry may have moved from the unscanned part to the part that is already
    // scanned.
    if folder_pools::class_of(view, from)? != folder_pools::class_of(view, to)? || folder_pools::is_scanning(view)? {
        queue_for_conversion(state, entry.inode, entry.kind)?;
    }
    Ok(())
}

/// Returns whether new extents of a file have too few replicas: fewer than the file's directory requires, and also
/// fewer than the default pool has. This happens if the client chose the pool from outdated information. Such extents
/// are unsafe. An administrator may already have been told that all blocks are in the right pool, and may then remove
/// the only disk that stores the new blocks.
pub(super) fn have_too_few_replicas(
    state: &mut State<'_, '_>,
    id: InodeId,
    extents: &[Extent],
) -> Result<bool, StorageError> {
    let in_directory_pool = |extent: &Extent| match &extent.content {
        ExtentContent::Block(reference) => reference.block.pool != PoolId::DEFAULT,
        _ => false,
    };
    if !extents.iter().any(in_directory_pool) {
        return Ok(false);
    }
    let default = state.cluster()?.map_or(0, |cluster| cluster.replicas);
    let Some(target) = Target::of(state.view(), id)? else { return Ok(false) };
    let least = target.first.copies(default).min(default);
    let is_short = |pool: PoolId| !target.accepts(pool) && pool.copies(default) < least;
    Ok(extents.iter().any(|extent| matches!(extent.content, ExtentContent::Block(used) if is_short(used.block.pool))))
}

/// Queues what must be converted among the new extents of a file. The extents must be in ascending order.
pub(super) fn written(
    state: &mut State<'_, '_>,
    id: InodeId,
    extents: &[Extent],
    age: Age,
) -> Result<(), StorageError> {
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
    waiting_blocks::add(state, (id, &target), extents, age)
}

/// Continues the scan of the queued directories by adding their next entries to the queue.
pub(crate) fn walk_directories(state: &mut State<'_, '_>) -> Result<(), StorageError> {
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
        entries.into_iter().try_for_each(|(inode, kind)| queue_for_conversion(state, inode, kind))?;
        save_progress(state, key, rest);
        if left == 0 {
            break;
        }
    }
    Ok(())
}

/// Switches the extents of queued files to blocks in the correct pool. An extent is switched only if a copy of its
/// block has already been stored in that pool.
pub(crate) fn convert_files(
    state: &mut State<'_, '_>,
    files: &[InodeId],
    stored: &ConvertedBlocks,
) -> Result<(), StorageError> {
    let (mut left, mut owners) = (tunables().conversion_step, Owners::default());
    for id in files {
        let mut from = None;
        if let Some(Misplaced { pool, extents, awaited, rest }) = folder_pools::misplaced(state.view(), *id, &mut left)?
        {
            written(state, *id, &awaited, Age::OfFile)?;
            for extent in extents {
                match in_pool(state, &mut owners, &extent, pool, stored)? {
                    Some(reference) => {
                        // Snapshots keep the protection that their data had when they were taken.
                        match tolerates_less(state, pool, &extent)? {
                            true => file_map::rewrite(state, *id, &extent, reference)?,
                            false => file_map::refer_to(state, *id, &extent, reference)?,
                        }
                        let converted = Extent { content: ExtentContent::Block(reference), ..extent };
                        defrag::queue::add(state, defrag::queue::suspects(*id, &converted, true))?;
                    }
                    None => from = from.or(Some(extent.offset)),
                }
            }
            from = from.or(rest);
        }
        save_progress(state, keys::conversion(false, *id), from);
    }
    Ok(())
}

/// Returns whether `pool` tolerates fewer failures than the pool of an extent's block.
fn tolerates_less(state: &mut State<'_, '_>, pool: PoolId, extent: &Extent) -> Result<bool, StorageError> {
    let default = state.cluster()?.map_or(0, |cluster| cluster.replicas);
    Ok(matches!(extent.content, ExtentContent::Block(old) if pool.copies(default) < old.block.pool.copies(default)))
}

/// Returns a reference to the copy of the extent's block in `pool`. Returns `None` unless that copy is usable.
fn in_pool(
    state: &mut State<'_, '_>,
    owners: &mut Owners,
    extent: &Extent,
    pool: PoolId,
    stored: &ConvertedBlocks,
) -> Result<Option<BlockReference>, StorageError> {
    let ExtentContent::Block(reference) = extent.content else { return Ok(None) };
    let block = BlockId { pool, ..reference.block };
    Ok(is_usable(state, owners, &block, stored)?.then_some(BlockReference { block, ..reference }))
}

/// Returns whether a new block is stored, and passes the checks that apply to a block in a commit.
pub(super) fn is_usable(
    state: &mut State<'_, '_>,
    owners: &mut Owners,
    block: &BlockId,
    stored: &ConvertedBlocks,
) -> Result<bool, StorageError> {
    if !stored.blocks.contains(block) || !owners.have_block(state, block, stored.table)? {
        return Ok(false);
    }
    let watermark = condemned::watermark(state.view())?;
    Ok(condemned::check_reference(state.view(), &watermark, block, stored.generation)? == Verdict::Accept)
}

fn save_progress(state: &mut State<'_, '_>, key: Vec<u8>, from: Option<u64>) {
    match from {
        Some(from) => state.put(key, &Number(from)),
        None => state.delete(key),
    }
}
