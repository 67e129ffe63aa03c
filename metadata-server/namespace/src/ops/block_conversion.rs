//! Points the references of waiting blocks at their copies in the last pool of their class. Like the conversion of a
//! file, this changes no contents and needs no lease.

use cairn_proto::block::BlockId;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{CommitSequence, InodeId, PoolId};
use cairn_proto::tunables::tunables;

use super::conversion::is_usable;
use super::repair::Owners;
use crate::command::{ConvertedBlocks, WaitingBlock};
use crate::fault::corrupt;
use crate::records::{self, Marker, OldVersion, StoredExtent};
use crate::state::State;
use crate::storage::StorageError;
use crate::waiting_blocks::{self, Conversion, Reference};
use crate::{defrag, file_map, kept_blocks, keys, read};

/// Performs the conversions whose new blocks are stored, and removes the entries for which nothing remains to be done.
pub(crate) fn convert_blocks(
    state: &mut State<'_, '_>,
    entries: &[WaitingBlock],
    stored: &ConvertedBlocks,
) -> Result<(), StorageError> {
    let (mut left, mut owners) = (tunables().conversion_step, Owners::default());
    let now_s = waiting_blocks::seconds(state.time);
    for entry in entries {
        if left == 0 {
            break;
        }
        if let Some(mut conversion) = waiting_blocks::conversion(state.view(), entry, left)? {
            if conversion.is_postponed(entry, now_s) {
                postpone(state, entry, &conversion, conversion.due_s);
                continue;
            }
            if !is_usable(state, &mut owners, &conversion.to, stored)? {
                let Some(interim) = conversion.interim else { continue };
                if !is_usable(state, &mut owners, &interim, stored)? {
                    continue;
                }
                conversion.queue_as(state, &WaitingBlock { due_s: now_s, block: interim, ..*entry });
                conversion.to = interim;
            }
            left -= conversion.references.len();
            for Reference { offset, history } in &conversion.references {
                match history {
                    Some(version) => repoint_old_version(state, entry, *offset, *version, conversion.to)?,
                    None => repoint_extent(state, entry, *offset, &conversion)?,
                }
            }
        }
        if left > 0 {
            state.delete(waiting_blocks::key(entry));
        }
    }
    Ok(())
}

/// Leaves blocks in their present pool, unless they have less redundancy than their class promises.
pub(crate) fn keep_replicas(state: &mut State<'_, '_>, kept: &[(WaitingBlock, PoolId)]) -> Result<(), StorageError> {
    for (entry, declined) in kept {
        if let Some(conversion) = waiting_blocks::conversion(state.view(), entry, 1)?
            && conversion.to.pool == *declined
            && conversion.interim.is_none()
        {
            postpone(state, entry, &conversion, waiting_blocks::NEVER);
        }
    }
    Ok(())
}

fn postpone(state: &mut State<'_, '_>, entry: &WaitingBlock, conversion: &Conversion, due_s: u64) {
    state.delete(waiting_blocks::key(entry));
    conversion.queue_as(state, &WaitingBlock { due_s, ..*entry });
}

/// Returns an extent's reference with `to` in the place of the entry's block.
fn moved(entry: &WaitingBlock, content: Option<&ExtentContent>, to: BlockId) -> Result<BlockReference, StorageError> {
    match content {
        Some(ExtentContent::Block(old)) if old.block == entry.block => Ok(BlockReference { block: to, ..*old }),
        _ => Err(corrupt(format!("the back-reference from {} to inode {} has no extent", entry.block, entry.inode))),
    }
}

fn repoint_extent(
    state: &mut State<'_, '_>,
    entry: &WaitingBlock,
    offset: u64,
    conversion: &Conversion,
) -> Result<(), StorageError> {
    let stored = read::latest::<StoredExtent>(state.view(), &keys::extent(entry.inode, offset))?;
    let extent = stored.map(|(_, stored)| stored.at(offset));
    let reference = moved(entry, extent.as_ref().map(|extent| &extent.content), conversion.to)?;
    let Some(extent) = extent else { return Ok(()) };
    match conversion.includes_snapshots {
        true => file_map::refer_to(state, entry.inode, &extent, reference)?,
        false => file_map::rewrite(state, entry.inode, &extent, reference)?,
    }
    let converted = Extent { content: ExtentContent::Block(reference), ..extent };
    defrag::queue::add(state, defrag::queue::suspects(entry.inode, &converted, true))
}

fn repoint_old_version(
    state: &mut State<'_, '_>,
    entry: &WaitingBlock,
    offset: u64,
    (directory, written): (InodeId, CommitSequence),
    to: BlockId,
) -> Result<(), StorageError> {
    let key = keys::history(directory, &keys::extent(entry.inode, offset), written.0);
    let lacking =
        || corrupt(format!("the back-reference from {} to inode {} has no old version", entry.block, entry.inode));
    let OldVersion { end, value } = read::plain(state.view(), &key)?.ok_or_else(lacking)?;
    let (_, old) = records::decode_versioned::<StoredExtent>(&value)?;
    let content = ExtentContent::Block(moved(entry, Some(&old.content), to)?);
    let value = records::encode_versioned(written, &StoredExtent { content, ..old }).into();
    state.put(key, &OldVersion { end, value });
    state.use_sequence();
    let backref = |block| keys::history_backref(block, (entry.inode, offset), directory, written);
    state.put(backref(&to), &Marker);
    kept_blocks::drop_reference(state, &entry.block, backref(&entry.block), written)
}
