//! The records for sessions, for their open files, and for their request slots, which store results for retries.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionEpoch};

use super::Record;
use super::wire::{Reader, Writer};

/// A session. Its ID is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) epoch: SessionEpoch,
    pub(crate) slots: u16,
    pub(crate) opened: Timestamp,
    pub(crate) client: String,
    /// Whether the session's locks have expired, so that it is not served until its client has resumed it.
    pub(crate) must_resume: bool,
}

/// A request slot. The slot stores the result of the last mutation that used it, so that a retry receives the same
/// result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) sequence: u64,
    /// The inodes whose records the mutation wrote or removed.
    pub(crate) changed: Vec<InodeId>,
    /// A `Result<MutationResult, FsError>`, encoded with the codec.
    pub(crate) outcome: Bytes,
}

/// The number of times that a session has a file open, by mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Open {
    pub(crate) readers: u32,
    pub(crate) writers: u32,
}

/// The ranges of inode numbers that a session has reserved, in ascending order. Each range consists of the next unused
/// number and the exclusive end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReservedInodes(pub(crate) Vec<(u64, u64)>);

/// Version 2 continues with `{must resume u8}`, which is always 1.
impl Record for Session {
    const NAME: &'static str = "session";

    fn version(&self) -> u8 {
        1 + u8::from(self.must_resume)
    }

    fn write(&self, out: &mut Writer) {
        v1::write_session(self, out);
        if self.must_resume {
            out.u8(1);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read_session(input),
            2 => {
                let session = v1::read_session(input)?;
                (input.u8()? == 1).then_some(Self { must_resume: true, ..session })
            }
            _ => None,
        }
    }
}

impl Record for Slot {
    const NAME: &'static str = "slot";
    const VERSION: u8 = 2;

    fn write(&self, out: &mut Writer) {
        v2::write_slot(self, out);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read_slot(input),
            2 => v2::read_slot(input),
            _ => None,
        }
    }
}

/// `{next u64}{end u64}` for each range.
impl Record for ReservedInodes {
    const NAME: &'static str = "reserved inode numbers";

    fn write(&self, out: &mut Writer) {
        for (next, end) in &self.0 {
            out.u64(*next);
            out.u64(*end);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let mut ranges = Vec::new();
        while version == 1 && !input.is_empty() {
            ranges.push((input.u64()?, input.u64()?));
        }
        (version == 1).then_some(Self(ranges))
    }
}

impl Record for Open {
    const NAME: &'static str = "open file";

    fn write(&self, out: &mut Writer) {
        v1::write_open(self, out);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read_open(input),
            _ => None,
        }
    }
}

/// Version 1 of the records has these encodings:
///
/// - A session is encoded as `{epoch u32}{slots u16}{opened}{client text}`.
/// - A request slot, which stores the result of a mutation for retries, is encoded as `{sequence u64}`, followed by the
///   serialized result.
/// - The open counts of a file are encoded as `{readers u32}{writers u32}`.
mod v1 {
    use super::*;

    pub(super) fn write_session(session: &Session, out: &mut Writer) {
        out.u32(session.epoch.0);
        out.u16(session.slots);
        out.time(session.opened);
        out.text(&session.client);
    }

    pub(super) fn read_session(input: &mut Reader<'_>) -> Option<Session> {
        Some(Session {
            epoch: SessionEpoch(input.u32()?),
            slots: input.u16()?,
            opened: input.time()?,
            client: input.text()?,
            must_resume: false,
        })
    }

    pub(super) fn read_slot(input: &mut Reader<'_>) -> Option<Slot> {
        let (sequence, changed) = (input.u64()?, Vec::new());
        Some(Slot { sequence, changed, outcome: Bytes::copy_from_slice(input.rest()) })
    }

    pub(super) fn write_open(open: &Open, out: &mut Writer) {
        out.u32(open.readers);
        out.u32(open.writers);
    }

    pub(super) fn read_open(input: &mut Reader<'_>) -> Option<Open> {
        Some(Open { readers: input.u32()?, writers: input.u32()? })
    }
}

/// Version 2 of a request slot adds the list of inodes that the mutation changed.
///
/// The slot is encoded as `{sequence u64}{changed u32}{inode u64}…`, followed by the serialized result of the mutation.
mod v2 {
    use super::*;

    pub(super) fn write_slot(slot: &Slot, out: &mut Writer) {
        out.u64(slot.sequence);
        out.u32(slot.changed.len() as u32);
        slot.changed.iter().for_each(|inode| out.u64(inode.0));
        out.raw(&slot.outcome);
    }

    pub(super) fn read_slot(input: &mut Reader<'_>) -> Option<Slot> {
        let sequence = input.u64()?;
        let changed = (0..input.u32()?).map(|_| input.u64().map(InodeId)).collect::<Option<_>>()?;
        Some(Slot { sequence, changed, outcome: Bytes::copy_from_slice(input.rest()) })
    }
}
