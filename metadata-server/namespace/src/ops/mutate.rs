//! Applies a client's mutation exactly once. Each mutation names one of its session's request slots. The slot stores
//! the sequence number and the result of its last mutation, even if the result is an error. A retry receives that
//! stored result.

use bytes::Bytes;
use cairn_proto::codec;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AccessRule, LoggedOperation, Mutation, MutationResult, NodeKind, Stamp, TakenFor,
};
use cairn_proto::tunables::tunables;

use super::commit::{self, Commit};
use super::create::{self, Create, CreateUnnamed};
use super::flush::{self, Flush};
use super::ranges::{self, Range};
use super::rename::{self, Place};
use super::{
    accessed, acl, claim_uses, claims, flags, inode_numbers, link, locks, opens, publish, restores, set_attributes,
    unlink, uploads, xattr,
};
use crate::command::Outcome;
use crate::fault::{Fault, corrupt};
use crate::migrate::rules::Rule;
use crate::migrate::unavailable;
use crate::records::{Lapse, Slot};
use crate::state::State;
use crate::storage::StorageError;
use crate::{claims as claimed, keys, read};

/// The preconditions of a mutation.
pub(crate) struct Conditions<'c> {
    /// The inodes with a mutation fence. The mutation must not affect any other inode on which a client may hold a
    /// lease.
    pub(crate) fenced: &'c [InodeId],
    /// If the mutation removes a file's last link, these are the sessions that have the file open. `None` means that
    /// the leader has not asked the sessions, and the mutation must then not remove any file's last link.
    pub(crate) keep_open: Option<&'c [SessionId]>,
    /// The directories that the client expects certain names to refer to.
    pub(crate) taken_for: &'c [TakenFor],
}

pub(crate) fn mutate(
    state: &mut State<'_, '_>,
    stamp: &Stamp,
    mutation: &Mutation,
    conditions: &Conditions<'_>,
) -> Result<Outcome, StorageError> {
    let session = read::served_session(state.view(), stamp.session)?;
    let Some(session) = session.filter(|session| session.epoch == stamp.epoch) else {
        return Ok(Outcome::NotApplicable);
    };
    if stamp.slot.0 >= session.slots || stamp.sequence == 0 {
        return Ok(Outcome::BadSequence);
    }
    let slot_key = keys::slot(stamp.session, stamp.slot);
    let slot = read::plain::<Slot>(state.view(), &slot_key)?;
    let last = slot.as_ref().map_or(0, |slot| slot.sequence);
    if let Some(slot) = slot
        && slot.sequence == stamp.sequence
    {
        let changed = slot.changed;
        return codec::decode(&slot.outcome)
            .map(|result| Outcome::Mutated { result, changed, remembered: true })
            .map_err(|error| {
                corrupt(format!(
                    "cannot decode the result in slot {} of session {}: {error}",
                    stamp.slot, stamp.session
                ))
            });
    }
    if stamp.sequence - 1 != last {
        return Ok(Outcome::BadSequence);
    }
    let mut undone = None;
    let performed = state.atomically(|own| {
        own.affected.fenced = conditions.fenced.iter().copied().collect();
        // The first check is whether another session holds a delegation on one of the directories. Only that session
        // knows the directory's current entries. The stored entries may be outdated, so they must not be used even to
        // return an error.
        for (directory, _) in mutation.entries() {
            if read::exclusive_holder(own.view(), directory)?.is_some_and(|holder| holder != stamp.session) {
                return Err(Fault::OutsideFence(vec![directory]));
            }
        }
        for taken in conditions.taken_for {
            check_expected_dentry(own, mutation, taken)?;
            let removed = match mutation {
                Mutation::Unlink { parent, name } => Some((parent, name)),
                Mutation::Rename { new_parent, new_name, .. } => {
                    own.follows(Rule::StoredTargets)?.then_some((new_parent, new_name))
                }
                _ => None,
            };
            if let Some((parent, name)) = removed
                && read::entry(own.view(), *parent, name.as_bytes())?.is_some_and(|entry| entry.inode == taken.inode)
            {
                own.idle_writer = Some(stamp.session);
            }
        }
        let result = match claimed::has_any(own.view(), stamp.session)? {
            false => perform(own, stamp.session, mutation, None, conditions.keep_open)?,
            true => {
                let work = |own: &mut State<'_, '_>| perform(own, stamp.session, mutation, None, conditions.keep_open);
                let result = claims::perform_under_claims(own, stamp.session, mutation, work)?;
                claims::finish_command(own, stamp.session, mutation)?;
                result
            }
        };
        if matches!(result, MutationResult::BatchUndone { .. }) {
            // Only an error rolls the changes back. The result takes its place below.
            undone = Some(result);
            return Err(FsError::Conflict.into());
        }
        if needs_mutation_fence(mutation) {
            own.affected.check(own.view(), stamp.session, conditions.keep_open.is_some())?;
        }
        if !is_exempt_from_quotas(own, stamp.session, mutation)?
            && let Some(error) = own.charges.refusal(own.view())?
            && !restores::exempts(own, stamp.session)?
        {
            return Err(error.into());
        }
        Ok((result, own.affected.changed.iter().copied().collect()))
    });
    let (result, changed): (_, Vec<InodeId>) = match performed {
        Ok((result, changed)) => (Ok(result), changed),
        Err(Fault::Fs(error)) => (undone.ok_or(error), Vec::new()),
        Err(Fault::OutsideFence(inodes)) => return Ok(Outcome::OutsideFence { inodes }),
        Err(Fault::Storage(error)) => return Err(error),
    };
    let outcome = codec::encode(&result)
        .map_err(|error| StorageError::Engine(format!("cannot encode the result for a slot: {error}")))?;
    let slot = Slot { sequence: stamp.sequence, changed: changed.clone(), outcome: Bytes::from(outcome) };
    state.put(slot_key, &slot);
    Ok(Outcome::Mutated { result, changed, remembered: false })
}

/// Returns `Stale` if the client's kernel has cached a directory for a name, but the name no longer refers to that
/// directory. Without this check, the mutation could remove or replace a different directory. If the name no longer
/// exists, a rename to that name would succeed without replacing the cached directory. In both cases, Linux would
/// wrongly mark the cached directory as removed.
fn check_expected_dentry(state: &State<'_, '_>, mutation: &Mutation, taken: &TakenFor) -> Result<(), Fault> {
    let is_other = match read::entry(state.view(), taken.parent, taken.name.as_bytes())? {
        Some(entry) => entry.kind == NodeKind::Directory && entry.inode != taken.inode,
        // If the name does not exist, there is nothing to remove or rename, and the mutation itself returns the error.
        None => matches!(mutation, Mutation::Rename { new_parent, new_name, .. }
            if (*new_parent, new_name) == (taken.parent, &taken.name)),
    };
    if is_other { Err(FsError::Stale.into()) } else { Ok(()) }
}

/// Returns whether a mutation needs a mutation fence. Releasing an open file or a lease needs no fence, because the
/// release changes nothing that a client can see. The last close may delete an unlinked file, but no client can reach
/// that file any more.
pub(crate) fn needs_mutation_fence(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::Release { .. } | Mutation::GiveUpExclusive { .. } => false,
        // Locks need no fence, because no client caches the locks of other clients. `plan` handles the holder of an
        // exclusive lease separately.
        Mutation::SetLock { .. }
        | Mutation::Unlock { .. }
        | Mutation::RetainLocks { .. }
        | Mutation::RetainFile { .. } => false,
        // An access time update is not important enough to justify a lease recall.
        Mutation::Accessed { .. } | Mutation::AccessedStrictly { .. } | Mutation::ReserveInodes { .. } => false,
        _ => true,
    }
}

/// Returns whether no quota may refuse a mutation. This is true of removals, and of everything that a client may have
/// acknowledged to an application before it sent the mutation.
fn is_exempt_from_quotas(state: &State<'_, '_>, session: SessionId, mutation: &Mutation) -> Result<bool, Fault> {
    match mutation {
        Mutation::Commit { inode, .. }
        | Mutation::CommitStored { inode, .. }
        | Mutation::CommitMerged { inode, .. }
        | Mutation::Flush { inode, .. } => {
            Ok(opens::holds(state, session, *inode)? || claimed::is_held(state.view(), session, *inode)?)
        }
        Mutation::Batch { .. }
        | Mutation::Unlink { .. }
        | Mutation::RemoveDirectory { .. }
        | Mutation::RemoveIf { .. }
        | Mutation::Release { .. } => Ok(true),
        _ => Ok(false),
    }
}

/// Performs a mutation. If the mutation creates an inode with a number that the session has reserved, `number` is that
/// number.
pub(crate) fn perform(
    state: &mut State<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
    number: Option<InodeId>,
    keep_open: Option<&[SessionId]>,
) -> Result<MutationResult, Fault> {
    state.sender = Some(session);
    flags::check(state.view(), session, mutation)?;
    unavailable::check(state, mutation)?;
    let openers = keep_open.unwrap_or_default();
    let result = match mutation {
        Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease } => {
            create::create(
                state,
                session,
                &Create {
                    parent: *parent,
                    name,
                    node,
                    mode: *mode,
                    umask: *umask,
                    uid: *uid,
                    gid: *gid,
                    exclusive: *exclusive,
                    open: *open,
                    exclusive_lease: *exclusive_lease,
                    number,
                    cookie: None,
                },
            )
        }
        Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named } => {
            let (parent, mode, umask, uid, gid) = (*parent, *mode, *umask, *uid, *gid);
            let (open, exclusive_lease, may_be_named) = (*open, *exclusive_lease, *may_be_named);
            let new = CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named };
            create::create_unnamed(state, session, &new)
        }
        Mutation::Open { inode, mode, exclusive_lease } => opens::open(state, session, *inode, *mode, *exclusive_lease),
        Mutation::AcquireExclusive { inode } => {
            opens::acquire_exclusive(state, session, *inode, claims::Purpose::Speed)
        }
        Mutation::AcquireToRewrite { inode } => {
            opens::acquire_exclusive(state, session, *inode, claims::Purpose::Rewrite)
        }
        Mutation::GiveUpExclusive { inodes } => opens::release_exclusive(state, session, inodes),
        Mutation::Release { opens } => opens::release(state, session, opens),
        Mutation::SetAttributes { inode, changes } => set_attributes::set_attributes(state, *inode, changes),
        Mutation::Link { inode, parent, name } => link::link(state, session, *inode, (*parent, name), None),
        Mutation::Publish(publication) => publish::publish(state, session, publication, openers),
        Mutation::PublishFile { publication, groups, source } => {
            publish::publish_file(state, session, publication, (groups, source.as_deref()), openers)
        }
        Mutation::ChangeMode { inode, set, clear } => set_attributes::change_mode(state, *inode, *set, *clear),
        Mutation::RemoveIf { parent, name, condition } => publish::remove_if(state, *parent, name, condition, openers),
        Mutation::Unlink { parent, name } => unlink::unlink(state, *parent, name, openers),
        Mutation::RemoveDirectory { parent, name } => unlink::remove_directory(state, *parent, name),
        Mutation::Rename { parent, name, new_parent, new_name, mode } => {
            let (from, to) = (Place { parent: *parent, name }, Place { parent: *new_parent, name: new_name });
            rename::rename(state, session, from, to, *mode, openers)
        }
        Mutation::Commit { inode, extents, append, minimum_size, mtime, clear_suid_sgid } => {
            let (append, minimum_size, mtime) = (*append, *minimum_size, *mtime);
            let clear_suid_sgid = *clear_suid_sgid;
            let generations = None;
            let commit = Commit { inode: *inode, extents, append, minimum_size, mtime, clear_suid_sgid, generations };
            commit::commit(state, &commit)
        }
        Mutation::CommitStored { inode, extents, generations, append, minimum_size, mtime, clear_suid_sgid } => {
            let (append, minimum_size, mtime) = (*append, *minimum_size, *mtime);
            let (clear_suid_sgid, generations) = (*clear_suid_sgid, Some(&generations[..]));
            let commit = Commit { inode: *inode, extents, append, minimum_size, mtime, clear_suid_sgid, generations };
            commit::commit(state, &commit)
        }
        Mutation::CommitMerged { inode, extents, generations, replaces, mtime, clear_suid_sgid } => {
            let (append, minimum_size, mtime) = (false, 0, *mtime);
            let (clear_suid_sgid, generations) = (*clear_suid_sgid, Some(&generations[..]));
            let commit = Commit { inode: *inode, extents, append, minimum_size, mtime, clear_suid_sgid, generations };
            commit::commit_merged(state, &commit, *replaces)
        }
        Mutation::Flush { inode, extents, generations, placement, mtime, clear_suid_sgid, changes } => {
            let (placement, mtime, clear_suid_sgid) = (*placement, *mtime, *clear_suid_sgid);
            let changes = changes.as_deref();
            let buffered = Flush { inode: *inode, extents, generations, placement, mtime, clear_suid_sgid, changes };
            flush::flush(state, session, &buffered)
        }
        Mutation::SetXattr { inode, name, value, mode } => xattr::set(state, *inode, name, value, *mode),
        Mutation::RemoveXattr { inode, name } => xattr::remove(state, *inode, name),
        Mutation::SetAcl { inode, kind, acl, clear_sgid } => {
            if *kind == AclKind::Default {
                claim_uses::keep_default_acl(state, session, *inode)?;
            }
            acl::set(state, *inode, *kind, acl.as_deref(), *clear_sgid)
        }
        Mutation::Allocate { inode, offset, length, mode, keep_size, clear_suid_sgid } => {
            let (offset, length, clear_suid_sgid) = (*offset, *length, *clear_suid_sgid);
            ranges::allocate(state, Range { inode: *inode, offset, length, clear_suid_sgid }, *mode, *keep_size)
        }
        Mutation::CopyRange { source, source_offset, inode, offset, length, clear_suid_sgid } => {
            let (offset, length, clear_suid_sgid) = (*offset, *length, *clear_suid_sgid);
            let to = Range { inode: *inode, offset, length, clear_suid_sgid };
            uploads::before_copy(state, session, *source, *inode)?;
            ranges::copy(state, *source, *source_offset, to)
        }
        Mutation::CopyFromSnapshot { snapshot, source, source_offset, inode, offset, length, clear_suid_sgid } => {
            let (offset, length, clear_suid_sgid) = (*offset, *length, *clear_suid_sgid);
            let to = Range { inode: *inode, offset, length, clear_suid_sgid };
            ranges::copy_from_snapshot(state, (*snapshot, *source), *source_offset, to)
        }
        Mutation::CopyFromTrash { source, inode, offset, length } => {
            let to = Range { inode: *inode, offset: *offset, length: *length, clear_suid_sgid: false };
            ranges::copy_from_trash(state, source, to)
        }
        Mutation::SetLock { lock, ticket, behind } => locks::set(state, session, lock, *ticket != 0, *behind),
        Mutation::Unlock { inode, owners, range } => locks::unlock(state, session, *inode, owners, *range),
        Mutation::RetainLocks { inode, owner, range, unlock } => {
            locks::retain(state, session, *inode, *owner, *range)?;
            locks::unlock(state, session, *inode, unlock.then_some(*owner).as_slice(), *range)
        }
        Mutation::RetainFile { inode } => locks::retain_file(state, session, *inode),
        Mutation::Accessed { accesses } => accessed::accessed(state, accesses, AccessRule::Relative),
        Mutation::AccessedStrictly { accesses } => accessed::accessed(state, accesses, AccessRule::Strict),
        Mutation::Batch { operations } => batch(state, session, operations, keep_open),
        Mutation::ReserveInodes { count } => inode_numbers::reserve(state, session, *count),
        Mutation::LeaseInAdvance { inodes } => opens::lease_in_advance(state, session, inodes),
    }?;
    claim_uses::note_mutation(state, session, mutation)?;
    Ok(result)
}

/// Applies a batch of mutations that a client has already performed locally. The mutations keep their original order,
/// and the timestamps that applications have seen. The whole batch is one transaction. Every mutation is expected to
/// succeed. A mutation that fails changes nothing and is listed in the result. If a flush fails, the result is
/// `BatchUndone`, and the caller must roll back all changes.
///
/// If the session has claims, a namespace operation can conflict with the changes of other sessions. That operation and
/// all later namespace operations are refused, so that the stored operations remain a prefix of the log.
fn batch(
    state: &mut State<'_, '_>,
    session: SessionId,
    operations: &[LoggedOperation],
    keep_open: Option<&[SessionId]>,
) -> Result<MutationResult, Fault> {
    if operations.len() > tunables().operations_per_batch {
        return Err(FsError::Invalid.into());
    }
    let (mut stored, mut refused, mut refused_flushes) = (Vec::new(), Vec::new(), Vec::new());
    let mut lapse = claimed::lapse(state.view(), session)?;
    for (number, operation) in (0..).zip(operations) {
        let checked = lapse.filter(|_| operation.is_acknowledged());
        // Several operations of the batch may affect the same inodes, so all operations share one set of affected
        // inodes.
        let mut affected = std::mem::take(&mut state.affected);
        let mut removals_left = state.removals_left;
        let result = state.atomically(|own| {
            std::mem::swap(&mut own.affected, &mut affected);
            own.is_in_batch = true;
            own.time = operation.time.min(own.time);
            let result = perform_logged(own, session, operation, lapse, keep_open);
            std::mem::swap(&mut own.affected, &mut affected);
            removals_left = own.removals_left;
            result
        });
        (state.affected, state.removals_left) = (affected, removals_left);
        match result {
            Ok(MutationResult::Attributes(attributes) | MutationResult::Committed { attributes, .. }) => {
                stored.push((number, attributes));
            }
            Ok(_) => {}
            Err(Fault::Fs(error)) if matches!(operation.mutation, Mutation::Flush { .. }) => {
                refused_flushes.push((number, error));
            }
            Err(Fault::Fs(error)) => match checked {
                Some(before) => {
                    state.put(keys::lapse(session), lapse.insert(Lapse { has_conflict: true, ..before }));
                    refused.push((number, FsError::Conflict));
                }
                None => refused.push((number, error)),
            },
            Err(fault) => return Err(fault),
        }
    }
    Ok(match refused_flushes.is_empty() {
        true => MutationResult::Batch { stored, refused },
        false => MutationResult::BatchUndone { refused: refused_flushes },
    })
}

fn perform_logged(
    state: &mut State<'_, '_>,
    session: SessionId,
    operation: &LoggedOperation,
    lapse: Option<Lapse>,
    keep_open: Option<&[SessionId]>,
) -> Result<MutationResult, Fault> {
    let LoggedOperation { mutation, inode, .. } = operation;
    state.idle_writer = (*inode == Some(LoggedOperation::ALL_STORED)).then_some(session);
    let is_created = mutation.inode().is_some_and(|file| state.affected.created.contains(&file));
    if operation.is_contents() && !is_created && state.follows(Rule::CheckedContents)? {
        return Err(FsError::Stale.into());
    }
    let work = |state: &mut State<'_, '_>| perform(state, session, mutation, *inode, keep_open);
    let Some(lapse) = lapse else { return work(state) };
    if operation.is_acknowledged() && (lapse.has_conflict || claims::conflicts(state, session, lapse, mutation)?) {
        return Err(FsError::Conflict.into());
    }
    claims::perform_under_claims(state, session, mutation, work)
}
