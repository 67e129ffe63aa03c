//! Creates an inode with a directory entry, or an unnamed file.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::name_rules;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, NewNode, NodeKind, OpenMode};

use super::directory::{self, NewEntry};
use super::initialize::new_inode;
use super::{acl, inode_numbers, opens, reserved_names, usage};
use crate::fault::Fault;
use crate::migrate::rules::Rule;
use crate::records::{Inode, Opaque, Orphan};
use crate::state::State;
use crate::{claims, keys, read};

/// The fields of `Mutation::Create`.
pub(super) struct Create<'m> {
    pub(super) parent: InodeId,
    pub(super) name: &'m Name,
    pub(super) node: &'m NewNode,
    pub(super) mode: u32,
    pub(super) umask: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) exclusive: bool,
    pub(super) open: Option<OpenMode>,
    pub(super) exclusive_lease: bool,
    /// An inode number that the session has reserved, or `None` to allocate the next number.
    pub(super) number: Option<InodeId>,
    /// The position in the listing of the entry that is replaced, or `None` if the name is new.
    pub(super) cookie: Option<u64>,
}

pub(super) fn create(state: &mut State<'_, '_>, session: SessionId, new: &Create<'_>) -> Result<MutationResult, Fault> {
    let (kind, device, target) = name_rules::node_parts(new.node)?;
    if new.open.is_some() && kind != NodeKind::File {
        return Err(FsError::Invalid.into());
    }
    new.name.check()?;
    let mut parent = read::directory(state.view(), new.parent)?;
    // A logged creation keeps the permissions that its application has seen, even if the directory has changed since.
    let is_logged = state.is_in_batch && state.follows(Rule::DetailedClaims)?;
    let claim = if is_logged { claims::claim(state.view(), session, new.parent)? } else { None };
    if let Some(claim) = &claim {
        [parent.mode, parent.uid, parent.gid] = claim.permissions;
    }
    let former_acl = claim.and_then(|claim| claim.details.default_acl);
    if let Some(existing) = read::entry(state.view(), new.parent, new.name.as_bytes())? {
        if new.exclusive || kind != NodeKind::File || existing.kind != NodeKind::File {
            return Err(FsError::Exists.into());
        }
        let inode = read::named_inode(state.view(), existing.inode)?;
        state.affected.returned.insert(existing.inode);
        let exclusive = opens::holds(state, session, existing.inode)?;
        return Ok(MutationResult::Node { attributes: inode.attributes(existing.inode), created: false, exclusive });
    }
    if new.cookie.is_none() {
        reserved_names::check(state, session, new.parent, new.name)?;
    }
    let id = match new.number {
        Some(reserved) => inode_numbers::take(state, session, reserved)?,
        None => inode_numbers::next(state)?,
    };
    let mut inode = new_inode(kind, new.mode, new.uid, new.gid, state.time);
    inherit_group(&parent, &mut inode);
    inode.device = device;
    if kind == NodeKind::Directory {
        inode.parent = new.parent;
    }
    if let Some(target) = target {
        inode.mode = 0o777;
        inode.size = target.len() as u64;
        state.put_versioned(keys::symlink(id), &Opaque(target.clone()))?;
    } else {
        acl::inherit(state, (new.parent, &parent), (id, &mut inode), new.umask, former_acl.as_deref())?;
    }
    usage::created(state, id, &mut inode, new.parent)?;
    state.put_inode(id, &inode)?;
    directory::insert(state, new.parent, new.name.as_bytes(), NewEntry { inode: id, kind, cookie: new.cookie })?;
    let exclusive = match new.open {
        Some(mode) => opens::register_made(state, session, id, mode, new.exclusive_lease)?,
        None => kind == NodeKind::Directory && new.exclusive_lease && opens::lease_unopened(state, session, id)?,
    };
    Ok(MutationResult::Node { attributes: inode.attributes(id), created: true, exclusive })
}

/// The fields of `Mutation::CreateUnnamed`.
pub(super) struct CreateUnnamed {
    pub(super) parent: InodeId,
    pub(super) mode: u32,
    pub(super) umask: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) open: OpenMode,
    pub(super) exclusive_lease: bool,
    pub(super) may_be_named: bool,
}

/// Creates an unnamed file. The directory does not change, and no other session can know about the file.
pub(super) fn create_unnamed(
    state: &mut State<'_, '_>,
    session: SessionId,
    new: &CreateUnnamed,
) -> Result<MutationResult, Fault> {
    let parent = read::directory(state.view(), new.parent)?;
    let id = inode_numbers::next(state)?;
    let mut inode = new_inode(NodeKind::File, new.mode, new.uid, new.gid, state.time);
    inode.links = 0;
    inherit_group(&parent, &mut inode);
    acl::inherit(state, (new.parent, &parent), (id, &mut inode), new.umask, None)?;
    usage::created(state, id, &mut inode, new.parent)?;
    state.put_inode(id, &inode)?;
    state.put(keys::orphan(id), &Orphan { may_be_named: new.may_be_named });
    let exclusive = opens::register_made(state, session, id, new.open, new.exclusive_lease)?;
    Ok(MutationResult::Node { attributes: inode.attributes(id), created: true, exclusive })
}

fn inherit_group(parent: &Inode, inode: &mut Inode) {
    (inode.mode, inode.gid) = name_rules::inherited((parent.mode, parent.gid), inode.kind, (inode.mode, inode.gid));
}
