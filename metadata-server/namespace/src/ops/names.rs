//! The index from each inode to the directory entries that refer to it. The index has one record per entry, and makes
//! it possible to walk from a file up to the root.

use cairn_proto::ids::InodeId;

use crate::keys::{self, Counter};
use crate::migrate::rules::Rule;
use crate::records::{Marker, VersionedName};
use crate::state::State;
use crate::storage::StorageError;

/// Records that an inode has a new directory entry.
pub(super) fn added(
    state: &mut State<'_, '_>,
    inode: InodeId,
    parent: InodeId,
    cookie: u64,
) -> Result<(), StorageError> {
    if state.follows(Rule::Snapshots)? {
        state.put_versioned(keys::name(inode, parent, cookie), &VersionedName)?;
    } else if state.follows(Rule::AccessControl)? {
        state.put(keys::name(inode, parent, cookie), &Marker);
    }
    Ok(())
}

/// Records that an inode has lost a directory entry.
pub(super) fn removed(
    state: &mut State<'_, '_>,
    inode: InodeId,
    parent: InodeId,
    cookie: u64,
) -> Result<(), StorageError> {
    if state.follows(Rule::AccessControl)? {
        state.delete_versioned(keys::name(inode, parent, cookie))?;
    }
    Ok(())
}

/// Records that an inode may have changed its location: the inode was moved, or lost one directory entry but still
/// exists. This call invalidates the cached locations of inodes.
pub(super) fn moved(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    if state.follows(Rule::AccessControl)? {
        state.next(Counter::Moves, 0)?;
    }
    Ok(())
}
