//! Creates, updates and ends claims, and decides which buffered changes of a session with claims are conflicts. While a
//! session has a claim, other sessions use the inode as if the session had buffered nothing.

use cairn_proto::ids::{CommitSequence, InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, OpenMode};

use crate::claims::{self, claimed};
use crate::fault::Fault;
use crate::migrate::rules::Rule;
use crate::records::{Claim, Claimants, Inode, Lapse, Marker, Open};
use crate::state::State;
use crate::storage::StorageError;
use crate::{keys, locks, read};

/// The number of a session's locks on a file up to which its claim lists them. More locks count as any lock.
const LISTED_LOCKS_MAX: usize = 64;

/// Gives a session a claim on the current state of an inode, unless it has one already. Must be called while the session
/// still has its exclusive lease, if it has one.
pub(super) fn add(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    let Some(inode) = read::inode(state.view(), id)? else { return Ok(()) };
    if claims::is_held(state.view(), session, id)? {
        return Ok(());
    }
    if !claims::has_any(state.view(), session)? {
        let since = CommitSequence(state.sequence.0 - 1);
        state.put(keys::lapse(session), &Lapse { since, has_conflict: false, has_lost_lock: false });
    }
    let mut claim = Claim::on(&inode);
    if inode.is_file() && inode.links == 0 {
        super::former_names::claimed_unnamed(state, session, id)?;
    }
    if state.follows(Rule::DetailedClaims)? && inode.is_file() {
        // A client grants locks locally only under the exclusive lease, and only if no other session may have one.
        let view = state.view();
        let may_hide_locks = read::exclusive_holder(view, id)? == Some(session)
            && locks::held(view, id)?.iter().all(|lock| lock.session == session)
            && read::claims_of_others(view, Some(session), id)?.iter().all(|(_, other)| !other.may_have_locks());
        claim.details.locks = (!may_hide_locks).then(Vec::new);
    }
    // Without the lease, the end of the file may be that of another session's data.
    if state.follows(Rule::MovedAppends)?
        && inode.is_file()
        && read::exclusive_holder(state.view(), id)? == Some(session)
    {
        claim.details.own_end = Some(inode.size);
    }
    let mut sessions = read::claimants(state.view(), id)?;
    sessions.push(session);
    state.put(keys::claimants(id), &Claimants(sessions));
    state.put(keys::claim(session, id), &claim);
    Ok(())
}

/// Gives a session a claim in place of its locks on a file, which are about to be removed.
pub(super) fn add_locks(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    add(state, session, id)?;
    let held = locks::held_by(state.view(), id, session)?;
    update(state, vec![session], id, |claim| {
        let mut locks = claim.details.locks.take();
        if let Some(locks) = &mut locks {
            locks.extend(held.iter().map(|lock| (lock.owner.kind, lock.range, lock.write)));
            locks.sort_unstable();
            locks.dedup();
        }
        claim.details.locks = locks.filter(|locks| locks.len() <= LISTED_LOCKS_MAX);
    })
}

fn remove(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    if !claims::is_held(state.view(), session, id)? {
        return Ok(());
    }
    super::former_names::claim_ends(state, session, id)?;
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

/// Why a session asks for an exclusive lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The session can make the same changes without the lease, only more slowly.
    Speed,
    /// The session would have to store a truncation without the data that follows.
    Rewrite,
}

/// Decides whether `session` may take the exclusive lease on an inode.
///
/// The claim of a live session prevents the lease while it is intact, because the changes of that session could
/// otherwise be stored only after a recall. A claim on a file also does so while it stands for locks, because the
/// report of those locks would need a recall too. The claims of an expired session prevent nothing, because its client
/// may never return. Feature level 7 takes a lease for a lock, because its leaders may allow local locks beside a claim.
///
/// A rewrite is worth those recalls, as if it had taken the lease just before the session was resumed.
pub(super) fn admit_lease(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    purpose: Purpose,
) -> Result<bool, StorageError> {
    let sessions = read::claimants(state.view(), id)?;
    for claimant in &sessions {
        let goes_first = purpose == Purpose::Speed && read::is_served(state.view(), *claimant)?;
        let claim = claimed(state.view(), *claimant, id)?;
        let covers_locks = claim.is_some_and(|(claim, inode)| claim.may_have_locks() && !inode.is_directory());
        if *claimant == session || (goes_first && (covers_locks || !claims::is_broken(state.view(), *claimant, id)?)) {
            return Ok(false);
        }
    }
    if !sessions.is_empty() && !state.follows(Rule::DetailedClaims)? {
        update(state, sessions, id, |claim| claim.was_leased = true)?;
    }
    Ok(true)
}

pub(super) fn update_others(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    change: impl Fn(&mut Claim),
) -> Result<(), StorageError> {
    let mut others = read::claimants(state.view(), id)?;
    others.retain(|claimant| *claimant != session);
    update(state, others, id, change)
}

pub(super) fn update(
    state: &mut State<'_, '_>,
    sessions: Vec<SessionId>,
    id: InodeId,
    change: impl Fn(&mut Claim),
) -> Result<(), StorageError> {
    for session in sessions {
        let Some(before) = claims::claim(state.view(), session, id)? else { continue };
        if !state.follows(Rule::DetailedClaims)? && read::inode(state.view(), id)?.is_none() {
            continue;
        }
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
    if is_own_deleted_file(state, session, mutation)? {
        return Err(FsError::NotFound.into());
    }
    let before = mutation.inode().map(|id| Ok::<_, StorageError>((id, claimed(state.view(), session, id)?)));
    let before = before.transpose()?;
    let removed_before = state.affected.last_names.clone();
    let result = perform(state)?;
    for id in &state.affected.last_names - &removed_before {
        update(state, vec![session], id, |claim| claim.is_named = false)?;
    }
    if let Some((id, Some((_, old)))) = before
        && let Some((mut claim, new)) = claimed(state.view(), session, id)?
    {
        if claim.data_version == old.data_version {
            claim.data_version = new.data_version;
            claim.details.own_end = claim.details.own_end.and(Some(new.size));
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

/// Returns whether a mutation stores buffered changes in a file that is gone because the session itself has removed it.
fn is_own_deleted_file(
    state: &mut State<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
) -> Result<bool, StorageError> {
    let (Mutation::CommitStored { inode, .. } | Mutation::SetAttributes { inode, .. } | Mutation::Flush { inode, .. }) =
        mutation
    else {
        return Ok(false);
    };
    Ok(claims::claim(state.view(), session, *inode)?.is_some_and(|claim| !claim.is_named)
        && read::inode(state.view(), *inode)?.is_none()
        && state.follows(Rule::DetailedClaims)?)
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
/// or locked during the lapse, or may be changing now. Other entries of the same directory do not count.
pub(super) fn conflicts(
    state: &mut State<'_, '_>,
    session: SessionId,
    lapse: Lapse,
    mutation: &Mutation,
) -> Result<bool, StorageError> {
    let is_detailed = state.follows(Rule::DetailedClaims)?;
    let view = state.view();
    let is_foreign = |id: InodeId| -> Result<bool, StorageError> {
        if let Some(holder) = read::exclusive_holder(view, id)? {
            return Ok(holder != session);
        }
        let Some((written, _)) = read::latest::<Inode>(view, &keys::inode(id))? else { return Ok(true) };
        let is_own = written == state.sequence || view.get(&keys::own_command(session, written))?.is_some();
        let is_locked = is_detailed && locks::held(view, id)?.iter().any(|lock| lock.session != session);
        Ok((written > lapse.since && !is_own) || is_locked || claims::is_broken(view, session, id)?)
    };
    let entry = |parent: &InodeId, name: &Name| read::entry(view, *parent, name.as_bytes());
    let names_foreign = |parent, name| entry(parent, name)?.map_or(Ok(false), |entry| is_foreign(entry.inode));
    let was_removed = |parent: &InodeId, name: &Name| {
        let claim = claimed(view, session, *parent)?;
        Ok::<_, StorageError>(claim.is_some_and(|(claim, _)| claim.may_have_lost(name)))
    };
    for (directory, name) in mutation.entries() {
        let is_used =
            |claim: Claim| claim.details.was_overwritten || (lapse.has_lost_lock && claim.may_have_shown(name));
        if read::exclusive_holder(view, directory)?.is_some_and(|holder| holder != session)
            || claims::claim(view, session, directory)?.is_some_and(is_used)
        {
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
