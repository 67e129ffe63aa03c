//! Maintains the entries of a directory, which are stored both by name and by cookie (the position in the listing).
//! Also maintains the directory's size, link count, timestamps and cookie counter.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;

use super::{names, uploads, usage};
use crate::fault::{Fault, corrupt};
use crate::keys;
use crate::read;
use crate::records::{Entry, OrderedEntry};
use crate::state::State;
use crate::storage::StorageError;

/// The inode that a new entry refers to, and the entry's position in the listing.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewEntry {
    pub(super) inode: InodeId,
    pub(super) kind: NodeKind,
    /// An existing position in the listing to reuse. The position comes from the entry that is replaced, or from the
    /// inode's previous entry. If `None`, the entry is added at the end of the listing.
    pub(super) cookie: Option<u64>,
}

/// Adds an entry under an unused name. Returns `TooManyLinks` if one of the directory's counters would overflow.
pub(super) fn insert(state: &mut State<'_, '_>, parent: InodeId, name: &[u8], new: NewEntry) -> Result<(), Fault> {
    let mut directory = read::named_inode(state.view(), parent)?;
    let cookie = new.cookie.unwrap_or(directory.next_cookie);
    let next = cookie.checked_add(1).ok_or(FsError::TooManyLinks)?;
    directory.directory_fields().added(new.kind, state.time).ok_or(FsError::TooManyLinks)?;
    directory.next_cookie = directory.next_cookie.max(next);
    state.put_inode(parent, &directory)?;
    names::added(state, new.inode, parent, cookie)?;
    super::former_names::name_added(state, (parent, name), (new.inode, new.kind))?;
    uploads::entry_changed(state, parent, name, true)?;
    usage::entry_changed(state, (new.inode, new.kind), (parent, cookie), true)?;
    state.put_versioned(keys::entry(parent, name), &Entry { inode: new.inode, kind: new.kind, cookie })?;
    let name = Bytes::copy_from_slice(name);
    state.put_versioned(keys::entry_order(parent, cookie), &OrderedEntry { inode: new.inode, kind: new.kind, name })?;
    Ok(())
}

/// Removes an existing entry.
pub(super) fn remove(
    state: &mut State<'_, '_>,
    parent: InodeId,
    name: &[u8],
    entry: &Entry,
) -> Result<(), StorageError> {
    // The inode's snapshots are found through its names, so the search must happen while this name still exists.
    state.coverage(entry.inode)?;
    names::removed(state, entry.inode, parent, entry.cookie)?;
    super::former_names::name_removed(state, (parent, name), (entry.inode, entry.kind))?;
    uploads::entry_changed(state, parent, name, false)?;
    usage::entry_changed(state, (entry.inode, entry.kind), (parent, entry.cookie), false)?;
    state.delete_versioned(keys::entry(parent, name))?;
    state.delete_versioned(keys::entry_order(parent, entry.cookie))?;
    let mut directory = read::named_inode(state.view(), parent)?;
    directory
        .directory_fields()
        .removed(entry.kind, state.time)
        .ok_or_else(|| corrupt(format!("the entry or subdirectory count of directory {parent} is inconsistent")))?;
    state.put_inode(parent, &directory)?;
    Ok(())
}
