//! The keys of snapshots and of their history.

use cairn_proto::block::BlockId;
use cairn_proto::ids::{CommitSequence, InodeId, SnapshotId};

use super::{KeyFields, Table, VOLUME, backref, is_in, key, prefix_range};
use crate::storage::StorageError;

/// The length of the key of a live extent's back-reference: table, volume, pool, hash, volume, inode and offset.
const LIVE_BACKREF_BYTES: usize = 1 + 4 + 2 + 32 + 4 + 8 + 8;

/// Returns whether snapshots preserve the record with this key. The key then begins with the inode that owns the record.
pub(crate) fn is_versioned(key: &[u8]) -> bool {
    use Table::{Entry, EntryOrder, Extent, Inode, Name, RemovedDirectory, Symlink, Xattr};
    [Inode, Entry, EntryOrder, Extent, Xattr, Symlink, Name, RemovedDirectory]
        .into_iter()
        .any(|table| is_in(table, key))
}

pub(crate) fn snapshot(directory: InodeId, sequence: u64) -> Vec<u8> {
    key(Table::Snapshot, VOLUME, &[&directory.0.to_be_bytes(), &sequence.to_be_bytes()])
}

pub(crate) fn snapshot_totals(directory: InodeId) -> Vec<u8> {
    key(Table::SnapshotTotals, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn snapshot_schedule(directory: InodeId) -> Vec<u8> {
    key(Table::SnapshotSchedule, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn history(directory: InodeId, original: &[u8], written: u64) -> Vec<u8> {
    key(Table::History, VOLUME, &[&directory.0.to_be_bytes(), original, &[0], &written.to_be_bytes()])
}

/// Translates a bound of a range of versioned records into the bound of their old versions.
pub(crate) fn history_bound(directory: InodeId, bound: &[u8]) -> Vec<u8> {
    key(Table::History, VOLUME, &[&directory.0.to_be_bytes(), bound])
}

/// Returns the original key of an old version, and the command that wrote the version.
pub(crate) fn parse_history(stored: &[u8]) -> Result<(&[u8], CommitSequence), StorageError> {
    let mut fields = KeyFields::of(stored);
    fields.u64()?;
    match fields.rest().split_last_chunk() {
        Some(([original @ .., 0], written)) => Ok((original, CommitSequence(u64::from_be_bytes(*written)))),
        _ => Err(KeyFields::of(stored).corrupt()),
    }
}

pub(crate) fn history_by_end(directory: InodeId, end: u64, original: &[u8]) -> Vec<u8> {
    key(Table::HistoryByEnd, VOLUME, &[&directory.0.to_be_bytes(), &end.to_be_bytes(), original])
}

/// Returns the end and the original key in a key of `HistoryByEnd`.
pub(crate) fn parse_history_by_end(stored: &[u8]) -> Result<(CommitSequence, &[u8]), StorageError> {
    let mut fields = KeyFields::of(stored);
    fields.u64()?;
    Ok((CommitSequence(fields.u64()?), fields.rest()))
}

pub(crate) fn history_release(directory: InodeId, deleted: SnapshotId) -> Vec<u8> {
    key(Table::HistoryRelease, VOLUME, &[&directory.0.to_be_bytes(), &deleted.0.to_be_bytes()])
}

pub(crate) fn history_backref(
    block: &BlockId,
    (inode, offset): (InodeId, u64),
    directory: InodeId,
    written: CommitSequence,
) -> Vec<u8> {
    [&backref(block, inode, offset)[..], &directory.0.to_be_bytes(), &written.0.to_be_bytes()].concat()
}

/// Returns whether a back-reference belongs to an old version, which makes its key longer.
pub(crate) fn is_history_backref(key: &[u8]) -> bool {
    key.len() > LIVE_BACKREF_BYTES
}

pub(crate) fn former_directory(inode: InodeId, directory: InodeId) -> Vec<u8> {
    key(Table::FormerDirectory, VOLUME, &[&inode.0.to_be_bytes(), &directory.0.to_be_bytes()])
}

/// Returns the key range of the directories that an inode has left.
pub(crate) fn former_directories(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::FormerDirectory, VOLUME, &[&inode.0.to_be_bytes()]))
}
