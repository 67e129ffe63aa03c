//! Creates, replaces or removes a directory entry in one step, if the entry meets a condition.

use cairn_proto::extent::{Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{InodeId, SessionId, TableEpoch};
use cairn_proto::limits::XATTR_VALUE_MAX_BYTES;
use cairn_proto::name::Name;
use cairn_proto::name_rules;
use cairn_proto::permissions::Permissions;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, NewNode, NodeKind, XattrMode};
use cairn_proto::protocol::publication::{Condition, Content, LABEL_MAX_BYTES, LABEL_XATTR, Publication, stored_label};

use super::commit::{self, Commit};
use super::create::{self, Create};
use super::{acl, directory, implicit, link, opens, privileges, unlink, xattr};
use crate::fault::{Fault, corrupt};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::Entry;
use crate::state::State;

/// Applies `Mutation::Publish`. `openers` are the sessions that have a replaced file open.
pub(super) fn publish(
    state: &mut State<'_, '_>,
    session: SessionId,
    new: &Publication,
    openers: &[SessionId],
) -> Result<MutationResult, Fault> {
    check_attributes(new)?;
    let existing = checked_entry(state, new.parent, &new.name, &new.condition)?;
    let is_directory = new.content == Content::Directory;
    let id = match existing {
        None => add_entry(state, session, new, None)?,
        Some(old) if old.kind == NodeKind::Directory && is_directory => old.inode,
        Some(old) if old.kind == NodeKind::Directory => return Err(FsError::IsDirectory.into()),
        Some(_) if is_directory => return Err(FsError::NotDirectory.into()),
        Some(old) => {
            directory::remove(state, new.parent, new.name.as_bytes(), &old)?;
            // The name exists both before and after the change, so it keeps its position in the listing.
            let id = add_entry(state, session, new, Some(old.cookie))?;
            unlink::drop_name(state, (new.parent, &new.name), &old, openers)?;
            id
        }
    };
    for (name, value) in &new.xattrs {
        xattr::set(state, id, name, value, XattrMode::Any)?;
    }
    let mut inode = read::named_inode(state.view(), id)?;
    xattr::take(state, id, &mut inode, LABEL_XATTR)?;
    if !new.label.is_empty() {
        let stored = stored_label(inode.data_version, &new.label);
        xattr::add(state, id, &mut inode, LABEL_XATTR, stored)?;
    }
    inode.ctime = state.changed_at(inode.ctime);
    if !is_directory {
        inode.mtime = state.time;
    }
    state.put_inode(id, &inode)?;
    let (created, exclusive) = (existing.is_none_or(|old| old.inode != id), opens::holds(state, session, id)?);
    Ok(MutationResult::Node { attributes: inode.attributes(id), created, exclusive })
}

/// Applies `Mutation::PublishFile`.
pub(super) fn publish_file(
    state: &mut State<'_, '_>,
    session: SessionId,
    new: &Publication,
    (groups, source): (&[u32], Option<&Permissions>),
    openers: &[SessionId],
) -> Result<MutationResult, Fault> {
    if new.content == Content::Directory {
        return Err(FsError::Invalid.into());
    }
    let entry = checked_entry(state, new.parent, &new.name, &new.condition)?;
    // The mode of a symlink or of a special file says nothing about data.
    let old = entry.filter(|old| old.kind == NodeKind::File);
    let old = old.map(|old| acl::permissions(state, old.inode)).transpose()?;
    let published = publish(state, session, new, openers)?;
    let is_unnamed = matches!(new.content, Content::Unnamed(_));
    if entry.is_none() && source.is_none() && !is_unnamed {
        return Ok(published);
    }
    let MutationResult::Node { attributes, created, exclusive } = published else {
        return Err(corrupt("publishing a file did not return the inode".to_owned()).into());
    };
    let (id, mut inode) = (attributes.inode, read::named_inode(state.view(), attributes.inode)?);
    let mut permissions = match old {
        // The link may have led to a private file.
        None if entry.is_some_and(|old| old.kind == NodeKind::Symlink) => {
            Permissions { uid: inode.uid, gid: inode.gid, mode: new.mode & 0o700, acl: None }
        }
        // An unnamed file can be read by its number, so its creator keeps it private until now.
        None if is_unnamed => {
            let parent = read::directory(state.view(), new.parent)?;
            let default = acl::stored(state, new.parent, &parent, AclKind::Default)?;
            let (mode, acls) = name_rules::permissions(default, NodeKind::File, new.mode & 0o777, new.umask);
            Permissions { uid: inode.uid, gid: inode.gid, mode, acl: acls.first().map(|(_, acl)| acl.to_xattr()) }
        }
        None => acl::permissions(state, id)?,
        Some(old) => {
            privileges::clear(state, id, &mut inode, true)?;
            // The right to replace an entry does not include the right to create data in another user's name.
            let keeps_owner = old.lets_write(new.uid, groups.iter().copied().chain([new.gid]))?
                && source.map_or(Ok(true), |source| source.surely_lets_read(old.uid))?;
            Permissions { uid: if keeps_owner { old.uid } else { inode.uid }, mode: old.mode & 0o777, ..old }
        }
    };
    if let Some(source) = source {
        permissions = permissions.limited_by(source)?;
    }
    acl::set_permissions(state, (id, &mut inode), &permissions)?;
    state.put_inode(id, &inode)?;
    Ok(MutationResult::Node { attributes: inode.attributes(id), created, exclusive })
}

/// Applies `Mutation::RemoveIf`.
pub(super) fn remove_if(
    state: &mut State<'_, '_>,
    parent: InodeId,
    name: &Name,
    condition: &Condition,
    openers: &[SessionId],
) -> Result<MutationResult, Fault> {
    let entry = checked_entry(state, parent, name, condition)?.ok_or(FsError::NotFound)?;
    if entry.kind != NodeKind::Directory {
        return unlink::unlink(state, parent, name, openers);
    }
    if let Condition::Labeled(label) = condition {
        implicit::check_removal(state, entry.inode, label)?;
    }
    unlink::remove_directory(state, parent, name)
}

fn check_attributes(new: &Publication) -> Result<(), FsError> {
    let bytes: usize = new.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > XATTR_VALUE_MAX_BYTES || new.label.len() > LABEL_MAX_BYTES {
        return Err(FsError::TooBig);
    }
    // The other namespaces need privileges, which the right to create a file does not include.
    if new.xattrs.iter().all(|(name, _)| name.starts_with(b"user.")) { Ok(()) } else { Err(FsError::NotSupported) }
}

/// Returns the entry that has this name, after checking that it meets the condition.
fn checked_entry(
    state: &mut State<'_, '_>,
    parent: InodeId,
    name: &Name,
    condition: &Condition,
) -> Result<Option<Entry>, Fault> {
    if !state.follows(Rule::Objects)? {
        return Err(FsError::NotSupported.into());
    }
    name.check()?;
    read::directory(state.view(), parent)?;
    let entry = read::entry(state.view(), parent, name.as_bytes())?;
    let is_met = match (condition, &entry) {
        (Condition::Any, _) | (Condition::Absent, None) => true,
        (Condition::Absent, Some(_)) => return Err(FsError::Exists.into()),
        (_, None) => return Err(FsError::NotFound.into()),
        (Condition::Unchanged { inode, data_version }, Some(entry)) => {
            entry.inode == *inode && read::named_inode(state.view(), entry.inode)?.data_version == *data_version
        }
        (Condition::Labeled(label), Some(entry)) => {
            let attributes = read::named_inode(state.view(), entry.inode)?.attributes(entry.inode);
            read::label(state.view(), &attributes)? == label
        }
    };
    if is_met { Ok(entry) } else { Err(FsError::Stale.into()) }
}

/// Adds the entry, whose name must be unused, and returns its inode.
fn add_entry(
    state: &mut State<'_, '_>,
    session: SessionId,
    new: &Publication,
    cookie: Option<u64>,
) -> Result<InodeId, Fault> {
    let node = match new.content {
        Content::Unnamed(id) => {
            if read::requested_inode(state.view(), id)?.links > 0 {
                return Err(FsError::Invalid.into());
            }
            link::link(state, session, id, (new.parent, &new.name), cookie)?;
            return Ok(id);
        }
        Content::Inline(_) => NewNode::File,
        Content::Directory => NewNode::Directory,
    };
    let Publication { parent, ref name, mode, umask, uid, gid, .. } = *new;
    let (node, open, number) = (&node, None, None);
    let create = Create {
        parent,
        name,
        node,
        mode,
        umask,
        uid,
        gid,
        exclusive: true,
        open,
        exclusive_lease: false,
        number,
        cookie,
    };
    let MutationResult::Node { attributes, .. } = create::create(state, session, &create)? else {
        return Err(corrupt("creating an inode did not return the inode".to_owned()).into());
    };
    if let Content::Inline(data) = &new.content
        && !data.is_empty()
    {
        let extent = Extent { offset: 0, length: data.len() as u64, content: ExtentContent::Inline(data.clone()) };
        let commit = Commit {
            inode: attributes.inode,
            extents: &[NewExtent { extent, missed: Vec::new(), table: TableEpoch(0) }],
            append: false,
            minimum_size: 0,
            mtime: None,
            clear_suid_sgid: true,
            generations: None,
        };
        commit::commit(state, &commit)?;
    }
    Ok(attributes.inode)
}
