//! Tracks dead records, which are records that the index no longer references. The space of a dead record may be
//! reclaimed only after the removal of its index entry is durable. Until then, a crash would restore the index entry,
//! so the record must still exist.

use std::collections::{HashSet, VecDeque};

use cairn_proto::block::BlockId;

use super::disk::SegmentId;
use super::index_entry::IndexEntry;

/// A dead record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeadRecord {
    /// The block that the record contained.
    pub(super) block: BlockId,
    /// The segment that contains the record.
    pub(super) segment: SegmentId,
    /// The offset of the record in the segment.
    pub(super) offset: u64,
    /// The size of the record in bytes, including padding.
    pub(super) bytes: u64,
}

impl DeadRecord {
    /// Returns the record that an index entry points to.
    pub(super) fn of(block: BlockId, entry: &IndexEntry) -> Self {
        Self { block, segment: entry.segment, offset: entry.offset, bytes: entry.record_bytes() }
    }
}

/// Dead records, in the order in which they were removed from the index.
#[derive(Debug, Default)]
pub(super) struct DeadRecords {
    /// Records whose removal from the index may not be durable yet.
    waiting: VecDeque<DeadRecord>,
    /// Records whose space can be reclaimed.
    durable: Vec<DeadRecord>,
}

impl DeadRecords {
    pub(super) fn add(&mut self, records: impl IntoIterator<Item = DeadRecord>) {
        self.waiting.extend(records);
    }

    /// Returns the number of record removals that a flush would make durable if it started now.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Marks the first `count` waiting records as reclaimable after an index flush. `count` is the number of records
    /// that were waiting when the flush began. The caller must ensure that no other flush has finished since then.
    pub(super) fn flushed(&mut self, count: usize) {
        self.durable.extend(self.waiting.drain(..count));
    }

    /// Removes and returns the records whose space can be reclaimed.
    pub(super) fn take(&mut self) -> Vec<DeadRecord> {
        std::mem::take(&mut self.durable)
    }

    /// Returns the segments that contain a dead record whose removal from the index is not durable yet. After a crash,
    /// the index could reference such a record again.
    pub(super) fn may_return(&self) -> HashSet<SegmentId> {
        self.waiting.iter().map(|record| record.segment).collect()
    }
}
