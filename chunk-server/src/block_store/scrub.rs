//! The scrub reads and verifies the records of all segments in turn, a limited number of bytes at a time. It marks
//! damaged records in the index, and the metadata leader then schedules their repair. The scrub's position is stored in
//! the index, so the position survives a restart once the index has been flushed.

use std::time::Instant;

use cairn_proto::block::BlockId;

use super::disk::SegmentId;
use super::index_entry::IndexEntry;
use super::scan::{Condition, Found, Scan, ScanError};
use super::scrub_pace::ScrubPace;
use super::shared::Shared;
use cairn_runtime::telemetry::metric_names;

/// The scrub of one disk.
pub(super) struct Scrub {
    segment: SegmentId,
    offset: u64,
    /// The number of bytes by which the previous call of `run` exceeded its budget. These bytes are subtracted from the
    /// budget of the next call.
    debt: u64,
    /// The number of records found in this segment, or `None` if the scrub resumed in the middle of the segment.
    records: Option<u64>,
    pace: ScrubPace,
}

impl Scrub {
    /// Creates a scrub that resumes at the stored position.
    pub(super) fn new(shared: &Shared) -> Self {
        let (segment, offset) = shared.index.scrub_position().unwrap_or_default();
        Self { segment, offset, debt: 0, records: (offset == 0).then_some(0), pace: ScrubPace::default() }
    }

    /// Verifies approximately `budget` bytes of records. The disk has served `served` bytes since the previous call.
    pub(super) fn run(&mut self, shared: &Shared, budget: u64, served: u64) {
        if self.pace.yields(served, Instant::now()) {
            return;
        }
        let mut left = budget.saturating_sub(self.debt);
        self.debt = self.debt.saturating_sub(budget);
        if left == 0 {
            return;
        }
        let before = (self.segment, self.offset);
        while left > 0 {
            let bytes = match self.step(shared) {
                Ok(Some(bytes)) => bytes,
                Ok(None) => break,
                Err(error) => {
                    // Skip to the next segment. Any damage in this segment is detected when its blocks are read.
                    tracing::error!(%error, "the scrub cannot read a segment; skipping to the next segment");
                    self.go_to(SegmentId(self.segment.0 + 1));
                    break;
                }
            };
            metrics::counter!(metric_names::CHUNK_SCRUBBED_BYTES).increment(bytes);
            self.debt += bytes.saturating_sub(left);
            left = left.saturating_sub(bytes);
        }
        if before != (self.segment, self.offset)
            && let Err(error) = shared.index.set_scrub_position(self.segment, self.offset)
        {
            tracing::warn!(%error, "cannot save the position of the scrub");
        }
    }

    /// Verifies one record, or advances to the next segment. Returns the number of bytes read, or `None` at the end of
    /// a pass over the disk.
    fn step(&mut self, shared: &Shared) -> Result<Option<u64>, ScanError> {
        // Scrub only the records that are durable and indexed, because the writer may still be appending later records.
        let known = shared.index.position();
        if self.segment > known.segment || (self.segment == known.segment && self.offset >= known.offset) {
            if self.segment == known.segment {
                self.find_lost_records(shared)?;
            }
            self.go_to(SegmentId(0));
            self.pace.passed(Instant::now());
            return Ok(None);
        }
        let file = match shared.segments.file(self.segment) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.go_to(SegmentId(self.segment.0 + 1));
                return Ok(Some(0));
            }
            Err(error) => {
                return Err(ScanError::Io { segment: self.segment, offset: self.offset, error });
            }
        };
        let scan = Scan { file: &*file, disk: shared.disk, segment: self.segment };
        let start = self.offset;
        let Some(found) = scan.next(start)? else {
            self.find_lost_records(shared)?;
            self.go_to(SegmentId(self.segment.0 + 1));
            return Ok(Some(0));
        };
        self.offset = found.end();
        if let (Found::Record(..), Some(records)) = (&found, &mut self.records) {
            *records += 1;
        }
        match found {
            Found::Record(_, Condition::Whole) => {}
            Found::Record(header, condition) => {
                let entry = IndexEntry::of(&header, false);
                if self.is_current(shared, &header.block, &entry) {
                    tracing::warn!(block = %header.block, ?condition, "the scrub found damage in a block");
                    shared.record_damage(header.block, entry);
                }
            }
            // A gap is either a hole or a record with a corrupt header, and the two cannot be distinguished here. At
            // the end of the segment, the scrub compares the number of records that it found with the number in the
            // index. This comparison detects corrupt headers.
            Found::Gap { .. } => {}
        }
        Ok(Some(found.end() - start))
    }

    fn is_current(&self, shared: &Shared, block: &BlockId, entry: &IndexEntry) -> bool {
        matches!(shared.index.entry(block), Ok(Some(known)) if known.same_record(entry) && !known.damaged)
    }

    fn go_to(&mut self, segment: SegmentId) {
        (self.segment, self.offset, self.records) = (segment, 0, Some(0));
    }

    /// Marks indexed records of the current segment as damaged if their headers are invalid. This method is called at
    /// the end of a segment. It scans the whole index, but only in the rare case that the scrub found fewer records
    /// than the index lists.
    fn find_lost_records(&self, shared: &Shared) -> Result<(), ScanError> {
        let known = shared.index.usage_of(self.segment).records;
        if self.records.is_none_or(|found| found >= known) {
            return Ok(());
        }
        let file = shared.segments.file(self.segment);
        let file = file.map_err(|error| ScanError::Io { segment: self.segment, offset: 0, error })?;
        let scan = Scan { file: &*file, disk: shared.disk, segment: self.segment };
        let mut here = Vec::new();
        let walk = shared.index.for_each(|block, entry| {
            if !entry.damaged && entry.segment == self.segment {
                here.push((block, entry));
            }
            true
        });
        if let Err(error) = walk {
            tracing::error!(%error, "the scrub cannot read the index");
        }
        for (block, entry) in here {
            if scan.header(entry.offset)?.is_none() && self.is_current(shared, &block, &entry) {
                shared.record_damage(block, entry);
            }
        }
        Ok(())
    }
}
