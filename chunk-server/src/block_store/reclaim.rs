//! Reclaims the space of dead records by punching holes into segments, and by removing segments that the index no
//! longer references.
//!
//! A crash at any point is safe, because a record is reclaimed only after its removal from the index is durable. A hole
//! reads as zeros. If the file system does not support holes, the dead record's header is overwritten with zeros
//! instead. A rebuild of the index therefore does not find the record again. A hole may be extended to a page boundary
//! if the additional bytes are already zeros. Live records are therefore never affected.
//!
//! Holes are punched on every file system that supports them. A hole counts as free space only if the file system is
//! known to free the pages that the hole covers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};

use cairn_runtime::telemetry::metric_names;

use super::dead_records::DeadRecord;
use super::disk::{PAGE_BYTES, SegmentFile, SegmentId, is_shortage};
use super::leftovers::Leftovers;
use super::record::HEADER_BYTES;
use super::rewrite::Rewriter;
use super::shared::Shared;

/// The approximate length, in bytes, of the part of a segment in which one call of `Reclaimer::step` punches holes.
const STEP_BYTES: u64 = 8 << 20;
/// The maximum number of steps in one call of `Reclaimer::portion`. Each step costs a sync, so the limit matters when
/// small records are far apart.
const STEPS_OF_PORTION: usize = 64;
/// The maximum number of dead records whose reclamation may be deferred. They are tracked in memory.
const DEFERRED_MAX: usize = 100_000;

/// Reclaims the dead records of one disk that still occupy space.
#[derive(Debug, Default)]
pub(super) struct Reclaimer {
    records: BTreeMap<SegmentId, Vec<DeadRecord>>,
    /// Whether the file system lacks support for holes, so that only removing a segment frees space.
    has_no_holes: bool,
    leftovers: Leftovers,
    /// Moves the live records out of mostly dead segments.
    pub(super) rewriter: Rewriter,
}

impl Reclaimer {
    /// Removes unreferenced segments, and punches holes over the dead records of at most `most` segments. An error
    /// marks the disk as failed. The exceptions are a full disk and a temporary lack of resources.
    pub(super) fn run(&mut self, shared: &Shared, most: usize) {
        self.attempt(shared, |own| own.try_run(shared, most));
    }

    /// Reclaims a small amount of space. Returns the total size of the records that were replaced by holes.
    pub(super) fn step(&mut self, shared: &Shared) -> u64 {
        let mut bytes = 0;
        self.attempt(shared, |own| {
            let Some((segment, mut records)) = own.records.pop_first() else { return own.try_run(shared, 0) };
            records.sort_unstable_by_key(|record| record.offset);
            let count = records.partition_point(|record| record.offset < records[0].offset + STEP_BYTES);
            let punched = own.punch(shared, segment, &records[..count]);
            if punched.is_ok() {
                bytes = records.drain(..count).map(|record| record.bytes).sum();
            }
            if !records.is_empty() {
                own.records.insert(segment, records);
            }
            punched
        });
        bytes
    }

    /// Reclaims approximately `bytes` of space.
    pub(super) fn portion(&mut self, shared: &Shared, bytes: u64) {
        let mut returned = 0;
        for _ in 0..STEPS_OF_PORTION {
            let more = self.step(shared);
            returned += more;
            if more == 0 || returned >= bytes {
                return;
            }
        }
    }

    /// Returns how many bytes can be freed by reclaiming the known dead records. Returns `None` if reclamation should
    /// not be deferred.
    pub(super) fn deferrable(&mut self, shared: &Shared) -> Option<u64> {
        self.note(shared.index.take_dead());
        let may_wait = !self.has_no_holes && self.records.values().map(Vec::len).sum::<usize>() <= DEFERRED_MAX;
        may_wait.then(|| self.records.values().flatten().map(|record| record.bytes).sum())
    }

    fn note(&mut self, dead: Vec<DeadRecord>) {
        for record in dead {
            self.records.entry(record.segment).or_default().push(record);
        }
    }

    fn attempt(&mut self, shared: &Shared, work: impl FnOnce(&mut Self) -> io::Result<()>) {
        if shared.health.failure().is_some() {
            return;
        }
        match work(self) {
            Ok(()) => {}
            // A later call retries the work.
            Err(error) if is_shortage(&error) || error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(%error, "cannot reclaim space yet; will retry");
            }
            Err(error) => shared.health.fail(format!("reclaiming space failed: {error}")),
        }
    }

    fn try_run(&mut self, shared: &Shared, most: usize) -> io::Result<()> {
        let mut dead = shared.index.take_dead();
        while let Some(found) = self.leftovers.next(shared) {
            dead.extend(found);
            // Scan only one segment per call, so that other work is not delayed.
            if most != usize::MAX {
                break;
            }
        }
        self.note(dead);
        let mut is_folder_changed = false;
        for segment in abandoned(shared) {
            self.records.remove(&segment);
            remove(shared, segment)?;
            is_folder_changed = true;
        }
        if is_folder_changed {
            shared.segments.disk().sync_directory()?;
            // Make the file system count the space of the removed segments as free. Otherwise the disk would seem
            // fuller than it is, and the next segment rewrite would use more of the write reserve.
            if shared.is_nearly_full() {
                shared.segments.disk().update_space();
            }
        }
        for _ in 0..most {
            let Some((segment, records)) = self.records.pop_first() else { break };
            if let Err(error) = self.punch(shared, segment, &records) {
                self.records.insert(segment, records);
                return Err(error);
            }
        }
        Ok(())
    }

    fn punch(&mut self, shared: &Shared, segment: SegmentId, records: &[DeadRecord]) -> io::Result<()> {
        let file = match shared.segments.file(segment) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let records: Vec<DeadRecord> = records.iter().filter(|record| !is_live(shared, record)).copied().collect();
        shared.client_reads.will_erase();
        if self.has_no_holes {
            return erase(&*file, &records);
        }
        let mut edges = BTreeSet::new();
        let mut returned = 0;
        for (start, end) in ranges(&records) {
            match file.punch_hole(start, end - start) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    tracing::info!(
                        "the file system does not support hole punching; space is reclaimed only by removing whole \
                         segments"
                    );
                    self.has_no_holes = true;
                    return erase(&*file, &records);
                }
                punched => punched?,
            }
            let (first, last) = (start.next_multiple_of(PAGE_BYTES), end / PAGE_BYTES * PAGE_BYTES);
            returned += last.saturating_sub(first);
            // Remember the pages that the range shares with neighboring records.
            edges.extend(
                [start, end].into_iter().filter(|at| at % PAGE_BYTES != 0).map(|at| at / PAGE_BYTES * PAGE_BYTES),
            );
        }
        // Free the shared pages that now contain only zeros. Skip the pages beyond the indexed position. The writer may
        // be storing new records there, and a hole would destroy these records.
        let known = shared.index.position();
        let end = if segment == known.segment { known.offset } else { u64::MAX };
        for page in edges.into_iter().filter(|page| page + PAGE_BYTES <= end) {
            if file.read_at(page, PAGE_BYTES as usize)?.iter().all(|byte| *byte == 0) {
                file.punch_hole(page, PAGE_BYTES)?;
                returned += PAGE_BYTES;
            }
        }
        file.sync_data()?;
        if shared.segments.disk().holes_free_space() {
            shared.occupancy.reclaim(segment, returned);
            metrics::counter!(metric_names::CHUNK_RETURNED_BYTES).increment(returned);
        }
        Ok(())
    }
}

/// Returns whether the index references a record that was listed as dead. This can happen when an interrupted recovery
/// resumes and indexes some records a second time, in their original order. If a block has two records, the index then
/// temporarily points to the older record again. The newer record is listed as dead until recovery indexes it once
/// more.
fn is_live(shared: &Shared, record: &DeadRecord) -> bool {
    match shared.index.entry(&record.block) {
        Ok(entry) => entry.is_some_and(|entry| (entry.segment, entry.offset) == (record.segment, record.offset)),
        Err(_) => true,
    }
}

/// Returns the byte ranges of the records, merging adjacent ones.
fn ranges(records: &[DeadRecord]) -> Vec<(u64, u64)> {
    let mut records = records.to_vec();
    records.sort_unstable_by_key(|record| record.offset);
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for record in records {
        let end = record.offset + record.bytes;
        match ranges.last_mut() {
            Some((_, last)) if *last >= record.offset => *last = end.max(*last),
            _ => ranges.push((record.offset, end)),
        }
    }
    ranges
}

/// Zeroes the headers of these records, so that a rebuild of the index does not find them.
fn erase(file: &dyn SegmentFile, records: &[DeadRecord]) -> io::Result<()> {
    for record in records {
        file.write_at(record.offset, &[IoSlice::new(&[0; HEADER_BYTES])])?;
    }
    file.sync_data()
}

/// Returns the segments that the index no longer references.
fn abandoned(shared: &Shared) -> Vec<SegmentId> {
    let taken = shared.occupancy.segments();
    shared.index.abandoned(taken.into_iter().map(|(segment, _)| segment))
}

fn remove(shared: &Shared, segment: SegmentId) -> io::Result<()> {
    match shared.segments.remove(segment) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let returned = shared.occupancy.remove(segment);
    metrics::counter!(metric_names::CHUNK_RETURNED_BYTES).increment(returned);
    tracing::debug!(%segment, returned, "removed a segment that had no live records");
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::{BlockHash, BlockId};
    use cairn_proto::ids::PoolId;

    use super::*;

    #[test]
    fn neighbours_are_one_range() {
        let block = BlockId { pool: PoolId(1), hash: BlockHash([0; 32]) };
        let record = |offset, bytes| DeadRecord { block, segment: SegmentId(1), offset, bytes };
        let records = vec![record(640, 64), record(0, 320), record(320, 128), record(704, 256)];
        assert_eq!(ranges(&records), [(0, 448), (640, 960)]);
    }
}
