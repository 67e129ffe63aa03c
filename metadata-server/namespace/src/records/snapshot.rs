//! The records of directory snapshots, of the old versions that snapshots need, and of their schedules and holds.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, InodeId, SnapshotUuid};
use cairn_proto::protocol::snapshots::{HistorySize, Schedule};

use super::wire::{Reader, Writer};
use super::{Record, Versioned};

/// A snapshot. Its ID is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) directory: InodeId,
    pub(crate) uuid: SnapshotUuid,
    pub(crate) created: Timestamp,
    pub(crate) is_scheduled: bool,
    /// The granted directory of the manager that created the snapshot.
    pub(crate) manager: Option<InodeId>,
    pub(crate) name: String,
}

/// A hold on a snapshot. Its ID is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredHold {
    pub(crate) since: Timestamp,
    pub(crate) description: String,
}

/// The number of snapshots of a directory, and the size of its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotTotals {
    pub(crate) snapshots: u64,
    pub(crate) history: HistorySize,
}

/// A value that a versioned record had earlier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OldVersion {
    /// No snapshot from this command on needs the value.
    pub(crate) end: CommitSequence,
    pub(crate) value: Bytes,
}

/// The keys `[from, to)` of `Table::HistoryByEnd` that remain to be examined after a snapshot was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Release {
    pub(crate) from: Bytes,
    /// The range includes all keys with this end.
    pub(crate) last_end: CommitSequence,
}

/// A record of `Table::Name` from feature level 6 on. An older record is a `Marker`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VersionedName;

impl Record for Snapshot {
    const NAME: &'static str = "snapshot";

    /// `{directory u64}{uuid u128}{created}{is scheduled u8}{manager u64, or 0}{name}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.directory.0);
        out.u128(self.uuid.0);
        out.time(self.created);
        out.u8(u8::from(self.is_scheduled));
        out.u64(self.manager.map_or(0, |manager| manager.0));
        out.text(&self.name);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self {
            directory: InodeId(input.u64()?),
            uuid: SnapshotUuid(input.u128()?),
            created: input.time()?,
            is_scheduled: input.u8().filter(|flag| *flag <= 1)? == 1,
            manager: Some(InodeId(input.u64()?)).filter(|manager| manager.0 != 0),
            name: input.text()?,
        })
    }
}

impl Record for StoredHold {
    const NAME: &'static str = "hold";

    /// `{since}{description}`
    fn write(&self, out: &mut Writer) {
        out.time(self.since);
        out.text(&self.description);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self { since: input.time()?, description: input.text()? })
    }
}

impl Record for SnapshotTotals {
    const NAME: &'static str = "snapshot totals";

    /// `{snapshots u64}{records u64}{data bytes u64}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.snapshots);
        out.u64(self.history.records);
        out.u64(self.history.data_bytes);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self { snapshots: input.u64()?, history: HistorySize { records: input.u64()?, data_bytes: input.u64()? } })
    }
}

impl Record for OldVersion {
    const NAME: &'static str = "old version";

    /// `{end u64}{value}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.end.0);
        out.raw(&self.value);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self { end: CommitSequence(input.u64()?), value: Bytes::copy_from_slice(input.rest()) })
    }
}

impl Record for Release {
    const NAME: &'static str = "history release";

    /// `{last end u64}{from}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.last_end.0);
        out.raw(&self.from);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self { last_end: CommitSequence(input.u64()?), from: Bytes::copy_from_slice(input.rest()) })
    }
}

impl Record for Schedule {
    const NAME: &'static str = "snapshot schedule";

    /// `{interval in seconds u64}{last u32}{hourly u32}{daily u32}{weekly u32}{monthly u32}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.every_s);
        for count in [self.keep_last, self.hourly, self.daily, self.weekly, self.monthly] {
            out.u32(count);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self {
            every_s: input.u64().filter(|seconds| *seconds > 0)?,
            keep_last: input.u32()?,
            hourly: input.u32()?,
            daily: input.u32()?,
            weekly: input.u32()?,
            monthly: input.u32()?,
        })
    }
}

impl Versioned for VersionedName {}

impl Record for VersionedName {
    const NAME: &'static str = "name";
    const VERSION: u8 = 2;

    fn write(&self, _out: &mut Writer) {}

    fn read(version: u8, _input: &mut Reader<'_>) -> Option<Self> {
        (version == 2).then_some(Self)
    }
}
