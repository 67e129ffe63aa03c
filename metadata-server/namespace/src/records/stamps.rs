//! The parts of records that tell whether a right is newer than a removal. They need feature level 9.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};

use super::wire::{Reader, Writer, optional, write_optional};

/// When a name was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) id: u64,
    /// The time of the program's call. It is earlier than `stored` if a client has buffered the removal.
    pub(crate) called: Timestamp,
    /// The time of the command.
    pub(crate) stored: Timestamp,
}

/// When somebody may have gained access to something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The ID of the last removal that had been stored.
    pub(crate) last_id: u64,
    pub(crate) time: Timestamp,
}

impl Stamp {
    /// Returns whether the removal came first, although its client may still have buffered it. Times decide only about
    /// such a removal, so a clock that was wrong does not hide all later ones.
    pub(crate) fn follows(self, removal: Removal) -> bool {
        removal.id <= self.last_id || (removal.called < self.time && self.time <= removal.stored)
    }
}

/// What has changed about the access to a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DirectoryStamps {
    /// The last change of its owner, its group, or what its mode and its ACL allow to anybody but the owner.
    pub(crate) changed: Option<Stamp>,
    /// Its last moves, oldest first, each with the parent that it has left. Inode 0 stands for several forgotten ones.
    pub(crate) moves: Vec<(Stamp, InodeId)>,
}

/// What the trash knows about the removals of an inode's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InodeStamps {
    /// When it last lost a name.
    pub(crate) last: Removal,
    pub(crate) baseline: Baseline,
}

/// The one state of an inode that users may see under its removed names. Another hard link can change the inode later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// A client may have had buffered writes at every removal so far.
    Unsettled,
    /// The first other removal had this ID, and the data had this version.
    Since(u64, DataVersion),
    /// Its permissions or its extended attributes have changed since that removal.
    Changed,
}

impl Stamp {
    /// `{last ID u64}{time}`
    pub(super) fn write(out: &mut Writer, stamp: Self) {
        out.u64(stamp.last_id);
        out.time(stamp.time);
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some(Self { last_id: input.u64()?, time: input.time()? })
    }
}

impl DirectoryStamps {
    /// `{optional stamp}{moves u8}`, and `{stamp}{parent u64}` for each move.
    pub(super) fn write(&self, out: &mut Writer) {
        write_optional(out, self.changed, Stamp::write);
        out.u8(self.moves.len() as u8);
        for (stamp, parent) in &self.moves {
            Stamp::write(out, *stamp);
            out.u64(parent.0);
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<Self> {
        let (changed, count) = (optional(input, Stamp::read)?, input.u8()?);
        let moves = (0..count).map(|_| Some((Stamp::read(input)?, InodeId(input.u64()?)))).collect::<Option<_>>()?;
        Some(Self { changed, moves })
    }
}

impl InodeStamps {
    /// `{ID u64}{called}{stored}{baseline u8}`. If the baseline is 1, `{ID u64}{data version u64}` follows.
    pub(super) fn write(&self, out: &mut Writer) {
        out.u64(self.last.id);
        out.time(self.last.called);
        out.time(self.last.stored);
        match self.baseline {
            Baseline::Unsettled => out.u8(0),
            Baseline::Since(id, version) => {
                out.u8(1);
                out.u64(id);
                out.u64(version.0);
            }
            Baseline::Changed => out.u8(2),
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<Self> {
        let last = Removal { id: input.u64()?, called: input.time()?, stored: input.time()? };
        let baseline = match input.u8()? {
            0 => Baseline::Unsettled,
            1 => Baseline::Since(input.u64()?, DataVersion(input.u64()?)),
            2 => Baseline::Changed,
            _ => return None,
        };
        Some(Self { last, baseline })
    }
}
