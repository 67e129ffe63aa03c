//! Locates the chaining values and any range of verification groups in a record. This module is the same for plain and
//! compressed records, and for blocks and shards.

use std::io::{self, ErrorKind};
use std::ops::Range;

use cairn_proto::block::BlockId;
use cairn_proto::block_tree::covering_groups;
use cairn_proto::compression::{Encoding, locate, table_bytes};
use cairn_proto::erasure::Stripe;

use super::index_entry::IndexEntry;
use super::record::{HEADER_BYTES, groups_bytes};

/// What follows the header of a record.
#[derive(Clone, Debug)]
pub(super) struct RecordBody {
    /// The offset of the chaining values in the segment.
    pub(super) groups_at: u64,
    /// The plain length of the whole block.
    pub(super) block_bytes: u32,
    /// The range of the block that the payload contains. It is empty for parity.
    pub(super) held: Range<u32>,
    /// The plain length of the payload.
    pub(super) plain_bytes: u32,
    pub(super) encoding: Encoding,
    stored_bytes: u32,
}

impl RecordBody {
    pub(super) fn of(block: &BlockId, entry: &IndexEntry) -> Self {
        let block_bytes = entry.block_bytes();
        let (held, plain_bytes) = block.pool.shard().map_or((0..block_bytes, block_bytes), |(code, position)| {
            let stripe = Stripe { code, block_bytes };
            (stripe.data_range(position), stripe.shard_bytes(position))
        });
        let (groups_at, encoding, stored_bytes) =
            (entry.offset + HEADER_BYTES as u64, entry.encoding, entry.stored_bytes);
        Self { groups_at, block_bytes, held, plain_bytes, encoding, stored_bytes }
    }

    /// Returns the number of bytes that compression saves in this record.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes).into()
    }

    pub(super) fn groups_bytes(&self) -> usize {
        groups_bytes(self.block_bytes)
    }

    /// Returns the offset of the payload in the segment.
    pub(super) fn payload_at(&self) -> u64 {
        self.groups_at + self.groups_bytes() as u64
    }

    /// Returns the groups of the block that cover a range, as far as the record contains them.
    pub(super) fn covering(&self, offset: u32, length: u32) -> Option<Range<u32>> {
        let range = covering_groups(self.block_bytes, offset, length)?;
        Some(range.start.max(self.held.start)..range.end.min(self.held.end)).filter(|range| !range.is_empty())
    }

    /// Converts a result of [`Self::covering`] to offsets in the plain payload.
    pub(super) fn in_payload(&self, range: &Range<u32>) -> Range<u32> {
        range.start - self.held.start..range.end - self.held.start
    }

    /// Returns the offset and the length of the first read that [`Self::read`] makes.
    pub(super) fn first_read(&self, range: &Range<u32>) -> (u64, usize) {
        match self.encoding {
            Encoding::Plain => (self.payload_at() + u64::from(range.start), range.len()),
            Encoding::Lz4 if range.len() == self.plain_bytes as usize => {
                (self.payload_at(), self.stored_bytes as usize)
            }
            Encoding::Lz4 => (self.payload_at(), table_bytes(self.plain_bytes as usize)),
        }
    }

    /// Reads whole groups of the payload in the record's encoding. `read` must return exactly the requested bytes.
    pub(super) fn read(
        &self,
        range: &Range<u32>,
        read: impl Fn(u64, usize) -> io::Result<Vec<u8>>,
    ) -> io::Result<Vec<u8>> {
        let (at, length) = self.first_read(range);
        let first = read(at, length)?;
        if self.encoding == Encoding::Plain || range.len() == self.plain_bytes as usize {
            return Ok(first);
        }
        let found = locate(&first, range).filter(|(_, frames)| frames.end <= self.stored_bytes as usize);
        let (table, frames) = found.ok_or(ErrorKind::InvalidData)?;
        Ok([table, &read(at + frames.start as u64, frames.len())?].concat())
    }
}
