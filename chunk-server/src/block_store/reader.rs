//! Reads a range of a block or a shard, and verifies it with the same check that the client uses. Data that fails the
//! check is never returned, and its record is marked as damaged. The functions block on I/O and hold no locks.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::OwnedFd;

use bytes::Bytes;
use cairn_net::short_circuit::Record;
use cairn_proto::block::BlockId;
use cairn_proto::block_part::BlockPart;
use cairn_proto::block_tree::{CHAINING_VALUE_BYTES, covering_groups, proof, verify};
use cairn_proto::compression::{Encoding, decode};
use cairn_proto::erasure::ShardWindow;

use super::disk::{SegmentFile, is_shortage};
use super::index_entry::IndexEntry;
use super::prepared::PreparedBlock;
use super::record::{HEADER_BYTES, RecordHeader};
use super::record_body::RecordBody;
use super::shared::Shared;

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The data was read. It was also verified, unless it comes from [`super::ClientReads`].
    Found {
        /// Length of the whole block.
        block_bytes: u32,
        /// Where `data` begins in the block.
        data_offset: u32,
        /// The data of the verification groups that overlap the range.
        data: Bytes,
        /// The proof that links the data to the block hash.
        proof: Bytes,
    },
    /// Like `Found`, but `data` is compressed.
    Compressed {
        /// As in `Found`.
        block_bytes: u32,
        /// As in `Found`.
        data_offset: u32,
        /// The plain length of `data`.
        data_bytes: u32,
        /// The compressed groups.
        data: Bytes,
        /// As in `Found`.
        proof: Bytes,
    },
    /// The block is not on this disk.
    Missing,
    /// The block is on this disk, but it is corrupt.
    Damaged,
    /// It is unknown whether the block is on this disk, because the index is unreadable or the server temporarily lacks
    /// the resources to read.
    Failed,
}

/// The encodings that a reader accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// The data is decompressed.
    Plain,
    /// The data is returned as it is stored.
    Any,
}

impl ReadOutcome {
    /// Returns the outcome for groups that were read in the record's encoding, or `None` if they cannot be decoded.
    pub(super) fn of(
        body: &RecordBody,
        range: &Range<u32>,
        data: Bytes,
        proof: Bytes,
        accepted: Accepted,
    ) -> Option<Self> {
        let (block_bytes, data_offset, data_bytes) = (body.block_bytes, range.start, range.len() as u32);
        Some(match (body.encoding, accepted) {
            (Encoding::Lz4, Accepted::Any) => Self::Compressed { block_bytes, data_offset, data_bytes, data, proof },
            _ => Self::Found { block_bytes, data_offset, data: decode(body.encoding, &data, data_bytes)?, proof },
        })
    }
}

/// The maximum number of attempts to read a block whose record is concurrently deleted or moved.
const MAX_ATTEMPTS: u32 = 4;

/// Reads the verification groups that cover `length` bytes starting at `offset` in the block.
pub(super) fn read(shared: &Shared, block: &BlockId, (offset, length): (u32, u32), accepted: Accepted) -> ReadOutcome {
    read_with(shared, block, |file, entry| {
        let body = RecordBody::of(block, entry);
        let block_bytes = body.block_bytes;
        let Some(range) = body.covering(offset, length) else {
            let (data, proof) = Default::default();
            return Ok(Some(ReadOutcome::Found { block_bytes, data_offset: block_bytes, data, proof }));
        };
        let data = Bytes::from(body.read(&body.in_payload(&range), |at, length| read_all(file, at, length))?);
        let proof = Bytes::from(if range.len() == block_bytes as usize {
            Vec::new()
        } else {
            let groups = read_all(file, body.groups_at, body.groups_bytes())?;
            proof(groups.as_chunks::<CHAINING_VALUE_BYTES>().0, block_bytes, &range)
        });
        let plain = decode(body.encoding, &data, range.len() as u32);
        let is_intact =
            plain.is_some_and(|plain| verify(&block.hash, block_bytes, range.start, &plain, &proof).is_ok());
        Ok(is_intact.then(|| ReadOutcome::of(&body, &range, data, proof, accepted)).flatten())
    })
}

/// Reads the groups that cover a range of a shard, with all chaining values as the proof. Parity can be verified only
/// if the range covers all of it.
pub(super) fn read_shard(shared: &Shared, name: &BlockId, (offset, length): (u32, u32)) -> ReadOutcome {
    read_with(shared, name, |file, entry| {
        let body = RecordBody::of(name, entry);
        let range = covering_groups(body.plain_bytes, offset, length).unwrap_or(offset..offset);
        let (groups, data) = if range.len() == body.plain_bytes as usize {
            let record =
                read_all(file, entry.offset, HEADER_BYTES + body.groups_bytes() + entry.stored_bytes as usize)?;
            let header = record.first_chunk().and_then(|header| RecordHeader::decode(header).ok());
            let mut rest = Bytes::from(record).split_off(HEADER_BYTES);
            if !header.is_some_and(|header| header.block == *name && PreparedBlock::is_intact(&header, &rest)) {
                return Ok(None);
            }
            (rest.split_to(body.groups_bytes()), rest)
        } else {
            let groups = Bytes::from(read_all(file, body.groups_at, body.groups_bytes())?);
            if range.is_empty() {
                return Ok(ReadOutcome::of(&body, &range, Bytes::new(), groups, Accepted::Any));
            }
            let data = Bytes::from(body.read(&range, |at, length| read_all(file, at, length))?);
            let (block_bytes, encoding, plain_bytes) = (body.block_bytes, body.encoding, range.len() as u32);
            let part = BlockPart { block_bytes, offset: range.start, plain_bytes, encoding, data, proof: groups };
            if ShardWindow::check(name, (offset, length), &part).is_none() {
                return Ok(None);
            }
            (part.proof, part.data)
        };
        Ok(ReadOutcome::of(&body, &range, data, groups, Accepted::Any))
    })
}

/// Looks up a record and reads it with `read`, which returns `None` if the data fails verification.
fn read_with(
    shared: &Shared,
    block: &BlockId,
    read: impl Fn(&dyn SegmentFile, &IndexEntry) -> io::Result<Option<ReadOutcome>>,
) -> ReadOutcome {
    for _ in 0..MAX_ATTEMPTS {
        let entry = match shared.index.entry(block) {
            Ok(Some(entry)) => entry,
            Ok(None) => return ReadOutcome::Missing,
            Err(error) => {
                shared.health.fail(error.to_string());
                return ReadOutcome::Failed;
            }
        };
        // Try the read even if the block is marked as damaged. The requested parts of the block may be intact.
        let error = match shared.segments.file(entry.segment).and_then(|file| read(&*file, &entry)) {
            Ok(Some(found)) => return found,
            Ok(None) => None,
            Err(error) if is_shortage(&error) => {
                tracing::error!(
                    %block, %error,
                    "cannot read a block because of a resource shortage; the block is not marked as damaged"
                );
                return ReadOutcome::Failed;
            }
            Err(error) => Some(error),
        };
        // The block may have been deleted or moved during the read, so that the read found a hole or no file. Look up
        // the block again, and report damage only if the index still points to the same record.
        let now = shared.index.entry(block).ok().flatten();
        if !now.is_some_and(|now| now.same_record(&entry)) {
            continue;
        }
        if let Some(error) = error {
            tracing::error!(%block, segment = %entry.segment, offset = entry.offset, %error, "cannot read a block");
        }
        shared.record_damage(*block, entry);
        return ReadOutcome::Damaged;
    }
    ReadOutcome::Failed
}

/// Returns the segment file that contains an intact replica, and the replica's location. Another process can use them
/// to read the block. Returns `None` for a shard, or if no intact replica can be provided. A normal read through the
/// server then reports the exact reason.
pub(super) fn find(shared: &Shared, block: &BlockId) -> Option<(Record, OwnedFd)> {
    let entry = shared.index.entry(block).ok().flatten().filter(|entry| !entry.damaged && entry.shard == 0)?;
    let (body, file) = (RecordBody::of(block, &entry), shared.segments.disk().share(entry.segment).ok()?);
    let (groups_at, bytes_at, is_compressed) = (body.groups_at, body.payload_at(), body.encoding == Encoding::Lz4);
    Some((Record { segment: entry.segment.0, groups_at, bytes_at, bytes: body.block_bytes, is_compressed }, file))
}

fn read_all(file: &dyn SegmentFile, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let bytes = file.read_at(offset, length)?;
    if bytes.len() == length { Ok(bytes) } else { Err(ErrorKind::UnexpectedEof.into()) }
}
