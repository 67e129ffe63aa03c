//! Condemns (marks for deletion) blocks that no file references. The rules are in [`crate::block_gc`].

use cairn_proto::block::BlockId;
use cairn_proto::ids::Generation;

use super::repair;
use crate::command::{DefragItem, Outcome};
use crate::condemned::watermark;
use crate::defrag::queue;
use crate::keys::{self, Counter, KeyFields};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Marker, Number};
use crate::state::State;
use crate::storage::StorageError;

/// Marks the given blocks for deletion, except for blocks that a file references. All marked blocks get the same
/// generation.
pub(crate) fn condemn(state: &mut State<'_, '_>, blocks: &[BlockId]) -> Result<Outcome, StorageError> {
    let (mut batch, mut count) = (None, 0);
    let mut watermark = watermark(state.view())?;
    let has_shards = state.follows(Rule::StorageClasses)?;
    for block in blocks {
        let block = &if has_shards { block.whole() } else { *block };
        state.delete(keys::unreferenced(block));
        let is_referenced = read::any(state.view(), keys::backrefs_of(block))?;
        if is_referenced {
            queue::add(state, [DefragItem::Block(*block)])?;
        }
        let condemned = match batch {
            Some(generation) if !is_referenced => Some(generation),
            _ => watermark.condemn(is_referenced),
        };
        let Some(generation) = condemned else { continue };
        batch = Some(generation);
        state.put(keys::condemned(block), &Number(generation.0));
        state.put(keys::condemned_in(generation, block), &Marker);
        block.parts().try_for_each(|name| repair::forget_block(state, &name))?;
        count += 1;
    }
    if batch.is_some() {
        state.put(keys::counter(Counter::Generation), &Number(watermark.generation.0));
    }
    Ok(Outcome::Condemned { generation: batch, blocks: count })
}

/// Removes the deletion records of the blocks that were marked for deletion in one generation. Also raises the
/// generation floor. The floor takes the place of the removed records: any replica from a generation below the floor
/// may have been deleted.
pub(crate) fn close(state: &mut State<'_, '_>, generation: Generation) -> Result<(), StorageError> {
    let mut watermark = watermark(state.view())?;
    if generation > watermark.generation {
        return Ok(());
    }
    for key in read::keys_of(state.view(), keys::condemned_batch(generation))? {
        let mut fields = KeyFields::of(&key);
        fields.u64()?;
        let block = fields.block()?;
        fields.end()?;
        // The block may have been marked for deletion again in a later generation. In that case, its record must be
        // kept.
        if read::plain(state.view(), &keys::condemned(&block))? == Some(Number(generation.0)) {
            state.delete(keys::condemned(&block));
        }
        state.delete(key);
    }
    let before = watermark.floor;
    watermark.close(generation);
    if watermark.floor > before {
        state.put(keys::counter(Counter::GenerationFloor), &Number(watermark.floor.0));
    }
    Ok(())
}
