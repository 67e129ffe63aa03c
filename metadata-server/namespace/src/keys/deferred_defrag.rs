//! The keys of the file ranges whose defragmentation waits for the deletion of a snapshot.

use cairn_proto::ids::{InodeId, SnapshotId};

use super::{Table, VOLUME, key};

pub(crate) fn deferred_range(snapshot: SnapshotId, file: InodeId, from: u64) -> Vec<u8> {
    key(Table::DeferredDefrag, VOLUME, &[&snapshot.0.to_be_bytes(), &file.0.to_be_bytes(), &from.to_be_bytes()])
}

/// Returns the common prefix of the ranges that wait for one snapshot.
pub(crate) fn deferred_ranges(snapshot: SnapshotId) -> Vec<u8> {
    key(Table::DeferredDefrag, VOLUME, &[&snapshot.0.to_be_bytes()])
}
