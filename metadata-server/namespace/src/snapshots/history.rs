//! Writes the history of directories: the old versions of records, and the records of inodes that have left.

use cairn_proto::block::BlockId;
use cairn_proto::charge;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{CommitSequence, InodeId};

use super::catalog;
use super::coverage::Searches;
use crate::fault::corrupt;
use crate::keys::{self, ALL_SNAPSHOTS, Counter, KeyFields, Table};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{self, Marker, Number, OldVersion, Opaque, SnapshotTotals, StoredExtent};
use crate::storage::{ReadView, StorageError, Transaction};

/// The file data that an old version references, or the extended attribute that it contains.
#[derive(Default)]
pub(crate) struct Data {
    pub(crate) bytes: u64,
    /// The block, and the key of the back-reference that retains it.
    pub(crate) block: Option<(BlockId, Vec<u8>)>,
}

impl Data {
    /// Examines a record that is stored in the history of a directory.
    pub(crate) fn of(
        view: &dyn ReadView,
        directory: InodeId,
        key: &[u8],
        OldVersion { end, value }: &OldVersion,
    ) -> Result<Self, StorageError> {
        let mut fields = KeyFields::of(key);
        let inode = InodeId(fields.u64()?);
        if keys::is_in(Table::Xattr, key) && end.0 >= read::counter(view, Counter::XattrsCountedFrom, u64::MAX)? {
            let (_, Opaque(value)) = records::decode_versioned(value)?;
            return Ok(Self { bytes: charge::of_xattr(fields.rest(), value.len()), block: None });
        }
        if !keys::is_in(Table::Extent, key) {
            return Ok(Self::default());
        }
        let (written, extent) = records::decode_versioned::<StoredExtent>(value)?;
        let position = (inode, fields.u64()?);
        Ok(match extent.content {
            ExtentContent::Unwritten => Self::default(),
            ExtentContent::Inline(_) => Self { bytes: extent.length, block: None },
            ExtentContent::Block(reference) => {
                let backref = keys::history_backref(&reference.block, position, directory, written);
                Self { bytes: extent.length, block: Some((reference.block, backref)) }
            }
        })
    }
}

/// Copies a versioned record, which is about to be replaced or deleted, to each history that needs it. Returns whether
/// it was copied.
pub(crate) fn preserve(tx: &mut Transaction<'_>, searches: &mut Searches, key: &[u8]) -> Result<bool, StorageError> {
    let Some(newest) = searches.newest_snapshot(tx)? else { return Ok(false) };
    let Some(value) = read::raw(tx, key)? else { return Ok(false) };
    let written = records::sequence_of(&value)?;
    if written.0 > newest.0 {
        return Ok(false);
    }
    let coverage = searches.coverage(tx, InodeId(KeyFields::of(key).u64()?))?;
    if keys::is_in(Table::Xattr, key) && !coverage.is_empty() {
        begin_to_count_xattrs(tx, searches.now)?;
    }
    let mut is_copied = false;
    for (directory, stay) in coverage.iter().filter(|(_, stay)| stay.needs(written)) {
        copy(tx, *directory, key, written, &OldVersion { end: stay.end, value: value.clone() })?;
        is_copied = true;
    }
    Ok(is_copied)
}

/// Makes the totals count the extended attributes whose versions end from now on, if the feature level allows it. The
/// totals do not include older versions, so the removal of those must not reduce them.
fn begin_to_count_xattrs(tx: &mut Transaction<'_>, now: CommitSequence) -> Result<(), StorageError> {
    let key = keys::counter(Counter::XattrsCountedFrom);
    if read::raw(tx, &key)?.is_none() && Rule::BoundedSnapshotWork.holds_in(tx)? {
        tx.put(key, records::encode(&Number(now.0)));
    }
    Ok(())
}

fn copy(
    tx: &mut Transaction<'_>,
    directory: InodeId,
    key: &[u8],
    written: CommitSequence,
    old: &OldVersion,
) -> Result<(), StorageError> {
    let data = Data::of(tx, directory, key, old)?;
    if let Some((_, backref)) = data.block {
        tx.put(backref, records::encode(&Marker));
    }
    tx.put(keys::history(directory, key, written.0), records::encode(old));
    tx.put(keys::history_by_end(directory, old.end.0, key), records::encode(&Number(written.0)));
    let mut totals = catalog::totals(tx, directory)?;
    totals.history.records += 1;
    totals.history.data_bytes += data.bytes;
    tx.put(keys::snapshot_totals(directory), records::encode(&totals));
    Ok(())
}

/// Subtracts an old version from the totals of a directory.
pub(crate) fn subtract(totals: &mut SnapshotTotals, data: &Data) -> Result<(), StorageError> {
    let size = &mut totals.history;
    let rest = size.records.checked_sub(1).zip(size.data_bytes.checked_sub(data.bytes));
    (size.records, size.data_bytes) = rest.ok_or_else(|| corrupt("a history is larger than its recorded size"))?;
    Ok(())
}

/// Records that an inode leaves the directory `from`, so that later changes to the inode and its subtree still find the
/// snapshots that contain them. Nothing is needed for a snapshot that is also found from the new parent `to`. Returns
/// whether anything was written.
pub(crate) fn record_departure(
    tx: &mut Transaction<'_>,
    searches: &mut Searches,
    inode: InodeId,
    from: InodeId,
    to: Option<InodeId>,
) -> Result<bool, StorageError> {
    let old = searches.coverage(tx, from)?;
    if old.is_empty() {
        return Ok(false);
    }
    // The attributes that a deleted inode leaves behind are copied later, but their versions end now.
    begin_to_count_xattrs(tx, searches.now)?;
    let new = to.map(|to| searches.coverage(tx, to)).transpose()?.unwrap_or_default();
    let mut is_recorded = false;
    for (directory, stay) in &*old {
        // `ALL_SNAPSHOTS` may mean that the search from the new parent was abandoned. A later search may succeed, and
        // would then find only the directories that the new parent really has.
        if *directory != ALL_SNAPSHOTS && new.get(directory).is_some_and(|new| new.end >= stay.end) {
            continue;
        }
        let key = keys::former_directory(inode, *directory);
        match read::plain::<Number>(tx, &key)? {
            Some(Number(end)) if end >= stay.end.0 => continue,
            Some(Number(end)) => tx.delete(keys::history_by_end(*directory, end, &key)),
            None => {}
        }
        // The record is listed like a version that has always existed, so it stays while any older snapshot does.
        tx.put(keys::history_by_end(*directory, stay.end.0, &key), records::encode(&Number(0)));
        tx.put(key, records::encode(&Number(stay.end.0)));
        is_recorded = true;
    }
    Ok(is_recorded)
}
