//! Refuses the mutations that add data while the metadata is full, including those that add it to a snapshot.
//!
//! A refusal must use up the mutation's stamp, because an earlier attempt may have been applied or may still be. The
//! leader therefore proposes an empty batch with that stamp, as a client does to withdraw a mutation. The request slot
//! then remembers one result for all attempts.

use cairn_proto::extent::{ExtentContent, NewExtent};
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::protocol::metadata::{AllocateMode, Mutation, MutationResult, Placement, Query, Stamp};
use cairn_proto::protocol::{FsError, ServiceError};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::Action;
use crate::namespace::snapshots::kept::{is_kept, is_name_kept};
use crate::namespace::{self, claims, cluster};
use crate::storage::{ReadView, StorageError};
use crate::write_reserve::Level;

/// Returns the action to propose in place of a mutation that is refused.
pub(super) fn refusal(
    context: &Context,
    leader: &Leader,
    stamp: Stamp,
    mutation: &Mutation,
) -> Result<Option<Action>, ServiceError> {
    let is_refused = leader.metadata_space.level(context) == Level::Full
        && adds_data(&*context.group.view(), leader, stamp.session, mutation).map_err(broken)?;
    Ok(is_refused.then(|| Action::Mutate {
        stamp,
        mutation: Mutation::Batch { operations: Vec::new() },
        pinned: Vec::new(),
        keep_open: None,
        taken_for: Vec::new(),
    }))
}

/// Returns the result for the client. It is `NoSpace` if this attempt or an earlier one was refused.
pub(super) fn result(mutation: &Mutation, result: Result<MutationResult, FsError>) -> Result<MutationResult, FsError> {
    match result {
        Ok(MutationResult::Batch { .. }) if !matches!(mutation, Mutation::Batch { .. }) => Err(FsError::NoSpace),
        other => other,
    }
}

/// Returns whether a mutation adds data that its client cannot have acknowledged yet.
fn adds_data(
    view: &dyn ReadView,
    leader: &Leader,
    session: SessionId,
    mutation: &Mutation,
) -> Result<bool, StorageError> {
    Ok(match mutation {
        // If the name exists, the mutation opens that file or fails for another reason.
        Mutation::Create { parent, name, .. } | Mutation::Link { parent, name, .. } => {
            namespace::answer(view, &Query::Lookup { parent: *parent, name: name.clone() })?.is_err()
        }
        // An application has already made these stores into its mapping. They never extend the file.
        Mutation::CommitMerged { .. } if leader.metadata_space.takes_mapped_stores() => false,
        Mutation::Commit { inode, extents, .. }
        | Mutation::CommitStored { inode, extents, .. }
        | Mutation::CommitMerged { inode, extents, .. } => !may_be_buffered(view, leader, session, *inode, extents)?,
        Mutation::Flush { inode, extents, placement, .. } => {
            !may_be_buffered(view, leader, session, *inode, extents)?
                && (!extents.is_empty() || is_kept(view, *inode, *placement == Placement::Replacement)?)
        }
        // A file with a flag can be removed only after the flag.
        Mutation::SetXattr { inode, name, .. } => name != FLAGS_XATTR || is_kept(view, *inode, false)?,
        Mutation::SetAcl { inode, acl, .. } => acl.is_some() || is_kept(view, *inode, false)?,
        Mutation::Allocate { inode, mode, .. } => *mode != AllocateMode::Punch || is_kept(view, *inode, true)?,
        // These free nothing that a snapshot keeps, and make a copy for each directory with such snapshots.
        Mutation::Unlink { parent, name }
        | Mutation::RemoveDirectory { parent, name }
        | Mutation::RemoveIf { parent, name, .. } => is_name_kept(view, *parent, name.as_bytes())?,
        Mutation::Rename { parent, name, new_parent, new_name, .. } => {
            is_name_kept(view, *parent, name.as_bytes())? || is_name_kept(view, *new_parent, new_name.as_bytes())?
        }
        Mutation::SetAttributes { inode, changes } => is_kept(view, *inode, changes.size.is_some())?,
        Mutation::ChangeMode { inode, .. } => is_kept(view, *inode, false)?,
        Mutation::RemoveXattr { inode, .. } => is_kept(view, *inode, true)?,
        Mutation::CreateUnnamed { .. }
        | Mutation::Publish(_)
        | Mutation::PublishFile { .. }
        | Mutation::CopyRange { .. }
        | Mutation::CopyFromSnapshot { .. }
        | Mutation::CopyFromTrash { .. } => true,
        Mutation::Batch { .. }
        | Mutation::Accessed { .. }
        | Mutation::AccessedStrictly { .. }
        | Mutation::Open { .. }
        | Mutation::Release { .. }
        | Mutation::AcquireExclusive { .. }
        | Mutation::AcquireToRewrite { .. }
        | Mutation::LeaseInAdvance { .. }
        | Mutation::GiveUpExclusive { .. }
        | Mutation::ReserveInodes { .. }
        | Mutation::SetLock { .. }
        | Mutation::Unlock { .. }
        | Mutation::RetainLocks { .. }
        | Mutation::RetainFile { .. } => false,
    })
}

/// Returns whether the session may have buffered changes of a file with these extents.
fn may_be_buffered(
    view: &dyn ReadView,
    leader: &Leader,
    session: SessionId,
    inode: InodeId,
    extents: &[NewExtent],
) -> Result<bool, StorageError> {
    // Buffered data outlasts its lease if its blocks could not be stored at the time of the recall.
    let has_blocks = extents.iter().any(|new| matches!(new.extent.content, ExtentContent::Block(_)));
    Ok(cluster::exclusive_holder(view, inode)? == Some(session)
        || claims::is_held(view, session, inode)?
        || (has_blocks && leader.reserve.may_hold_data(session)))
}
