//! Access control lists (ACLs). Each ACL is stored as an extended attribute of its inode. The inode has a flag for each
//! kind of ACL, so no further lookup is needed to tell whether an ACL exists. The permission bits and the access ACL
//! always change together, and only in this module.

use cairn_proto::ids::InodeId;
use cairn_proto::limits::XATTR_LIST_MAX_BYTES;
use cairn_proto::mode::SETGID;
use cairn_proto::name_rules;
use cairn_proto::permissions::Permissions;
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, NodeKind};

use super::xattr::{end_implicit_label, listed_bytes};
use super::{stamps, usage};
use crate::fault::{Fault, corrupt};
use crate::records::{Inode, Opaque};
use crate::state::State;
use crate::{keys, read};

const PERMISSION_BITS: u32 = 0o777;

/// Sets or removes an ACL. `acl` is the value of the ACL's extended attribute.
pub(super) fn set(
    state: &mut State<'_, '_>,
    id: InodeId,
    kind: AclKind,
    acl: Option<&[u8]>,
    clear_sgid: bool,
) -> Result<MutationResult, Fault> {
    let mut inode = read::requested_inode(state.view(), id)?;
    let acl = PosixAcl::from_xattr(acl.unwrap_or_default()).map_err(FsError::from)?;
    if inode.kind == NodeKind::Symlink {
        return Err(FsError::NotSupported.into());
    }
    let mode = inode.mode;
    match &acl {
        None if !inode.has_acl(kind) => return Ok(MutationResult::Attributes(inode.attributes(id))),
        Some(_) if kind == AclKind::Default && !inode.is_directory() => return Err(FsError::AccessDenied.into()),
        Some(acl) if kind == AclKind::Access => {
            inode.mode = inode.mode & !PERMISSION_BITS | acl.permission_bits();
            if clear_sgid {
                inode.mode &= !SETGID;
            }
        }
        None | Some(_) => {}
    }
    end_implicit_label(state, id, &mut inode)?;
    let kept = acl.filter(|acl| kind == AclKind::Default || !acl.is_minimal());
    if kind == AclKind::Access && stamps::are_kept(state)? {
        let shared = |acl: Option<&PosixAcl>, mode: u32| {
            (acl.map(|acl| acl.with_permission_bits(0)), mode & stamps::SHARED_BITS)
        };
        if shared(stored(state, id, &inode, kind)?.as_ref(), mode) != shared(kept.as_ref(), inode.mode) {
            stamps::access_changed(state, id, &mut inode)?;
        }
    }
    keep(state, id, &mut inode, kind, kept.as_ref())?;
    inode.ctime = state.changed_at(inode.ctime);
    state.put_inode(id, &inode)?;
    Ok(MutationResult::Attributes(inode.attributes(id)))
}

/// Sets the mode of an inode and updates its access ACL to match.
pub(super) fn change_mode(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, mode: u32) -> Result<(), Fault> {
    inode.mode = mode & 0o7777;
    if let Some(acl) = stored(state, id, inode, AclKind::Access)? {
        let changed = acl.with_permission_bits(inode.mode);
        keep(state, id, inode, AclKind::Access, Some(&changed))?;
    }
    Ok(())
}

/// Returns the owner, group, mode and access ACL of an inode.
pub(super) fn permissions(state: &State<'_, '_>, id: InodeId) -> Result<Permissions, Fault> {
    let inode = read::named_inode(state.view(), id)?;
    let acl = stored(state, id, &inode, AclKind::Access)?;
    Ok(Permissions::of(&inode.attributes(id), acl.map(|acl| acl.to_xattr())))
}

/// Sets the permissions of a file that has just got its first name. The caller stores the inode.
pub(super) fn set_permissions(
    state: &mut State<'_, '_>,
    (id, inode): (InodeId, &mut Inode),
    new: &Permissions,
) -> Result<(), Fault> {
    (inode.uid, inode.gid, inode.mode) = (new.uid, new.gid, new.mode);
    let acl = PosixAcl::from_xattr(new.acl.as_deref().unwrap_or_default()).map_err(FsError::from)?;
    if acl.is_some() || inode.has_acl(AclKind::Access) {
        keep(state, id, inode, AclKind::Access, acl.as_ref())?;
    }
    Ok(())
}

/// Applies what a new inode inherits from its parent directory. If the parent has a default ACL, that ACL determines
/// the inode's ACLs and mode. Otherwise the umask is applied to the mode. `former` replaces the stored default ACL.
pub(super) fn inherit(
    state: &mut State<'_, '_>,
    (parent_id, parent): (InodeId, &Inode),
    (id, inode): (InodeId, &mut Inode),
    umask: u32,
    former: Option<&[u8]>,
) -> Result<(), Fault> {
    let default = match former {
        Some(former) => PosixAcl::from_xattr(former).map_err(FsError::from)?,
        None => stored(state, parent_id, parent, AclKind::Default)?,
    };
    let (mode, acls) = name_rules::permissions(default, inode.kind, inode.mode, umask);
    inode.mode = mode;
    acls.iter().try_for_each(|(kind, acl)| keep(state, id, inode, *kind, Some(acl)))
}

/// Returns the inode's ACL of this kind, if it has one.
pub(super) fn stored(
    state: &State<'_, '_>,
    id: InodeId,
    inode: &Inode,
    kind: AclKind,
) -> Result<Option<PosixAcl>, Fault> {
    if !inode.has_acl(kind) {
        return Ok(None);
    }
    let key = keys::xattr(id, kind.xattr_name().as_bytes());
    let (_, Opaque(value)) = read::latest(state.view(), &key)?.ok_or_else(|| {
        corrupt(format!("inode {id} is marked as having {}, but the attribute is missing", kind.xattr_name()))
    })?;
    let acl = PosixAcl::from_xattr(&value)
        .map_err(|error| corrupt(format!("{} of inode {id}: {error}", kind.xattr_name())))?;
    Ok(acl)
}

/// Writes or removes the record of an ACL and updates the inode's flag. The caller stores the inode.
fn keep(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    kind: AclKind,
    acl: Option<&PosixAcl>,
) -> Result<(), Fault> {
    let name = kind.xattr_name().as_bytes();
    match (inode.has_acl(kind), acl.is_some()) {
        (false, true) => {
            inode.xattr_list_bytes += listed_bytes(name);
            if inode.xattr_list_bytes as usize > XATTR_LIST_MAX_BYTES {
                return Err(FsError::NoSpace.into());
            }
        }
        (true, false) => {
            inode.xattr_list_bytes = inode
                .xattr_list_bytes
                .checked_sub(listed_bytes(name))
                .ok_or_else(|| corrupt(format!("inode {id} has more extended attributes than it records")))?;
        }
        (false, false) | (true, true) => {}
    }
    let flag = match kind {
        AclKind::Access => &mut inode.access_acl,
        AclKind::Default => &mut inode.default_acl,
    };
    *flag = acl.is_some();
    Ok(usage::replace_xattr(state, (id, inode), name, acl.map(|acl| Opaque(acl.to_xattr())))?)
}
