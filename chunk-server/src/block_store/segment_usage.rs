//! Tracks how much of each segment the index references. This allows removing a segment without live records, and
//! rewriting a mostly dead segment, without scanning the index.
//!
//! The index has one key-value pair `{table u8 = 4}{segment u64 be}` → `{version u8}{records u64}{bytes u64}` for each
//! segment with live records. The value's integers are little endian. This pair (the segment's row) is written
//! atomically with the index entries that it counts.

use std::collections::BTreeMap;

use super::disk::SegmentId;
use super::index_entry::{IndexEntry, Table};

const VERSION: u8 = 1;
const VALUE_BYTES: usize = 17;

/// The live records of one segment. A record is live if an index entry references it, even if the record is damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SegmentUsage {
    /// The number of live records.
    pub(super) records: u64,
    /// The total size of the live records in bytes, including padding.
    pub(super) bytes: u64,
}

/// The usage of all segments that have live records.
pub(super) type UsageBySegment = BTreeMap<SegmentId, SegmentUsage>;

impl SegmentUsage {
    pub(super) fn add(&mut self, entry: &IndexEntry) {
        self.records += 1;
        self.bytes += entry.record_bytes();
    }

    pub(super) fn remove(&mut self, entry: &IndexEntry) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(entry.record_bytes());
    }

    /// Encodes the usage as a value for the index. Returns `None` if the segment has no live records, because the index
    /// stores no usage for such a segment.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        (self.records > 0).then(|| {
            let mut bytes = Vec::with_capacity(VALUE_BYTES);
            bytes.push(VERSION);
            bytes.extend(self.records.to_le_bytes());
            bytes.extend(self.bytes.to_le_bytes());
            bytes
        })
    }

    /// Decodes a usage value from the index. Returns `None` if the bytes are not in a known format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&VERSION, fields) = bytes.split_first()? else { return None };
        let ([records, bytes], []) = fields.as_chunks::<8>() else { return None };
        Some(Self { records: u64::from_le_bytes(*records), bytes: u64::from_le_bytes(*bytes) })
    }
}

/// Returns the key of a segment's row.
pub(super) fn usage_key(segment: SegmentId) -> Vec<u8> {
    let mut key = vec![Table::Segments as u8];
    key.extend(segment.0.to_be_bytes());
    key
}

/// Returns the segment that a key identifies, or `None` if the key belongs to another table.
pub(super) fn segment_of_key(key: &[u8]) -> Option<SegmentId> {
    let (table, number) = key.split_first()?;
    (*table == Table::Segments as u8).then_some(SegmentId(u64::from_be_bytes(number.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding of version 1 must never change.
    #[test]
    fn golden_bytes() {
        let usage = SegmentUsage { records: 3, bytes: 0x0102 };
        let bytes = usage.encode().unwrap();
        assert_eq!(bytes, [1, 3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(SegmentUsage::decode(&bytes), Some(usage));
        assert_eq!(SegmentUsage::decode(&bytes[1..]), None);
        assert_eq!(SegmentUsage::default().encode(), None, "no row");
        assert_eq!(usage_key(SegmentId(0x0203)), [4, 0, 0, 0, 0, 0, 0, 2, 3]);
        assert_eq!(segment_of_key(&usage_key(SegmentId(0x0203))), Some(SegmentId(0x0203)));
        assert_eq!(segment_of_key(&[3, 0]), None);
    }
}
