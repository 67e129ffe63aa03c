//! Rewrites segments that consist mostly of dead records. The live records are copied to the active segment, after
//! which the old segment is unreferenced and can be removed. Rewriting is needed when small live records are so
//! scattered that no whole page between them is free. It is also needed on file systems where holes are not known to
//! free space.
//!
//! A crash at any point is safe. A copy is durable before the index references it, and `reclaim` removes the old
//! segment only after that index change is durable too.

use std::collections::BTreeMap;

use cairn_proto::ids::Generation;
use cairn_proto::protocol::chunk::PutOutcome;
use cairn_runtime::telemetry::metric_names;

use super::disk::SegmentId;
use super::index_entry::IndexEntry;
use super::prepared::PreparedBlock;
use super::record::{HEADER_BYTES, RecordHeader};
use super::scan::{Scan, ScanError};
use super::shared::Shared;
use super::writer::WriteHandle;

/// The approximate number of bytes of live records that are copied at a time.
const PORTION_BYTES: u64 = 8 << 20;
/// A segment is worth rewriting if it occupies at least 1/`LEAST_PART` of the maximum segment size, and live records
/// fill less than half of the occupied space.
const LEAST_PART: u64 = 8;
/// When space is needed urgently, a segment is rewritten as soon as 1/`LEAST_DEAD_PART` of it is dead. Space is needed
/// urgently if the disk has more dead bytes than free bytes and holes are not known to free space.
const LEAST_DEAD_PART: u64 = 8;

/// Rewrites one segment at a time, and remembers its position in that segment.
#[derive(Debug, Default)]
pub(super) struct Rewriter {
    at: Option<(SegmentId, u64)>,
    /// The segments that could not be emptied, for example because a damaged record awaits repair. Each segment is
    /// mapped to the number of live records that it had after the failed attempt.
    stuck: BTreeMap<SegmentId, u64>,
}

impl Rewriter {
    /// Copies approximately `budget` bytes, and returns the number copied. A result of 0 means that there is currently
    /// nothing to do.
    pub(super) fn run(&mut self, shared: &Shared, writer: &WriteHandle, budget: u64) -> u64 {
        let mut copied = 0;
        while copied < budget && shared.health.failure().is_none() {
            let Some((segment, offset)) = self.at.or_else(|| Some((self.choose(shared)?, 0))) else { break };
            match copy_portion(shared, writer, segment, offset) {
                Ok(portion) => {
                    copied += portion.bytes;
                    self.at = portion.next.map(|next| (segment, next));
                    if self.at.is_none() {
                        self.ended(shared, segment);
                    }
                    if portion.is_refused {
                        break;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot rewrite a segment; keeping it");
                    self.at = None;
                    self.stuck.insert(segment, shared.index.usage_of(segment).records);
                }
            }
        }
        metrics::counter!(metric_names::CHUNK_REWRITTEN_BYTES).increment(copied);
        copied
    }

    /// Returns the eligible segment whose rewrite would reclaim the most space.
    fn choose(&self, shared: &Shared) -> Option<SegmentId> {
        let usage = shared.index.usage();
        let active = shared.index.position().segment;
        let least = shared.options.segment_bytes / LEAST_PART;
        let (segments, free_space) = (shared.occupancy.segments(), shared.free_space());
        let all_dead = shared.occupancy.total().saturating_sub(shared.index.live_bytes());
        let is_urgent = !shared.segments.disk().holes_free_space() && all_dead > free_space.for_puts(false);
        // The copied records need space before the old segment is removed. Only one rewrite at a time may borrow that
        // space from the write reserve. If an earlier rewrite's old segment has not been removed yet, this rewrite
        // therefore cannot use the reserve.
        let awaits_removal = segments.iter().any(|(segment, _)| *segment < active && !usage.contains_key(segment));
        let free_space = free_space.for_puts(!awaits_removal) / 4;
        let dead_bytes = |(segment, taken): (SegmentId, u64)| {
            let live = usage.get(&segment)?;
            let most_live = if is_urgent { taken - taken / LEAST_DEAD_PART } else { taken / 2 };
            let is_worth_it = segment < active && taken >= least && live.bytes < most_live && live.bytes <= free_space;
            let is_stuck = self.stuck.get(&segment) == Some(&live.records);
            (is_worth_it && !is_stuck).then(|| (taken - live.bytes, segment))
        };
        segments.into_iter().filter_map(dead_bytes).max().map(|(_, segment)| segment)
    }

    fn ended(&mut self, shared: &Shared, segment: SegmentId) {
        match shared.index.usage_of(segment).records {
            0 => self.stuck.remove(&segment),
            left => self.stuck.insert(segment, left),
        };
        shared.index_is_dirty();
    }
}

struct Portion {
    bytes: u64,
    /// The offset at which to continue, or `None` at the end of the segment.
    next: Option<u64>,
    /// Whether the disk had no free space for the copies.
    is_refused: bool,
}

fn copy_portion(
    shared: &Shared,
    writer: &WriteHandle,
    segment: SegmentId,
    mut offset: u64,
) -> Result<Portion, ScanError> {
    let io = |offset| move |error| ScanError::Io { segment, offset, error };
    let file = shared.segments.file(segment).map_err(io(offset))?;
    let scan = Scan { file: &*file, disk: shared.disk, segment };
    let mut copies = Vec::new();
    let mut bytes = 0;
    let mut next = None;
    while let Some(header) = scan.next_header(offset)? {
        if bytes >= PORTION_BYTES {
            next = Some(header.offset);
            break;
        }
        offset = header.offset + header.record_bytes();
        if is_live(shared, &header) {
            let body = file.read_at(header.offset + HEADER_BYTES as u64, header.body_bytes()).map_err(io(offset))?;
            // A damaged record is not copied, so it stays in the old segment until the block is repaired. The scrub or
            // a read will request the repair.
            if let Some(copy) = copy_of(&header, body) {
                bytes += header.record_bytes();
                copies.push(copy);
            }
        }
    }
    let is_refused = if copies.is_empty() {
        false
    } else {
        writer.put_and_wait(copies).iter().any(|(outcome, _)| *outcome == PutOutcome::NoSpace)
    };
    Ok(Portion { bytes, next, is_refused })
}

fn is_live(shared: &Shared, header: &RecordHeader) -> bool {
    let entry = shared.index.entry(&header.block).ok().flatten();
    entry.is_some_and(|entry| !entry.damaged && entry.same_record(&IndexEntry::of(header, false)))
}

fn copy_of(header: &RecordHeader, body: Vec<u8>) -> Option<PreparedBlock> {
    let copy = PreparedBlock::of_record(header, &body.into())?;
    let generation = Generation(header.generation);
    Some(copy.stamped(generation, Generation(0)).moved_from(IndexEntry::of(header, false)))
}
