//! Records in a claim what other sessions do with its inode. An operation counts even if it changes no stored byte,
//! because it would have changed what the claim's session has buffered.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::locks::LockRequest;
use cairn_proto::protocol::metadata::{Mutation, Placement};

use super::acl;
use crate::command::Use;
use crate::fault::Fault;
use crate::migrate::rules::Rule;
use crate::records::Lapse;
use crate::state::State;
use crate::storage::StorageError;
use crate::{claims, keys, read};

/// Returns how a mutation uses inodes. A lock counts only once it is granted ([`note_lock`]).
fn uses_of(mutation: &Mutation) -> Vec<(InodeId, Use)> {
    let mut uses = match mutation {
        Mutation::Commit { inode, .. }
        | Mutation::CommitStored { inode, .. }
        | Mutation::CommitMerged { inode, .. }
        | Mutation::Allocate { inode, .. }
        | Mutation::CopyFromTrash { inode, .. }
        | Mutation::CopyFromSnapshot { inode, .. } => vec![(*inode, Use::Overwrite)],
        Mutation::CopyRange { source, inode, .. } => vec![(*inode, Use::Overwrite), (*source, Use::Read)],
        Mutation::SetAttributes { inode, changes } => {
            changes_of(*inode, changes.size.is_some(), changes.sets_permissions())
        }
        Mutation::Flush { inode, extents, placement, changes, .. } => {
            let overwrites = !extents.is_empty() || *placement == Placement::Replacement;
            changes_of(*inode, overwrites, changes.as_ref().is_some_and(|changes| changes.sets_permissions()))
        }
        Mutation::SetAcl { inode, kind: AclKind::Access, .. } | Mutation::ChangeMode { inode, .. } => {
            vec![(*inode, Use::SetPermissions)]
        }
        // The directory would otherwise look as if nobody had used the name.
        Mutation::Unlink { parent, name }
        | Mutation::RemoveDirectory { parent, name }
        | Mutation::RemoveIf { parent, name, .. }
        | Mutation::Rename { parent, name, .. } => vec![(*parent, Use::Remove(name.clone()))],
        // A new name conflicts through its entry, and no client buffers extended attributes.
        Mutation::Create { .. }
        | Mutation::Link { .. }
        | Mutation::Publish(_)
        | Mutation::PublishFile { .. }
        | Mutation::SetXattr { .. }
        | Mutation::RemoveXattr { .. }
        | Mutation::SetAcl { kind: AclKind::Default, .. } => Vec::new(),
        // These mutations change no file. The operations of a batch are recorded one by one.
        Mutation::Open { .. }
        | Mutation::AcquireExclusive { .. }
        | Mutation::AcquireToRewrite { .. }
        | Mutation::LeaseInAdvance { .. }
        | Mutation::GiveUpExclusive { .. }
        | Mutation::Release { .. }
        | Mutation::CreateUnnamed { .. }
        | Mutation::SetLock { .. }
        | Mutation::Unlock { .. }
        | Mutation::RetainLocks { .. }
        | Mutation::RetainFile { .. }
        | Mutation::Accessed { .. }
        | Mutation::AccessedStrictly { .. }
        | Mutation::ReserveInodes { .. }
        | Mutation::Batch { .. } => Vec::new(),
    };
    // The response shows the attributes to the sender.
    uses.extend(mutation.inode().map(|inode| (inode, Use::Read)));
    uses
}

fn changes_of(inode: InodeId, overwrites: bool, sets_permissions: bool) -> Vec<(InodeId, Use)> {
    let uses = [overwrites.then_some(Use::Overwrite), sets_permissions.then_some(Use::SetPermissions)];
    uses.into_iter().flatten().map(|used| (inode, used)).collect()
}

/// Records a mutation that has succeeded.
pub(super) fn note_mutation(
    state: &mut State<'_, '_>,
    session: SessionId,
    mutation: &Mutation,
) -> Result<(), StorageError> {
    let mut uses = uses_of(mutation);
    uses.retain(|(id, _)| !state.affected.created.contains(id));
    let mut new = Vec::new();
    for (id, used) in claims::unrecorded(state.view(), session, uses)? {
        // The attributes of a directory show none of its names.
        if used != Use::Read || read::inode(state.view(), id)?.is_some_and(|inode| inode.is_file()) {
            new.push((id, used));
        }
    }
    record(state, session, &new)
}

/// Records a session's uses in the claims of all other sessions. Feature level 7 records only removals.
pub(crate) fn record(
    state: &mut State<'_, '_>,
    session: SessionId,
    uses: &[(InodeId, Use)],
) -> Result<(), StorageError> {
    for (id, used) in uses {
        if matches!(used, Use::Remove(_)) || state.follows(Rule::DetailedClaims)? {
            super::claims::update_others(state, session, *id, |claim| claim.note(used))?;
        }
    }
    Ok(())
}

/// Records a lock that has been granted in the claims of other sessions. Those that have had a conflicting lock lose it.
pub(super) fn note_lock(state: &mut State<'_, '_>, session: SessionId, lock: &LockRequest) -> Result<(), StorageError> {
    for (other, before) in read::claims_of_others(state.view(), Some(session), lock.inode)? {
        let (is_detailed, mut claim) = (state.follows(Rule::DetailedClaims)?, before.clone());
        claim.details.has_other_lock = is_detailed;
        if state.follows(Rule::ExactLocks)? {
            claim.list_lock(lock, read::exclusive_holder(state.view(), lock.inode)? == Some(session));
        }
        claim.was_locked |= claim.may_block(lock);
        if claim != before {
            state.put(keys::claim(other, lock.inode), &claim);
        }
        if is_detailed
            && claim.was_locked != before.was_locked
            && let Some(lapse) = claims::lapse(state.view(), other)?
        {
            state.put(keys::lapse(other), &Lapse { has_lost_lock: true, ..lapse });
        }
    }
    Ok(())
}

/// Keeps a directory's default ACL in the claims of other sessions before it changes. Their clients have applied it to
/// the inodes that they have created locally.
pub(super) fn keep_default_acl(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), Fault> {
    if !state.follows(Rule::DetailedClaims)? || read::claimants(state.view(), id)?.is_empty() {
        return Ok(());
    }
    let before = acl::stored(state, id, &read::requested_inode(state.view(), id)?, AclKind::Default)?;
    let before = before.map(|acl| acl.to_xattr()).unwrap_or_default();
    super::claims::update_others(state, session, id, |claim| {
        _ = claim.details.default_acl.get_or_insert(before.clone())
    })?;
    Ok(super::claims::update(state, vec![session], id, |claim| claim.details.default_acl = None)?)
}
