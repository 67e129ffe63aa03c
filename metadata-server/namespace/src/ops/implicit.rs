//! Keeps S3 gateways from removing a directory in which anybody has put any work. A gateway removes an emptied
//! directory on the condition that it still has its label. A change of the directory ends the label, and the removal
//! checks for what belongs to the directory without being part of its inode.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::mode::SETGID;
use cairn_proto::name_rules;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::publication::{IMPLICIT_LABEL, IMPLICIT_UMASK, LABEL_XATTR};

use super::{acl, xattr};
use crate::fault::Fault;
use crate::keys::{self, CLUSTER_WIDE, Table};
use crate::migrate::rules::Rule;
use crate::read::{self, Direction};
use crate::records::{self, DirectorySettings, Inode, StoredKey};
use crate::restores::settings_of;
use crate::snapshots::catalog::totals;
use crate::state::State;
use crate::storage::StorageError;
use crate::trash::exclusion;
use crate::{access, tokens};

/// Fails with `NotPermitted` if the removal of an empty directory that has this label would lose a setting.
pub(super) fn check_removal(state: &mut State<'_, '_>, id: InodeId, label: &[u8]) -> Result<(), Fault> {
    let directory = read::named_inode(state.view(), id)?;
    if directory.size != 0 || !state.follows(Rule::ProtectedNames)? {
        return Ok(());
    }
    let is_excluded = state.trash_keep_s()?.is_some() && exclusion::is_set(state.view(), id)?;
    // Before feature level 7, a change did not end the label.
    if (label == IMPLICIT_LABEL && !is_as_made(state, id, &directory)?) || is_excluded || has_attachments(state, id)? {
        return Err(FsError::NotPermitted.into());
    }
    Ok(())
}

/// Returns whether a directory has the permissions and the attributes that a gateway gives a new one. The parent may
/// have got its default ACL or its setgid bit later.
fn is_as_made(state: &State<'_, '_>, id: InodeId, directory: &Inode) -> Result<bool, Fault> {
    let (mut acls, mut listed) = (Vec::new(), xattr::listed_bytes(LABEL_XATTR));
    for kind in [AclKind::Access, AclKind::Default] {
        if let Some(acl) = acl::stored(state, id, directory, kind)? {
            listed += xattr::listed_bytes(kind.xattr_name().as_bytes());
            acls.push((kind, acl));
        }
    }
    let parent = read::named_inode(state.view(), directory.parent)?;
    let inherits_group = parent.mode & SETGID != 0 && parent.gid == directory.gid;
    let found = (if inherits_group { directory.mode & !SETGID } else { directory.mode }, acls);
    let made = |default| name_rules::permissions(default, NodeKind::Directory, 0o777, IMPLICIT_UMASK);
    let default = acl::stored(state, directory.parent, &parent, AclKind::Default)?;
    Ok(directory.xattr_list_bytes == listed && (found == made(None) || found == made(default)))
}

/// Returns whether any record outside the directory's inode refers to the directory.
fn has_attachments(state: &State<'_, '_>, id: InodeId) -> Result<bool, StorageError> {
    let view = state.view();
    if settings_of(view, id)? != DirectorySettings::default()
        || totals(view, id)?.snapshots > 0
        || read::raw(view, &keys::transfers(id))?.is_some()
        || access::grants(view)?.iter().any(|(_, grant, _)| grant.is_some_and(|grant| grant.folder == id))
        || tokens::all(view)?.iter().any(|(_, terms)| terms.grant.folder == id && terms.until >= state.time)
    {
        return Ok(true);
    }
    let mut has_key = false;
    read::scan(view, keys::table_range(Table::AccessKey, CLUSTER_WIDE), Direction::Forward, &mut |_, value| {
        has_key = records::decode::<StoredKey>(value)?.key.folder == id;
        Ok(if has_key { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(has_key)
}
