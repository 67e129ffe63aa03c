//! Reads a range of a block, and verifies it with the same check that the client uses. Data that fails the check is
//! never returned, and its record is marked as damaged. The functions block on I/O and hold no locks.

use std::io;
use std::os::fd::OwnedFd;

use bytes::Bytes;
use cairn_net::short_circuit::Record;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::{CHAINING_VALUE_BYTES, covering_groups, proof, verify};
use cairn_proto::protocol::chunk::Encoding;

use super::disk::is_shortage;
use super::index_entry::IndexEntry;
use super::record::{HEADER_BYTES, groups_bytes};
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
    /// The block is not on this disk.
    Missing,
    /// The block is on this disk, but it is corrupt.
    Damaged,
    /// It is unknown whether the block is on this disk, because the index is unreadable or the server temporarily lacks
    /// the resources to read.
    Failed,
}

/// The maximum number of attempts to read a block whose record is concurrently deleted or moved.
const MAX_ATTEMPTS: u32 = 4;

/// Reads the verification groups that cover `length` bytes starting at `offset`.
pub(super) fn read(shared: &Shared, block: &BlockId, offset: u32, length: u32) -> ReadOutcome {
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
        let error = match read_record(shared, block, &entry, offset, length) {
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
/// to read the block. Returns `None` if no intact replica can be provided. A normal read through the server then
/// reports the exact reason.
pub(super) fn find(shared: &Shared, block: &BlockId) -> Option<(Record, OwnedFd)> {
    let entry = shared.index.entry(block).ok().flatten().filter(|entry| !entry.damaged)?;
    let Encoding::Plain = entry.encoding;
    let file = shared.segments.disk().share(entry.segment).ok()?;
    let groups_at = entry.offset + HEADER_BYTES as u64;
    let bytes_at = groups_at + groups_bytes(entry.stored_bytes) as u64;
    Some((Record { segment: entry.segment.0, groups_at, bytes_at, bytes: entry.stored_bytes }, file))
}

/// Reads a range from a record. Returns `None` if the data fails verification.
fn read_record(
    shared: &Shared,
    block: &BlockId,
    entry: &IndexEntry,
    offset: u32,
    length: u32,
) -> io::Result<Option<ReadOutcome>> {
    let block_bytes = entry.stored_bytes;
    let Some(range) = covering_groups(block_bytes, offset, length) else {
        return Ok(Some(ReadOutcome::Found {
            block_bytes,
            data_offset: block_bytes,
            data: Bytes::new(),
            proof: Bytes::new(),
        }));
    };
    let file = shared.segments.file(entry.segment)?;
    let groups_at = entry.offset + HEADER_BYTES as u64;
    let groups_length = groups_bytes(block_bytes);
    let data = file.read_at(groups_at + groups_length as u64 + u64::from(range.start), range.len())?;
    let proof = if range.len() == block_bytes as usize {
        Vec::new()
    } else {
        let groups = file.read_at(groups_at, groups_length)?;
        let (groups, _) = groups.as_chunks::<CHAINING_VALUE_BYTES>();
        proof(groups, block_bytes, &range)
    };
    if data.len() != range.len() || verify(&block.hash, block_bytes, range.start, &data, &proof).is_err() {
        return Ok(None);
    }
    Ok(Some(ReadOutcome::Found { block_bytes, data_offset: range.start, data: data.into(), proof: proof.into() }))
}
