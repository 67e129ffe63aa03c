//! Creates, updates and ends claims, and decides which buffered changes of a session with claims are conflicts. While a
//! session has a claim, other sessions use the inode as if the session had buffered nothing.

use cairn_proto::ids::{CommitSequence, InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, OpenMode};

use crate::claims::{self, claimed};
use crate::fault::Fault;
use crate::records::{Claim, Claimants, Inode, Lapse, Marker, Open};
use crate::state::State;
use crate::storage::StorageError;
use crate::{keys, plan, read};

/// Gives a session a claim on the current state of an inode, unless it has one already.
pub(super) fn add(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    let Some(inode) = read::inode(state.view(), id)? else { return Ok(()) };
    if claims::is_held(state.view(), session, id)? {
        return Ok(());
    }
    if !claims::has_any(state.view(), session)? {
        state.put(keys::lapse(session), &Lapse { since: CommitSequence(state.sequence.0 - 1), has_conflict: false });
    }
    let mut sessions = read::claimants(state.view(), id)?;
    sessions.push(session);
    state.put(keys::claimants(id), &Claimants(sessions));
    state.put(keys::claim(session, id), &Claim::on(&inode));
    Ok(())
}

fn remove(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    if !claims::is_held(state.view(), session, id)? {
        return Ok(());
    }
    state.delete(keys::claim(session, id));
    let mut sessions = read::claimants(state.view(), id)?;
    sessions.retain(|other| *other != session);
    match sessions.is_empty() {
        true => state.delete(keys::claimants(id)),
        false => state.put(keys::claimants(id), &Claimants(sessions)),
    }
    Ok(())
}

/// Removes all claims of a session, and ends its lapse.
pub(super) fn remove_all(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    if !claims::has_any(state.view(), session)? {
        return Ok(());
    }
    for id in claims::of_session(state.view(), session)? {
        remove(state, session, id)?;
    }
    for key in read::keys_of(state.view(), keys::own_commands(session))? {
        state.delete(key);
    }
    state.delete(keys::lapse(session));
    Ok(())
}

/// Decides whether `session` may take the exclusive lease on an inode, and if so, records that in all claims on it.
///
/// The claim of a live session prevents the lease while it is intact, because the changes of that session could
/// otherwise be stored only after a recall. A claim on a file also does so while it stands for locks, because the new
/// holder would grant locks locally. The claims of an expired session prevent nothing, because its client may never
/// return.
pub(super) fn admit_lease(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<bool, StorageError> {
    let sessions = read::claimants(state.view(), id)?;
    for claimant in &sessions {
        let is_live = state.view().get(&keys::session(*claimant))?.is_some();
        let claim = claimed(state.view(), *claimant, id)?;
        let covers_locks = claim.is_some_and(|(claim, inode)| claim.covers_locks() && !inode.is_directory());
        if *claimant == session || (is_live && (covers_locks || !claims::is_broken(state.view(), *claimant, id)?)) {
            return Ok(false);
        }
    }
    update(state, sessions, id, |claim| claim.was_leased = true).map(|()| true)
}

/// Records in the claims of all other sessions that `session` has locked a file.
pub(super) fn note_lock(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    update_others(state, session, id, |claim| claim.was_locked = true)
}

/// Records in the claims of all other sessions on a directory that a mutation of `session` has removed a name. The
/// directory would otherwise look as if nobody had used that name.
pub(super) fn note_removal(
    state: &mut State<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
) -> Result<(), StorageError> {
    let (Mutation::Unlink { parent, name }
    | Mutation::RemoveDirectory { parent, name }
    | Mutation::RemoveIf { parent, name, .. }
    | Mutation::Rename { parent, name, .. }) = mutation
    else {
        return Ok(());
    };
    update_others(state, session, *parent, |claim| claim.note_removal(name))
}

fn update_others(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    change: impl Fn(&mut Claim),
) -> Result<(), StorageError> {
    let mut others = read::claimants(state.view(), id)?;
    others.retain(|claimant| *claimant != session);
    update(state, others, id, change)
}

fn update(
    state: &mut State<'_, '_>,
    sessions: Vec<SessionId>,
    id: InodeId,
    change: impl Fn(&mut Claim),
) -> Result<(), StorageError> {
    for session in sessions {
        let Some((before, _)) = claimed(state.view(), session, id)? else { continue };
        let mut claim = before.clone();
        change(&mut claim);
        if claim != before {
            state.put(keys::claim(session, id), &claim);
        }
    }
    Ok(())
}

/// Performs a mutation of a session that has claims, unless the mutation is a conflict. The claims follow the session's
/// own changes, and end with the releases that would have ended the leases.
pub(super) fn perform_under_claims(
    state: &mut State<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
    perform: impl FnOnce(&mut State<'_, '_>) -> Result<MutationResult, Fault>,
) -> Result<MutationResult, Fault> {
    if claims::refuses(state.view(), session, mutation)? {
        return Err(FsError::Conflict.into());
    }
    let before = target(mutation).map(|id| Ok::<_, StorageError>((id, claimed(state.view(), session, id)?)));
    let before = before.transpose()?;
    let removed_before = state.affected.last_names.clone();
    let result = perform(state)?;
    for id in &state.affected.last_names - &removed_before {
        update(state, vec![session], id, |claim| claim.is_named = false)?;
    }
    if let Some((id, Some((mut claim, old)))) = before
        && let Some(new) = read::inode(state.view(), id)?
    {
        if claim.data_version == old.data_version {
            claim.data_version = new.data_version;
        }
        if claim.has_permissions_of(&old) {
            claim.permissions = Claim::on(&new).permissions;
        }
        state.put(keys::claim(session, id), &claim);
    }
    match mutation {
        Mutation::GiveUpExclusive { inodes } => inodes.iter().try_for_each(|id| remove(state, session, *id))?,
        Mutation::Release { opens } => {
            for (id, _) in opens.iter().filter(|(_, mode)| *mode == OpenMode::Write) {
                if read::plain::<Open>(state.view(), &keys::open(*id, session))?.is_none_or(|open| open.writers == 0) {
                    remove(state, session, *id)?;
                }
            }
        }
        _ => {}
    }
    Ok(result)
}

/// Returns the inode whose data or permissions a mutation may change.
fn target(mutation: &Mutation) -> Option<InodeId> {
    match mutation {
        Mutation::Commit { inode, .. }
        | Mutation::CommitStored { inode, .. }
        | Mutation::SetAttributes { inode, .. }
        | Mutation::SetAcl { inode, .. }
        | Mutation::Allocate { inode, .. }
        | Mutation::CopyRange { inode, .. }
        | Mutation::CopyFromSnapshot { inode, .. } => Some(*inode),
        _ => None,
    }
}

/// Completes a command of a session that had claims when the command began. The lapse ends with the last claim. After a
/// conflict, only `GiveUpExclusive` ends it, because the client sends that mutation only after its whole operation log.
pub(super) fn finish_command(
    state: &mut State<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
) -> Result<(), StorageError> {
    let may_end = matches!(mutation, Mutation::GiveUpExclusive { .. }) || !claims::has_conflict(state.view(), session)?;
    if may_end && !read::any(state.view(), keys::claims(session))? {
        return remove_all(state, session);
    }
    if !state.affected.changed.is_empty() {
        let sequence = state.use_sequence();
        state.put(keys::own_command(session, sequence), &Marker);
    }
    Ok(())
}

/// Returns whether a namespace operation from a session's log would affect anything that another session has changed
/// during the lapse, or may be changing now. Other entries of the same directory do not count.
pub(super) fn conflicts(
    state: &State<'_, '_>,
    session: SessionId,
    lapse: Lapse,
    mutation: &Mutation,
) -> Result<bool, StorageError> {
    let view = state.view();
    let is_held_by_another =
        |id| Ok::<_, StorageError>(read::exclusive_holder(view, id)?.is_some_and(|by| by != session));
    let is_foreign = |id: InodeId| -> Result<bool, StorageError> {
        if let Some(holder) = read::exclusive_holder(view, id)? {
            return Ok(holder != session);
        }
        let Some((written, _)) = read::latest::<Inode>(view, &keys::inode(id))? else { return Ok(true) };
        let is_own = written == state.sequence || view.get(&keys::own_command(session, written))?.is_some();
        Ok((written > lapse.since && !is_own) || claims::is_broken(view, session, id)?)
    };
    let entry = |parent: &InodeId, name: &Name| read::entry(view, *parent, name.as_bytes());
    let names_foreign = |parent, name| entry(parent, name)?.map_or(Ok(false), |entry| is_foreign(entry.inode));
    let was_removed = |parent: &InodeId, name: &Name| {
        let claim = claimed(view, session, *parent)?;
        Ok::<_, StorageError>(claim.is_some_and(|(claim, _)| claim.may_have_lost(name)))
    };
    for directory in plan::directories(mutation).into_iter().flatten() {
        if is_held_by_another(directory)? {
            return Ok(true);
        }
    }
    match mutation {
        Mutation::Create { parent, name, .. } => Ok(entry(parent, name)?.is_some() || was_removed(parent, name)?),
        Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => names_foreign(parent, name),
        Mutation::Rename { parent, name, new_parent, new_name, .. } => Ok(names_foreign(parent, name)?
            || names_foreign(new_parent, new_name)?
            || was_removed(new_parent, new_name)?),
        Mutation::SetAttributes { inode, .. } => match claimed(view, session, *inode)? {
            Some((claim, now)) => Ok(!claim.has_permissions_of(&now) || claims::is_broken(view, session, *inode)?),
            None => is_foreign(*inode),
        },
        Mutation::Link { inode, parent, name } => Ok(is_foreign(*inode)? || was_removed(parent, name)?),
        _ => Ok(false),
    }
}
