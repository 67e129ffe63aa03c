//! The values of the state machine. Every value begins with a one-byte record version, starting at 1, so that old
//! values remain readable forever. Each new record version gets a new module next to `v1`, and `v1` never changes.
//!
//! A value is called *versioned* if snapshots of directories preserve it. In such a value, the record version is
//! followed by the commit sequence of the command that wrote the value (see `docs/design/snapshots.md`).

mod access;
mod backup;
mod catalog;
mod chunk_server;
mod claim;
mod cluster;
mod entry;
mod extent;
mod former_names;
mod inode;
mod lock;
mod marker;
mod partition_rows;
mod restore;
mod session;
mod snapshot;
mod stamps;
mod token;
mod transfers;
mod trash;
mod usage;
mod waiting;
mod weight;
mod wire;

pub(crate) use access::{Granted, Indexed, RecordedKey, RevokedCertificates};
pub(crate) use backup::{Backup, KeptBlock};
pub(crate) use catalog::{StoredBucket, StoredKey, StoredSettings};
pub(crate) use chunk_server::{ChunkNode, Disk};
pub(crate) use claim::{Claim, Claimants, ExpiredSession, Lapse};
pub(crate) use cluster::{Cluster, Number};
pub(crate) use entry::{Entry, OrderedEntry};
pub(crate) use extent::StoredExtent;
pub(crate) use former_names::FormerNames;
pub(crate) use inode::{FIRST_COOKIE, Inode, Trim};
pub(crate) use lock::Lock;
pub(crate) use marker::{Garbage, Marker, Opaque, Orphan, Repair};
pub(crate) use partition_rows::{OwnedRow, PartitionRows};
pub(crate) use restore::{DirectorySettings, Restore};
pub(crate) use session::{Open, ReservedInodes, Session, Slot};
pub(crate) use snapshot::{OldVersion, Release, Snapshot, SnapshotTotals, StoredHold, VersionedName};
pub(crate) use stamps::{Baseline, DirectoryStamps, InodeStamps, Removal, Stamp};
pub(crate) use token::Token;
pub(crate) use transfers::{Expectation, Transfers};
pub(crate) use trash::{TrashTotals, TrashedInode, TrashedName};
pub(crate) use usage::{Amount, Recount, UsageRow};
pub(crate) use waiting::Waiting;
pub(crate) use weight::Weight;

use cairn_proto::ids::CommitSequence;

use crate::storage::StorageError;
use wire::{Reader, Writer};

/// A value of one table.
pub(crate) trait Record: Sized {
    /// The name of the record type in error messages.
    const NAME: &'static str;
    /// The record version that is written.
    const VERSION: u8 = 1;

    /// Returns the record version of this value. It is above `VERSION` only for a value with a field that requires a
    /// higher feature level, so that a replayed command writes the same bytes as in its own release.
    fn version(&self) -> u8 {
        Self::VERSION
    }

    /// Writes the value in that version, without the header.
    fn write(&self, out: &mut Writer);

    /// Reads the given version. Returns `None` if the version is unknown or the value is invalid.
    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self>;
}

/// A record that carries its commit sequence.
pub(crate) trait Versioned: Record {}

/// `{version u8}{record}`
pub(crate) fn encode<R: Record>(record: &R) -> Vec<u8> {
    let mut out = Writer::with_version(record.version());
    record.write(&mut out);
    out.into_bytes()
}

/// Reads what [`encode`] wrote.
pub(crate) fn decode<R: Record>(value: &[u8]) -> Result<R, StorageError> {
    let mut input = Reader::new(value);
    let record = input.u8().and_then(|version| R::read(version, &mut input));
    complete::<R, _>(record, &input, value)
}

/// `{version u8}{commit sequence u64}{record}`
pub(crate) fn encode_versioned<R: Versioned>(sequence: CommitSequence, record: &R) -> Vec<u8> {
    let mut out = Writer::with_version(record.version());
    out.u64(sequence.0);
    record.write(&mut out);
    out.into_bytes()
}

/// Reads what [`encode_versioned`] wrote.
pub(crate) fn decode_versioned<R: Versioned>(value: &[u8]) -> Result<(CommitSequence, R), StorageError> {
    let mut input = Reader::new(value);
    let record = input.u8().and_then(|version| {
        let sequence = CommitSequence(input.u64()?);
        Some((sequence, R::read(version, &mut input)?))
    });
    complete::<R, _>(record, &input, value)
}

/// Returns the commit sequence in a versioned value of any table. A name from before feature level 6 is a [`Marker`],
/// and is older than every snapshot.
pub(crate) fn sequence_of(value: &[u8]) -> Result<CommitSequence, StorageError> {
    let mut input = Reader::new(value);
    let sequence = input.u8().and_then(|version| if version == 1 && input.is_empty() { Some(0) } else { input.u64() });
    sequence
        .map(CommitSequence)
        .ok_or_else(|| StorageError::Corrupt(format!("unreadable versioned value {value:02x?}")))
}

fn complete<R: Record, T>(record: Option<T>, input: &Reader<'_>, value: &[u8]) -> Result<T, StorageError> {
    match record {
        Some(record) if input.is_empty() => Ok(record),
        _ => {
            let head = &value[..value.len().min(64)];
            Err(StorageError::Corrupt(format!("unreadable {} {head:02x?}", R::NAME)))
        }
    }
}
