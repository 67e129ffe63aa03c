//! Iterates over the records of a segment, for example during recovery and the scrub. A scan only reports what it
//! finds, and changes nothing. After an invalid header, it searches for the next record at every aligned offset.

use std::io;

use bytes::Bytes;
use cairn_proto::ids::DiskUuid;

use super::disk::{SegmentFile, SegmentId, is_shortage};
use super::prepared::PreparedBlock;
use super::record::{HEADER_BYTES, HeaderError, MAGIC, RECORD_ALIGN, RecordHeader};

/// The number of bytes that are read at a time while searching for the next record.
const SEARCH_BYTES: usize = 1 << 20;

/// The condition of a record whose header is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The payload and the hashes of its verification groups (chaining values) match the hash in the header.
    Whole,
    /// The chaining values or the payload do not match the hash, or are truncated.
    Damaged,
    /// Reading the chaining values and the payload failed with an I/O error.
    Unreadable,
}

/// What a scan found at an offset in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A record.
    Record(RecordHeader, Condition),
    /// The bytes `[start, end)` contain no record. The gap extends to the next record or to the end of the file.
    Gap {
        /// The offset of the first byte.
        start: u64,
        /// The offset after the last byte.
        end: u64,
    },
}

impl Found {
    /// Returns the offset at which the next record or gap begins.
    pub fn end(&self) -> u64 {
        match self {
            Self::Record(header, _) => header.offset + header.record_bytes(),
            Self::Gap { end, .. } => *end,
        }
    }
}

/// A segment cannot be scanned.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The disk failed.
    #[error("cannot read segment {segment} at offset {offset}: {error}")]
    Io {
        /// The segment.
        segment: SegmentId,
        /// The offset in the segment.
        offset: u64,
        /// The I/O error.
        error: io::Error,
    },
    /// The record was written by a newer version of Cairn, or by a build with different limits. The segment must not be
    /// truncated or rewritten.
    #[error("segment {segment} at offset {offset}: {error}; start the version of cairn-chunk that wrote it")]
    Format {
        /// The segment.
        segment: SegmentId,
        /// The offset in the segment.
        offset: u64,
        /// What is wrong with the header.
        error: HeaderError,
    },
}

/// A scan of one segment.
pub struct Scan<'a> {
    /// The file.
    pub file: &'a dyn SegmentFile,
    /// The disk that contains the segment.
    pub disk: DiskUuid,
    /// The segment number.
    pub segment: SegmentId,
}

impl Scan<'_> {
    /// Returns the record or gap at `offset`, or `None` at the end of the file. `offset` must be a multiple of
    /// [`RECORD_ALIGN`]. A record is read and verified completely.
    pub fn next(&self, offset: u64) -> Result<Option<Found>, ScanError> {
        let length = self.file.length().map_err(|error| self.io(offset, error))?;
        if offset >= length {
            return Ok(None);
        }
        match self.header(offset)? {
            Some(header) => Ok(Some(Found::Record(header, self.condition(&header)?))),
            None => Ok(Some(Found::Gap { start: offset, end: self.search(offset + RECORD_ALIGN, length)? })),
        }
    }

    /// Returns the first header at or after `offset`, or `None` if there is none. The record's payload is not verified.
    pub fn next_header(&self, offset: u64) -> Result<Option<RecordHeader>, ScanError> {
        let length = self.file.length().map_err(|error| self.io(offset, error))?;
        if offset >= length {
            return Ok(None);
        }
        match self.header(offset)? {
            Some(header) => Ok(Some(header)),
            None => self.header(self.search(offset + RECORD_ALIGN, length)?),
        }
    }

    /// Returns the header at `offset`, if it is valid and was written to exactly this location.
    pub(super) fn header(&self, offset: u64) -> Result<Option<RecordHeader>, ScanError> {
        let bytes = self.file.read_at(offset, HEADER_BYTES).map_err(|error| self.io(offset, error))?;
        let Ok(bytes) = <&[u8; HEADER_BYTES]>::try_from(bytes.as_slice()) else { return Ok(None) };
        match RecordHeader::decode(bytes) {
            Ok(header) if header.belongs_at(self.disk, self.segment, offset) => Ok(Some(header)),
            Ok(_) | Err(HeaderError::NotAHeader) => Ok(None),
            Err(error) => Err(ScanError::Format { segment: self.segment, offset, error }),
        }
    }

    fn condition(&self, header: &RecordHeader) -> Result<Condition, ScanError> {
        match self.file.read_at(header.offset + HEADER_BYTES as u64, header.body_bytes()).map(Bytes::from) {
            Err(error) if is_shortage(&error) => Err(self.io(header.offset, error)),
            Err(_) => Ok(Condition::Unreadable),
            Ok(body) if PreparedBlock::is_intact(header, &body) => Ok(Condition::Whole),
            Ok(_) => Ok(Condition::Damaged),
        }
    }

    /// Returns the offset of the first record at or after `from`, or the length of the file if there is none.
    fn search(&self, from: u64, length: u64) -> Result<u64, ScanError> {
        let mut window_start = from;
        while window_start < length {
            let window = self.file.read_at(window_start, SEARCH_BYTES).map_err(|error| self.io(window_start, error))?;
            for (index, place) in window.chunks(RECORD_ALIGN as usize).enumerate() {
                let offset = window_start + index as u64 * RECORD_ALIGN;
                if place.starts_with(&MAGIC) && self.header(offset)?.is_some() {
                    return Ok(offset);
                }
            }
            window_start += SEARCH_BYTES as u64;
        }
        Ok(length)
    }

    fn io(&self, offset: u64, error: io::Error) -> ScanError {
        ScanError::Io { segment: self.segment, offset, error }
    }
}
