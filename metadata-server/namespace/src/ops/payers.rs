//! Chooses the directory that a file is charged to when its names change. From feature level 7 on, every quota above
//! any of the names must also apply to that directory. The file then cannot grow through another name, and the removal
//! of a name never moves the charge into a quota.

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use crate::ancestry;
use crate::read;
use crate::records::Inode;
use crate::state::State;
use crate::storage::{ReadView, StorageError};
use crate::usage::charges::{Move, UNCHARGED};
use crate::usage::rows;
use crate::usage::walks::{Above, Walks};

/// Accounts for a file that is about to get a name in `parent`. The caller then counts the link and stores the inode.
pub(super) fn name_added(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    parent: InodeId,
) -> Result<(), StorageError> {
    let Some(payer) = inode.charged_to.filter(|payer| *payer != parent) else { return Ok(()) };
    if inode.links == 0 {
        return charge(state, id, inode, parent);
    }
    if !rows::has_strict_quotas(state.view())? {
        return Ok(());
    }
    let (view, mut walks) = (state.view(), Walks::default());
    let (old, new) = (walks.above(view, payer)?, walks.above(view, parent)?);
    if old.is_like(&new) {
        return Ok(());
    }
    if inode.links as usize >= tunables().quota_links {
        state.charges.note_stray_link();
        return Ok(());
    }
    // A link from before the quota was set may lie in the new name's quotas already.
    if old.includes(&new) || places(view, &mut walks, id)?.iter().any(|(_, above)| above.is_like(&new)) {
        return Ok(());
    }
    if !new.includes(&old) {
        state.charges.note_stray_link();
    }
    charge(state, id, inode, parent)
}

/// Accounts for a file whose name has moved to another directory. The caller then stores the inode.
pub(super) fn name_moved(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    (from, to): (InodeId, InodeId),
) -> Result<(), StorageError> {
    let Some(payer) = inode.charged_to else { return Ok(()) };
    let (mut chosen, mut is_stray) = (if payer == from { to } else { payer }, false);
    let (view, mut walks) = (state.view(), Walks::default());
    if inode.links > 1 && rows::has_strict_quotas(view)? && !walks.above(view, from)?.is_like(&walks.above(view, to)?) {
        let places = places(view, &mut walks, id)?;
        let (innermost, above) = innermost((chosen, walks.above(view, chosen)?), &places);
        is_stray = inode.links as usize > tunables().quota_links || places.iter().any(|(_, of)| !above.includes(of));
        chosen = innermost;
    }
    if is_stray {
        state.charges.note_stray_link();
    }
    charge(state, id, inode, chosen)
}

/// Accounts for a file that has lost a name in `parent` and still exists. The caller then stores the inode. A file
/// without names stays charged to its last directory.
pub(super) fn name_removed(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    parent: InodeId,
) -> Result<(), StorageError> {
    if inode.links == 0 || inode.charged_to != Some(parent) {
        return Ok(());
    }
    let (charges, view) = state.charges_and_view();
    let Some((first, _)) = ancestry::entries_of(view, id, 1)?.pop() else { return Ok(()) };
    let amount = rows::amount(charges.recount(view)?, id, inode);
    if !rows::has_strict_quotas(view)? {
        inode.charged_to = Some(first);
        charges.exempt(first, amount);
    } else if first != parent {
        let mut walks = Walks::default();
        let (old, mut chosen) = (walks.above(view, parent)?, (first, walks.above(view, first)?));
        if !chosen.1.is_like(&old) {
            chosen = innermost(chosen, &places(view, &mut walks, id)?);
        }
        inode.charged_to = Some(chosen.0);
        // Only a link from before a quota was set can take the charge into that quota.
        if !old.includes(&chosen.1) {
            charges.exempt(chosen.0, amount);
            charges.exempt(parent, -amount);
        }
    }
    Ok(())
}

/// Moves the charge of a file to a directory.
fn charge(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, to: InodeId) -> Result<(), StorageError> {
    if let Some(from) = inode.charged_to.replace(to).filter(|from| *from != to && *from != UNCHARGED)
        && !state.is_in_batch
        && (read::exclusive_holder(state.view(), id)?.is_some() || !read::claimants(state.view(), id)?.is_empty())
    {
        state.charges.note_move(Move { from, to, is_directory: false, splits_links: false });
    }
    Ok(())
}

/// Returns the directories of a file's first names, each with its quotas. Only a file with few names may get a name
/// under other quotas than its payer's. The result therefore has all names, or one that is under the payer's quotas.
fn places(view: &dyn ReadView, walks: &mut Walks, id: InodeId) -> Result<Vec<(InodeId, Above)>, StorageError> {
    let names = ancestry::entries_of(view, id, tunables().quota_links)?;
    names.into_iter().map(|(directory, _)| Ok((directory, walks.above(view, directory)?))).collect()
}

/// Returns the place to which the most quotas apply. Among equal ones, that is `preferred`.
fn innermost(preferred: (InodeId, Above), places: &[(InodeId, Above)]) -> (InodeId, Above) {
    let rank = |above: &Above| (above.is_too_deep(), above.quotas.len());
    places.iter().fold(preferred, |best, place| if rank(&place.1) > rank(&best.1) { place.clone() } else { best })
}
