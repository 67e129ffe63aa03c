//! Cairn's own record types for the Raft log, the applied position of the state, snapshots, and the messages between
//! members. openraft's types are converted to and from these records ([`Recorded`]), so that an upgrade of openraft
//! changes no byte on disk or on the network.
//!
//! The encoding is frozen: a field is never added, removed or moved. The module `tests` verifies this. A change
//! requires a new record type alongside the old type, under a different version or key.

mod messages;
mod stored;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::messages::{
    AppendAnswer, Candidacy, Handover, HandoverAnswer, HandoverRefusal, SnapshotAnswer, VoteAnswer,
};
pub use self::stored::{AppliedRecord, Content, EntryRecord, Members, MembersAt, Position, SnapshotRecord, VoteRecord};

/// The error for a record with invalid contents. A Cairn server never writes such a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid raft record: {0}")]
pub struct InvalidRecord(pub(super) String);

/// An openraft type that has a corresponding record type.
pub(super) trait Recorded: Sized {
    /// The record type that is stored or sent.
    type Record: Serialize + DeserializeOwned;

    /// Converts the value to its record.
    fn record(&self) -> Self::Record;

    /// Converts a record back to openraft's type.
    fn restore(record: Self::Record) -> Result<Self, InvalidRecord>;
}

impl<T: Recorded> Recorded for Option<T> {
    type Record = Option<T::Record>;

    fn record(&self) -> Self::Record {
        self.as_ref().map(T::record)
    }

    fn restore(record: Self::Record) -> Result<Self, InvalidRecord> {
        record.map(T::restore).transpose()
    }
}
