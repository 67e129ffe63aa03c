//! Finds dead records that a previous server process did not reclaim. That process may have exited too early, or may
//! have run a version that never reclaimed space. After it starts, the server looks for segments that occupy much more
//! space than their live records need. It scans the record headers of each such segment once.

use super::dead_records::DeadRecord;
use super::disk::SegmentId;
use super::index_entry::IndexEntry;
use super::scan::{Scan, ScanError};
use super::shared::Shared;

/// A segment may occupy this many bytes of overhead without being scanned. The allowance covers partial pages between
/// holes, and the zeros that the writer appends after a small batch of records.
const USUAL_BYTES: u64 = 1 << 20;

/// The segments that still have to be scanned.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    segments: Option<Vec<SegmentId>>,
}

impl Leftovers {
    /// Returns the dead records of the next segment, or `None` if all segments have been scanned. The returned records
    /// have been durably removed from the index, so their space can be reclaimed.
    pub(super) fn next(&mut self, shared: &Shared) -> Option<Vec<DeadRecord>> {
        let segment = self.segments.get_or_insert_with(|| suspects(shared)).pop()?;
        let found = walk(shared, segment).unwrap_or_else(|error| {
            tracing::warn!(
                %error,
                "cannot scan a segment for dead records; they use space until the segment is rewritten"
            );
            Vec::new()
        });
        // A record may be dead because of a recent deletion that is not durable yet. Flush the index before the records
        // are reclaimed. Without the flush, a crash could restore an index entry that points to a hole.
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
        // On some file systems, holes do not count as free space. There, `taken` still includes the dead records that
        // have already been reclaimed by punching holes. Check the file's allocated size as well, so that such a
        // segment is not scanned needlessly.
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
        // If the index lookup fails, the record is treated as live.
        if matches!(shared.index.entry(&header.block), Ok(known) if !known.is_some_and(|known| known.same_record(&record)))
        {
            dead.push(DeadRecord::of(header.block, &record));
        }
    }
    Ok(dead)
}
