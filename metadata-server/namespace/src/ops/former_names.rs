//! Records the names that locked files lose, and the locks on the files that take those names. A session whose file was
//! deleted during its absence learns from this whether anybody has used its lock. Without a record, that is unknown.

use std::collections::BTreeSet;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;

use crate::former_names::{self, Holder};
use crate::migrate::rules::Rule;
use crate::records::{FormerNames, Marker};
use crate::state::State;
use crate::storage::StorageError;
use crate::{claims, keys, locks, read};

/// The number of names that a record lists. If a file loses more, its locks count as used.
const NAMES_MAX: usize = 8;

/// Returns whether an inode can have locks that the state must follow.
fn is_followed(state: &mut State<'_, '_>, (id, kind): (InodeId, NodeKind)) -> Result<bool, StorageError> {
    Ok(kind == NodeKind::File && !state.affected.created.contains(&id) && state.follows(Rule::FormerNames)?)
}

/// Records that an inode loses a name. A session that removes the name of its own locked file gives that name up.
pub(super) fn name_removed(
    state: &mut State<'_, '_>,
    (parent, name): (InodeId, &[u8]),
    (id, kind): (InodeId, NodeKind),
) -> Result<(), StorageError> {
    if !is_followed(state, (id, kind))? {
        return Ok(());
    }
    let mut sessions = BTreeSet::from_iter(locks::held(state.view(), id)?.iter().map(|lock| lock.session));
    sessions.retain(|session| Some(*session) != state.sender);
    sessions.extend(read::claimants(state.view(), id)?);
    for session in sessions {
        let mut former = former_names::of(state.view(), (session, id))?.unwrap_or_default();
        if Some(session) != state.sender && !former.was_used {
            let Some(name) = Name::new(name.to_vec()).ok().filter(|_| former.names.len() < NAMES_MAX) else {
                note_use(state, (session, id))?;
                continue;
            };
            state.put(keys::former_owner(name.as_bytes(), session, id), &Marker);
            former.names.push((parent, name));
        }
        state.put(keys::former_names(session, id), &former);
    }
    Ok(())
}

/// Records that an inode gets a name. It may have been locked under another one.
pub(super) fn name_added(
    state: &mut State<'_, '_>,
    (parent, name): (InodeId, &[u8]),
    (id, kind): (InodeId, NodeKind),
) -> Result<(), StorageError> {
    if !is_followed(state, (id, kind))? {
        return Ok(());
    }
    for (session, file) in former_names::holders_of_name(state.view(), parent, name)? {
        if file != id && locks::in_effect(state.view(), id, None)?.iter().any(|lock| lock.session != session) {
            note_use(state, (session, file))?;
        }
    }
    Ok(())
}

/// Records that a session has been granted a lock on a file.
pub(super) fn locked(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    former_names::predecessors(state.view(), session, id)?.into_iter().try_for_each(|holder| note_use(state, holder))
}

/// Gives a new claim on a file without a name its record. No other session has removed a name from under its locks.
pub(super) fn claimed_unnamed(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    if state.follows(Rule::FormerNames)? && former_names::of(state.view(), (session, id))?.is_none() {
        state.put(keys::former_names(session, id), &FormerNames::default());
    }
    Ok(())
}

fn note_use(state: &mut State<'_, '_>, (session, id): Holder) -> Result<(), StorageError> {
    let Some(former) = former_names::of(state.view(), (session, id))? else { return Ok(()) };
    former.names.iter().for_each(|(_, name)| state.delete(keys::former_owner(name.as_bytes(), session, id)));
    state.put(keys::former_names(session, id), &FormerNames { was_used: true, ..former });
    Ok(())
}

fn has_locks(state: &State<'_, '_>, (session, id): Holder) -> Result<bool, StorageError> {
    Ok(state.view().get(&keys::session_lock(session, id))?.is_some())
}

/// Removes the record of a file once the session has neither a lock nor a claim on it.
pub(super) fn released(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    if former_names::of(state.view(), (session, id))?.is_none()
        || has_locks(state, (session, id))?
        || claims::is_held(state.view(), session, id)?
    {
        return Ok(());
    }
    remove(state, (session, id))
}

/// Works like [`released`] for a claim that is about to end. If the file is removed and its locks were used, their user
/// is stopped. The record then stays until the session ends, because nothing else knows the path.
pub(super) fn claim_ends(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    if former_names::of(state.view(), (session, id))?.is_none() || has_locks(state, (session, id))? {
        return Ok(());
    }
    let is_lost = match claims::claimed(state.view(), session, id)? {
        Some((claim, inode)) => inode.links == 0 && claim.was_locked,
        None => !former_names::are_locks_unused(state.view(), session, id)?,
    };
    if is_lost { note_use(state, (session, id)) } else { remove(state, (session, id)) }
}

/// Removes the records of a session that ends.
pub(super) fn remove_all(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    former_names::files_of(state.view(), session)?.into_iter().try_for_each(|id| remove(state, (session, id)))
}

fn remove(state: &mut State<'_, '_>, (session, id): Holder) -> Result<(), StorageError> {
    for (_, name) in former_names::of(state.view(), (session, id))?.unwrap_or_default().names {
        state.delete(keys::former_owner(name.as_bytes(), session, id));
    }
    state.delete(keys::former_names(session, id));
    Ok(())
}
