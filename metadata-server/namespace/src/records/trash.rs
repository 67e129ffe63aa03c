//! The records of the trash.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::protocol::trash::TrashPressure;

use super::Record;
use super::inode::Inode;
use super::restore::DirectorySettings;
use super::stamps::{InodeStamps, Removal};
use super::wire::{Reader, Writer, flag, optional, write_optional};

/// A removed name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrashedName {
    pub(crate) inode: InodeId,
    pub(crate) removed: Timestamp,
    /// Whether it is in the queue that expires sooner.
    pub(crate) is_short_lived: bool,
    /// How many names had ever been added to the directory.
    pub(crate) additions: u64,
    /// Whether another inode took the name in the same step.
    pub(crate) replaced: bool,
    /// From feature level 9 on, the time of the program's call if a client has buffered the removal.
    pub(crate) called: Option<Timestamp>,
}

impl TrashedName {
    pub(crate) fn removal(&self, id: u64) -> Removal {
        Removal { id, called: self.called.unwrap_or(self.removed), stored: self.removed }
    }
}

/// An inode that removed names refer to. It may still exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrashedInode {
    /// The number of its entries in the trash.
    pub(crate) entries: u64,
    /// The directory from which it has last lost a name.
    pub(crate) last_parent: InodeId,
    /// The version of the data at that time, unless a client may have had further writes.
    pub(crate) complete: Option<DataVersion>,
    /// For a directory, whether its contents have bypassed the trash.
    pub(crate) was_excluded: bool,
    pub(crate) settings: DirectorySettings,
    /// The inode's last record, once the inode is deleted.
    pub(crate) saved: Option<Inode>,
    /// This is `None` if the inode has last lost a name below feature level 9.
    pub(crate) stamps: Option<InodeStamps>,
}

/// What the trash holds, and how far expiry has advanced. `TrashSummary` explains the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrashTotals {
    pub(crate) last_id: u64,
    pub(crate) entries: u64,
    /// A few preallocated files could overflow 64 bits.
    pub(crate) bytes: u128,
    pub(crate) enabled: Option<Timestamp>,
    pub(crate) expired: Option<Timestamp>,
    pub(crate) short_lived_expired: Option<Timestamp>,
    pub(crate) early_expiry: Option<(Timestamp, TrashPressure)>,
}

/// Writes another record with its record version.
fn write_nested<R: Record>(out: &mut Writer, record: &R) {
    out.u8(record.version());
    record.write(out);
}

fn nested<R: Record>(input: &mut Reader<'_>) -> Option<R> {
    R::read(input.u8()?, input)
}

impl Record for TrashedName {
    const NAME: &'static str = "trash entry";

    fn version(&self) -> u8 {
        1 + u8::from(self.called.is_some())
    }

    /// `{inode u64}{removed}{is short-lived u8}{additions u64}{replaced u8}`. Version 2 adds `{called}`.
    fn write(&self, out: &mut Writer) {
        out.u64(self.inode.0);
        out.time(self.removed);
        out.u8(u8::from(self.is_short_lived));
        out.u64(self.additions);
        out.u8(u8::from(self.replaced));
        self.called.into_iter().for_each(|called| out.time(called));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        matches!(version, 1 | 2).then_some(())?;
        Some(Self {
            inode: InodeId(input.u64()?),
            removed: input.time()?,
            is_short_lived: flag(input)?,
            additions: input.u64()?,
            replaced: flag(input)?,
            called: if version == 2 { Some(input.time()?) } else { None },
        })
    }
}

impl Record for TrashedInode {
    const NAME: &'static str = "inode in the trash";

    fn version(&self) -> u8 {
        1 + u8::from(self.stamps.is_some())
    }

    /// `{entries u64}{last parent u64}{optional data version u64}{was excluded u8}{settings}{optional inode}`. Version
    /// 2 adds the stamps.
    fn write(&self, out: &mut Writer) {
        out.u64(self.entries);
        out.u64(self.last_parent.0);
        write_optional(out, self.complete.map(|version| version.0), Writer::u64);
        out.u8(u8::from(self.was_excluded));
        write_nested(out, &self.settings);
        write_optional(out, self.saved.as_ref(), write_nested);
        if let Some(stamps) = &self.stamps {
            stamps.write(out);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        matches!(version, 1 | 2).then_some(())?;
        Some(Self {
            entries: input.u64().filter(|entries| *entries > 0)?,
            last_parent: InodeId(input.u64()?),
            complete: optional(input, Reader::u64)?.map(DataVersion),
            was_excluded: flag(input)?,
            settings: nested(input)?,
            saved: optional(input, nested)?,
            stamps: if version == 2 { Some(InodeStamps::read(input)?) } else { None },
        })
    }
}

impl Record for TrashTotals {
    const NAME: &'static str = "totals of the trash";

    /// `{last ID u64}{entries u64}{bytes u128}`, three optional times, and an optional `{time}{lacked space u8}`.
    fn write(&self, out: &mut Writer) {
        out.u64(self.last_id);
        out.u64(self.entries);
        out.u128(self.bytes);
        for time in [self.enabled, self.expired, self.short_lived_expired] {
            write_optional(out, time, Writer::time);
        }
        write_optional(out, self.early_expiry, |out, (time, pressure)| {
            out.time(time);
            out.u8(match pressure {
                TrashPressure::Entries => 0,
                TrashPressure::Space => 1,
            });
        });
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self {
            last_id: input.u64()?,
            entries: input.u64()?,
            bytes: input.u128()?,
            enabled: optional(input, Reader::time)?,
            expired: optional(input, Reader::time)?,
            short_lived_expired: optional(input, Reader::time)?,
            early_expiry: optional(input, |input| {
                Some((input.time()?, if flag(input)? { TrashPressure::Space } else { TrashPressure::Entries }))
            })?,
        })
    }
}
