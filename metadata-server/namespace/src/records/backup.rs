//! The records for metadata backups and for the blocks that are retained for backups. These records refer to commands
//! by their commit sequence numbers. For example, the record of a block says which commands added and removed the
//! references to the block.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::CommitSequence;

use super::Record;
use super::wire::{Reader, Writer};

/// A backup for which blocks are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    pub(crate) made: Timestamp,
    /// The time after which blocks are no longer retained for the backup.
    pub(crate) until: Timestamp,
    /// The backup contains everything that was written before this command.
    pub(crate) first: CommitSequence,
    /// The backup contains nothing that was written after this command. The value is `u64::MAX` while the backup is
    /// being taken.
    pub(crate) last: CommitSequence,
}

/// The range of commands during which files referenced a retained block. The range includes references that files have
/// since dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptBlock {
    pub(crate) from: CommitSequence,
    pub(crate) to: CommitSequence,
}

impl Record for Backup {
    const NAME: &'static str = "backup";

    /// `{made}{until}{first u64}{last u64}`
    fn write(&self, out: &mut Writer) {
        out.time(self.made);
        out.time(self.until);
        out.u64(self.first.0);
        out.u64(self.last.0);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let (made, until) = if version == 1 { (input.time()?, input.time()?) } else { return None };
        Some(Self { made, until, first: CommitSequence(input.u64()?), last: CommitSequence(input.u64()?) })
    }
}

impl Record for KeptBlock {
    const NAME: &'static str = "kept block";

    /// `{from u64}{to u64}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.from.0);
        out.u64(self.to.0);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { from: CommitSequence(input.u64()?), to: CommitSequence(input.u64()?) }),
            _ => None,
        }
    }
}
