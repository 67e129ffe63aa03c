//! Removes the directory entry of a file or an empty directory.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, NodeKind};

use super::{
    catalog, conversion, directory, folder_replicas, names, opens, payers, restores, snapshots, trashing, usage,
};
use crate::fault::{Fault, corrupt};
use crate::keys;
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Entry, Inode, Orphan};
use crate::removal;
use crate::state::State;
use crate::storage::StorageError;

pub(super) fn unlink(
    state: &mut State<'_, '_>,
    parent: InodeId,
    name: &Name,
    openers: &[SessionId],
) -> Result<MutationResult, Fault> {
    let entry = entry_to_remove(state, parent, name)?;
    if read::named_inode(state.view(), entry.inode)?.is_directory() {
        return Err(FsError::IsDirectory.into());
    }
    directory::remove(state, parent, name.as_bytes(), &entry)?;
    drop_name(state, (parent, name), &entry, openers)?;
    Ok(MutationResult::Done)
}

pub(super) fn remove_directory(
    state: &mut State<'_, '_>,
    parent: InodeId,
    name: &Name,
) -> Result<MutationResult, Fault> {
    let entry = entry_to_remove(state, parent, name)?;
    let victim = read::named_inode(state.view(), entry.inode)?;
    if !victim.is_directory() {
        return Err(FsError::NotDirectory.into());
    }
    if victim.size != 0 {
        return Err(FsError::NotEmpty.into());
    }
    directory::remove(state, parent, name.as_bytes(), &entry)?;
    drop_name(state, (parent, name), &entry, &[])?;
    Ok(MutationResult::Done)
}

fn entry_to_remove(state: &State<'_, '_>, parent: InodeId, name: &Name) -> Result<Entry, Fault> {
    name.check()?;
    read::directory(state.view(), parent)?;
    Ok(read::entry(state.view(), parent, name.as_bytes())?.ok_or(FsError::NotFound)?)
}

/// Updates an inode after its entry in `parent` was removed. The inode loses a link. If that was the last link,
/// the inode is deleted, or becomes an orphan if it is still open. `openers` are sessions that have the file open but
/// have not registered the open yet. A directory has only one entry, so it is always deleted, and must be empty.
pub(super) fn drop_name(
    state: &mut State<'_, '_>,
    (parent, name): (InodeId, &Name),
    entry: &Entry,
    openers: &[SessionId],
) -> Result<(), StorageError> {
    let id = entry.inode;
    let mut inode = read::named_inode(state.view(), id)?;
    if inode.is_directory() {
        if inode.size != 0 || inode.links != 2 {
            return Err(corrupt(format!("directory {id} is being removed but is not empty")));
        }
        trashing::name_removed(state, (parent, name), id, &inode, false)?;
        restores::remember(state, id)?;
        folder_replicas::forget(state, id)?;
        catalog::forget_bucket(state, id)?;
        snapshots::forget_schedule(state, id)?;
        if read::raw(state.view(), &keys::rename_time(id))?.is_some() {
            state.delete(keys::rename_time(id));
        }
        usage::directory_removed(state, id)?;
        return delete(state, id, inode, parent);
    }
    inode.links = inode
        .links
        .checked_sub(1)
        .ok_or_else(|| corrupt(format!("inode {id} has a directory entry, but its link count is zero")))?;
    inode.ctime = state.changed_at(inode.ctime);
    if inode.links == 0 && inode.is_file() {
        state.affected.last_names.insert(id);
        opens::keep(state, id, openers)?;
    }
    let survives = inode.links > 0 || opens::is_open(state.view(), id)?;
    trashing::name_removed(state, (parent, name), id, &inode, survives)?;
    if !survives {
        // The usage must lose what the stored record has added, and that record still has its link.
        return delete(state, id, Inode { links: 1, ..inode }, parent);
    }
    if inode.links == 0 {
        state.put(keys::orphan(id), &Orphan { may_be_named: false });
    }
    state.record_departure(id, parent, None)?;
    conversion::queue_for_conversion(state, id, inode.kind)?;
    names::moved(state)?;
    payers::name_removed(state, id, &mut inode, parent)?;
    state.put_inode(id, &inode)?;
    Ok(())
}

/// Deletes an inode that has lost its last name in `parent`. The snapshots that contain the inode must still be found
/// when the records that it leaves behind are removed.
fn delete(state: &mut State<'_, '_>, id: InodeId, inode: Inode, parent: InodeId) -> Result<(), StorageError> {
    let has_records = inode.allocated > 0 || (inode.xattr_list_bytes > 0 && state.follows(Rule::StrictQuotas)?);
    let has_target = inode.kind == NodeKind::Symlink;
    let leaves_records = match removal::remove_inode(state, id, inode)? {
        true => has_records || has_target,
        false => has_records && read::raw(state.view(), &keys::garbage(id))?.is_some(),
    };
    if leaves_records { state.record_departure(id, parent, None) } else { Ok(()) }
}
