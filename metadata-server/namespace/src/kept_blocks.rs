//! Retains blocks for metadata backups. When a file stops referencing a block that a backup may need, a reference on
//! behalf of the backups takes the place of the file's reference. Garbage collection, repair and partition moves
//! therefore treat the block like a block that a file references.

use cairn_proto::block::BlockId;
use cairn_proto::ids::CommitSequence;

use super::backups::{is_needed, records};
use super::keys::{self, Counter};
use super::migrate::rules::Rule;
use super::read;
use super::records::{KeptBlock, Marker};
use super::state::State;
use crate::storage::StorageError;

/// Removes the back-reference of a live or old extent. `written_at` is the command that wrote the extent.
pub(crate) fn drop_reference(
    state: &mut State<'_, '_>,
    block: &BlockId,
    backref: Vec<u8>,
    written_at: CommitSequence,
) -> Result<(), StorageError> {
    if written_at <= state.newest_backup()? {
        keep(state, block, written_at)?;
    }
    state.delete(backref);
    // The block is only recorded as a candidate for deletion, because other files may still reference it. The command
    // that later marks the block for deletion checks for such references.
    if state.follows(Rule::BlockGc)? {
        state.put(keys::unreferenced(block), &Marker);
    }
    Ok(())
}

/// Retains a block for backups.
fn keep(state: &mut State<'_, '_>, block: &BlockId, written_at: CommitSequence) -> Result<(), StorageError> {
    let key = keys::kept_block(block);
    let from = match read::plain::<KeptBlock>(state.view(), &key)? {
        Some(kept) => kept.from.min(written_at),
        None => {
            state.next(Counter::KeptBlocks, 0)?;
            state.put(keys::backups_reference(block), &Marker);
            written_at
        }
    };
    let to = state.sequence;
    state.put(key, &KeptBlock { from, to });
    Ok(())
}

/// Stops retaining these blocks, except for the blocks that a backup still needs.
pub(crate) fn release(state: &mut State<'_, '_>, blocks: &[BlockId]) -> Result<(), StorageError> {
    let backups = records(state.view())?;
    for block in blocks {
        let key = keys::kept_block(block);
        let kept = read::plain::<KeptBlock>(state.view(), &key)?;
        if kept.is_some_and(|kept| !is_needed(&backups, &kept)) {
            state.delete(key);
            state.delete(keys::backups_reference(block));
            state.count_down(Counter::KeptBlocks)?;
            state.put(keys::unreferenced(block), &Marker);
        }
    }
    Ok(())
}
