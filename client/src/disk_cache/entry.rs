//! The format of a cache file, which holds all or a part of one block:
//!
//! | Part | Contents |
//! |---|---|
//! | data | Each verification group at its offset in the block. Missing groups are holes. |
//! | nodes | The chaining values of the hash tree, as [`block_tree::known_nodes`] numbers them. |
//! | presence | One byte for each group, which is written last. |
//!
//! Nothing in the file is trusted. Its layout follows from the block's length in the extent, and all data is verified.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use cairn_proto::block::BlockHash;
use cairn_proto::block_tree::{self, CHAINING_VALUE_BYTES, group_count, node_count};
use cairn_proto::limits::VERIFY_GROUP_BYTES;

use super::disk::{DiskFile, Name, PAGE_BYTES};
use super::types::Scope;
use crate::cluster::VerifiedRange;

const GROUP: u32 = VERIFY_GROUP_BYTES as u32;
const PRESENT: u8 = 1;

/// The file of one block in one scope. All ranges consist of whole groups.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) name: Name,
    hash: BlockHash,
    length: u32,
}

/// The result of a read.
#[derive(Debug)]
pub(super) enum Found {
    Data(VerifiedRange),
    Absent,
    Corrupt,
}

/// Bytes of the trailer, with their offset in the file.
pub(super) type Piece = (u64, Vec<u8>);

impl Entry {
    pub(super) fn new(scope: &Scope, hash: BlockHash, length: u32) -> Self {
        let digest = BlockHash::of(&[&scope.0[..], &hash.0, &length.to_le_bytes()].concat()).0;
        Self { name: Name(u128::from_be_bytes(digest.as_chunks().0[0])), hash, length }
    }

    fn presence_offset(&self) -> u64 {
        u64::from(self.length) + (node_count(self.length) * CHAINING_VALUE_BYTES) as u64
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.presence_offset() + u64::from(group_count(self.length))
    }

    /// Returns the presence bytes, of which a truncated file has fewer.
    pub(super) fn presence(&self, file: &dyn DiskFile) -> io::Result<Vec<u8>> {
        file.read(self.presence_offset()..self.file_bytes())
    }

    /// Returns the space that a file with these presence bytes needs in addition, in order to hold a range.
    pub(super) fn growth(&self, presence: &[u8], range: &Range<u32>) -> u64 {
        let missing = missing_bytes(presence, range);
        let is_new = !presence.contains(&PRESENT);
        let trailer = if is_new { self.file_bytes() - u64::from(self.length) } else { 0 };
        (missing + trailer).next_multiple_of(PAGE_BYTES)
    }

    /// Reads and verifies a range. A range at the end of the block takes one read, because the trailer follows it.
    pub(super) fn read(&self, file: &dyn DiskFile, range: &Range<u32>) -> io::Result<Found> {
        let reaches_end = range.end == self.length;
        let start = if reaches_end { range.start } else { self.length };
        let mut tail = Bytes::from(file.read(start.into()..self.file_bytes())?);
        let trailer = tail.split_off(tail.len().min((self.length - start) as usize));
        let Some((nodes, presence)) = trailer.split_at_checked(node_count(self.length) * CHAINING_VALUE_BYTES) else {
            return Ok(Found::Absent);
        };
        if missing_bytes(presence, range) > 0 {
            return Ok(Found::Absent);
        }
        let bytes = if reaches_end { tail } else { file.read(range.start.into()..range.end.into())?.into() };
        let proof = block_tree::proof_from_nodes(nodes, self.length, range);
        let verified = block_tree::verify(&self.hash, self.length, range.start, &bytes, &proof);
        Ok(match verified {
            Ok(()) if bytes.len() == range.len() => {
                Found::Data(VerifiedRange { offset: range.start, bytes, proof: proof.into() })
            }
            _ => Found::Corrupt,
        })
    }

    /// Returns the part of the file whose pages are useless after a read. The trailer serves the block's other ranges.
    pub(super) fn spent_pages(&self, range: &Range<u32>) -> Range<u64> {
        let is_whole = range.len() == self.length as usize;
        range.start.into()..if is_whole { self.file_bytes().next_multiple_of(PAGE_BYTES) } else { range.end.into() }
    }

    /// Returns what has to be written after the data of a range, in order. This hashes the data.
    pub(super) fn trailer(&self, data: &VerifiedRange) -> Vec<Piece> {
        let mut pieces: Vec<Piece> = Vec::new();
        let mut add = |offset: u64, bytes: &[u8]| match pieces.last_mut() {
            Some((start, piece)) if *start + piece.len() as u64 == offset => piece.extend_from_slice(bytes),
            _ => pieces.push((offset, bytes.to_vec())),
        };
        for (index, value) in block_tree::known_nodes(self.length, data.offset, &data.bytes, &data.proof) {
            add(u64::from(self.length) + (index * CHAINING_VALUE_BYTES) as u64, &value);
        }
        let groups = data.bytes.len().div_ceil(VERIFY_GROUP_BYTES);
        add(self.presence_offset() + u64::from(data.offset / GROUP), &vec![PRESENT; groups]);
        pieces
    }
}

/// Returns how many bytes of a range a file with these presence bytes lacks.
pub(super) fn missing_bytes(presence: &[u8], range: &Range<u32>) -> u64 {
    let starts = range.clone().step_by(VERIFY_GROUP_BYTES);
    let missing = starts.filter(|start| presence.get((start / GROUP) as usize) != Some(&PRESENT));
    missing.map(|start| u64::from(GROUP.min(range.end - start))).sum()
}
