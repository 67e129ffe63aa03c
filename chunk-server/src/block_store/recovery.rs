//! Recovers a disk before it serves requests. Recovery reads all records after the index's position from the segments,
//! and adds them to the index. If the index is empty, this rebuilds it from the first record.
//!
//! - Segments are read from the disk, because the page cache may contain data whose write failed
//!   ([`SegmentFile::settle`]).
//! - An intact record is indexed.
//! - A damaged record is reported if a later batch proves that the record was once durable. A damaged record in the
//!   last batch is a torn write whose put was never acknowledged. The header of a torn record is erased. Otherwise,
//!   after new batches have been written, the next recovery would mistake the record for a damaged durable record.
//! - The last segment is truncated after its last record, so that new records never follow a torn write.
//!
//! Recovery is resumable. It saves its position in the index, but never beyond a record that might still turn out to be
//! a torn write. It also flushes the index periodically, so an interrupted recovery continues where it stopped.
//!
//! A disk that cannot be read is not modified.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, IoSlice};
use std::time::{Duration, Instant};

use cairn_proto::ids::DiskUuid;

use super::disk::{SegmentFile, SegmentId};
use super::index::{Change, Index, Position};
use super::index_entry::IndexEntry;
use super::index_error::IndexError;
use super::progress::Progress;
use super::record::{HEADER_BYTES, RecordHeader};
use super::scan::{Condition, Found, Scan, ScanError};
use super::segments::Segments;

/// The number of bytes that are read at a time when the tail of a segment is checked for zeros.
const READ_BYTES: usize = 1 << 20;
/// The number of records that are added to the index in one batch.
const CHANGES_AT_ONCE: usize = 4096;
/// The readahead distance in bytes, which lets the disk keep reading while records are verified.
const READ_AHEAD_BYTES: u64 = 32 << 20;
/// The interval at which a long recovery logs its progress.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// An index with up to this many blocks is compared with the lengths of the segments at every start, which takes about
/// a second. A larger one is compared only if there is a sign of a loss.
const ALWAYS_COMPARED_BLOCKS: u64 = 2_000_000;

/// A disk cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A segment cannot be scanned.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The index failed.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// The disk failed.
    #[error("{action}: {error}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// Why it failed.
        error: io::Error,
    },
    /// The segment in which the index's last indexed position lies is missing.
    #[error(
        "segments/{0}.segment is missing, although it is the last segment in the index: files were deleted from this \
         disk. Restore them, or configure a new directory in place of this disk"
    )]
    Gone(SegmentId),
    /// The server was asked to stop.
    #[error("recovery was interrupted; it resumes at the next start")]
    Stopped,
}

/// The result of a recovery: the position at which writing continues, and what was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The end of the durable and indexed records. Its `segment` is 0 if there is no segment yet.
    pub position: Position,
    /// The number of intact records that were added to the index.
    pub added: u64,
    /// The number of damaged records that were once durable.
    pub damaged: u64,
    /// The number of torn writes, which were never acknowledged. The count includes damaged records in the last batch,
    /// and stray bytes after the last record.
    pub torn: u64,
    /// Whether new records must go to a new segment. This is necessary if the last segment ends before the position
    /// that the index has stored.
    pub needs_new_segment: bool,
}

/// Brings the index up to date with the segments, and flushes it every `flush_interval` while doing so.
pub fn recover(
    segments: &Segments,
    index: &Index,
    disk: DiskUuid,
    flush_interval: Duration,
    progress: &Progress,
) -> Result<Recovered, RecoveryError> {
    let io = |action| move |error| RecoveryError::Io { action, error };
    let known = index.position();
    // If the previous process was killed just after creating a segment, the directory entry may not be durable yet.
    segments.disk().sync_directory().map_err(io("cannot sync the segment directory"))?;
    let mut all = segments.disk().list().map_err(io("cannot list segments"))?;
    let mut result = Recovered { position: known, ..Recovered::default() };
    result.damaged += blame_missing(segments, index, &all, ALWAYS_COMPARED_BLOCKS)?;
    all.retain(|segment| *segment >= known.segment);
    let mut bytes = 0;
    for segment in &all {
        bytes +=
            segments.file(*segment).and_then(|file| file.length()).map_err(io("cannot get the size of a segment"))?;
    }
    let from = if all.first() == Some(&known.segment) { known.offset } else { 0 };
    let pace = Pace::new(progress, disk, bytes.saturating_sub(from), flush_interval);
    let mut recovery = Recovery { index, changes: Vec::new(), suspects: Vec::new(), result, pace };
    for segment in &all {
        let from = if *segment == known.segment { known.offset } else { 0 };
        recovery.segment(segments, disk, *segment, from, all.last() == Some(segment))?;
    }
    recovery.finish(segments)
}

struct Recovery<'a> {
    index: &'a Index,
    changes: Vec<Change>,
    /// The damaged records of the newest batch that has been read. A batch is written only after the previous batch is
    /// durable. If another batch follows, these records were therefore damaged after they became durable.
    suspects: Vec<RecordHeader>,
    /// The result so far. Its position is the end of the durable records that have been read.
    result: Recovered,
    pace: Pace<'a>,
}

impl Recovery<'_> {
    fn segment(
        &mut self,
        segments: &Segments,
        disk: DiskUuid,
        segment: SegmentId,
        from: u64,
        is_last: bool,
    ) -> Result<(), RecoveryError> {
        let io = |action| move |error| RecoveryError::Io { action, error };
        let file = segments.file(segment).map_err(io("cannot open a segment"))?;
        let length = file.length().map_err(io("cannot get the size of a segment"))?;
        self.result.needs_new_segment = false;
        if length < from {
            tracing::error!(
                %segment, length, known = from,
                "a segment is shorter than the length recorded in the index"
            );
            self.result.needs_new_segment = true;
            return Ok(());
        }
        // Sync the file and drop its cached pages before any of its records count as durable. If an interrupted
        // recovery truncated the file, the sync also makes that truncation durable.
        file.settle().map_err(io("cannot sync a segment and drop its cached pages"))?;
        self.result.position.segment = segment;
        self.result.position.offset = from;
        let scan = Scan { file: &*file, disk, segment };
        let mut at = from;
        let mut prefetched = from;
        loop {
            if at + READ_AHEAD_BYTES / 2 >= prefetched && prefetched < length {
                file.will_read(prefetched, READ_AHEAD_BYTES);
                prefetched += READ_AHEAD_BYTES;
            }
            let Some(found) = scan.next(at)? else { break };
            if let Err(stopped) = self.pace.advance(found.end() - at) {
                self.keep()?;
                return Err(stopped);
            }
            at = found.end();
            if let Found::Record(header, condition) = found {
                self.record(header, condition)?;
            }
        }
        let end = self.result.position.offset;
        if is_last && length != end {
            if length > end && !is_blank(&*file, end, length).map_err(io("cannot read a segment"))? {
                self.result.torn += 1;
                tracing::warn!(
                    %segment, from = end, bytes = length - end,
                    "truncating data that was never acknowledged"
                );
            }
            // If only the padding of the last record is missing, the file is shorter than `end`. The call then extends
            // the file, because the next record must be aligned.
            file.truncate(end).map_err(io("cannot truncate a segment"))?;
            file.sync_data().map_err(io("cannot sync a segment"))?;
        }
        Ok(())
    }

    /// Processes a record. If the record is known to be durable, advances the position past the record.
    fn record(&mut self, header: RecordHeader, condition: Condition) -> Result<(), RecoveryError> {
        if header.batch > self.result.position.batch {
            self.result.position.batch = header.batch;
            for suspect in std::mem::take(&mut self.suspects) {
                self.damaged(&suspect);
            }
        }
        match condition {
            Condition::Whole => {
                self.durable(&header);
                self.result.added += 1;
                self.changes.push(Change::Stored(header.block, IndexEntry::of(&header, false)));
            }
            Condition::Damaged if header.batch == self.result.position.batch => self.suspects.push(header),
            Condition::Damaged | Condition::Unreadable => self.damaged(&header),
        }
        if self.changes.len() >= CHANGES_AT_ONCE || self.pace.wants_flush() {
            self.keep()?;
        }
        Ok(())
    }

    fn damaged(&mut self, header: &RecordHeader) {
        self.durable(header);
        self.result.damaged += 1;
        self.changes.push(Change::Stored(header.block, IndexEntry::of(header, true)));
    }

    fn durable(&mut self, header: &RecordHeader) {
        let position = &mut self.result.position;
        if header.segment == position.segment {
            position.offset = position.offset.max(header.offset + header.record_bytes());
        }
    }

    /// Writes the collected changes to the index. The index's position is advanced as well, but never past a damaged
    /// record that might still turn out to be a torn write.
    fn keep(&mut self) -> Result<(), RecoveryError> {
        let position = self.suspects.is_empty().then_some(self.result.position);
        self.index.apply(&std::mem::take(&mut self.changes), position)?;
        if self.pace.wants_flush() {
            self.index.flush()?;
            self.pace.flushed = Instant::now();
        }
        Ok(())
    }

    fn finish(mut self, segments: &Segments) -> Result<Recovered, RecoveryError> {
        let Position { segment, offset, .. } = self.result.position;
        for header in std::mem::take(&mut self.suspects) {
            self.result.torn += 1;
            if header.segment < segment || header.offset < offset {
                erase(segments, &header)?;
            }
        }
        self.index.apply(&self.changes, Some(self.result.position))?;
        self.index.flush()?;
        Ok(self.result)
    }
}

/// Tracks the progress of a recovery, and when to log and flush next.
struct Pace<'a> {
    progress: &'a Progress,
    disk: DiskUuid,
    total_bytes: u64,
    done_bytes: u64,
    began: Instant,
    logged: Instant,
    flushed: Instant,
    flush_interval: Duration,
}

impl<'a> Pace<'a> {
    fn new(progress: &'a Progress, disk: DiskUuid, total_bytes: u64, flush_interval: Duration) -> Self {
        progress.expect(total_bytes);
        let began = Instant::now();
        Self { progress, disk, total_bytes, done_bytes: 0, began, logged: began, flushed: began, flush_interval }
    }

    fn advance(&mut self, bytes: u64) -> Result<(), RecoveryError> {
        self.done_bytes += bytes;
        self.progress.advance(bytes);
        if self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
            let bytes_per_second = self.done_bytes as f64 / self.began.elapsed().as_secs_f64();
            let left = self.total_bytes.saturating_sub(self.done_bytes) as f64 / bytes_per_second;
            tracing::info!(
                disk = %self.disk,
                read_mib = self.done_bytes >> 20,
                of_mib = self.total_bytes >> 20,
                mib_per_second = (bytes_per_second / f64::from(1 << 20)) as u64,
                seconds_left = left as u64,
                "scanning records that are not in the index yet"
            );
        }
        if self.progress.is_stopped() { Err(RecoveryError::Stopped) } else { Ok(()) }
    }

    fn wants_flush(&self) -> bool {
        self.flushed.elapsed() >= self.flush_interval
    }
}

/// Marks an indexed block as damaged if its segment is missing, or ends before its record does. Returns the number of
/// such blocks.
fn blame_missing(
    segments: &Segments,
    index: &Index,
    all: &[SegmentId],
    always_compared_blocks: u64,
) -> Result<u64, RecoveryError> {
    let Position { segment: last, offset: end, .. } = index.position();
    if last == SegmentId::default() {
        return Ok(0);
    }
    if all.binary_search(&last).is_err() {
        return Err(RecoveryError::Gone(last));
    }
    let length_of = |segment: SegmentId| match all.binary_search(&segment) {
        Ok(_) => (segments.file(segment).and_then(|file| file.length()))
            .map_err(|error| RecoveryError::Io { action: "cannot get the size of a segment", error }),
        Err(_) => Ok(0),
    };
    // A segment without live records may have been removed on purpose.
    let (mut lengths, mut has_sign) = (HashMap::new(), length_of(last)? < end);
    for (segment, usage) in index.usage() {
        let length = length_of(segment)?;
        has_sign |= length < usage.bytes;
        lengths.insert(segment, length);
    }
    if !has_sign && index.counters().blocks > always_compared_blocks {
        return Ok(0);
    }
    let (mut lost, mut short) = (Vec::new(), BTreeSet::new());
    index.for_each(|block, entry| {
        if !entry.damaged && lengths.get(&entry.segment).is_some_and(|length| *length < entry.unpadded_end()) {
            lost.push(Change::Damaged(block, entry));
            short.insert(entry.segment);
        }
        true
    })?;
    for segment in short {
        tracing::error!("segments/{segment}.segment is missing or truncated; the cluster repairs its lost blocks");
    }
    for changes in lost.chunks(CHANGES_AT_ONCE) {
        index.apply(changes, None)?;
    }
    Ok(lost.len() as u64)
}

/// Returns whether a range contains only zeros, such as the zeros that the writer appends after a small batch of
/// records.
fn is_blank(file: &dyn SegmentFile, from: u64, to: u64) -> io::Result<bool> {
    let mut at = from;
    while at < to {
        let bytes = file.read_at(at, READ_BYTES.min((to - at) as usize))?;
        if bytes.is_empty() || bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        at += bytes.len() as u64;
    }
    Ok(true)
}

/// Zeroes the header of a torn record that is followed by intact records, so that later scans see a gap.
fn erase(segments: &Segments, header: &RecordHeader) -> Result<(), RecoveryError> {
    let io = |error| RecoveryError::Io { action: "cannot erase a torn record", error };
    let file = segments.file(header.segment).map_err(io)?;
    file.write_at(header.offset, &[IoSlice::new(&[0; HEADER_BYTES])]).map_err(io)?;
    file.sync_data().map_err(io)
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::{BlockHash, BlockId};
    use cairn_proto::ids::PoolId;
    use cairn_proto::protocol::chunk::Encoding;

    use super::*;
    use crate::block_store::in_memory::{FaultyDisk, ForgetfulIndex};
    use crate::block_store::{DiskStore, PreparedBlock, StoreOptions};

    #[tokio::test]
    async fn a_large_index_is_compared_only_if_a_segment_is_shorter_than_its_live_records() {
        for (length, always_compared_blocks, lost) in [(40_000, 2, 1), (40_000, 1, 0), (20_000, 1, 1)] {
            let (disk, database, uuid) = (FaultyDisk::default(), ForgetfulIndex::default(), DiskUuid(1));
            let index = || Index::open_on(database.open(), uuid).unwrap();
            let options = StoreOptions { segment_bytes: 60_000, reserve_bytes: Some(0), ..StoreOptions::default() };
            let store =
                DiskStore::open_on(disk.open(), index(), uuid, StoreOptions { scrub_bytes_per_second: 0, ..options });
            let store = store.unwrap();
            let name = |byte| BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&[byte; 25_000]) };
            for byte in 1..=3 {
                let block = PreparedBlock::check(name(byte), Encoding::Plain, 25_000, vec![byte; 25_000].into());
                store.put(vec![block.unwrap().for_application(false)]).await;
            }
            drop(store);
            disk.truncate(SegmentId(1), length);
            let (segments, index) = (Segments::new(disk.open()), index());
            assert_eq!(index.delete(&[name(1)], cairn_proto::ids::Generation(u64::MAX)).unwrap(), 1);
            let all = [SegmentId(1), SegmentId(2)];
            assert_eq!(blame_missing(&segments, &index, &all, always_compared_blocks).unwrap(), lost);
        }
    }
}
