//! The smallest records: markers whose presence is the only information, raw bytes, and the state of a removal.

use bytes::Bytes;
use cairn_proto::ids::Generation;

use super::wire::{Reader, Writer};
use super::{Record, Versioned};

/// A record that contains only its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marker;

/// Bytes that the state machine does not interpret, such as a symlink's target or an extended attribute's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Opaque(pub(crate) Bytes);

/// A file that has no directory entry but is still open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Orphan {
    /// Whether the file was created without a name and may still be linked into a directory.
    pub(crate) may_be_named: bool,
}

/// The progress of garbage collection in a file. The extents below `cursor` have been examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Garbage {
    pub(crate) cursor: u64,
}

/// A replica that repair must create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repair {
    /// The minimum generation that the replica must have.
    pub(crate) wanted: Generation,
}

impl Record for Marker {
    const NAME: &'static str = "marker";

    fn write(&self, _out: &mut Writer) {}

    fn read(version: u8, _input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(Self)
    }
}

impl Versioned for Opaque {}

impl Record for Opaque {
    const NAME: &'static str = "bytes";

    fn write(&self, out: &mut Writer) {
        out.raw(&self.0);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then(|| Self(Bytes::copy_from_slice(input.rest())))
    }
}

/// Version 1 has no fields and means that the file cannot be linked into a directory. Version 2 is
/// `{may be named u8: 0 or 1}`.
impl Record for Orphan {
    const NAME: &'static str = "orphan";
    const VERSION: u8 = 2;

    fn write(&self, out: &mut Writer) {
        out.u8(u8::from(self.may_be_named));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match (version, if version == 2 { input.u8()? } else { 0 }) {
            (1 | 2, 0) => Some(Self { may_be_named: false }),
            (2, 1) => Some(Self { may_be_named: true }),
            _ => None,
        }
    }
}

impl Record for Garbage {
    const NAME: &'static str = "garbage";

    fn write(&self, out: &mut Writer) {
        out.u64(self.cursor);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => input.u64().map(|cursor| Self { cursor }),
            _ => None,
        }
    }
}

/// Version 1 is empty and accepts a replica of any generation. Version 2 is `{wanted u64}`.
impl Record for Repair {
    const NAME: &'static str = "repair";
    const VERSION: u8 = 2;

    fn write(&self, out: &mut Writer) {
        out.u64(self.wanted.0);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { wanted: Generation(0) }),
            2 => input.u64().map(|wanted| Self { wanted: Generation(wanted) }),
            _ => None,
        }
    }
}
