//! Enforces the flags of immutable and append-only inodes, by the rules of Linux. Such an inode is never leased
//! exclusively, so no client of any release can acknowledge a change before it has been checked here.

use cairn_proto::extent::NewExtent;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::mode::is_effect_of_write;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, Mutation, NodeKind, OpenMode, Placement, TimeChange,
};
use cairn_proto::protocol::publication::{Condition, Content};

use super::flush;
use crate::fault::Fault;
use crate::migrate::rules::Rule;
use crate::storage::ReadView;
use crate::{claims, file_map, read};

/// Fails with `NotPermitted` if a flag forbids the mutation. Also validates a change of the flags.
pub(super) fn check(view: &dyn ReadView, session: SessionId, mutation: &Mutation) -> Result<(), Fault> {
    match mutation {
        Mutation::SetXattr { name, .. } | Mutation::RemoveXattr { name, .. }
            if name == FLAGS_XATTR && !Rule::InodeFlags.holds_in(view)? =>
        {
            Err(FsError::NotSupported.into())
        }
        Mutation::SetXattr { inode, name, value, .. } if name == FLAGS_XATTR => check_new(view, session, *inode, value),
        Mutation::RemoveXattr { name, .. } if name == FLAGS_XATTR => Ok(()),
        Mutation::SetXattr { inode, .. }
        | Mutation::RemoveXattr { inode, .. }
        | Mutation::SetAcl { inode, .. }
        | Mutation::CopyRange { inode, .. }
        | Mutation::CommitMerged { inode, .. }
        | Mutation::CopyFromTrash { inode, .. }
        | Mutation::CopyFromSnapshot { inode, .. } => change(view, *inode, false),
        Mutation::Open { inode, mode: OpenMode::Write, .. } | Mutation::CreateUnnamed { parent: inode, .. } => {
            change(view, *inode, true)
        }
        Mutation::Allocate { inode, mode, .. } => change(view, *inode, *mode == AllocateMode::Fill),
        Mutation::SetAttributes { inode, changes } => change(view, *inode, is_part_of_a_write(changes)),
        Mutation::ChangeMode { inode, set, clear } => {
            let is_file = read::inode(view, *inode)?.is_some_and(|inode| inode.is_file());
            change(view, *inode, is_file && is_effect_of_write(*set, *clear))
        }
        Mutation::Commit { inode, extents, append, .. } | Mutation::CommitStored { inode, extents, append, .. } => {
            if !read::flags(view, *inode)?.any() {
                return Ok(());
            }
            change(view, *inode, *append || is_buffered_append(view, session, *inode, extents)?)
        }
        Mutation::Flush { inode, extents, placement, changes, .. } => {
            if !read::flags(view, *inode)?.any() {
                return Ok(());
            }
            let is_moved = claims::moved_from(view, session, *inode, extents, *placement)?.is_some();
            let only_adds = *placement != Placement::Replacement
                && changes.as_deref().is_none_or(|changes| is_part_of_a_write(&flush::applied(changes, is_moved)))
                && (is_moved || extents.is_empty() || is_buffered_append(view, session, *inode, extents)?);
            change(view, *inode, only_adds)
        }
        Mutation::Create { parent, name, .. } => add_entry(view, *parent, name),
        Mutation::Link { inode, parent, name } => {
            add_entry(view, *parent, name)?;
            change(view, *inode, false)
        }
        Mutation::Unlink { parent, name }
        | Mutation::RemoveDirectory { parent, name }
        | Mutation::RemoveIf { parent, name, .. } => remove_entry(view, *parent, name),
        Mutation::Rename { parent, name, new_parent, new_name, .. } => {
            remove_entry(view, *parent, name)?;
            remove_entry(view, *new_parent, new_name)?;
            add_entry(view, *new_parent, new_name)
        }
        Mutation::Publish(new) | Mutation::PublishFile { publication: new, .. } => {
            if let Content::Unnamed(inode) = new.content {
                change(view, inode, false)?;
            }
            match read::entry(view, new.parent, new.name.as_bytes())? {
                None => change(view, new.parent, true),
                Some(_) if new.condition == Condition::Absent => Ok(()),
                Some(entry) if entry.kind == NodeKind::Directory => change(view, entry.inode, false),
                Some(_) => remove_entry(view, new.parent, &new.name),
            }
        }
        // The operations of a batch are checked one by one.
        Mutation::Batch { .. }
        | Mutation::Open { mode: OpenMode::Read, .. }
        | Mutation::AcquireExclusive { .. }
        | Mutation::AcquireToRewrite { .. }
        | Mutation::LeaseInAdvance { .. }
        | Mutation::GiveUpExclusive { .. }
        | Mutation::Release { .. }
        | Mutation::SetLock { .. }
        | Mutation::Unlock { .. }
        | Mutation::RetainLocks { .. }
        | Mutation::RetainFile { .. }
        | Mutation::Accessed { .. }
        | Mutation::AccessedStrictly { .. }
        | Mutation::ReserveInodes { .. } => Ok(()),
    }
}

/// The leader has recalled the leases of other sessions. The sender must have released its own.
fn check_new(view: &dyn ReadView, session: SessionId, id: InodeId, value: &[u8]) -> Result<(), Fault> {
    let inode = read::requested_inode(view, id)?;
    if value.is_empty()
        || InodeFlags::of(value).letters().as_bytes() != value
        || !(inode.is_file() || inode.is_directory())
    {
        return Err(FsError::Invalid.into());
    }
    let may_buffer = read::exclusive_holder(view, id)? == Some(session) || claims::is_held(view, session, id)?;
    if may_buffer { Err(FsError::Locked.into()) } else { Ok(()) }
}

/// Only a client that had the exclusive lease before the flag was set stores appends at fixed offsets.
fn is_buffered_append(
    view: &dyn ReadView,
    session: SessionId,
    id: InodeId,
    extents: &[NewExtent],
) -> Result<bool, Fault> {
    let may_be_buffered = claims::is_held(view, session, id)? || !Rule::DetailedClaims.holds_in(view)?;
    Ok(may_be_buffered && overwrites_nothing(view, id, extents)?)
}

/// A client that resumes its session can repeat an append. It must not take the refusal of that for a loss.
fn overwrites_nothing(view: &dyn ReadView, id: InodeId, extents: &[NewExtent]) -> Result<bool, Fault> {
    let inode = read::named_inode(view, id)?;
    for new in extents.iter().map(|new| &new.extent).filter(|new| new.offset < inode.size) {
        let (from, to) = (new.offset, new.offset.saturating_add(new.length));
        let stored = file_map::touching(view, id, &inode, (from, from + 1))?;
        if stored.first().and_then(|stored| stored.slice(from, to)).as_ref() != Some(new) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn change(view: &dyn ReadView, id: InodeId, only_adds: bool) -> Result<(), Fault> {
    if read::flags(view, id)?.forbid(only_adds) { Err(FsError::NotPermitted.into()) } else { Ok(()) }
}

/// Checks the addition of a name, unless the name exists.
fn add_entry(view: &dyn ReadView, parent: InodeId, name: &Name) -> Result<(), Fault> {
    match change(view, parent, true) {
        Err(Fault::Fs(_)) if read::entry(view, parent, name.as_bytes())?.is_some() => Ok(()),
        result => result,
    }
}

/// Checks the removal of a name, if the name exists.
fn remove_entry(view: &dyn ReadView, parent: InodeId, name: &Name) -> Result<(), Fault> {
    let Some(entry) = read::entry(view, parent, name.as_bytes())? else { return Ok(()) };
    change(view, parent, false)?;
    change(view, entry.inode, false)
}

/// Returns whether an append could have the same effect: current times, and the loss of the setuid and setgid bits.
fn is_part_of_a_write(changes: &AttributeChanges) -> bool {
    let AttributeChanges { mode, uid, gid, size, atime, mtime, clear_suid_sgid: _, ctime: _ } = *changes;
    mode.or(uid).or(gid).is_none()
        && size.is_none()
        && [atime, mtime].iter().flatten().all(|time| *time == TimeChange::Now)
}
