//! The index from each inode to the directory entries that refer to it. The index has one record per entry, and makes
//! it possible to walk from a file up to the root. A cluster at an older feature level has no such index. The cluster
//! builds the index in steps once its level is raised.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;

use crate::feature_level::Feature;
use crate::keys::{self, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Indexed, Marker, OrderedEntry, VersionedName};
use crate::state::State;
use crate::storage::StorageError;

/// Records that an inode has a new directory entry.
pub(super) fn added(
    state: &mut State<'_, '_>,
    inode: InodeId,
    parent: InodeId,
    cookie: u64,
) -> Result<(), StorageError> {
    let features = state.features()?;
    if features.has(Feature::Snapshots) {
        state.put_versioned(keys::name(inode, parent, cookie), &VersionedName)?;
    } else if features.has(Feature::AccessControl) {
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
    if state.features()?.has(Feature::AccessControl) {
        state.delete_versioned(keys::name(inode, parent, cookie))?;
    }
    Ok(())
}

/// Records that an inode may have changed its location: the inode was moved, or lost one directory entry but still
/// exists. This call invalidates the cached locations of inodes.
pub(super) fn moved(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    if state.features()?.has(Feature::AccessControl) {
        state.next(Counter::Moves, 0)?;
    }
    Ok(())
}

/// Starts indexing the existing entries when the cluster reaches the feature level that has this index.
pub(super) fn begin_index(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    if read::any(state.view(), keys::table_range(Table::EntryOrder, VOLUME))? {
        state.put(keys::indexed(), &Indexed { parent: InodeId(0), cookie: 0 });
    }
    Ok(())
}

/// Indexes the next entries, at most `limit` of them.
pub(crate) fn index(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let Some(Indexed { parent, cookie }) = read::plain::<Indexed>(state.view(), &keys::indexed())? else {
        return Ok(());
    };
    let (_, to) = keys::table_range(Table::EntryOrder, VOLUME);
    let from = keys::end_of(&keys::entry_order(parent, cookie));
    let (mut names, mut is_end) = (Vec::new(), true);
    read::scan(state.view(), (from, to), Direction::Forward, &mut |key, value| {
        if names.len() == limit {
            is_end = false;
            return Ok(ControlFlow::Break(()));
        }
        let mut fields = KeyFields::of(key);
        let (parent, cookie) = (InodeId(fields.u64()?), fields.u64()?);
        fields.end()?;
        names.push((records::decode_versioned::<OrderedEntry>(value)?.1.inode, parent, cookie));
        Ok(ControlFlow::Continue(()))
    })?;
    for (inode, parent, cookie) in &names {
        state.put(keys::name(*inode, *parent, *cookie), &Marker);
    }
    match names.last() {
        Some((_, parent, cookie)) if !is_end => {
            state.put(keys::indexed(), &Indexed { parent: *parent, cookie: *cookie });
        }
        _ => state.delete(keys::indexed()),
    }
    Ok(())
}
