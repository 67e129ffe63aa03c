//! Extended attributes.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::limits::{XATTR_LIST_MAX_BYTES, XATTR_NAME_MAX_BYTES, XATTR_VALUE_MAX_BYTES};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, XattrMode};
use cairn_proto::protocol::publication::{DELETED_LABEL, IMPLICIT_LABEL, LABEL_XATTR};

use super::usage;
use crate::fault::{Fault, corrupt};
use crate::keys;
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Inode, Opaque};
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// The namespace for system attributes such as ACLs, which cannot be set like other extended attributes.
const SYSTEM: &[u8] = b"system.";

/// Validates the name of an extended attribute. Returns `Range` for a bad length, like Linux, and `Invalid` for a NUL.
pub(crate) fn check_name(name: &[u8]) -> Result<(), FsError> {
    if name.is_empty() || name.len() > XATTR_NAME_MAX_BYTES {
        return Err(FsError::Range);
    }
    if name.contains(&0) { Err(FsError::Invalid) } else { Ok(()) }
}

fn check_settable(name: &[u8]) -> Result<(), FsError> {
    check_name(name)?;
    if name.starts_with(SYSTEM) && name != FLAGS_XATTR { Err(FsError::NotSupported) } else { Ok(()) }
}

pub(super) fn set(
    state: &mut State<'_, '_>,
    id: InodeId,
    name: &Bytes,
    value: &Bytes,
    mode: XattrMode,
) -> Result<MutationResult, Fault> {
    check_settable(name)?;
    if value.len() > XATTR_VALUE_MAX_BYTES {
        return Err(FsError::TooBig.into());
    }
    let mut inode = read::requested_inode(state.view(), id)?;
    let exists = exists(state.view(), id, &inode, name)?;
    match (mode, exists) {
        (XattrMode::Create | XattrMode::CreateAndReplace, true) => return Err(FsError::Exists.into()),
        (XattrMode::Replace | XattrMode::CreateAndReplace, false) => return Err(FsError::NoAttribute.into()),
        _ => {}
    }
    end_implicit_label(state, id, &mut inode)?;
    if !exists {
        list(&mut inode, name)?;
    }
    inode.ctime = state.changed_at(inode.ctime);
    usage::replace_xattr(state, (id, &mut inode), name, Some(Opaque(value.clone())))?;
    state.put_inode(id, &inode)?;
    Ok(MutationResult::Done)
}

pub(super) fn remove(state: &mut State<'_, '_>, id: InodeId, name: &Bytes) -> Result<MutationResult, Fault> {
    check_settable(name)?;
    let mut inode = read::requested_inode(state.view(), id)?;
    if !take(state, id, &mut inode, name)? {
        return Err(FsError::NoAttribute.into());
    }
    inode.ctime = state.changed_at(inode.ctime);
    state.put_inode(id, &inode)?;
    Ok(MutationResult::Done)
}

/// Adds an attribute that does not exist yet. The caller stores the inode.
pub(super) fn add(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    name: &[u8],
    value: Bytes,
) -> Result<(), Fault> {
    list(inode, name)?;
    Ok(usage::replace_xattr(state, (id, inode), name, Some(Opaque(value)))?)
}

/// Counts a new name toward the size of the inode's list of attributes.
fn list(inode: &mut Inode, name: &[u8]) -> Result<(), FsError> {
    inode.xattr_list_bytes += listed_bytes(name);
    if inode.xattr_list_bytes as usize > XATTR_LIST_MAX_BYTES { Err(FsError::NoSpace) } else { Ok(()) }
}

/// Removes an attribute and returns whether it existed. The caller stores the inode.
pub(super) fn take(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    name: &[u8],
) -> Result<bool, StorageError> {
    if !exists(state.view(), id, inode, name)? {
        return Ok(false);
    }
    inode.xattr_list_bytes = inode
        .xattr_list_bytes
        .checked_sub(listed_bytes(name))
        .ok_or_else(|| corrupt(format!("inode {id} has more extended attributes than it records")))?;
    usage::replace_xattr(state, (id, inode), name, None)?;
    Ok(true)
}

/// Ends the label with which a directory would be removed together with its last entry, because a client is changing
/// the directory. The caller stores the inode.
pub(super) fn end_implicit_label(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
) -> Result<(), StorageError> {
    if inode.is_directory() && inode.xattr_list_bytes > 0 && state.follows(Rule::ProtectedNames)? {
        let label = read::label(state.view(), &inode.attributes(id))?;
        if label == IMPLICIT_LABEL || label == DELETED_LABEL {
            take(state, id, inode, LABEL_XATTR)?;
        }
    }
    Ok(())
}

/// Returns the size of a name in a list of attributes, including its terminating NUL.
pub(super) fn listed_bytes(name: &[u8]) -> u32 {
    name.len() as u32 + 1
}

fn exists(view: &dyn ReadView, id: InodeId, inode: &Inode, name: &[u8]) -> Result<bool, StorageError> {
    Ok(inode.xattr_list_bytes > 0 && read::latest::<Opaque>(view, &keys::xattr(id, name))?.is_some())
}
