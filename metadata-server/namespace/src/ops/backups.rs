//! Begins and ends metadata backups, and removes their records. [`crate::kept_blocks`] retains the blocks
//! that the backups reference.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{BackupId, CommitSequence};

use crate::backups::{INCOMPLETE, records};
use crate::command::Outcome;
use crate::keys::{self, Counter};
use crate::read;
use crate::records::Backup;
use crate::state::State;
use crate::storage::StorageError;

/// Begins a backup. No block that the state references is deleted until the backup's record is removed.
pub(crate) fn begin(state: &mut State<'_, '_>, until: Timestamp) -> Result<Outcome, StorageError> {
    let backup = BackupId(state.next(Counter::LastBackup, 0)?);
    let record = Backup { made: state.time, until, first: state.sequence, last: INCOMPLETE };
    state.put(keys::backup(backup), &record);
    note_newest(state)?;
    Ok(Outcome::Backup(backup))
}

/// Ends a backup. The backup contains nothing that is written after this command.
pub(crate) fn end(state: &mut State<'_, '_>, backup: BackupId) -> Result<Outcome, StorageError> {
    let key = keys::backup(backup);
    match read::plain::<Backup>(state.view(), &key)? {
        Some(record) if record.last == INCOMPLETE => {
            state.put(key, &Backup { last: state.sequence, ..record });
            note_newest(state)?;
            Ok(Outcome::Done)
        }
        Some(_) => Ok(Outcome::Done),
        None => Ok(Outcome::NotApplicable),
    }
}

/// Removes the record of a backup, so that the blocks that were retained for the backup may be deleted.
pub(crate) fn forget(state: &mut State<'_, '_>, backup: BackupId) -> Result<(), StorageError> {
    state.delete(keys::backup(backup));
    note_newest(state)
}

fn note_newest(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    let newest = records(state.view())?.iter().map(|(_, backup)| backup.last.0).max().unwrap_or(0);
    state.set_newest_backup(CommitSequence(newest));
    Ok(())
}
