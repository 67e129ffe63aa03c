//! The store of one disk: put, read, has, list. Opening recovers; dropping writes what is queued and
//! makes the index durable.
//!
//! Durability: [`DiskStore::put`] answers `Durable` only for what survives a power failure.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_common::block::BlockId;
use cairn_common::ids::{DiskUuid, Generation, PartitionId};
use cairn_common::protocol::chunk::PutOutcome;
use cairn_common::service_notify::DiskWait;
use cairn_common::short_circuit::Record;
use cairn_common::telemetry::metric_names;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::committer::Committer;
use super::disk::Disk;
use super::health_reports::{BlockHealth, PendingHealthReports};
use super::index::{Counters, Index};
use super::index_entry::IndexEntry;
use super::index_error::IndexError;
use super::index_folder::IndexFolder;
use super::index_listing::HeldRecord;
use super::maintenance::Maintenance;
use super::occupancy::Occupancy;
use super::options::{StoreOptions, Threads};
use super::prepared::PreparedBlock;
use super::progress::Progress;
use super::reader::{self, ReadOutcome};
use super::reclaim::Reclaimer;
use super::recovery::{Recovered, RecoveryError, recover};
use super::segments::Segments;
use super::shared::Shared;
use super::writer::Writer;

/// Bytes of blocks that may wait for the writer; who brings more waits before.
const MAX_QUEUED_BYTES: usize = 256 << 20;
/// Unit of the queue's bound: a permit is so many bytes.
const PERMIT_BYTES: usize = 4096;
/// The index is locked for so many deletes at once.
const DELETES_AT_ONCE: usize = 64;
/// Deletes wait for each other so long, so that they share a flush of the index.
const DELETE_FLUSH_PAUSE: Duration = Duration::from_millis(200);
/// An index is begun anew so often in one start: because it is damaged, and because there is no room for two.
const MAX_REBUILDS: u32 = 3;

/// A disk cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk failed.
    #[error("{action}: {error}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// Why it failed.
        error: std::io::Error,
    },
    /// The index failed, and rebuilding it, too.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// What is on the disk cannot be read or understood; nothing was changed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
}

/// State of a disk, for reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreReport {
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// Bytes that may still be written, without the reserve.
    pub free_bytes: u64,
    /// The write reserve.
    pub reserve_bytes: u64,
    /// Free bytes of all, the reserve among them.
    pub room_bytes: u64,
    /// The file system that it is on, see [`super::disk::Space`].
    pub file_system: u64,
    /// Blocks on the disk, damaged ones included.
    pub blocks: u64,
    /// Damaged blocks.
    pub damaged_blocks: u64,
    /// Why the disk failed, or None.
    pub failure: Option<String>,
}

/// What the bytes of a disk's segments are used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// Records of blocks that are here.
    pub live_bytes: u64,
    /// All else that takes space: records that nobody needs, and what is left between holes. It
    /// includes the holes themselves where they are not known to free space.
    pub dead_bytes: u64,
    /// Given back to the file system since the start.
    pub returned_bytes: u64,
}

/// The blocks of one disk.
pub struct DiskStore {
    /// There until the store is dropped, maintenance only with threads of its own.
    writer: Option<Writer>,
    maintenance: Option<Maintenance>,
    shared: Arc<Shared>,
    reclaimer: Arc<Mutex<Reclaimer>>,
    queue_room: Semaphore,
    recovered: Recovered,
}

impl DiskStore {
    /// Opens a disk: brings the index in `index_folder` (made if absent, rebuilt if proven to be damaged) up to
    /// the segments. Blocks on IO; a full rebuild reads the whole disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        index_folder: &Path,
        uuid: DiskUuid,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        Self::open_with_progress(disk, index_folder, uuid, options, &Progress::default())
    }

    /// The same; writes to `progress` how far it is.
    pub fn open_with_progress(
        disk: Arc<dyn Disk>,
        index_folder: &Path,
        uuid: DiskUuid,
        options: StoreOptions,
        progress: &Progress,
    ) -> Result<Self, StoreError> {
        let folder = IndexFolder::new(index_folder);
        let mut rebuilds = 0;
        loop {
            match Self::open_on_with_progress(disk.clone(), folder.open(uuid)?, uuid, options, progress) {
                Ok(store) => {
                    folder.is_complete();
                    return Ok(store);
                }
                Err(StoreError::Recovery(RecoveryError::Index(error)))
                    if rebuilds < MAX_REBUILDS && folder.mend(&error)? =>
                {
                    rebuilds += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens a disk with an index that is open.
    pub fn open_on(
        disk: Arc<dyn Disk>,
        index: Index,
        uuid: DiskUuid,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        Self::open_on_with_progress(disk, index, uuid, options, &Progress::default())
    }

    /// The same; writes to `progress` how far it is.
    pub fn open_on_with_progress(
        disk: Arc<dyn Disk>,
        index: Index,
        uuid: DiskUuid,
        options: StoreOptions,
        progress: &Progress,
    ) -> Result<Self, StoreError> {
        let segments = Segments::new(disk);
        let recovered = recover(&segments, &index, uuid, options.index_flush_interval, progress)?;
        tracing::info!(disk = %uuid, ?recovered, blocks = index.counters().blocks, "disk is open");
        let unmeasured = |error| StoreError::Io { action: "cannot measure", error };
        let total_bytes = segments.disk().space().map_err(unmeasured)?.total_bytes;
        let options =
            if segments.disk().holes_free_space() { options } else { options.with_small_segments(total_bytes) };
        let occupancy = Occupancy::measure(&segments).map_err(unmeasured)?;
        let shared = Arc::new(Shared::new(uuid, options, segments, index, occupancy));
        let reclaimer = Arc::new(Mutex::new(Reclaimer::default()));
        let writer = start_writer(&shared, uuid, &recovered)
            .map_err(|error| StoreError::Io { action: "cannot start the writer", error })?;
        let store = Self {
            maintenance: match options.threads {
                Threads::Own => Some(
                    Maintenance::start(shared.clone(), reclaimer.clone(), writer.handle().clone())
                        .map_err(|error| StoreError::Io { action: "cannot start maintenance", error })?,
                ),
                Threads::Callers => None,
            },
            writer: Some(writer),
            shared,
            reclaimer,
            queue_room: Semaphore::new(MAX_QUEUED_BYTES / PERMIT_BYTES),
            recovered,
        };
        store.queue_known_damage()?;
        Ok(store)
    }

    /// Stores blocks. Answers when each is durable or cannot be; one outcome a block, in order. If the
    /// future is dropped, the blocks may be stored all the same.
    pub async fn put(&self, blocks: Vec<PreparedBlock>) -> Vec<PutOutcome> {
        self.put_stamped(blocks).await.into_iter().map(|(outcome, _)| outcome).collect()
    }

    /// The same, with the generations of the replicas; 0 where there is none.
    pub async fn put_stamped(&self, blocks: Vec<PreparedBlock>) -> Vec<(PutOutcome, Generation)> {
        let nothing = vec![(PutOutcome::NoDisk, Generation(0)); blocks.len()];
        if self.failure().is_some() {
            return nothing;
        }
        let bytes: usize = blocks.iter().map(|block| block.data().len()).sum();
        self.served(bytes as u64);
        let permits = bytes.div_ceil(PERMIT_BYTES).clamp(1, MAX_QUEUED_BYTES / PERMIT_BYTES);
        // The semaphore is never closed.
        let (Ok(_room), Some(writer)) = (self.queue_room.acquire_many(permits as u32).await, &self.writer) else {
            return nothing;
        };
        writer.handle().put(blocks).await.unwrap_or(nothing)
    }

    /// Reads the groups of a block that cover `length` bytes from `offset` on. Blocks on IO.
    pub fn read(&self, block: &BlockId, offset: u32, length: u32) -> ReadOutcome {
        self.served(length.into());
        reader::read(&self.shared, block, offset, length)
    }

    /// A whole replica and its file, for another process to read. Blocks on IO of the index.
    pub fn find(&self, block: &BlockId) -> Option<(Record, OwnedFd)> {
        let found = if self.failure().is_none() { reader::find(&self.shared, block) } else { None };
        found.inspect(|(record, _)| self.served(record.bytes.into()))
    }

    fn served(&self, bytes: u64) {
        self.shared.served_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether the block is here, durable, and whole as far as is known. Blocks on IO of the index.
    pub fn has(&self, block: &BlockId) -> bool {
        self.failure().is_none() && matches!(self.shared.index.entry(block), Ok(Some(entry)) if !entry.damaged)
    }

    /// The generations of whole replicas, raised durably to the ones wanted; None where there is no whole one.
    /// Blocks on IO.
    pub fn held(&self, wanted: &[(BlockId, Generation)]) -> Vec<Option<Generation>> {
        let nothing = vec![None; wanted.len()];
        if self.failure().is_some() {
            return nothing;
        }
        let held = self.shared.index.raise(wanted).and_then(|(held, is_unsure)| {
            if is_unsure {
                self.shared.flush_index(Duration::ZERO)?;
            }
            Ok(held)
        });
        held.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot say which blocks are here");
            nothing
        })
    }

    /// Deletes replicas that are older than `condemned`. When it returns, none of them comes back after a crash,
    /// and their space is about to be given back. Blocks on IO.
    pub fn delete(&self, blocks: &[BlockId], condemned: Generation) -> Result<(), IndexError> {
        self.delete_all(&[(blocks, condemned)])
    }

    /// The same for several sets of blocks.
    pub fn delete_all(&self, deletes: &[(&[BlockId], Generation)]) -> Result<(), IndexError> {
        deletes.iter().try_for_each(|(blocks, condemned)| self.forget(blocks, *condemned).map(|_| ()))?;
        self.make_deletes_durable()
    }

    /// Deletes replicas that are older than `condemned` from the index; answers how many. A crash may bring them
    /// back until [`DiskStore::make_deletes_durable`] has returned. Blocks on IO of the index.
    pub fn forget(&self, blocks: &[BlockId], condemned: Generation) -> Result<u64, IndexError> {
        if let Some(reason) = self.failure() {
            return Err(IndexError::Database(reason.to_owned()));
        }
        let mut deleted = 0;
        for some in blocks.chunks(DELETES_AT_ONCE) {
            // Brings them into memory before the index is locked.
            some.iter().try_for_each(|block| self.shared.index.entry(block).map(|_| ()))?;
            deleted += self.shared.index.delete(some, condemned)?;
        }
        metrics::counter!(metric_names::CHUNK_DELETED_BLOCKS).increment(deleted);
        Ok(deleted)
    }

    /// From here on no crash brings back what was deleted, and its space is given back. Blocks on IO.
    pub fn make_deletes_durable(&self) -> Result<(), IndexError> {
        let has_threads = self.shared.options.threads == Threads::Own;
        self.shared.flush_index(if has_threads { DELETE_FLUSH_PAUSE } else { Duration::ZERO })?;
        if !has_threads {
            self.reclaim();
        }
        Ok(())
    }

    /// Sets the lowest generation of all replicas, unless it was set before; durably. Blocks on IO.
    pub fn set_base(&self, base: Generation) -> Result<(), IndexError> {
        if self.shared.index.set_base(base)? { self.shared.flush_index(Duration::ZERO) } else { Ok(()) }
    }

    /// Whether it was set.
    pub fn has_base(&self) -> bool {
        self.shared.index.base() != Generation(0)
    }

    /// Gives back all space that can be given back. Maintenance does it all the time; this is for stores without
    /// threads of their own, and for tests. Blocks on IO.
    pub fn reclaim(&self) {
        let Some(writer) = &self.writer else { return };
        let mut reclaimer = self.reclaimer.lock();
        loop {
            reclaimer.run(&self.shared, usize::MAX);
            let has_copied = reclaimer.rewriter.run(&self.shared, writer.handle(), u64::MAX) > 0;
            if !has_copied || self.shared.flush_index(Duration::ZERO).is_err() {
                return;
            }
        }
    }

    /// Names, generations and sizes of all replicas in order, after `after`; see [`Index::inventory`].
    pub fn inventory(&self, after: Option<&BlockId>, limit: usize) -> Result<(Vec<HeldRecord>, bool), IndexError> {
        self.shared.index.inventory(after, limit)
    }

    /// What its bytes are used for.
    pub fn usage(&self) -> StoreUsage {
        let live_bytes = self.shared.index.live_bytes();
        let occupancy = &self.shared.occupancy;
        StoreUsage {
            live_bytes,
            dead_bytes: occupancy.total().saturating_sub(live_bytes),
            returned_bytes: occupancy.returned(),
        }
    }

    /// Whole blocks of a partition; see [`Index::list`].
    pub fn list(
        &self,
        partition: PartitionId,
        partitions: u32,
        after: Option<&BlockId>,
        limit: usize,
    ) -> Result<(Vec<BlockId>, bool), IndexError> {
        self.shared.index.list(partition, partitions, after, limit)
    }

    /// The disk's id.
    pub fn uuid(&self) -> DiskUuid {
        self.shared.disk
    }

    /// Why the disk failed, or None while it works.
    pub fn failure(&self) -> Option<&str> {
        self.shared.health.failure()
    }

    /// Its state.
    pub fn report(&self) -> StoreReport {
        let room = self.shared.room();
        let deferred = self.shared.deferred_bytes.load(Ordering::Relaxed);
        let Counters { blocks, damaged } = self.shared.index.counters();
        StoreReport {
            capacity_bytes: room.total_bytes,
            free_bytes: (room.for_puts(false) + deferred).min(room.total_bytes),
            reserve_bytes: room.reserve_bytes,
            room_bytes: room.free_bytes,
            file_system: room.file_system,
            blocks,
            damaged_blocks: damaged,
            failure: self.failure().map(str::to_owned),
        }
    }

    /// How many of the damaged blocks count. 0 if the index cannot be read.
    pub fn damaged_blocks(&self, counts: impl Fn(&BlockId) -> bool) -> u64 {
        self.shared.index.damaged().map_or(0, |blocks| blocks.iter().filter(|block| counts(block)).count() as u64)
    }

    /// How long a sync took lately. None: there were too few.
    pub fn sync_time(&self) -> Option<Duration> {
        self.shared.sync_times.average(Instant::now())
    }

    /// Reports about blocks that the metadata leader has not confirmed.
    pub fn health_reports(&self) -> &PendingHealthReports {
        &self.shared.health_reports
    }

    /// Reports all known damage again: after a start, and to a leader that knows nothing.
    pub fn report_all_damage(&self) {
        if let Err(error) = self.queue_known_damage() {
            self.shared.health.fail(error.to_string());
        }
    }

    fn queue_known_damage(&self) -> Result<(), IndexError> {
        let blocks = self.shared.index.damaged()?;
        blocks.into_iter().for_each(|block| self.shared.health_reports.add(block, BlockHealth::Damaged));
        Ok(())
    }

    /// Says when the writer's thread waits for the disk.
    pub fn disk_wait(&self) -> DiskWait {
        self.shared.disk_wait.clone()
    }

    /// What recovery found when the disk was opened.
    pub fn recovered(&self) -> Recovered {
        self.recovered
    }

    /// Visits all that the index knows. For tests and tools: it walks the whole index.
    pub fn for_each(&self, visit: impl FnMut(BlockId, IndexEntry) -> bool) -> Result<(), IndexError> {
        self.shared.index.for_each(visit)
    }

    /// Makes the index durable now.
    pub fn flush_index(&self) -> Result<(), IndexError> {
        self.shared.index.flush()
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        self.maintenance = None;
        // Writes what is queued; only then the index is complete.
        self.writer = None;
        if self.failure().is_none()
            && let Err(error) = self.shared.index.flush()
        {
            tracing::error!(%error, "cannot make the index durable; the next start reads more");
        }
    }
}

fn start_writer(shared: &Arc<Shared>, uuid: DiskUuid, recovered: &Recovered) -> std::io::Result<Writer> {
    Writer::start(Committer::new(shared.clone(), uuid, recovered)?, shared.clone())
}
