//! Adds the directory entries from before format 4 to the index that maps inodes to their entries.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;

use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Indexed, Marker, OrderedEntry};
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// Returns whether `Action::IndexNames` has no work left.
pub(crate) fn is_complete(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(read::plain::<Indexed>(view, &keys::indexed())?.is_none())
}

/// Starts indexing the existing entries.
pub(super) fn begin(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    if read::any(state.view(), keys::table_range(Table::EntryOrder, VOLUME))? {
        state.put(keys::indexed(), &Indexed { parent: InodeId(0), cookie: 0 });
    }
    Ok(())
}

/// Indexes the next entries, at most `limit` of them.
pub(crate) fn step(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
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
