//! Removes an entry from the trash, and its inode once that has no other entry.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::trash::TrashKey;

use crate::fault::corrupt;
use crate::keys::{self, KeyFields};
use crate::records::{Number, TrashTotals, TrashedInode, TrashedName};
use crate::state::State;
use crate::storage::StorageError;
use crate::trash::index;
use crate::{read, removal};

fn too_small() -> StorageError {
    corrupt("the trash is larger than its recorded size")
}

/// Removes the records of an entry, without regard to its inode.
pub(super) fn unlist(
    state: &mut State<'_, '_>,
    totals: &mut TrashTotals,
    key: &TrashKey,
    entry: &TrashedName,
) -> Result<(), StorageError> {
    state.delete(keys::trash_entry(key));
    state.delete(index::order_key(key, entry));
    totals.entries = totals.entries.checked_sub(1).ok_or_else(too_small)?;
    Ok(())
}

/// Takes an entry from its inode, and destroys a deleted inode with its last one. Breaks if that leaves garbage.
pub(super) fn release(
    state: &mut State<'_, '_>,
    totals: &mut TrashTotals,
    entry: &TrashedName,
) -> Result<ControlFlow<()>, StorageError> {
    let id = entry.inode;
    if id == keys::NO_INODE {
        return Ok(ControlFlow::Continue(()));
    }
    let (trashed, _) = index::inode_of(state.view(), entry)?;
    if trashed.entries > 1 {
        state.put(keys::trash_inode(id), &TrashedInode { entries: trashed.entries - 1, ..trashed });
        return Ok(ControlFlow::Continue(()));
    }
    state.delete(keys::trash_inode(id));
    if let Some(inode) = trashed.saved {
        totals.bytes = totals.bytes.checked_sub(inode.allocated.into()).ok_or_else(too_small)?;
        removal::remove_contents(state, id, inode)?;
        if read::raw(state.view(), &keys::garbage(id))?.is_some() {
            return Ok(ControlFlow::Break(()));
        }
        forget_departures(state, id)?;
    }
    Ok(ControlFlow::Continue(()))
}

/// Removes the departures of an inode that has no records left. Otherwise an old snapshot would retain two records for
/// every file that was created and removed since.
fn forget_departures(state: &mut State<'_, '_>, id: InodeId) -> Result<(), StorageError> {
    if state.coverage(id)?.is_empty() {
        return Ok(());
    }
    for key in read::keys_of(state.view(), keys::former_directories(id))? {
        let mut fields = KeyFields::of(&key);
        fields.u64()?;
        if let Some(Number(end)) = read::plain(state.view(), &key)? {
            state.delete(keys::history_by_end(InodeId(fields.u64()?), end, &key));
        }
        state.delete(key);
    }
    Ok(())
}
