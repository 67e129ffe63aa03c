//! What can be set about the store of one disk.

use std::time::Duration;

/// Where space returns only with whole segments, the write reserve holds this many of them.
const SEGMENTS_IN_RESERVE: u64 = 8;
/// They are no smaller than this, in bytes, because each new one costs a sync of the directory.
const LEAST_SEGMENT_BYTES: u64 = 8 << 20;

/// Where the work of a store is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// Two threads of its own: group commits, and maintenance.
    Own,
    /// None: a put is committed on the thread that polls it, and there is no maintenance (no flush of
    /// the index, no scrub). For simulations.
    Callers,
}

/// Settings of one disk's store.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// A segment is closed when the next record would make it longer than this, in bytes.
    pub segment_bytes: u64,
    /// Capacity in bytes; 0: the file system's size.
    pub capacity_bytes: u64,
    /// Bytes that are kept for what mounts have acknowledged to programs already. None: 1 % of the capacity,
    /// 64 MiB to 64 GiB, but no more than a quarter of it.
    pub reserve_bytes: Option<u64>,
    /// Bytes that the scrub reads in a second; 0: no scrub.
    pub scrub_bytes_per_second: u64,
    /// The index is made durable this often while it changes: what a start must read again.
    pub index_flush_interval: Duration,
    /// Where its work is done.
    pub threads: Threads,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 256 << 20,
            capacity_bytes: 0,
            reserve_bytes: None,
            scrub_bytes_per_second: 8 << 20,
            index_flush_interval: Duration::from_secs(5),
            threads: Threads::Own,
        }
    }
}

impl StoreOptions {
    /// The capacity of a disk on a file system of this size, in bytes.
    pub fn capacity(&self, total_bytes: u64) -> u64 {
        if self.capacity_bytes == 0 { total_bytes } else { self.capacity_bytes.min(total_bytes) }
    }

    /// The write reserve of a disk of this capacity, in bytes.
    pub fn reserve(&self, capacity_bytes: u64) -> u64 {
        let usual = (capacity_bytes / 100).clamp(64 << 20, 64 << 30);
        self.reserve_bytes.unwrap_or_else(|| usual.min(capacity_bytes / 4))
    }

    /// Returns the options for a file system of this size on which only the removal of a segment is sure to free
    /// space. Segments must then be small enough that a full disk can rewrite one within its reserve.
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
