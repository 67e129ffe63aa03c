//! The encoding of the index's keys and values. Keys sort by table, pool, shard and hash, so that the blocks of a
//! partition are adjacent.
//!
//! The key of a block is `{table u8 = 1}{pool u16 be}{shard u8}{hash 32}`. Its damage mark has the same key with
//! table 2. Singleton records have the key `{table u8 = 3}{name u8}`, and table 4 contains the segment usage.
//!
//! The value of a block has 40 bytes, with little-endian integers: `{version u8}{flags u8: 1 = damaged}{encoding u8}
//! {shard u8}{segment u64}{offset u64}{generation u64}{key id u32}{logical u32}{stored u32}`. The version and the fields
//! are those of the record. The shard in the key is always 0, because each position of a shard has its own pool.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{Generation, PoolId};
use cairn_proto::protocol::chunk::Encoding;

use super::disk::SegmentId;
use super::record::{HEADER_BYTES, RecordHeader, encoding_byte, encoding_of_byte, groups_bytes, record_bytes, version};
use crate::block_gc::Replica;

const FLAG_DAMAGED: u8 = 1;
const KEY_BYTES: usize = 36;
const VALUE_BYTES: usize = 40;

/// A table of the index, identified by the first byte of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    /// The locations of blocks.
    Blocks = 1,
    /// The blocks that are known to be damaged. This table allows listing them without scanning all blocks.
    Damaged = 2,
    /// Singleton records, such as the position, the counters, the scrub position and the base generation.
    Single = 3,
    /// Usage of segments (`segment_usage`).
    Segments = 4,
}

/// The index entry of a block. An entry is added only after its record is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The segment that contains the record.
    pub segment: SegmentId,
    /// The offset of the record in the segment, in bytes.
    pub offset: u64,
    /// The garbage collection generation of the record.
    pub generation: u64,
    /// How the payload is encoded.
    pub encoding: Encoding,
    /// The position of a shard plus 1, or 0 for a block.
    pub shard: u8,
    /// The ID of the encryption key, or 0 if the payload is not encrypted.
    pub key_id: u32,
    /// The plain length of the whole block, in bytes. Version 1 does not use it.
    pub logical_bytes: u32,
    /// The length of the stored payload, in bytes.
    pub stored_bytes: u32,
    /// Whether the record was found to be damaged. If so, the block counts as missing until it is stored again.
    pub damaged: bool,
}

impl IndexEntry {
    /// Returns the entry for a record.
    pub fn of(header: &RecordHeader, damaged: bool) -> Self {
        Self {
            segment: header.segment,
            offset: header.offset,
            generation: header.generation,
            encoding: header.encoding,
            shard: header.shard,
            key_id: header.key_id,
            logical_bytes: header.logical_bytes,
            stored_bytes: header.stored_bytes,
            damaged,
        }
    }

    /// Returns the state of the replica that this entry describes. `base` is the disk's base generation, the minimum
    /// for all of its replicas.
    pub(super) fn replica(&self, base: u64) -> Replica {
        Replica { generation: Generation(self.generation.max(base)), is_quarantined: self.damaged }
    }

    /// Returns the plain length of the whole block.
    pub fn block_bytes(&self) -> u32 {
        if version(self.encoding, self.shard) == 1 { self.stored_bytes } else { self.logical_bytes }
    }

    /// Returns the size of the record in bytes, including padding.
    pub fn record_bytes(&self) -> u64 {
        record_bytes(self.block_bytes(), self.stored_bytes)
    }

    /// Returns the offset after the last byte of the record, without its padding.
    pub(super) fn unpadded_end(&self) -> u64 {
        self.offset + (HEADER_BYTES + groups_bytes(self.block_bytes())) as u64 + u64::from(self.stored_bytes)
    }

    /// Returns whether both entries point to the same record.
    pub fn same_record(&self, other: &Self) -> bool {
        (self.segment, self.offset) == (other.segment, other.offset)
    }

    /// Returns whether the record overlaps the bytes `[start, end)` of a segment.
    pub fn touches(&self, segment: SegmentId, start: u64, end: u64) -> bool {
        self.segment == segment && self.offset < end && start < self.offset + self.record_bytes()
    }

    pub(super) fn encode(&self) -> [u8; VALUE_BYTES] {
        let mut bytes = [0; VALUE_BYTES];
        bytes[0] = version(self.encoding, self.shard);
        bytes[1] = if self.damaged { FLAG_DAMAGED } else { 0 };
        bytes[2] = encoding_byte(self.encoding);
        bytes[3] = self.shard;
        bytes[4..12].copy_from_slice(&self.segment.0.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.offset.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.generation.to_le_bytes());
        bytes[28..32].copy_from_slice(&self.key_id.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.logical_bytes.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.stored_bytes.to_le_bytes());
        bytes
    }

    /// Decodes an entry. Returns `None` if the bytes are not an entry of a known version, or if the offset is too large
    /// for any file.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; VALUE_BYTES] = bytes.try_into().ok()?;
        let u32_at = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let u64_at = |at: usize| u64::from(u32_at(at)) | u64::from(u32_at(at + 4)) << 32;
        let entry = Self {
            damaged: bytes[1] & FLAG_DAMAGED != 0,
            encoding: encoding_of_byte(bytes[2])?,
            shard: bytes[3],
            segment: SegmentId(u64_at(4)),
            offset: u64_at(12),
            generation: u64_at(20),
            key_id: u32_at(28),
            logical_bytes: u32_at(32),
            stored_bytes: u32_at(36),
        };
        (bytes[0] == version(entry.encoding, entry.shard) && entry.offset <= i64::MAX as u64).then_some(entry)
    }
}

/// Returns the key of a block in a table.
pub(super) fn key(table: Table, block: &BlockId) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[0] = table as u8;
    key[1..3].copy_from_slice(&block.pool.0.to_be_bytes());
    key[4..].copy_from_slice(&block.hash.0);
    key
}

/// Returns the block that a key identifies, or `None` if the key belongs to another table or shard.
pub(super) fn block_of_key(table: Table, key: &[u8]) -> Option<BlockId> {
    let key: &[u8; KEY_BYTES] = key.try_into().ok()?;
    if key[0] != table as u8 || key[3] != 0 {
        return None;
    }
    let mut hash = [0; 32];
    hash.copy_from_slice(&key[4..]);
    Some(BlockId { pool: PoolId(u16::from_be_bytes([key[1], key[2]])), hash: BlockHash(hash) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding of version 1 must never change.
    #[test]
    fn golden_bytes() {
        let entry = IndexEntry {
            segment: SegmentId(7),
            offset: 0x1_0040,
            generation: 1,
            encoding: Encoding::Plain,
            shard: 0,
            key_id: 3,
            logical_bytes: 0x0102_0304,
            stored_bytes: 0x0506_0708,
            damaged: true,
        };
        let hex: String = entry.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "01010000070000000000000040000100000000000100000000000000030000000403020108070605");
        assert_eq!(IndexEntry::decode(&entry.encode()), Some(entry));
        assert_eq!(IndexEntry::decode(&entry.encode()[1..]), None);
        let mut newer = entry.encode();
        newer[0] = 2;
        assert_eq!(IndexEntry::decode(&newer), None);
    }

    #[test]
    fn keys_sort_by_pool_and_hash() {
        let block = |pool, first| {
            let mut hash = [0; 32];
            hash[0] = first;
            BlockId { pool: PoolId(pool), hash: BlockHash(hash) }
        };
        let blocks = [block(1, 0), block(1, 255), block(2, 0), block(256, 0)];
        for pair in blocks.windows(2) {
            assert!(key(Table::Blocks, &pair[0]) < key(Table::Blocks, &pair[1]));
        }
        for block in blocks {
            assert_eq!(block_of_key(Table::Damaged, &key(Table::Damaged, &block)), Some(block));
            assert_eq!(block_of_key(Table::Blocks, &key(Table::Damaged, &block)), None);
        }
    }
}
