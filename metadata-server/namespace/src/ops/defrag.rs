//! Makes extents reference the blocks that defragmentation has stored. A file's bytes, holes and inode stay the same, so
//! these operations need no lease.

use std::collections::BTreeMap;

use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::InodeId;

use super::conversion;
use super::repair::Owners;
use crate::block_gc::Verdict;
use crate::command::{DefragItem, Defragmented, Rewrite};
use crate::defrag::queue;
use crate::defrag::recipe::{Move, Recipe};
use crate::fault::{Fault, corrupt};
use crate::keys::{self, Counter};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Marker, Number};
use crate::state::State;
use crate::storage::StorageError;
use crate::waiting_blocks::Age;
use crate::{cluster, condemned, file_map};

pub(crate) fn set_enabled(state: &mut State<'_, '_>, enabled: bool) {
    match enabled {
        true => state.delete(keys::defrag_disabled()),
        false => state.put(keys::defrag_disabled(), &Marker),
    }
}

/// Removes the finished items from the queue, and performs each rewrite that is still valid.
pub(crate) fn defragment(state: &mut State<'_, '_>, step: &Defragmented) -> Result<(), StorageError> {
    for (item, mark) in &step.finished {
        // The mark is the time at which the item was last queued. If the mark has changed, a command has queued the
        // item again since the leader examined it, so the item stays in the queue.
        if read::plain::<Number>(state.view(), &queue::key(item))?.is_some_and(|stored| stored.0 == *mark) {
            state.delete(queue::key(item));
        }
    }
    let has_unchecked_client = !state.follows(Rule::UncheckedClients)?
        && read::counter(state.view(), Counter::LastSession, 0)? != step.newest_session.0;
    if !queue::is_enabled(state.view())? || has_unchecked_client {
        return Ok(());
    }
    let (mut owners, watermark) = (Owners::default(), condemned::watermark(state.view())?);
    for Rewrite { item, digest, block } in &step.rewrites {
        let Some(recipe) = Recipe::of(state.view(), item)? else { continue };
        if recipe.digest()? != *digest
            || recipe.pool != block.pool
            || !owners.have_block(state, block, step.table)?
            || condemned::check_reference(state.view(), &watermark, block, step.generation)? != Verdict::Accept
        {
            continue;
        }
        let whole = BlockReference { block: *block, block_offset: 0, block_length: recipe.length() as u32 };
        match item {
            DefragItem::Range { file, .. } => {
                let coverage = state.coverage(*file)?;
                if recipe.shared_with(state.view(), &coverage)?.is_none() {
                    merge(state, *file, &recipe.moves, whole)?;
                } else {
                    continue;
                }
            }
            DefragItem::Block(_) | DefragItem::SmallBlocks { .. } => {
                for Move { file, extent, to } in &recipe.moves {
                    file_map::refer_to(state, *file, extent, BlockReference { block_offset: *to, ..whole })?;
                }
            }
        }
        if cluster::has_class_pools(state.view())? {
            queue_for_class(state, &recipe.moves, whole)?;
        }
    }
    Ok(())
}

/// Queues the new block for conversion, for each file whose class wants it in another pool.
fn queue_for_class(state: &mut State<'_, '_>, moves: &[Move], whole: BlockReference) -> Result<(), StorageError> {
    let mut files = BTreeMap::<InodeId, Vec<Extent>>::new();
    for Move { file, extent, .. } in moves {
        files.entry(*file).or_default().push(Extent { content: ExtentContent::Block(whole), ..*extent });
    }
    files.into_iter().try_for_each(|(file, mut extents)| {
        extents.sort_by_key(|extent| extent.offset);
        conversion::written(state, file, &extents, Age::OfFile)
    })
}

/// Replaces each run of adjacent extents with one extent.
fn merge(state: &mut State<'_, '_>, file: InodeId, moves: &[Move], whole: BlockReference) -> Result<(), StorageError> {
    // The inode is not stored again, because the number of allocated bytes ends up unchanged.
    let mut inode = read::named_inode(state.view(), file)?;
    for run in moves.chunk_by(|one, next| one.extent.end() == next.extent.offset) {
        let merged = Extent {
            offset: run[0].extent.offset,
            length: run.iter().map(|moved| moved.extent.length).sum(),
            content: ExtentContent::Block(BlockReference { block_offset: run[0].to, ..whole }),
        };
        Fault::split(file_map::replace(state, file, &mut inode, &merged))?
            .map_err(|error| corrupt(format!("cannot merge extents of inode {file}: {error}")))?;
    }
    Ok(())
}
