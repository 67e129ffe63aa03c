//! The data of one file that has been written but not committed. The map tracks individual bytes and never sends a byte
//! that this client did not write. Two clients that write different bytes of one page therefore do not overwrite each
//! other. The data is kept in segments that never cross a multiple of the block size. The range between two such
//! multiples is called a window. A segment is open while it can still be changed, and frozen once it belongs to an
//! upload. Every byte is charged to the client's space reservation, either by the map or by the byte's upload. This
//! module uses no I/O, clock or tasks.
//!
//! The map orders bytes by offset, but a crash must preserve a prefix of the writes in time order (guarantee P3 in
//! `docs/guarantees.md`). The map therefore never holds more data than fits into a single commit
//! ([`DirtyMap::has_room`]), and a file is committed in parts only if it was written in ascending order
//! ([`DirtyMap::is_ascending`]). Each part ends where a write ends ([`DirtyMap::whole_writes`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_proto::extent::NewExtent;
use cairn_proto::ids::Generation;
use cairn_proto::tunables::tunables;

use crate::blocks::upload::{Upload, inline_extent};
use crate::cluster::Charge;

/// If a write of at least this length begins at a multiple of the block size, further writes are likely to fill the
/// block. The map therefore allocates the buffer for the whole block at once.
const LIKELY_FULL_BYTES: usize = 128 << 10;

/// The number of bytes that each segment is charged in addition to its data. This overhead approximates the size of a
/// record on disk and of the record's index entry.
const SEGMENT_COST: u64 = 512;

/// The dirty bytes of a file. The most recent write of each byte wins.
#[derive(Debug, Default)]
pub struct DirtyMap {
    segments: BTreeMap<u64, Segment>,
    bytes: u64,
    /// The number of dirty bytes that are already on stable storage.
    synced_bytes: u64,
    /// All dirty bytes before this offset are on stable storage, even if an upload has merged them with others.
    owed_from: u64,
    /// The number of segments that do not belong to an upload yet. `open_bytes` is their total length.
    open_segments: u64,
    open_bytes: u64,
    /// The reserved space for the segments that do not belong to an upload yet. Each upload has its own charge.
    charge: Charge,
    /// Whether the order of the offsets may differ from the order of the writes.
    is_reordered: bool,
    /// Maps each multiple of the block size that lies inside a write to the offset at which that write begins.
    split_writes: BTreeMap<u64, u64>,
}

#[derive(Debug)]
enum Segment {
    /// Bytes that can still be extended or overwritten.
    Open(BytesMut),
    /// Bytes that are stored inline in the metadata because an application synced them. Storing them may still be in
    /// progress. Such data may be split over many inline extents, so the next flush turns these bytes into blocks.
    Synced { bytes: BytesMut, is_stored: bool },
    /// A slice of an upload. `is_synced` means that the bytes were previously `Synced`.
    Frozen { bytes: Bytes, block_offset: u32, upload: Arc<Upload>, is_synced: bool },
}

/// Contiguous bytes that become an upload or a part of one.
struct Run {
    start: u64,
    bytes: BytesMut,
    /// Whether all of the bytes are on stable storage.
    is_synced: bool,
}

/// A range of a file that a commit includes.
#[derive(Clone, Debug)]
pub struct Committing {
    offset: u64,
    length: u64,
    block_offset: u32,
    pub(crate) upload: Arc<Upload>,
}

impl Committing {
    /// Returns the extent for the commit and the generation of the block's replicas. Returns `None` while the block is
    /// not durable.
    pub fn extent(&self) -> Option<(NewExtent, Generation)> {
        self.upload.extent(self.offset, self.block_offset, self.length)
    }
}

impl Segment {
    fn len(&self) -> u64 {
        match self {
            Self::Open(bytes) | Self::Synced { bytes, .. } => bytes.len() as u64,
            Self::Frozen { bytes, .. } => bytes.len() as u64,
        }
    }

    fn is_frozen(&self) -> bool {
        matches!(self, Self::Frozen { .. })
    }

    fn is_synced(&self) -> bool {
        matches!(self, Self::Synced { is_stored: true, .. } | Self::Frozen { is_synced: true, .. })
    }

    /// Returns what a commit needs of a frozen segment that begins at `offset`.
    fn committing(&self, offset: u64) -> Option<Committing> {
        let Self::Frozen { block_offset, upload, .. } = self else { return None };
        Some(Committing { offset, length: self.len(), block_offset: *block_offset, upload: upload.clone() })
    }

    /// Splits off and returns the first `length` bytes.
    fn split_front(&mut self, length: u64) -> Self {
        match self {
            Self::Open(bytes) => Self::Open(bytes.split_to(length as usize)),
            Self::Synced { bytes, is_stored } => {
                Self::Synced { bytes: bytes.split_to(length as usize), is_stored: *is_stored }
            }
            Self::Frozen { bytes, block_offset, upload, is_synced } => {
                let (bytes, at) = (bytes.split_to(length as usize), *block_offset);
                *block_offset += length as u32;
                Self::Frozen { bytes, block_offset: at, upload: upload.clone(), is_synced: *is_synced }
            }
        }
    }

    fn copy(&self, from: u64, to: u64) -> Bytes {
        match self {
            Self::Open(bytes) | Self::Synced { bytes, .. } => {
                Bytes::copy_from_slice(&bytes[from as usize..to as usize])
            }
            Self::Frozen { bytes, .. } => bytes.slice(from as usize..to as usize),
        }
    }
}

impl DirtyMap {
    /// Returns the number of dirty bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of dirty bytes that are not on stable storage.
    pub fn owed_bytes(&self) -> u64 {
        self.bytes - self.synced_bytes
    }

    /// Returns whether nothing is waiting to be committed.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns the offset just past the last dirty byte.
    pub fn end(&self) -> Option<u64> {
        self.segments.last_key_value().map(|(start, segment)| start + segment.len())
    }

    /// Returns whether the last segment is the only one that does not belong to an upload yet. That segment must also
    /// begin at a multiple of the block size.
    pub fn is_frozen_but_for_last_window(&self) -> bool {
        let last = self.segments.last_key_value();
        self.open_segments == 1
            && last.is_some_and(|(start, segment)| {
                start.is_multiple_of(tunables().block_bytes) && matches!(segment, Segment::Open(_))
            })
    }

    /// Returns the amount that must be charged to the space reservation before a write of `bytes` bytes at any offset.
    /// Any part of the charge that the write does not need is released afterwards.
    pub fn cost(bytes: usize) -> u64 {
        let bytes = bytes as u64;
        bytes + (bytes / tunables().block_bytes + 2) * SEGMENT_COST
    }

    /// Returns whether all dirty data would still fit into one commit after a write of this length. The write may add a
    /// segment in each block that it touches, and may split an older segment in two.
    pub fn has_room(&self, bytes: usize) -> bool {
        let added = (bytes as u64).div_ceil(tunables().block_bytes) as usize + 2;
        self.is_empty() || self.segments.len() + added <= tunables().extents_per_message
    }

    /// Returns whether a flush should begin now, so that the map does not fill up and make the application wait.
    pub fn is_half_full(&self) -> bool {
        self.segments.len() > tunables().extents_per_message / 2
    }

    /// Returns whether the bytes at lower offsets were all written before those at higher offsets.
    pub fn is_ascending(&self) -> bool {
        !self.is_reordered
    }

    /// Records that a failed flush has left the bytes of its uploads in the map. The order of those bytes relative to
    /// later writes is unknown.
    pub fn flush_failed(&mut self) {
        self.is_reordered = true;
    }

    /// Adds written bytes. `charge` must cover at least [`Self::cost`].
    pub fn write(&mut self, mut offset: u64, mut data: &[u8], charge: Charge) {
        self.charge.absorb(charge);
        self.owed_from = if self.owed_bytes() == 0 { offset } else { self.owed_from.min(offset) };
        self.is_reordered |= self.end().is_some_and(|end| offset < end);
        let begin = offset;
        while !data.is_empty() {
            let room = (tunables().block_bytes - offset % tunables().block_bytes) as usize;
            let (piece, rest) = data.split_at(room.min(data.len()));
            self.write_in_window(offset, piece);
            offset += piece.len() as u64;
            data = rest;
            if data.is_empty() {
                self.split_writes.remove(&offset);
            } else {
                self.split_writes.insert(offset, begin);
            }
        }
        self.give_back();
    }

    /// Releases the part of the charge that the open segments do not need.
    fn give_back(&mut self) {
        self.charge.cut_to(self.open_bytes + self.open_segments * SEGMENT_COST);
    }

    fn write_in_window(&mut self, offset: u64, data: &[u8]) {
        let end = offset + data.len() as u64;
        let touching = self.segments.range(..=offset).next_back().and_then(|(start, segment)| {
            let joins =
                start / tunables().block_bytes == offset / tunables().block_bytes && start + segment.len() >= offset;
            (joins && matches!(segment, Segment::Open(_))).then_some(*start)
        });
        if let Some(start) = touching
            && let Some(Segment::Open(mut bytes)) = self.remove(start)
        {
            let at = (offset - start) as usize;
            let over = data.len().min(bytes.len() - at);
            bytes[at..at + over].copy_from_slice(&data[..over]);
            if over < data.len() {
                self.cut(start + bytes.len() as u64, end);
                bytes.extend_from_slice(&data[over..]);
            }
            self.insert(start, Segment::Open(bytes));
            return;
        }
        self.cut(offset, end);
        let likely_full = offset.is_multiple_of(tunables().block_bytes) && data.len() >= LIKELY_FULL_BYTES;
        let mut bytes = BytesMut::with_capacity(if likely_full { tunables().block_bytes as usize } else { data.len() });
        bytes.extend_from_slice(data);
        self.insert(offset, Segment::Open(bytes));
    }

    /// Returns the segments that begin within `[from, to)`, after the one that continues past `from`.
    fn overlapping(&self, from: u64, to: u64) -> impl Iterator<Item = (&u64, &Segment)> {
        let first = self.segments.range(..from).next_back().filter(|(start, segment)| *start + segment.len() > from);
        first.into_iter().chain(self.segments.range(from..to.max(from)))
    }

    /// Removes the bytes `[from, to)`.
    fn cut(&mut self, from: u64, to: u64) {
        let starts: Vec<u64> = self.overlapping(from, to).map(|(start, _)| *start).collect();
        for start in starts {
            let Some(mut segment) = self.remove(start) else { continue };
            let end = start + segment.len();
            if start < from {
                self.insert(start, segment.split_front(from - start));
            }
            if end > to {
                segment.split_front(to - start.max(from));
                self.insert(to, segment);
            }
        }
    }

    fn insert(&mut self, start: u64, segment: Segment) {
        self.bytes += segment.len();
        if !segment.is_frozen() {
            self.open_segments += 1;
            self.open_bytes += segment.len();
        }
        if segment.is_synced() {
            self.synced_bytes += segment.len();
        }
        self.segments.insert(start, segment);
    }

    fn remove(&mut self, start: u64) -> Option<Segment> {
        let segment = self.segments.remove(&start)?;
        self.bytes -= segment.len();
        if !segment.is_frozen() {
            self.open_segments -= 1;
            self.open_bytes -= segment.len();
        }
        if segment.is_synced() {
            self.synced_bytes -= segment.len();
        }
        Some(segment)
    }

    /// Returns the dirty bytes within `[from, to)`, in ascending order.
    pub fn snapshot(&self, from: u64, to: u64) -> Vec<(u64, Bytes)> {
        let part = |(start, segment): (&u64, &Segment)| {
            let (begin, end) = ((*start).max(from), (start + segment.len()).min(to));
            (begin < end).then(|| (begin, segment.copy(begin - start, end - start)))
        };
        self.overlapping(from, to).filter_map(part).collect()
    }

    /// Returns whether any byte within `[from, to)` is not on stable storage.
    pub fn owes(&self, from: u64, to: u64) -> bool {
        self.overlapping(from, to).any(|(_, segment)| !segment.is_synced())
    }

    /// Returns the bytes that are not on stable storage, in ascending order.
    pub fn owed(&self) -> Vec<(u64, Bytes)> {
        let owed = self.segments.iter().filter(|(_, segment)| !segment.is_synced());
        let part = |(start, segment): (&u64, &Segment)| {
            let skipped = self.owed_from.saturating_sub(*start);
            (skipped < segment.len()).then(|| (start + skipped, segment.copy(skipped, segment.len())))
        };
        owed.filter_map(part).collect()
    }

    /// Removes the synced bytes at the start, which a flush only rewrites as a block. Returns whether there were any.
    pub fn drop_synced_start(&mut self) -> bool {
        let (before, end) = (self.bytes, if self.owed_bytes() == 0 { u64::MAX } else { self.owed_from });
        self.cut(0, end);
        self.give_back();
        self.bytes < before
    }

    /// Turns the block-sized window at `offset` into an upload, if the window is full and is not part of an upload yet.
    pub fn freeze_full_window(&mut self, offset: u64) -> Option<Arc<Upload>> {
        let start = offset / tunables().block_bytes * tunables().block_bytes;
        let is_full = matches!(self.segments.get(&start), Some(Segment::Open(bytes)) if bytes.len() == tunables().block_bytes as usize);
        let Some(Segment::Open(bytes)) = is_full.then(|| self.remove(start)).flatten() else { return None };
        let upload = self.freeze(Run { start, bytes, is_synced: false }, false);
        self.give_back();
        Some(upload)
    }

    /// Returns inline extents for all bytes that are not on stable storage. Returns `None` if there are too many such
    /// bytes, or if some of them are already part of an upload. The bytes stay in the map. The caller must call
    /// [`Self::synced`] after the commit, and only one such commit may be in flight.
    pub fn sync_inline(&mut self) -> Option<Vec<(NewExtent, Generation)>> {
        let owed: Vec<(&u64, &Segment)> = self.segments.iter().filter(|(_, segment)| !segment.is_synced()).collect();
        let pieces: u64 = owed.iter().map(|(_, segment)| segment.len().div_ceil(tunables().inline_bytes as u64)).sum();
        let fits =
            self.owed_bytes() <= tunables().synced_inline_bytes && pieces <= tunables().extents_per_message as u64;
        if !fits || owed.iter().any(|(_, segment)| segment.is_frozen()) {
            return None;
        }
        let owed: Vec<u64> = owed.into_iter().map(|(start, _)| *start).collect();
        let mut extents = Vec::new();
        for start in owed {
            let Some(Segment::Open(bytes) | Segment::Synced { bytes, .. }) = self.remove(start) else { continue };
            let pieces = (start..).step_by(tunables().inline_bytes).zip(bytes.chunks(tunables().inline_bytes));
            extents.extend(pieces.map(|(offset, piece)| inline_extent(offset, Bytes::copy_from_slice(piece))));
            self.insert(start, Segment::Synced { bytes, is_stored: false });
        }
        Some(extents)
    }

    /// Records whether the commit that [`Self::sync_inline`] prepared has succeeded.
    pub fn synced(&mut self, is_stored: bool) {
        let is_sent = |segment: &Segment| matches!(segment, Segment::Synced { is_stored: false, .. });
        let sent = self.segments.iter().filter(|(_, segment)| is_sent(segment)).map(|(start, _)| *start);
        for start in sent.collect::<Vec<_>>() {
            let Some(Segment::Synced { bytes, .. }) = self.remove(start) else { continue };
            let segment = if is_stored { Segment::Synced { bytes, is_stored } } else { Segment::Open(bytes) };
            self.insert(start, segment);
        }
        let first_owed = self.segments.iter().find(|(_, segment)| !segment.is_synced());
        self.owed_from = first_owed.map_or(0, |(start, _)| self.owed_from.max(*start));
    }

    /// Turns all remaining segments into uploads. Each run of contiguous bytes becomes one upload, except that short
    /// runs are packed together into one block.
    pub fn freeze_all(&mut self, inline: bool) {
        self.is_reordered = false;
        let mut pack: Vec<Run> = Vec::new();
        let mut packed = 0;
        for run in self.take_open_runs() {
            let length = run.bytes.len() as u64;
            if inline || length >= tunables().pack_below_bytes {
                self.freeze(run, inline);
                continue;
            }
            if packed + length > tunables().block_bytes {
                self.freeze_packed(std::mem::take(&mut pack));
                packed = 0;
            }
            packed += length;
            pack.push(run);
        }
        self.freeze_packed(pack);
        self.give_back();
    }

    /// Removes the open segments and returns them as runs. Adjacent segments within one window are joined.
    fn take_open_runs(&mut self) -> Vec<Run> {
        let open: Vec<u64> =
            self.segments.iter().filter(|(_, segment)| !segment.is_frozen()).map(|(start, _)| *start).collect();
        let mut runs: Vec<Run> = Vec::new();
        for start in open {
            let Some(segment) = self.remove(start) else { continue };
            let is_synced = segment.is_synced();
            let (Segment::Open(bytes) | Segment::Synced { bytes, .. }) = segment else { continue };
            let starts_window = start.is_multiple_of(tunables().block_bytes);
            match runs.last_mut() {
                Some(run) if run.start + run.bytes.len() as u64 == start && !starts_window => {
                    run.bytes.extend_from_slice(&bytes);
                    run.is_synced &= is_synced;
                }
                _ => runs.push(Run { start, bytes, is_synced }),
            }
        }
        runs
    }

    fn freeze(&mut self, run: Run, inline: bool) -> Arc<Upload> {
        let bytes = run.bytes.freeze();
        let upload = self.upload(bytes.clone(), inline);
        let (block_offset, is_synced) = (0, run.is_synced);
        self.insert(run.start, Segment::Frozen { bytes, block_offset, upload: upload.clone(), is_synced });
        upload
    }

    /// Creates an upload from the bytes of open segments, and moves the charge for those bytes to the upload.
    fn upload(&mut self, bytes: Bytes, inline: bool) -> Arc<Upload> {
        let charge = self.charge.split(bytes.len() as u64 + SEGMENT_COST);
        Upload::new(bytes, inline, charge)
    }

    fn freeze_packed(&mut self, mut pack: Vec<Run>) {
        if pack.len() < 2 {
            if let Some(run) = pack.pop() {
                self.freeze(run, false);
            }
            return;
        }
        let mut block = BytesMut::with_capacity(pack.iter().map(|run| run.bytes.len()).sum());
        pack.iter().for_each(|run| block.extend_from_slice(&run.bytes));
        let block = block.freeze();
        let upload = self.upload(block.clone(), false);
        let mut at = 0;
        for Run { start, bytes, is_synced } in pack {
            let (slice, block_offset) = (block.slice(at..at + bytes.len()), at as u32);
            at += bytes.len();
            self.insert(start, Segment::Frozen { bytes: slice, block_offset, upload: upload.clone(), is_synced });
        }
    }

    /// Returns the distinct uploads that contain dirty data of this file.
    pub fn uploads(&self) -> Vec<Arc<Upload>> {
        let mut uploads: Vec<Arc<Upload>> = Vec::new();
        for segment in self.segments.values() {
            if let Segment::Frozen { upload, .. } = segment
                && !uploads.iter().rev().take(64).any(|known| Arc::ptr_eq(known, upload))
            {
                uploads.push(upload.clone());
            }
        }
        uploads
    }

    /// Returns the number of bytes that could be committed now, starting at the first dirty byte.
    pub fn stored_prefix_bytes(&self) -> u64 {
        self.whole_writes(self.stored_prefix().collect()).iter().map(|part| part.length).sum()
    }

    /// Prepares ranges in ascending order for a commit that leaves later data buffered. If the last range ends inside
    /// a write, that write is omitted, so that a crash cannot preserve only a part of it. The write's bytes stay in
    /// their uploads, and the next commit references the same blocks again.
    pub fn whole_writes(&self, mut parts: Vec<Committing>) -> Vec<Committing> {
        let Some(end) = parts.last().map(|last| last.offset + last.length) else { return parts };
        let end = self.split_writes.get(&end).copied().unwrap_or(end);
        parts.retain_mut(|part| {
            part.length = part.length.min(end.saturating_sub(part.offset));
            part.length > 0
        });
        parts
    }

    fn stored_prefix(&self) -> impl Iterator<Item = Committing> {
        let waiting = self.segments.iter().filter(|(_, segment)| segment.is_frozen() || !segment.is_synced());
        waiting.map_while(|(start, segment)| segment.committing(*start).filter(|part| part.upload.is_stored()))
    }

    /// Returns up to `limit` extents that can be committed now. The extents are the stored runs that begin at the first
    /// dirty byte. A new file size therefore never becomes visible before the data that it covers (guarantee P3).
    pub fn committable(&self, limit: usize) -> (Vec<NewExtent>, Vec<Committing>) {
        let parts = self.whole_writes(self.stored_prefix().take(limit).collect());
        parts.into_iter().filter_map(|part| Some((part.extent()?.0, part))).unzip()
    }

    /// Returns all ranges that belong to uploads, whether or not the uploads are complete. A flush must commit all of
    /// these ranges. This includes ranges that are overwritten before the commit, because the newer bytes become
    /// durable only later.
    pub fn frozen(&self) -> Vec<Committing> {
        self.segments.iter().filter_map(|(start, segment)| segment.committing(*start)).collect()
    }

    /// Removes the committed ranges, except for bytes that were overwritten in the meantime.
    pub fn committed(&mut self, parts: &[Committing]) {
        for part in parts {
            let end = part.offset + part.length;
            let starts: Vec<u64> = self
                .segments
                .range(part.offset..end)
                .filter(|(_, segment)| {
                    matches!(segment, Segment::Frozen { upload, .. } if Arc::ptr_eq(upload, &part.upload))
                })
                .map(|(start, _)| *start)
                .collect();
            for start in starts {
                if let Some(mut segment) = self.remove(start).filter(|segment| start + segment.len() > end) {
                    segment.split_front(end - start);
                    self.insert(end, segment);
                }
            }
        }
        let first = self.segments.first_key_value().map_or(u64::MAX, |(start, _)| start + 1);
        self.split_writes = self.split_writes.split_off(&first);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_proto::extent::{Extent, ExtentContent};
    use cairn_proto::protocol::write_reserve::ReserveShare;
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::SpaceReservation;

    fn ample() -> Arc<SpaceReservation> {
        let grant = Arc::new(SpaceReservation::default());
        grant.answered(Duration::ZERO, Some(ReserveShare { granted: 1 << 40, full: false }));
        grant
    }

    fn write_charged(map: &mut DirtyMap, offset: u64, data: &[u8]) {
        let charge = GRANT.with(|grant| grant.try_charge(DirtyMap::cost(data.len())));
        map.write(offset, data, charge.expect("ample"));
    }

    thread_local! {
        /// The space reservation of the test that runs on this thread.
        static GRANT: Arc<SpaceReservation> = ample();
    }

    const MODEL_BYTES: usize = 10 << 20;

    #[derive(Clone, Debug)]
    enum Step {
        Write {
            offset: u64,
            length: usize,
            byte: u8,
        },
        FreezeWindow {
            offset: u64,
        },
        Freeze,
        /// Syncs a small amount of data inline, and writes `meanwhile` during the sync. `works` says whether the commit
        /// succeeds.
        Sync {
            meanwhile: (u64, usize, u8),
            works: bool,
        },
        /// Commits the committable ranges, after `meanwhile` has been written.
        Commit {
            meanwhile: (u64, usize, u8),
        },
    }

    fn place() -> impl Strategy<Value = (u64, usize, u8)> {
        let offset = prop_oneof![
            0u64..3000,
            tunables().block_bytes - 2000..tunables().block_bytes + 2000,
            Just(0),
            Just(tunables().block_bytes)
        ];
        let length = prop_oneof![4 => 1usize..2000, 1 => Just(1 << 20), 1 => Just(4 << 20)];
        (offset, length, 1u8..)
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => place().prop_map(|(offset, length, byte)| Step::Write { offset, length, byte }),
            1 => (0u64..2).prop_map(|n| Step::FreezeWindow { offset: n * tunables().block_bytes + 5 }),
            1 => Just(Step::Freeze),
            3 => (place(), any::<bool>()).prop_map(|(meanwhile, works)| Step::Sync { meanwhile, works }),
            2 => place().prop_map(|meanwhile| Step::Commit { meanwhile }),
        ]
    }

    fn write(map: &mut DirtyMap, model: &mut [u8], (offset, length, byte): (u64, usize, u8)) {
        write_charged(map, offset, &vec![byte; length]);
        model[offset as usize..offset as usize + length].fill(byte);
    }

    /// Counts the bytes that are not zero. Comparing runs of equal bytes is fast even without optimization.
    fn count(bytes: &[u8]) -> usize {
        let in_page = |page: &[u8]| match page[1..] == page[..page.len() - 1] {
            true => page.len() * usize::from(page[0] != 0),
            false => page.iter().filter(|byte| **byte != 0).count(),
        };
        bytes.chunks(4096).map(in_page).sum()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// In the model, a zero byte means "not dirty". Inline uploads count as stored, so the test needs no backend.
        #[test]
        fn dirty_bytes_are_the_newest_and_leave_only_when_committed(steps in prop::collection::vec(step(), 1..40)) {
            let mut map = DirtyMap::default();
            let mut dirty = vec![0u8; MODEL_BYTES];
            // In `synced`, a zero marks a byte that is either not dirty or not on stable storage.
            let mut synced = vec![0u8; MODEL_BYTES];
            let mut has_joined = false;
            for step in steps {
                match step {
                    Step::Write { offset, length, byte } => {
                        write(&mut map, &mut dirty, (offset, length, byte));
                        synced[offset as usize..offset as usize + length].fill(0);
                    }
                    Step::FreezeWindow { offset } => {
                        if let Some(upload) = map.freeze_full_window(offset) {
                            prop_assert_eq!(upload.len(), tunables().block_bytes as usize);
                        }
                    }
                    Step::Freeze => {
                        map.freeze_all(true);
                        has_joined = true;
                    }
                    Step::Sync { meanwhile, works } => {
                        let Some(extents) = map.sync_inline().filter(|extents| !extents.is_empty()) else { continue };
                        prop_assert!(map.owed_bytes() > 0, "another sync must wait");
                        let before = dirty.clone();
                        write(&mut map, &mut dirty, meanwhile);
                        map.synced(works);
                        if works {
                            for Extent { offset, length, content } in extents.into_iter().map(|(new, _)| new.extent) {
                                let range = offset as usize..(offset + length) as usize;
                                prop_assert!(content == ExtentContent::Inline(Bytes::copy_from_slice(&before[range.clone()])));
                                synced[range.clone()].copy_from_slice(&before[range]);
                            }
                        }
                        synced[meanwhile.0 as usize..meanwhile.0 as usize + meanwhile.1].fill(0);
                    }
                    Step::Commit { meanwhile } => {
                        let (extents, parts) = map.committable(7);
                        let before = dirty.clone();
                        write(&mut map, &mut dirty, meanwhile);
                        synced[meanwhile.0 as usize..meanwhile.0 as usize + meanwhile.1].fill(0);
                        let mut last = 0;
                        for new in &extents {
                            let extent = &new.extent;
                            let cairn_proto::extent::ExtentContent::Inline(bytes) = &extent.content else {
                                panic!("nothing was put");
                            };
                            prop_assert!(extent.offset >= last);
                            last = extent.end();
                            let range = extent.offset as usize..extent.end() as usize;
                            prop_assert!(bytes == &before[range.clone()], "the commit has the bytes of its moment");
                            let again = meanwhile.0 as usize..meanwhile.0 as usize + meanwhile.1;
                            for at in range.filter(|at| !again.contains(at)) {
                                dirty[at] = 0;
                                synced[at] = 0;
                            }
                        }
                        map.committed(&parts);
                    }
                }
                let charged = GRANT.with(|grant| grant.used());
                let uploads: u64 = map.uploads().iter().map(|upload| upload.charged()).sum();
                let open: u64 = map.open_bytes + map.open_segments * SEGMENT_COST;
                prop_assert!(charged == uploads + open, "{charged} charged for {uploads} and {open}");
                prop_assert!(charged >= map.bytes());
                prop_assert_eq!(map.bytes() as usize, count(&dirty));
                // Synced bytes count as unsynced again once they are joined with other bytes in one upload.
                let owed = count(&dirty) - count(&synced);
                prop_assert!(map.owed_bytes() as usize == owed || has_joined && map.owed_bytes() as usize > owed);
                let mut found = vec![0u8; MODEL_BYTES];
                for (offset, bytes) in map.snapshot(0, MODEL_BYTES as u64) {
                    found[offset as usize..offset as usize + bytes.len()].copy_from_slice(&bytes);
                }
                prop_assert!(found == dirty);
                let (before, after) = dirty.split_at(map.end().unwrap_or(0) as usize);
                prop_assert!(before.last() != Some(&0) && count(after) == 0, "the map ends with its last dirty byte");
            }
        }
    }

    #[test]
    fn nothing_behind_bytes_that_are_not_stored_is_committed() {
        let mut map = DirtyMap::default();
        write_charged(&mut map, 100, b"first");
        map.freeze_all(true);
        write_charged(&mut map, 0, b"before it");
        assert!(map.committable(10).0.is_empty(), "its size would show a hole where bytes were written");
        map.freeze_all(true);
        assert_eq!(map.committable(10).0.len(), 2);
    }

    #[test]
    fn the_map_holds_no_more_than_one_commit_carries() {
        let (mut map, limit) = (DirtyMap::default(), tunables().extents_per_message);
        let mut written = 0;
        while map.has_room(1) {
            assert_eq!(map.is_half_full(), written > limit / 2);
            write_charged(&mut map, 2 * written as u64, b"x");
            written += 1;
        }
        assert!((limit - 2..=limit).contains(&written), "{written} separate writes");
    }

    #[test]
    fn a_sync_is_inline_only_if_its_pieces_fit_into_one_commit() {
        let pieces = |short_writes: usize| {
            let mut map = DirtyMap::default();
            write_charged(&mut map, 0, &vec![1; tunables().inline_bytes + 1]);
            (0..short_writes as u64).for_each(|number| write_charged(&mut map, (1 << 20) + 2 * number, b"x"));
            map.sync_inline().map(|extents| extents.len())
        };
        let limit = tunables().extents_per_message;
        assert_eq!((pieces(limit - 2), pieces(limit - 1)), (Some(limit), None));
    }

    #[test]
    fn a_write_below_the_end_is_out_of_order_until_all_is_frozen() {
        let mut map = DirtyMap::default();
        write_charged(&mut map, 100, b"first");
        write_charged(&mut map, 105, b"second");
        assert!(map.is_ascending());
        write_charged(&mut map, 0, b"third");
        assert!(!map.is_ascending());
        map.freeze_all(true);
        assert!(map.is_ascending());
        map.flush_failed();
        assert!(!map.is_ascending());
    }

    /// An fsync must store the data that was written before the call, regardless of what is written while the call
    /// waits.
    #[test]
    fn a_flush_owes_what_is_written_again_meanwhile() {
        let mut map = DirtyMap::default();
        write_charged(&mut map, 1000, &[1; 1000]);
        map.freeze_all(true);
        let owed = map.frozen();
        write_charged(&mut map, 500, &[2; 600]);
        assert!(map.committable(10).0.is_empty(), "the first dirty byte is open");
        let extents: Vec<_> = owed.iter().filter_map(Committing::extent).collect();
        let named: Vec<_> = extents.iter().map(|(new, _)| (new.extent.offset, new.extent.length)).collect();
        assert_eq!(named, [(1000, 1000)], "all of it, also what was written again");
        map.committed(&owed);
        assert_eq!((map.bytes(), map.end()), (600, Some(1100)), "the newer bytes are still to come");
    }
}
