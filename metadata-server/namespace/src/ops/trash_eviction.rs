//! Lets chosen entries of the trash expire early. That breaks the order of age, so each loss leaves an entry without an
//! inode behind, which tells a restore what its tree lacks.

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::trash::{GAP, TrashKey, TrashPressure};

use super::trash_release::{release, unlist};
use super::trashing;
use crate::fault::corrupt;
use crate::keys::{self, NO_INODE};
use crate::read;
use crate::records::{TrashTotals, TrashedName};
use crate::state::State;
use crate::storage::StorageError;
use crate::trash::index;

/// Evicts an entry if that keeps the rules of the trash, and returns whether it did.
pub(super) fn evict(
    state: &mut State<'_, '_>,
    totals: &mut TrashTotals,
    key: &TrashKey,
    pressure: TrashPressure,
) -> Result<bool, StorageError> {
    let Some(entry) = index::with_inode(state.view(), key)? else { return Ok(false) };
    let is_superseded = index::is_superseded(state.view(), key)?;
    let is_directory = index::inode_of(state.view(), &entry)?.1.is_directory();
    let trace = match pressure {
        // No restore of a removal lacks such a version.
        _ if entry.is_short_lived && is_superseded => None,
        TrashPressure::Space if is_directory => return Ok(false),
        TrashPressure::Space => Some(key.clone()),
        TrashPressure::Entries => {
            let oldest = index::first(state.view(), keys::trash_versions(key.parent, &key.name))?;
            if !is_superseded && oldest.is_some_and(|(oldest, _)| oldest.id < key.id) {
                // Below feature level 9, a last version could enter the queue of the superseded ones.
                if entry.is_short_lived {
                    trashing::requeue(state, key, &entry);
                }
                return Ok(false);
            }
            if is_directory && !clear_directory(state, totals, entry.inode)? {
                return Ok(false);
            }
            move_gap(state, totals, key)?
        }
    };
    unlist(state, totals, key, &entry)?;
    // What the command cannot remove of a large file becomes garbage.
    let _ = release(state, totals, &entry)?;
    if let Some(key) = trace {
        totals.entries += 1;
        // A gap also stands for entries that were not replaced.
        let replaced = entry.replaced && pressure == TrashPressure::Space;
        trashing::store(state, &key, &TrashedName { inode: NO_INODE, is_short_lived: false, replaced, ..entry });
    }
    Ok(true)
}

fn gap_name() -> Result<Name, StorageError> {
    Name::new(GAP).map_err(|_| corrupt("the name of a gap in the trash is invalid"))
}

fn gap_of(state: &State<'_, '_>, directory: InodeId) -> Result<Option<(TrashKey, TrashedName)>, StorageError> {
    Ok(index::last_version(state.view(), directory, &gap_name()?)?.filter(|(_, entry)| entry.inode == NO_INODE))
}

/// Makes way for a gap in the place of an entry, and returns its key. A directory keeps only its latest gap.
fn move_gap(
    state: &mut State<'_, '_>,
    totals: &mut TrashTotals,
    lost: &TrashKey,
) -> Result<Option<TrashKey>, StorageError> {
    match gap_of(state, lost.parent)? {
        Some((gap, _)) if gap.id > lost.id => return Ok(None),
        Some((gap, entry)) => unlist(state, totals, &gap, &entry)?,
        None => {}
    }
    Ok(Some(TrashKey { parent: lost.parent, name: gap_name()?, id: lost.id }))
}

/// Removes the gap of a directory that has no other entry, and returns whether the directory is then empty.
fn clear_directory(state: &mut State<'_, '_>, totals: &mut TrashTotals, id: InodeId) -> Result<bool, StorageError> {
    let (start, end) = keys::trash_entries(id);
    let Some((gap, entry)) = gap_of(state, id)? else { return Ok(!read::any(state.view(), (start, end))?) };
    let place = keys::trash_entry(&gap);
    if read::any(state.view(), (keys::end_of(&place), end))? || read::any(state.view(), (start, place))? {
        return Ok(false);
    }
    unlist(state, totals, &gap, &entry).map(|()| true)
}
