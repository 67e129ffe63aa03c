//! Holds a mount to what its certificate was granted: a folder, reading, some users. Every inode that a request names is
//! looked at, also those that a mount could only have guessed.

use std::collections::BTreeSet;

use cairn_common::ids::{InodeId, SessionId};
use cairn_common::name::Name;
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::access::{Grant, NOBODY};
use cairn_common::protocol::metadata::{AttributeChanges, MetadataRequest, Mutation, OpenMode, Query, TimeChange};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::access::{self, READ, SEARCH, WRITE};
use crate::namespace::{self, cluster};
use crate::storage::{ReadView, StorageError};

/// What a request does with an inode.
#[derive(Clone, Copy, Debug)]
enum Need<'m> {
    /// Names it.
    Reach,
    /// Reads, writes or searches it.
    Bits(u8),
    /// Changes what others may do with it.
    Own,
    /// Takes a name out of the directory.
    Remove(&'m Name),
}

/// The request as it may be carried out; else `Forbidden`.
pub(super) fn admit(
    context: &Context,
    leader: &Leader,
    grant: &Grant,
    mut message: MetadataRequest,
) -> Result<MetadataRequest, ServiceError> {
    if *grant == Grant::ALL {
        return Ok(message);
    }
    if grant.read_only && changes_something(&message) {
        return Err(ServiceError::Forbidden { reason: "this certificate may only read".to_owned() });
    }
    // A client with reserved numbers acknowledges changes before the server sees them, and it does not know the range of
    // users. One change by another user would make the server refuse a whole batch.
    if grant.users != Grant::ALL.users
        && matches!(message, MetadataRequest::Mutate { mutation: Mutation::ReserveInodes { .. }, .. })
    {
        let reason = "a certificate for some users only cannot delay changes".to_owned();
        return Err(ServiceError::Forbidden { reason });
    }
    let refused = refused_inodes(&*context.group.view(), leader, grant, &message).map_err(broken)?;
    if let Some(inode) = refused.first()
        && !leave_out(&mut message, &refused)
    {
        let reason = format!("this certificate does not open inode {inode} for that");
        return Err(ServiceError::Forbidden { reason });
    }
    match &mut message {
        // Nothing above the folder is shown.
        MetadataRequest::Query { query, .. } => {
            if let Query::Parent { inode } = query
                && *inode == grant.folder
            {
                *query = Query::Attributes { inode: grant.folder };
            }
        }
        MetadataRequest::Mutate { mutation, .. } => squash(grant, mutation)?,
        _ => {}
    }
    Ok(message)
}

/// The inodes of a request that the grant does not cover.
fn refused_inodes(
    view: &dyn ReadView,
    leader: &Leader,
    grant: &Grant,
    message: &MetadataRequest,
) -> Result<BTreeSet<InodeId>, StorageError> {
    let (session, mut needs) = (message.session().unwrap_or_default(), needs(message));
    if let MetadataRequest::Mutate { mutation: Mutation::Batch { .. }, .. } = message {
        // A batch names inodes that it creates, in directories that are checked, and its retry names inodes that it has
        // removed. The state decides which these are, not what the client says about its operations.
        let of_others = cluster::numbers_of_others(view, session)?;
        let mut checked = Vec::new();
        for (inode, need) in needs {
            if namespace::exists(view, inode)? || of_others.iter().any(|numbers| numbers.contains(&inode.0)) {
                checked.push((inode, need));
            }
        }
        needs = checked;
    }
    let mut refused = BTreeSet::new();
    for (inode, need) in needs {
        if !is_admitted(view, leader, grant, session, inode, need)? {
            refused.insert(inode);
        }
    }
    Ok(refused)
}

/// Removes refused inodes from a request that treats each of its inodes separately, so that one which was moved away or
/// deleted does not fail the others. Returns whether the request is of that kind.
fn leave_out(message: &mut MetadataRequest, refused: &BTreeSet<InodeId>) -> bool {
    match message {
        MetadataRequest::Reclaim { inodes, .. } => inodes.retain(|inode| !refused.contains(inode)),
        MetadataRequest::Mutate { mutation, taken_for, .. } if taken_for.is_empty() => match mutation {
            Mutation::Hold { inodes } => inodes.retain(|inode| !refused.contains(inode)),
            Mutation::Accessed { accesses } => accesses.retain(|(inode, _)| !refused.contains(inode)),
            _ => return false,
        },
        _ => return false,
    }
    true
}

fn is_admitted(
    view: &dyn ReadView,
    leader: &Leader,
    grant: &Grant,
    session: SessionId,
    inode: InodeId,
    need: Need<'_>,
) -> Result<bool, StorageError> {
    if !leader.access.lies_within(view, inode, grant.folder)? {
        // What it has open it may have opened before it was moved, or lost its name.
        return access::has_open(view, session, inode);
    }
    match need {
        Need::Reach => Ok(true),
        Need::Own => access::owns(view, grant, inode),
        Need::Remove(name) => access::may_remove(view, grant, inode, name.as_bytes()),
        Need::Bits(wanted) => {
            Ok(access::permits(view, grant, inode, wanted)? || access::has_open(view, session, inode)?)
        }
    }
}

/// Whom the mount may not speak for is nobody.
fn squash(grant: &Grant, mutation: &mut Mutation) -> Result<(), ServiceError> {
    match mutation {
        Mutation::Create { uid, gid, .. } | Mutation::CreateUnnamed { uid, gid, .. } => {
            for id in [uid, gid] {
                if !grant.speaks_for(*id) {
                    *id = NOBODY;
                }
            }
            Ok(())
        }
        Mutation::SetAttributes { changes: AttributeChanges { uid, gid, .. }, .. } => {
            match [*uid, *gid].into_iter().flatten().find(|id| !grant.speaks_for(*id)) {
                None => Ok(()),
                Some(id) => Err(ServiceError::Forbidden {
                    reason: format!("this certificate does not speak for user or group {id}"),
                }),
            }
        }
        Mutation::Batch { operations } => {
            operations.iter_mut().try_for_each(|operation| squash(grant, &mut operation.mutation))
        }
        _ => Ok(()),
    }
}

fn changes_something(message: &MetadataRequest) -> bool {
    let MetadataRequest::Mutate { mutation, .. } = message else { return false };
    !matches!(
        mutation,
        Mutation::Open { mode: OpenMode::Read, .. }
            | Mutation::Release { .. }
            | Mutation::GiveUpExclusive { .. }
            | Mutation::SetLock { .. }
            | Mutation::Unlock { .. }
    )
}

/// Every inode that a request names.
pub(super) fn named(message: &MetadataRequest) -> Vec<InodeId> {
    needs(message).into_iter().map(|(inode, _)| inode).collect()
}

/// Every inode that a request names, and for what.
fn needs(message: &MetadataRequest) -> Vec<(InodeId, Need<'_>)> {
    match message {
        MetadataRequest::Mutate { mutation, taken_for, .. } => {
            let mut needs = of_mutation(mutation);
            needs.extend(taken_for.iter().map(|taken| (taken.parent, Need::Reach)));
            needs
        }
        MetadataRequest::Query { query, .. } => of_query(query),
        MetadataRequest::Reclaim { inodes, .. } => inodes.iter().map(|inode| (*inode, Need::Reach)).collect(),
        MetadataRequest::AwaitLock { lock, .. } => vec![(lock.inode, Need::Reach)],
        // These name what the mount has, or no inode at all.
        MetadataRequest::OpenSession { .. }
        | MetadataRequest::KeepAlive { .. }
        | MetadataRequest::CloseSession { .. }
        | MetadataRequest::ReturnLeases { .. }
        | MetadataRequest::PollEvents { .. }
        | MetadataRequest::RecallDone { .. }
        | MetadataRequest::PartitionTable { .. }
        | MetadataRequest::WholeTable { .. }
        | MetadataRequest::ReportDamage { .. }
        | MetadataRequest::LeaveLockQueue { .. }
        | MetadataRequest::Discard { .. }
        | MetadataRequest::StillSending { .. }
        | MetadataRequest::Distances { .. }
        | MetadataRequest::Describe { .. }
        // What lies outside is passed over.
        | MetadataRequest::PoolOf { .. }
        // It has become a `Mutate`.
        | MetadataRequest::MutateFor { .. }
        | MetadataRequest::Rights { .. } => Vec::new(),
    }
}

fn of_query(query: &Query) -> Vec<(InodeId, Need<'_>)> {
    match query {
        Query::Lookup { parent, .. } => vec![(*parent, Need::Bits(SEARCH))],
        Query::ReadDirectory { inode, .. } | Query::Extents { inode, .. } => vec![(*inode, Need::Bits(READ))],
        Query::Xattr { inode, name } if is_of_users(name) => vec![(*inode, Need::Bits(READ))],
        Query::Attributes { inode }
        | Query::ReadLink { inode }
        | Query::Xattr { inode, .. }
        | Query::Xattrs { inode }
        | Query::Parent { inode } => vec![(*inode, Need::Reach)],
        Query::LockInTheWay { lock, .. } => vec![(lock.inode, Need::Reach)],
        Query::Statfs | Query::KeptForReaders { .. } => Vec::new(),
    }
}

fn is_of_users(xattr: &[u8]) -> bool {
    xattr.starts_with(b"user.")
}

fn of_mutation(mutation: &Mutation) -> Vec<(InodeId, Need<'_>)> {
    const CHANGE: Need<'static> = Need::Bits(WRITE | SEARCH);
    match mutation {
        Mutation::Create { parent, .. } | Mutation::CreateUnnamed { parent, .. } => vec![(*parent, CHANGE)],
        Mutation::Open { inode, mode: OpenMode::Read, .. } => vec![(*inode, Need::Bits(READ))],
        Mutation::Open { inode, mode: OpenMode::Write, .. }
        | Mutation::AcquireExclusive { inode }
        | Mutation::Commit { inode, .. }
        | Mutation::CommitStored { inode, .. }
        | Mutation::Allocate { inode, .. } => vec![(*inode, Need::Bits(WRITE))],
        // What is named is the session's own, or ignored.
        Mutation::GiveUpExclusive { .. } | Mutation::Release { .. } => Vec::new(),
        Mutation::SetAttributes { inode, changes } => vec![(*inode, of_attributes(changes))],
        Mutation::Link { inode, parent, .. } => vec![(*inode, Need::Reach), (*parent, CHANGE)],
        Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => {
            vec![(*parent, Need::Remove(name))]
        }
        Mutation::Rename { parent, name, new_parent, new_name, .. } => {
            vec![(*parent, Need::Remove(name)), (*new_parent, Need::Remove(new_name))]
        }
        Mutation::SetXattr { inode, name, .. } | Mutation::RemoveXattr { inode, name } => {
            vec![(*inode, if is_of_users(name) { Need::Bits(WRITE) } else { Need::Own })]
        }
        Mutation::SetAcl { inode, .. } => vec![(*inode, Need::Own)],
        Mutation::CopyRange { source, inode, .. } => {
            vec![(*source, Need::Bits(READ)), (*inode, Need::Bits(WRITE))]
        }
        Mutation::SetLock { lock, .. } => vec![(lock.inode, Need::Reach)],
        Mutation::Unlock { inode, .. } => vec![(*inode, Need::Reach)],
        Mutation::Accessed { accesses } => accesses.iter().map(|(inode, _)| (*inode, Need::Reach)).collect(),
        Mutation::Batch { operations } => {
            operations.iter().flat_map(|operation| of_mutation(&operation.mutation)).collect()
        }
        Mutation::ReserveInodes { .. } => Vec::new(),
        // It changes nothing; what comes then needs rights of its own.
        Mutation::Hold { inodes } => inodes.iter().map(|inode| (*inode, Need::Reach)).collect(),
    }
}

/// Length and the time of now may be changed by whoever may write, all else by the owner.
fn of_attributes(changes: &AttributeChanges) -> Need<'static> {
    let sets_time = [changes.atime, changes.mtime].into_iter().flatten().any(|time| time != TimeChange::Now);
    let is_kept_write = changes.was_kept_in_memory() && changes.mode.is_none();
    match changes {
        AttributeChanges { mode: None, uid: None, gid: None, .. } if !sets_time || is_kept_write => Need::Bits(WRITE),
        _ => Need::Own,
    }
}
