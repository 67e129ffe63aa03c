//! The settings of one disk's block store.

use std::time::Duration;

use cairn_runtime::machine::{Defaults, Machine};

/// The number of segments that should fit into the write reserve. This value applies only on file systems where holes
/// do not free space. There, the store frees space by copying a segment's live records and removing the segment.
const SEGMENTS_IN_RESERVE: u64 = 8;
/// The minimum segment size, in bytes, when segments are made smaller to fit into the write reserve. Very small
/// segments would be inefficient, because each new segment costs a directory sync.
const LEAST_SEGMENT_BYTES: u64 = 8 << 20;

/// The threads on which a store does its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// The store has two threads of its own, one for group commits and one for maintenance.
    Own,
    /// The store has no threads, which is meant for simulations. A put is committed on the thread that polls it, and
    /// there is no periodic index flush and no scrub.
    Callers,
}

/// Settings of one disk's store.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// The maximum size of a segment, in bytes. A segment is closed when the next record would exceed this size.
    pub segment_bytes: u64,
    /// The capacity in bytes, or 0 for the size of the file system.
    pub capacity_bytes: u64,
    /// The share of the file system that the store leaves free, in percent, whatever else is stored there.
    pub keep_free_percent: u8,
    /// The size of the write reserve in bytes, which is kept for writes that clients have already acknowledged to
    /// applications. `None` selects 1% of the capacity, limited to between 64 MiB and 64 GiB and to at most a quarter
    /// of the capacity.
    pub reserve_bytes: Option<u64>,
    /// The number of bytes that the scrub reads per second, or 0 to disable the scrub.
    pub scrub_bytes_per_second: u64,
    /// The interval at which a changed index is flushed. The interval limits how much of the segments the server has to
    /// scan after a restart.
    pub index_flush_interval: Duration,
    /// The threads on which the store does its work.
    pub threads: Threads,
    /// The limits on concurrent work.
    pub limits: Defaults,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 256 << 20,
            capacity_bytes: 0,
            keep_free_percent: 0,
            reserve_bytes: None,
            scrub_bytes_per_second: 8 << 20,
            index_flush_interval: Duration::from_secs(5),
            threads: Threads::Own,
            limits: Machine::SMALL.defaults(1),
        }
    }
}

impl StoreOptions {
    /// Returns the capacity of a disk on a file system of this size, in bytes.
    pub fn capacity(&self, total_bytes: u64) -> u64 {
        let usable = total_bytes.saturating_sub(self.kept_free(total_bytes));
        if self.capacity_bytes == 0 { usable } else { self.capacity_bytes.min(usable) }
    }

    /// Returns the number of bytes that the store leaves free on a file system of this size.
    pub(super) fn kept_free(&self, total_bytes: u64) -> u64 {
        total_bytes / 100 * u64::from(self.keep_free_percent)
    }

    /// Returns the size of the write reserve for a disk of this capacity, in bytes.
    pub fn reserve(&self, capacity_bytes: u64) -> u64 {
        let usual = (capacity_bytes / 100).clamp(64 << 20, 64 << 30);
        self.reserve_bytes.unwrap_or_else(|| usual.min(capacity_bytes / 4))
    }

    /// Returns the options for a file system of `total_bytes` on which holes do not reliably free space. There, the
    /// store frees space by copying a segment's live records and removing the segment. Segments must be small enough
    /// that the copies fit into the write reserve of a full disk.
    pub(super) fn with_small_segments(self, total_bytes: u64) -> Self {
        let fitting = self.reserve(self.capacity(total_bytes)) / SEGMENTS_IN_RESERVE;
        Self { segment_bytes: self.segment_bytes.min(fitting.max(LEAST_SEGMENT_BYTES)), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_segments_are_an_eighth_of_the_reserve_within_bounds() {
        let mib = |gib: u64| StoreOptions::default().with_small_segments(gib << 30).segment_bytes >> 20;
        assert_eq!([1, 25, 100, 200, 4000].map(mib), [8, 32, 128, 256, 256]);
        let limited = StoreOptions { capacity_bytes: 100 << 20, ..StoreOptions::default() };
        assert_eq!(limited.with_small_segments(1 << 40).segment_bytes, 8 << 20);
    }
}
