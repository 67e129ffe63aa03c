//! Records when somebody may gain access, so that the new right does not open what was removed before. See
//! `docs/design/trash.md`.

use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::AclKind;

use crate::migrate::rules::Rule;
use crate::records::{Baseline, Inode, InodeStamps, Opaque, Stamp, TrashedInode};
use crate::state::State;
use crate::storage::StorageError;
use crate::trash::index;
use crate::{keys, read};

/// A directory remembers this many of its former parents. The value affects the replicated state.
pub(crate) const REMEMBERED_MOVES: usize = 8;
/// The permission bits that do not concern the owner, who can change them all anyway.
pub(super) const SHARED_BITS: u32 = 0o077;

/// Returns the stamp for the current operation.
pub(crate) fn now(state: &State<'_, '_>) -> Result<Stamp, StorageError> {
    Ok(Stamp { last_id: index::totals(state.view())?.last_id, time: state.time })
}

/// Returns whether changes of permissions are recorded. Only `.cairn-trash` needs them.
pub(super) fn are_kept(state: &mut State<'_, '_>) -> Result<bool, StorageError> {
    Ok(state.cluster()?.is_some_and(|cluster| cluster.trash_keep_s.is_some() && cluster.trash_shown.is_some()))
}

/// Returns what decides who has access to an inode, apart from its ACL.
pub(super) fn access_of(inode: &Inode) -> [u32; 3] {
    [inode.uid, inode.gid, inode.mode & SHARED_BITS]
}

/// Records that other users may now have access to an inode. The caller stores the inode.
pub(super) fn access_changed(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode) -> Result<(), StorageError> {
    if inode.is_directory() && are_kept(state)? {
        inode.stamps.get_or_insert_default().changed = Some(now(state)?);
    } else if let Some(changed) = as_changed(state, id, inode)? {
        state.put(keys::trash_inode(id), &changed);
    }
    Ok(())
}

/// Must be called before an extended attribute gets a value or is removed. A change of an ACL is one of the access.
pub(super) fn before_xattr(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &Inode,
    name: &[u8],
    value: Option<&Opaque>,
) -> Result<(), StorageError> {
    if AclKind::of_xattr(name).is_none()
        && let Some(changed) = as_changed(state, id, inode)?
        && read::latest::<Opaque>(state.view(), &keys::xattr(id, name))?.map(|(_, old)| old).as_ref() != value
    {
        state.put(keys::trash_inode(id), &changed);
    }
    Ok(())
}

/// If users may see an inode under a removed name, returns the record with which they no longer do.
fn as_changed(state: &mut State<'_, '_>, id: InodeId, inode: &Inode) -> Result<Option<TrashedInode>, StorageError> {
    if inode.is_directory() || !are_kept(state)? {
        return Ok(None);
    }
    Ok(index::trashed(state.view(), id)?.and_then(|trashed| {
        let stamps = trashed.stamps.filter(|stamps| matches!(stamps.baseline, Baseline::Since(..)))?;
        Some(TrashedInode { stamps: Some(InodeStamps { baseline: Baseline::Changed, ..stamps }), ..trashed })
    }))
}

/// Records that a directory has left a parent. The caller stores the inode.
pub(super) fn moved(state: &mut State<'_, '_>, directory: &mut Inode, parent: InodeId) -> Result<(), StorageError> {
    if state.trash_keep_s()?.is_some() && state.follows(Rule::Stamps)? {
        let moves = &mut directory.stamps.get_or_insert_default().moves;
        moves.push((now(state)?, parent));
        if let Some(forgotten) = moves.len().checked_sub(REMEMBERED_MOVES + 1) {
            moves.drain(..forgotten);
            moves[0].1 = InodeId(0);
        }
    }
    Ok(())
}
