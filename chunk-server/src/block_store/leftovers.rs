//! Dead records that an earlier process did not give back: it ended before, or it was a release that never did.
//! Segments that take much more than their live records are walked once after a start, header by header.

use super::dead_records::DeadRecord;
use super::disk::SegmentId;
use super::index_entry::IndexEntry;
use super::scan::{Scan, ScanError};
use super::shared::Shared;

/// What is left between holes, and the zeros behind small batches, are no reason to walk a segment.
const USUAL_BYTES: u64 = 1 << 20;

/// Segments that are still to be looked at.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    segments: Option<Vec<SegmentId>>,
}

impl Leftovers {
    /// The dead records of the next segment, which the index surely does not bring back; None when all are done.
    pub(super) fn next(&mut self, shared: &Shared) -> Option<Vec<DeadRecord>> {
        let segment = self.segments.get_or_insert_with(|| suspects(shared)).pop()?;
        let found = walk(shared, segment).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot look for dead records; they take space until their segment is rewritten");
            Vec::new()
        });
        // One that was deleted a moment ago may not be durably so.
        Some(if found.is_empty() || shared.flush_index(std::time::Duration::ZERO).is_err() {
            Vec::new()
        } else {
            found
        })
    }
}

fn suspects(shared: &Shared) -> Vec<SegmentId> {
    let usage = shared.index.usage();
    let active = shared.index.position().segment;
    let is_suspect = |(segment, taken): &(SegmentId, u64)| {
        let live = usage.get(segment).map_or(0, |usage| usage.bytes);
        let usual = live + live / 8 + USUAL_BYTES;
        // Where holes do not count as free space, `taken` includes records that were punched already.
        let allocated = || shared.segments.file(*segment).and_then(|file| file.allocated()).unwrap_or(*taken);
        *segment < active && live > 0 && *taken > usual && allocated() > usual
    };
    shared.occupancy.segments().into_iter().filter(is_suspect).map(|(segment, _)| segment).collect()
}

fn walk(shared: &Shared, segment: SegmentId) -> Result<Vec<DeadRecord>, ScanError> {
    let file = shared.segments.file(segment).map_err(|error| ScanError::Io { segment, offset: 0, error })?;
    let scan = Scan { file: &*file, disk: shared.disk, segment };
    let mut dead = Vec::new();
    let mut offset = 0;
    while let Some(header) = scan.next_header(offset)? {
        offset = header.offset + header.record_bytes();
        let record = IndexEntry::of(&header, false);
        // What the index cannot say is taken for live.
        if matches!(shared.index.entry(&header.block), Ok(known) if !known.is_some_and(|known| known.same_record(&record)))
        {
            dead.push(DeadRecord::of(header.block, &record));
        }
    }
    Ok(dead)
}
