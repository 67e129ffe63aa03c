//! Read-only queries about the holds on snapshots.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::holds::{Hold, HoldId, Holder};

use super::fault::corrupt;
use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Number, StoredHold};
use super::snapshots::catalog;
use crate::storage::{ReadView, StorageError};

type Range = (Vec<u8>, Vec<u8>);

/// Returns whether a snapshot has a hold.
pub fn is_held(view: &dyn ReadView, snapshot: SnapshotId) -> Result<bool, StorageError> {
    read::any(view, keys::holds_on(snapshot))
}

/// Returns the first `limit` holds on a snapshot.
pub fn on_snapshot(view: &dyn ReadView, snapshot: SnapshotId, limit: usize) -> Result<Vec<Hold>, StorageError> {
    first_of(view, [keys::holds_on(snapshot)], None, limit)
}

/// Returns the first `limit` holds that follow `after`, on the snapshots of one directory or of all directories.
pub fn page(
    view: &dyn ReadView,
    directory: Option<InodeId>,
    after: Option<&HoldId>,
    limit: usize,
) -> Result<Vec<Hold>, StorageError> {
    let ranges = match directory {
        Some(directory) => catalog::snapshots_of(view, directory)?.iter().map(|one| keys::holds_on(one.id)).collect(),
        None => vec![keys::table_range(Table::Hold, VOLUME)],
    };
    first_of(view, ranges, after, limit)
}

fn first_of(
    view: &dyn ReadView,
    ranges: impl IntoIterator<Item = Range>,
    after: Option<&HoldId>,
    limit: usize,
) -> Result<Vec<Hold>, StorageError> {
    // A tag can be the beginning of another one, so the page starts at the very next key.
    let start = after.map_or(Vec::new(), |after| [keys::hold(after), vec![0]].concat());
    let mut ids = Vec::new();
    for (from, to) in ranges {
        if start < to && ids.len() < limit {
            read::scan(view, (from.max(start.clone()), to), Direction::Forward, &mut |key, _| {
                ids.push(KeyFields::of(key).hold()?);
                Ok(if ids.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
        }
    }
    ids.into_iter().map(|id| describe(view, id)).collect()
}

/// Returns all holds of a holder, each with the directory of its snapshot.
pub fn of_holder(view: &dyn ReadView, holder: &Holder) -> Result<Vec<(HoldId, InodeId)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::holds_of(holder), Direction::Forward, &mut |key, value| {
        all.push((KeyFields::of(key).hold_by_holder()?, InodeId(records::decode::<Number>(value)?.0)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Describes a hold that exists.
pub fn describe(view: &dyn ReadView, id: HoldId) -> Result<Hold, StorageError> {
    let found = read::plain::<StoredHold>(view, &keys::hold(&id))?.zip(catalog::snapshot(view, id.snapshot)?);
    let Some((StoredHold { since, description }, snapshot)) = found else {
        return Err(corrupt(format!("{id:?} or its snapshot does not exist")));
    };
    Ok(Hold { id, directory: snapshot.directory, name: snapshot.name, description, since })
}
