//! Tracks how much disk space each segment occupies. The size of holes is subtracted only on file systems where a hole
//! is known to free space.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::disk::SegmentId;
use super::segments::Segments;

/// The disk space that each segment occupies, in bytes.
#[derive(Debug, Default)]
pub(super) struct Occupancy {
    by_segment: Mutex<BTreeMap<SegmentId, u64>>,
    total: AtomicU64,
    /// The number of bytes reclaimed since the disk was opened.
    returned: AtomicU64,
}

impl Occupancy {
    /// Measures the segments that are currently on the disk.
    pub(super) fn measure(segments: &Segments) -> io::Result<Self> {
        let occupancy = Self::default();
        for segment in segments.disk().list()? {
            let file = segments.file(segment)?;
            occupancy.add(segment, if segments.disk().holes_free_space() { file.allocated()? } else { file.length()? });
        }
        Ok(occupancy)
    }

    /// Records that `bytes` were written to a segment.
    pub(super) fn add(&self, segment: SegmentId, bytes: u64) {
        *self.by_segment.lock().entry(segment).or_default() += bytes;
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that `bytes` of a segment were reclaimed.
    pub(super) fn reclaim(&self, segment: SegmentId, bytes: u64) {
        let mut by_segment = self.by_segment.lock();
        let Some(taken) = by_segment.get_mut(&segment) else { return };
        let bytes = bytes.min(*taken);
        *taken -= bytes;
        self.total.fetch_sub(bytes, Ordering::Relaxed);
        self.returned.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that a segment was removed, and returns the number of bytes that it occupied.
    pub(super) fn remove(&self, segment: SegmentId) -> u64 {
        let bytes = self.by_segment.lock().get(&segment).copied().unwrap_or_default();
        self.reclaim(segment, bytes);
        self.by_segment.lock().remove(&segment);
        bytes
    }

    /// Returns the number of bytes that all segments occupy.
    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes reclaimed since the disk was opened.
    pub(super) fn returned(&self) -> u64 {
        self.returned.load(Ordering::Relaxed)
    }

    /// Returns each segment with the number of bytes that it occupies.
    pub(super) fn segments(&self) -> Vec<(SegmentId, u64)> {
        self.by_segment.lock().iter().map(|(segment, bytes)| (*segment, *bytes)).collect()
    }
}
