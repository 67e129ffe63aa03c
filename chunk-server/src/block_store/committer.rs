//! Group commit: writes the records of many puts and makes them durable with one fdatasync. This is the only code that
//! appends records to segments, and it runs on one thread per disk.
//!
//! Durability: the committer writes the records, calls fdatasync, syncs the directory if the segment is new, updates
//! the index, and only then responds. No put returns `Durable` before all of these steps. A failed sync marks the disk
//! as failed.
//!
//! After a small batch of records, the committer appends zeros, which the next small batches overwrite. Overwriting is
//! cheaper to sync than appending. If a write extends a file or fills preallocated space, the sync must also write the
//! file system's own metadata. This metadata includes at least the inode and usually a journal, which needs additional
//! flushes.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskUuid, Generation};
use cairn_proto::protocol::chunk::PutOutcome;
use cairn_runtime::telemetry::metric_names;

use super::disk::{SegmentFile, SegmentId};
use super::free_space::{FreeSpace, Purpose};
use super::health_reports::BlockHealth;
use super::index::{Change, Position};
use super::index_entry::IndexEntry;
use super::index_error::IndexError;
use super::prepared::PreparedBlock;
use super::record::{HEADER_BYTES, RECORD_ALIGN, RecordHeader, shard_byte};
use super::recovery::Recovered;
use super::shared::Shared;
use crate::block_gc::{Replica, Step};

/// The number of bytes to preallocate at a time, so that segments are contiguous on the disk.
const RESERVE_STEP_BYTES: u64 = 32 << 20;
/// Space is preallocated only if more than this many bytes are free. On a nearly full disk, preallocated space would
/// count as used, so the write reserve would appear smaller than it is.
const MIN_FREE_TO_PREALLOCATE_BYTES: u64 = 8 * RESERVE_STEP_BYTES;
/// The number of zero bytes that the committer appends after a small batch. Later batches overwrite the zeros, which
/// cover about 60 blocks of 4 KiB.
const BLANK_BYTES: usize = 256 << 10;
/// The maximum size of a small batch, in bytes. Appending zeros does not pay off for a larger batch, because writing
/// the batch takes longer than the file system's metadata commit.
const SMALL_BATCH_BYTES: u64 = 64 << 10;
/// The minimum size of a block that bypasses the page cache, in bytes. Smaller blocks would save little CPU time, and
/// applications often read small files soon after they were written.
const LARGE_BLOCK_BYTES: usize = 256 << 10;

static BLANK: [u8; BLANK_BYTES] = [0; BLANK_BYTES];

/// Writes to one disk.
pub(super) struct Committer {
    shared: Arc<Shared>,
    disk: DiskUuid,
    active: Option<Active>,
    last_segment: SegmentId,
    last_batch: u64,
    /// Whether a segment has been created since the directory was last synced.
    folder_is_dirty: bool,
    /// Whether the disk has enough free space to preallocate some for a segment.
    is_plentiful: bool,
    /// The bytes written since the free space was last updated. The file system may not have counted these bytes yet.
    uncounted_bytes: u64,
}

/// The active segment, to which new records are appended.
struct Active {
    segment: SegmentId,
    file: Arc<dyn SegmentFile>,
    end: u64,
    reserved: u64,
    /// The length of the file. The bytes from `end` up to this length are zeros.
    written: u64,
}

impl Active {
    /// Returns the number of zero bytes to append after a batch of the given size.
    fn blank_behind(&self, bytes: u64, segment_bytes: u64) -> usize {
        let end = self.end + bytes;
        if bytes > SMALL_BATCH_BYTES || end <= self.written {
            return 0;
        }
        BLANK_BYTES.min(segment_bytes.saturating_sub(end) as usize)
    }
}

/// The outcome of storing a block, and the generation of its replica. The generation is 0 if the replica is not
/// durable.
pub(super) type Stored = (PutOutcome, Generation);

/// Returns the result for a block that was not stored.
fn refused(outcome: PutOutcome) -> Stored {
    (outcome, Generation(0))
}

/// How the outcome for a block is determined.
enum Place {
    Known(Stored),
    /// The replica exists and its generation has just been raised. The change is durable after the next index flush.
    Raised(Generation),
    Write(usize),
}

struct Write<'a> {
    block: &'a PreparedBlock,
    heals: bool,
    generation: Generation,
    outcome: PutOutcome,
}

/// The state of a block on this disk.
enum BlockState {
    /// The disk has an intact replica.
    Replica(Place),
    /// The disk has a damaged replica or a wrong shard. The new record inherits its generation.
    Damaged(Generation),
    Nothing,
}

impl Committer {
    /// Creates a committer that continues at the position where recovery ended.
    pub(super) fn new(shared: Arc<Shared>, disk: DiskUuid, recovered: &Recovered) -> io::Result<Self> {
        let position = recovered.position;
        let active = if position.segment.0 == 0 || recovered.needs_new_segment {
            None
        } else {
            let file = shared.segments.file(position.segment)?;
            let end = position.offset;
            Some(Active { segment: position.segment, file, end, reserved: end, written: end })
        };
        Ok(Self {
            shared,
            disk,
            active,
            last_segment: position.segment,
            last_batch: position.batch,
            folder_is_dirty: false,
            is_plentiful: false,
            uncounted_bytes: 0,
        })
    }

    /// Stores the blocks of the jobs. Returns one outcome per block, in the same order.
    pub(super) fn commit(&mut self, jobs: &[&[PreparedBlock]]) -> Vec<Vec<Stored>> {
        let mut writes: Vec<Write<'_>> = Vec::new();
        let mut first: HashMap<BlockId, usize> = HashMap::new();
        let incoming = jobs.iter().copied().flatten().map(PreparedBlock::record_bytes).sum();
        let mut free_space = self.shared.free_space();
        let has_background = jobs.iter().copied().flatten().any(|block| block.purpose() == Purpose::Background);
        let strictest = if has_background { Purpose::Background } else { Purpose::Application };
        if self.update_space(free_space.available(strictest), incoming) {
            free_space = self.shared.free_space();
        }
        self.is_plentiful = free_space.for_puts(false) > MIN_FREE_TO_PREALLOCATE_BYTES;
        let mut place_of = |prepared| self.place(prepared, &mut writes, &mut first, &mut free_space);
        let places: Vec<Vec<Place>> = jobs.iter().map(|blocks| blocks.iter().map(&mut place_of).collect()).collect();
        let mut done = 0;
        while done < writes.len() && self.shared.health.failure().is_none() {
            let run = self.run_length(&writes[done..]);
            self.write_run(&mut writes[done..done + run]);
            done += run;
        }
        // These writes may have used part of the write reserve. Update the free space figure, so that the next
        // heartbeat shows the leader how much of the reserve is left.
        self.update_space(free_space.for_puts(false), 0);
        let has_raised = places.iter().flatten().any(|place| matches!(place, Place::Raised(_)));
        let is_raised = has_raised && self.shared.flush_index(Duration::ZERO).is_ok();
        let outcome = |place: Place| match place {
            Place::Known(stored) => stored,
            Place::Raised(generation) if is_raised => (PutOutcome::Durable, generation),
            Place::Raised(_) => refused(PutOutcome::NoDisk),
            Place::Write(index) if writes[index].outcome == PutOutcome::Durable => {
                (PutOutcome::Durable, writes[index].generation)
            }
            Place::Write(index) => refused(writes[index].outcome),
        };
        places.into_iter().map(|places| places.into_iter().map(outcome).collect()).collect()
    }

    /// Asks the file system to recount its free space if the next write might exceed `available`. The last count
    /// may not include recent writes, so this check subtracts both the recently written bytes and the `incoming` bytes
    /// from that count. Returns whether an update was requested.
    fn update_space(&mut self, available: u64, incoming: u64) -> bool {
        let is_due = self.uncounted_bytes > 0 && self.uncounted_bytes + incoming > available;
        if is_due {
            let _waiting = self.shared.disk_wait.begin();
            self.shared.segments.disk().update_space();
            self.uncounted_bytes = 0;
        }
        is_due
    }

    fn place<'a>(
        &self,
        block: &'a PreparedBlock,
        writes: &mut Vec<Write<'a>>,
        first: &mut HashMap<BlockId, usize>,
        free_space: &mut FreeSpace,
    ) -> Place {
        if self.shared.health.failure().is_some() {
            return Place::Known(refused(PutOutcome::NoDisk));
        }
        let name = block.block();
        if let Some(index) = first.get(&name) {
            if writes[*index].block.identity() != block.identity() {
                return Place::Known(refused(PutOutcome::HashMismatch));
            }
            writes[*index].generation = writes[*index].generation.max(block.at_least());
            return Place::Write(*index);
        }
        let waiting = self.shared.disk_wait.begin();
        let here = self.here(block);
        drop(waiting);
        let (generation, heals) = match here {
            Ok(BlockState::Replica(place)) => return place,
            Ok(BlockState::Damaged(generation)) => (generation.max(block.generation()), true),
            Ok(BlockState::Nothing) => (block.generation().max(block.at_least()), false),
            Err(error) => {
                self.shared.health.fail(error.to_string());
                return Place::Known(refused(PutOutcome::NoDisk));
            }
        };
        if !self.shared.admission.admits(block, heals, free_space) {
            return Place::Known(refused(PutOutcome::NoSpace));
        }
        free_space.take(block.record_bytes());
        // `first` maps each block to its write in this batch. If the batch contains a second put of the same block,
        // both puts share that write. A copy that moves a record out of an old segment is not listed. The index may
        // discard such a copy. If a put shared the copy's write, the put would then be acknowledged although no replica
        // exists.
        if block.origin().is_none() {
            first.insert(name, writes.len());
        }
        writes.push(Write { block, heals, generation, outcome: PutOutcome::NoDisk });
        Place::Write(writes.len() - 1)
    }

    /// Looks up the block in the index, which contains only durable records.
    fn here(&self, block: &PreparedBlock) -> Result<BlockState, IndexError> {
        let index = &self.shared.index;
        let name = block.block();
        let entry = index.entry(&name)?;
        if let Some(origin) = block.origin() {
            let is_copied = entry.is_some_and(|entry| entry.same_record(&origin) && !entry.damaged);
            // This write is a copy that moves a record out of an old segment. The copy is not needed if the block was
            // deleted or stored again after the record was read.
            return Ok(if is_copied {
                BlockState::Nothing
            } else {
                BlockState::Replica(Place::Known(refused(PutOutcome::NotOwner)))
            });
        }
        let replica = entry.map(|entry| entry.replica(index.base().0));
        if let Some((entry, replica)) = entry.zip(replica).filter(|(entry, _)| entry.shard != 0)
            && (entry.damaged || self.identity(&entry) != Some(block.identity()))
        {
            return Ok(match block.is_trusted() {
                true => BlockState::Damaged(replica.generation.max(block.at_least())),
                false => BlockState::Replica(Place::Known(refused(PutOutcome::HashMismatch))),
            });
        }
        match Replica::put(replica, block.at_least()) {
            Step::Write(generation) if replica.is_some() => return Ok(BlockState::Damaged(generation)),
            Step::Write(_) | Step::Delete => return Ok(BlockState::Nothing),
            Step::Nothing | Step::Raise(_) => {}
        }
        let (held, is_unsure) = index.raise(&[(name, block.at_least())])?;
        let place = match held[..] {
            [Some(generation)] if is_unsure => Place::Raised(generation),
            [Some(generation)] => Place::Known((PutOutcome::Durable, generation)),
            // The replica was deleted after the lookup above, so the block must be written again.
            _ => return Ok(BlockState::Nothing),
        };
        metrics::counter!(metric_names::CHUNK_PUTS, "outcome" => "present").increment(1);
        Ok(BlockState::Replica(place))
    }

    /// Returns the [identity](PreparedBlock::identity) of a stored shard, or `None` if its header is unreadable.
    fn identity(&self, entry: &IndexEntry) -> Option<(u32, BlockHash)> {
        let bytes = self.shared.segments.file(entry.segment).ok()?.read_at(entry.offset, HEADER_BYTES).ok()?;
        let header = RecordHeader::decode(bytes.first_chunk()?).ok()?;
        Some((header.logical_bytes, header.stored_hash))
    }

    /// Returns how many of the writes fit into the active segment. The result is at least one, even if the first write
    /// needs a new segment.
    fn run_length(&self, writes: &[Write<'_>]) -> usize {
        let mut free_space = match &self.active {
            Some(active) => self.shared.options.segment_bytes.saturating_sub(active.end),
            None => self.shared.options.segment_bytes,
        };
        let mut run = 0;
        for write in writes {
            let bytes = write.block.record_bytes();
            if bytes > free_space {
                break;
            }
            free_space -= bytes;
            run += 1;
        }
        run.max(1)
    }

    /// Writes records into one segment and makes them durable.
    fn write_run(&mut self, run: &mut [Write<'_>]) {
        let shared = self.shared.clone();
        let _waiting = shared.disk_wait.begin();
        match self.try_write_run(run) {
            Ok(()) => run.iter_mut().for_each(|write| write.outcome = PutOutcome::Durable),
            Err(Failure::Full) => run.iter_mut().for_each(|write| write.outcome = PutOutcome::NoSpace),
            Err(Failure::Disk(reason)) => self.shared.health.fail(reason),
        }
    }

    fn try_write_run(&mut self, run: &[Write<'_>]) -> Result<(), Failure> {
        let bytes: u64 = run.iter().map(|write| write.block.record_bytes()).sum();
        self.ensure_space(bytes)?;
        let Some(active) = &mut self.active else {
            return Err(Failure::Disk("no active segment".to_owned()));
        };
        let batch = self.last_batch + 1;
        let headers = headers(run, self.disk, active, batch);
        let encoded: Vec<[u8; HEADER_BYTES]> = headers.iter().map(RecordHeader::encode).collect();
        let blank = if self.is_plentiful { active.blank_behind(bytes, self.shared.options.segment_bytes) } else { 0 };
        let mut pieces = pieces(run, &encoded);
        pieces.push(IoSlice::new(&BLANK[..blank]));
        let written = if bypasses_page_cache(run) {
            active.file.write_direct_at(active.end, &pieces)
        } else {
            active.file.write_at(active.end, &pieces).map(|()| 0)
        };
        let direct_bytes = written.map_err(|error| Self::written_badly(active, &error))?;
        let began = Instant::now();
        active.file.sync_data().map_err(|error| disk("fdatasync of a segment", &error))?;
        let (now, took) = (Instant::now(), began.elapsed());
        self.shared.sync_times.add(now, took);
        metrics::histogram!(metric_names::CHUNK_FDATASYNC_SECONDS).record(took.as_secs_f64());
        if self.folder_is_dirty {
            self.shared
                .segments
                .disk()
                .sync_directory()
                .map_err(|error| disk("fsync of the segment directory", &error))?;
            self.folder_is_dirty = false;
        }
        active.end += bytes;
        active.written = active.written.max(active.end + blank as u64);
        self.last_batch = batch;
        self.uncounted_bytes += bytes;
        self.shared.occupancy.add(active.segment, bytes);
        let changes: Vec<Change> = headers.iter().zip(run).map(|(header, write)| change(header, write.block)).collect();
        let position = Position { segment: active.segment, offset: active.end, batch };
        self.shared.index.apply(&changes, Some(position)).map_err(|error| match error {
            // The index could not be updated. The records remain in the segment, but their puts are not acknowledged.
            IndexError::Full(_) => Failure::Full,
            error => Failure::Disk(error.to_string()),
        })?;
        self.shared.index_is_dirty();
        for write in run.iter().filter(|write| write.heals) {
            self.shared.health_reports.add(write.block.block(), BlockHealth::Repaired);
        }
        let puts = run.iter().filter(|write| write.block.origin().is_none()).count();
        metrics::counter!(metric_names::CHUNK_PUTS, "outcome" => "stored").increment(puts as u64);
        metrics::histogram!(metric_names::CHUNK_BLOCKS_PER_FSYNC).record(run.len() as f64);
        metrics::counter!(metric_names::CHUNK_WRITTEN_BYTES).increment(bytes);
        metrics::counter!(metric_names::CHUNK_DIRECT_WRITTEN_BYTES).increment(direct_bytes);
        Ok(())
    }

    /// Ensures that the active segment has space for `bytes`, and starts a new segment if it does not.
    fn ensure_space(&mut self, bytes: u64) -> Result<(), Failure> {
        let fits = |active: &Active| active.end == 0 || active.end + bytes <= self.shared.options.segment_bytes;
        if !self.active.as_ref().is_some_and(fits) {
            if let Some(full) = self.active.take() {
                // The truncation only releases the unused space after the last record, so a failure is harmless.
                if let Err(error) = full.file.truncate(full.end) {
                    tracing::warn!(
                        segment = %full.segment, %error,
                        "cannot release the preallocated space of a segment"
                    );
                }
            }
            let segment = SegmentId(self.last_segment.0 + 1);
            let file = self.shared.segments.create(segment).map_err(|error| match is_full(&error) {
                true => Failure::Full,
                false => disk("creation of a segment", &error),
            })?;
            self.last_segment = segment;
            self.folder_is_dirty = true;
            self.active = Some(Active { segment, file, end: 0, reserved: 0, written: 0 });
        }
        // Preallocate only on file systems on which punching a hole is known to free space. Preallocated space forms
        // one large extent, and other file systems may be unable to free a part of an extent.
        let may_reserve = self.is_plentiful && self.shared.segments.disk().holes_free_space();
        let wants = |active: &&mut Active| may_reserve && active.end + bytes > active.reserved;
        if let Some(active) = self.active.as_mut().filter(wants) {
            let want = bytes.max(RESERVE_STEP_BYTES);
            let limit = self.shared.options.segment_bytes.saturating_sub(active.end).max(bytes);
            let step = want.min(limit);
            // Preallocation is optional. It fails on nearly full disks and on file systems that do not support it.
            if let Err(error) = active.file.reserve(active.end, step) {
                tracing::debug!(segment = %active.segment, %error, "cannot preallocate space for a segment");
            }
            active.reserved = active.end + step;
        }
        Ok(())
    }

    /// Handles a failed write. If the disk is full, the segment is truncated to its last record and the disk stays in
    /// service. After any other error, the disk is marked as failed.
    fn written_badly(active: &mut Active, error: &io::Error) -> Failure {
        if is_full(error) {
            match active.file.truncate(active.end) {
                Ok(()) => {
                    active.written = active.end;
                    Failure::Full
                }
                Err(error) => disk("truncation of a segment on a full disk", &error),
            }
        } else {
            disk("write to a segment", error)
        }
    }
}

enum Failure {
    Full,
    Disk(String),
}

fn disk(action: &str, error: &io::Error) -> Failure {
    Failure::Disk(format!("{action} failed: {error}"))
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}

/// Returns whether a batch is written with direct I/O. That needs a large block, or as many bytes of records that a
/// rewrite moves, because nobody is about to read those.
fn bypasses_page_cache(run: &[Write<'_>]) -> bool {
    let blocks = run.iter().map(|write| write.block);
    let uncached = blocks.filter(|block| block.data().len() >= LARGE_BLOCK_BYTES || block.origin().is_some());
    uncached.map(|block| block.data().len()).sum::<usize>() >= LARGE_BLOCK_BYTES
}

fn headers(run: &[Write<'_>], disk: DiskUuid, active: &Active, batch: u64) -> Vec<RecordHeader> {
    let mut offset = active.end;
    let mut headers = Vec::with_capacity(run.len());
    for write in run {
        let header = RecordHeader {
            disk,
            segment: active.segment,
            offset,
            batch,
            block: write.block.block(),
            shard: shard_byte(&write.block.block()),
            generation: write.generation.0,
            encoding: write.block.encoding(),
            key_id: 0,
            logical_bytes: write.block.logical_bytes(),
            stored_bytes: write.block.data().len() as u32,
            stored_hash: write.block.identity().1,
        };
        offset += header.record_bytes();
        headers.push(header);
    }
    headers
}

/// Returns the index change for a record that has become durable.
fn change(header: &RecordHeader, block: &PreparedBlock) -> Change {
    let entry = IndexEntry::of(header, false);
    match block.origin() {
        Some(from) => Change::Moved { block: header.block, from, to: entry },
        None => Change::Stored(header.block, entry),
    }
}

/// Returns the buffers to write for these records. Each record consists of its header, the hashes of its verification
/// groups (chaining values), its payload and padding.
fn pieces<'a>(run: &'a [Write<'_>], headers: &'a [[u8; HEADER_BYTES]]) -> Vec<IoSlice<'a>> {
    static PADDING: [u8; RECORD_ALIGN as usize] = [0; RECORD_ALIGN as usize];
    let mut pieces = Vec::with_capacity(run.len() * 4);
    for (write, header) in run.iter().zip(headers) {
        let groups = write.block.tree().groups.as_flattened();
        let data = write.block.data();
        let end = (HEADER_BYTES + groups.len() + data.len()) as u64;
        let padding = (end.next_multiple_of(RECORD_ALIGN) - end) as usize;
        pieces.push(IoSlice::new(header));
        if !groups.is_empty() {
            pieces.push(IoSlice::new(groups));
        }
        pieces.push(IoSlice::new(data));
        if padding > 0 {
            pieces.push(IoSlice::new(&PADDING[..padding]));
        }
    }
    pieces
}
