//! Records the transfers into a directory, and when the next one is expected. Only transfers rename snapshots, and they
//! do so as their last step.

use cairn_proto::ids::{InodeId, SnapshotId};

use crate::command::Outcome;
use crate::keys;
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Expectation, Transfers};
use crate::snapshots::catalog;
use crate::state::State;
use crate::storage::StorageError;

/// Records that a transfer has published or confirmed a snapshot of a directory.
pub(super) fn record(state: &mut State<'_, '_>, directory: InodeId, id: SnapshotId) -> Result<(), StorageError> {
    if !state.follows(Rule::BackupRecords)? {
        return Ok(());
    }
    let Some(old) = current(state, directory)? else { return Ok(()) };
    let has_newer = old.newest > id && catalog::snapshot(state.view(), old.newest)?.is_some();
    let new = Transfers {
        count: old.count.saturating_add(1),
        first: if old.count == 0 { state.time } else { old.first.min(state.time) },
        last: state.time,
        newest: if has_newer { old.newest } else { id },
        expectation: old.expectation,
    };
    state.put(keys::transfers(directory), &new);
    Ok(())
}

/// Sets the time within which transfers are expected, or ends the expectation.
pub(crate) fn expect(
    state: &mut State<'_, '_>,
    directory: InodeId,
    within_s: Option<u64>,
) -> Result<Outcome, StorageError> {
    let Some(old) = current(state, directory)? else { return Ok(Outcome::NotApplicable) };
    // A script that repeats the command must not postpone the alert.
    let since = match old.expectation {
        Expectation::Within { since, .. } => since.min(state.time),
        Expectation::Automatic | Expectation::Off => state.time,
    };
    let expectation = within_s.map_or(Expectation::Off, |seconds| Expectation::Within { seconds, since });
    state.put(keys::transfers(directory), &Transfers { expectation, ..old });
    Ok(Outcome::Done)
}

/// Removes the record of a directory that is being removed.
pub(super) fn forget(state: &mut State<'_, '_>, directory: InodeId) -> Result<(), StorageError> {
    if read::raw(state.view(), &keys::transfers(directory))?.is_some() {
        state.delete(keys::transfers(directory));
    }
    Ok(())
}

/// Returns the record of a directory, which may be empty, or `None` if there is no such directory.
fn current(state: &State<'_, '_>, directory: InodeId) -> Result<Option<Transfers>, StorageError> {
    if !read::inode(state.view(), directory)?.is_some_and(|inode| inode.is_directory()) {
        return Ok(None);
    }
    Ok(Some(read::plain(state.view(), &keys::transfers(directory))?.unwrap_or_default()))
}
