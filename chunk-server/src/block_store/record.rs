//! The on-disk record that stores a block. A record contains everything that is needed to rebuild the index. All of its
//! content is covered by a checksum or a hash, so corruption is detected and never returned as data.
//!
//! # Layout
//!
//! A record begins at a multiple of 64 bytes from the start of its segment and is padded with zeros
//! to a multiple of 64. Integers are little endian.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `CAIRNREC` |
//! | 8 | 1 | version: 2 for a compressed block or a shard, otherwise 1 |
//! | 9 | 1 | encoding: 0 plain, 1 compressed ([`cairn_proto::compression`]) |
//! | 10 | 1 | 0 for a block; for a shard, its position plus 1 |
//! | 11 | 1 | binary logarithm of the verification group size: 14 (16 KiB) |
//! | 12 | 2 | pool |
//! | 14 | 2 | zero |
//! | 16 | 8 | segment that the record is in |
//! | 24 | 8 | offset in the segment |
//! | 32 | 8 | batch: the group commit that wrote the record |
//! | 40 | 8 | garbage collection generation |
//! | 48 | 4 | key id; 0 = not encrypted |
//! | 52 | 4 | logical length: plain bytes of the whole block; unused in version 1 |
//! | 56 | 4 | stored length: bytes of the payload |
//! | 60 | 4 | zero |
//! | 64 | 32 | block hash |
//! | 96 | 32 | BLAKE3 of the payload for parity, otherwise the block hash |
//! | 128 | 16 | UUID of the disk |
//! | 144 | 32 | zero |
//! | 176 | 16 | checksum: BLAKE3 of bytes 0..176, its first 16 bytes |
//! | 192 | 32 per group | chaining values of all groups of the block; none if there is only one group |
//! | … | stored length | payload |
//!
//! The header contains the record's own location: the disk, segment and offset. If a user's file happens to contain a
//! copy of a record, the location in the copy is wrong, so the copy is never mistaken for a real record. The same
//! applies to stale data on the disk. A batch starts only after the previous batch is durable. After a crash, the batch
//! number therefore distinguishes two kinds of damage. A torn record belongs to a put that was never acknowledged. A
//! corrupt record was once durable and was damaged later. The chaining values need no checksum of their own, because
//! they must combine to the block hash. Later versions must keep the magic number, the version and the checksum at
//! the same offsets.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_tree::{CHAINING_VALUE_BYTES, stored_group_count};
use cairn_proto::ids::{DiskUuid, PoolId};
use cairn_proto::limits::{MAX_BLOCK_BYTES, VERIFY_GROUP_BYTES};
use cairn_proto::protocol::chunk::Encoding;

use super::disk::SegmentId;

/// The size of a record's header, in bytes.
pub const HEADER_BYTES: usize = 192;
/// Records begin at multiples of this.
pub const RECORD_ALIGN: u64 = 64;
/// The magic number at the start of a record.
pub const MAGIC: [u8; 8] = *b"CAIRNREC";

const CHECKSUM_AT: usize = 176;
const GROUP_LOG2: u8 = VERIFY_GROUP_BYTES.trailing_zeros() as u8;

/// The reason why some bytes are not a valid record header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The magic number is missing, or the checksum does not match.
    #[error("not a record header")]
    NotAHeader,
    /// The header is intact but has another format version, so a newer version of Cairn wrote it. Such a header does
    /// not count as damaged.
    #[error("record version {0} is newer than this release supports")]
    Version(u8),
    /// The checksum matches, but a field has an invalid value.
    #[error("the record header has an invalid {0}")]
    Field(&'static str),
}

/// The header of a record. The module documentation describes the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// The disk that the record was written to.
    pub disk: DiskUuid,
    /// The segment that the record was written to.
    pub segment: SegmentId,
    /// The offset of the record in the segment, in bytes.
    pub offset: u64,
    /// The number of the group commit that wrote the record.
    pub batch: u64,
    /// The block ID.
    pub block: BlockId,
    /// The position of a shard plus 1, or 0 for a block.
    pub shard: u8,
    /// The garbage collection generation, which is raised when a block is stored again after it was marked for
    /// deletion.
    pub generation: u64,
    /// How the payload is encoded.
    pub encoding: Encoding,
    /// The ID of the encryption key, or 0 if the payload is not encrypted.
    pub key_id: u32,
    /// The plain length of the whole block, in bytes. Version 1 does not use it.
    pub logical_bytes: u32,
    /// The length of the stored payload, in bytes.
    pub stored_bytes: u32,
    /// The BLAKE3 hash of the payload if that is parity. Otherwise the block hash, which verifies the payload.
    pub stored_hash: BlockHash,
}

impl RecordHeader {
    /// Encodes the header in its on-disk format.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8] = version(self.encoding, self.shard);
        bytes[9] = encoding_byte(self.encoding);
        bytes[10] = self.shard;
        bytes[11] = GROUP_LOG2;
        bytes[12..14].copy_from_slice(&self.block.pool.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.segment.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.offset.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.batch.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.generation.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.key_id.to_le_bytes());
        bytes[52..56].copy_from_slice(&self.logical_bytes.to_le_bytes());
        bytes[56..60].copy_from_slice(&self.stored_bytes.to_le_bytes());
        bytes[64..96].copy_from_slice(&self.block.hash.0);
        bytes[96..128].copy_from_slice(&self.stored_hash.0);
        bytes[128..144].copy_from_slice(&self.disk.0.to_le_bytes());
        let checksum = checksum(&bytes);
        bytes[CHECKSUM_AT..].copy_from_slice(&checksum);
        bytes
    }

    /// Decodes a header. The caller must check with [`RecordHeader::belongs_at`] that the header was written to the
    /// location from which it was read.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, HeaderError> {
        if bytes[..8] != MAGIC || bytes[CHECKSUM_AT..] != checksum(bytes) {
            return Err(HeaderError::NotAHeader);
        }
        if !matches!(bytes[8], 1 | 2) {
            return Err(HeaderError::Version(bytes[8]));
        }
        if bytes[11] != GROUP_LOG2 {
            return Err(HeaderError::Field("verification group size"));
        }
        let header = Self {
            disk: DiskUuid(u128::from_le_bytes(field(bytes, 128))),
            segment: SegmentId(u64::from_le_bytes(field(bytes, 16))),
            offset: u64::from_le_bytes(field(bytes, 24)),
            batch: u64::from_le_bytes(field(bytes, 32)),
            block: BlockId { pool: PoolId(u16::from_le_bytes(field(bytes, 12))), hash: BlockHash(field(bytes, 64)) },
            shard: bytes[10],
            generation: u64::from_le_bytes(field(bytes, 40)),
            encoding: encoding_of_byte(bytes[9]).ok_or(HeaderError::Field("encoding"))?,
            key_id: u32::from_le_bytes(field(bytes, 48)),
            logical_bytes: u32::from_le_bytes(field(bytes, 52)),
            stored_bytes: u32::from_le_bytes(field(bytes, 56)),
            stored_hash: BlockHash(field(bytes, 96)),
        };
        if bytes[8] != version(header.encoding, header.shard) || header.shard != shard_byte(&header.block) {
            return Err(HeaderError::Field("form"));
        }
        if header.block_bytes() == 0 || header.block_bytes().max(header.stored_bytes) as usize > MAX_BLOCK_BYTES {
            return Err(HeaderError::Field("length"));
        }
        Ok(header)
    }

    /// Returns whether the record was written to exactly this location.
    pub fn belongs_at(&self, disk: DiskUuid, segment: SegmentId, offset: u64) -> bool {
        self.disk == disk && self.segment == segment && self.offset == offset
    }

    /// Returns the size of the whole record in bytes, including padding.
    pub fn record_bytes(&self) -> u64 {
        record_bytes(self.block_bytes(), self.stored_bytes)
    }

    /// Returns the plain length of the whole block.
    pub fn block_bytes(&self) -> u32 {
        if version(self.encoding, self.shard) == 1 { self.stored_bytes } else { self.logical_bytes }
    }

    /// Returns the size of the chaining values and the payload, in bytes.
    pub fn body_bytes(&self) -> usize {
        groups_bytes(self.block_bytes()) + self.stored_bytes as usize
    }
}

/// Returns the size of the chaining values for a block of this length, in bytes.
pub fn groups_bytes(block_bytes: u32) -> usize {
    stored_group_count(block_bytes) as usize * CHAINING_VALUE_BYTES
}

/// Returns the size of a record in bytes, including padding.
pub fn record_bytes(block_bytes: u32, stored_bytes: u32) -> u64 {
    (HEADER_BYTES as u64 + groups_bytes(block_bytes) as u64 + u64::from(stored_bytes)).next_multiple_of(RECORD_ALIGN)
}

/// Returns the version of a record and of its index entry.
pub(super) fn version(encoding: Encoding, shard: u8) -> u8 {
    if encoding == Encoding::Plain && shard == 0 { 1 } else { 2 }
}

/// Returns the value of the field `shard` for a name.
pub(super) fn shard_byte(name: &BlockId) -> u8 {
    name.pool.shard().map_or(0, |(_, position)| position + 1)
}

/// Returns the byte that represents an encoding in records and in the index.
pub(super) fn encoding_byte(encoding: Encoding) -> u8 {
    match encoding {
        Encoding::Plain => 0,
        Encoding::Lz4 => 1,
    }
}

/// Returns the encoding that a byte represents.
pub(super) fn encoding_of_byte(byte: u8) -> Option<Encoding> {
    match byte {
        0 => Some(Encoding::Plain),
        1 => Some(Encoding::Lz4),
        _ => None,
    }
}

fn field<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

fn checksum(bytes: &[u8; HEADER_BYTES]) -> [u8; 16] {
    let mut short = [0; 16];
    short.copy_from_slice(&blake3::hash(&bytes[..CHECKSUM_AT]).as_bytes()[..16]);
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> RecordHeader {
        RecordHeader {
            disk: DiskUuid(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff),
            segment: SegmentId(7),
            offset: 0x1_0040,
            batch: 9,
            block: BlockId { pool: PoolId(0x0102), hash: BlockHash([0xab; 32]) },
            shard: 0,
            generation: 1,
            encoding: Encoding::Plain,
            key_id: 0,
            logical_bytes: 0x0001_2345,
            stored_bytes: 0x0001_2345,
            stored_hash: BlockHash([0xcd; 32]),
        }
    }

    /// The encoding of version 1 must never change.
    #[test]
    fn golden_bytes() {
        let hex: String = header().encode().iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = concat!(
            "434149524e52454301000",
            "00e02010000",
            "0700000000000000",
            "4000010000000000",
            "0900000000000000",
            "0100000000000000",
            "00000000",
            "45230100",
            "45230100",
            "00000000",
            "abababababababababababababababababababababababababababababababab",
            "cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd",
            "ffeeddccbbaa99887766554433221100",
            "0000000000000000000000000000000000000000000000000000000000000000",
        );
        assert_eq!(hex[..352], *expected);
        assert_eq!(hex[352..], *GOLDEN_CHECKSUM);
    }

    const GOLDEN_CHECKSUM: &str = "801af919ebad5b98f345a09138b578ea";

    #[test]
    fn every_flipped_bit_is_refused() {
        let good = header().encode();
        assert_eq!(RecordHeader::decode(&good), Ok(header()));
        for bit in 0..HEADER_BYTES * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RecordHeader::decode(&bad), Err(HeaderError::NotAHeader), "bit {bit}");
        }
    }

    #[test]
    fn a_newer_version_is_told_from_damage() {
        let mut bytes = header().encode();
        bytes[8] = 3;
        let sum = checksum(&bytes);
        bytes[CHECKSUM_AT..].copy_from_slice(&sum);
        assert_eq!(RecordHeader::decode(&bytes), Err(HeaderError::Version(3)));
    }

    #[test]
    fn a_record_is_only_taken_at_its_place() {
        let header = header();
        assert!(header.belongs_at(header.disk, SegmentId(7), 0x1_0040));
        assert!(!header.belongs_at(DiskUuid(1), SegmentId(7), 0x1_0040));
        assert!(!header.belongs_at(header.disk, SegmentId(8), 0x1_0040));
        assert!(!header.belongs_at(header.disk, SegmentId(7), 0x1_0080));
    }

    #[test]
    fn records_are_padded() {
        assert_eq!(record_bytes(1, 1), 256);
        assert_eq!(record_bytes(64, 64), 256);
        assert_eq!(record_bytes(65, 65), 320);
        assert_eq!(record_bytes(16 << 10, 16 << 10), 192 + (16 << 10));
        assert_eq!(record_bytes((16 << 10) + 64, (16 << 10) + 64), 192 + 64 + (16 << 10) + 64);
    }
}
