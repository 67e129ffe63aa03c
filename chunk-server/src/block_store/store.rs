//! The block store of one disk, which stores, reads, lists and deletes blocks. Opening a store runs recovery. Dropping
//! it writes the queued blocks and flushes the index.
//!
//! Durability: [`DiskStore::put`] returns `Durable` only for blocks that will survive a power failure.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_net::short_circuit::Record;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskUuid, Generation};
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use cairn_proto::protocol::chunk::PutOutcome;
use cairn_proto::protocol::metadata_space::SharedFloor;
use cairn_runtime::service_notify::DiskWait;
use cairn_runtime::telemetry::metric_names;
use parking_lot::Mutex;

use super::activity::STALLED_AFTER;
use super::committer::Committer;
use super::disk::Disk;
use super::fair_permits::Peer;
use super::health_reports::{BlockHealth, PendingHealthReports};
use super::index::{Counters, Index};
use super::index_directory::IndexDirectory;
use super::index_entry::IndexEntry;
use super::index_error::IndexError;
use super::index_listing::HeldRecord;
use super::maintenance::Maintenance;
use super::occupancy::Occupancy;
use super::options::{StoreOptions, Threads};
use super::prepared::PreparedBlock;
use super::progress::Progress;
use super::queues::{DiskQueues, QueueError};
use super::reader::{self, Accepted, ReadOutcome};
use super::reclaim::Reclaimer;
use super::recovery::{Recovered, RecoveryError, recover};
use super::segments::Segments;
use super::shared::Shared;
use super::writer::{Writer, data_bytes};

/// The maximum number of blocks that are deleted while the index's lock is held.
const DELETES_AT_ONCE: usize = 64;
/// The minimum interval between index flushes for deletes, so that concurrent deletes share a flush.
const DELETE_FLUSH_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of times that an index rebuild is restarted while a disk is being opened. A rebuild restarts if
/// the index is damaged, or if the disk lacks the space for both the old and the new index.
const MAX_REBUILDS: u32 = 3;

/// A disk cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk failed.
    #[error("{action}: {error}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// Why it failed.
        error: std::io::Error,
    },
    /// The index can be neither used nor rebuilt.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// The segments cannot be read or interpreted. Nothing was changed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
}

/// The state of a disk, as reported to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreReport {
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// The free space in bytes, excluding the write reserve.
    pub free_bytes: u64,
    /// The size of the write reserve, in bytes.
    pub reserve_bytes: u64,
    /// The free space in bytes, including the write reserve.
    pub room_bytes: u64,
    /// The identifier of the disk's file system. See [`super::disk::Space`].
    pub file_system: u64,
    /// The number of blocks on the disk, including damaged ones.
    pub blocks: u64,
    /// The number of damaged blocks.
    pub damaged_blocks: u64,
    /// The reason why the disk failed, or `None` if it is healthy.
    pub failure: Option<String>,
}

/// A breakdown of the space that a disk's segments occupy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// The size of the live records, in bytes.
    pub live_bytes: u64,
    /// The occupied bytes that are not live records, namely dead records and partial pages between holes. On file
    /// systems where holes are not known to free space, the holes are included as well.
    pub dead_bytes: u64,
    /// The number of bytes reclaimed since the disk was opened.
    pub returned_bytes: u64,
}

/// The blocks of one disk.
pub struct DiskStore {
    /// The writer, which is `None` only while the store is being dropped. `maintenance` exists only if the store has
    /// its own threads.
    writer: Option<Writer>,
    maintenance: Option<Maintenance>,
    pub(super) shared: Arc<Shared>,
    reclaimer: Arc<Mutex<Reclaimer>>,
    recovered: Recovered,
}

impl DiskStore {
    /// Opens a disk, and brings the index in `index_directory` up to date with the segments. A missing index is
    /// created, and an index that is proven to be damaged is rebuilt. The call blocks on I/O, and a full rebuild reads
    /// the whole disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        index_directory: &Path,
        uuid: DiskUuid,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        Self::open_with_progress(disk, index_directory, uuid, options, &Progress::default())
    }

    /// Works like [`Self::open`], and reports its progress to `progress`.
    pub fn open_with_progress(
        disk: Arc<dyn Disk>,
        index_directory: &Path,
        uuid: DiskUuid,
        options: StoreOptions,
        progress: &Progress,
    ) -> Result<Self, StoreError> {
        // Opening the index would create a directory that has disappeared.
        disk.space().map_err(|error| StoreError::Io { action: "cannot examine the disk's directory", error })?;
        let directory = IndexDirectory::new(index_directory);
        let mut rebuilds = 0;
        loop {
            match Self::open_on_with_progress(disk.clone(), directory.open(uuid)?, uuid, options, progress) {
                Ok(store) => {
                    directory.is_complete();
                    return Ok(store);
                }
                Err(StoreError::Recovery(RecoveryError::Index(error)))
                    if rebuilds < MAX_REBUILDS && directory.repair(&error)? =>
                {
                    rebuilds += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens a disk with an index that is already open.
    pub fn open_on(
        disk: Arc<dyn Disk>,
        index: Index,
        uuid: DiskUuid,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        Self::open_on_with_progress(disk, index, uuid, options, &Progress::default())
    }

    /// Works like [`Self::open_on`], and reports its progress to `progress`.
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
        let unmeasured = |error| StoreError::Io { action: "cannot determine the disk's space usage", error };
        let total_bytes = segments.disk().space().map_err(unmeasured)?.total_bytes;
        let options =
            if segments.disk().holes_free_space() { options } else { options.with_small_segments(total_bytes) };
        let occupancy = Occupancy::measure(&segments).map_err(unmeasured)?;
        let shared = Arc::new(Shared::new(uuid, options, segments, index, occupancy));
        let reclaimer = Arc::new(Mutex::new(Reclaimer::default()));
        let writer = start_writer(&shared, uuid, &recovered)
            .map_err(|error| StoreError::Io { action: "cannot start the writer thread", error })?;
        let store = Self {
            maintenance: match options.threads {
                Threads::Own => Some(
                    Maintenance::start(shared.clone(), reclaimer.clone(), writer.handle().clone())
                        .map_err(|error| StoreError::Io { action: "cannot start the maintenance thread", error })?,
                ),
                Threads::Callers => None,
            },
            writer: Some(writer),
            shared,
            reclaimer,
            recovered,
        };
        store.queue_known_damage()?;
        Ok(store)
    }

    /// Stores blocks, and returns once each of them is durable or has failed. The result has one outcome per block, in
    /// order. If the future is dropped, the blocks may still be stored.
    pub async fn put(&self, blocks: Vec<PreparedBlock>) -> Vec<PutOutcome> {
        self.put_stamped(blocks).await.into_iter().map(|(outcome, _)| outcome).collect()
    }

    /// Works like [`Self::put`], and also returns the generation of each replica, or 0 if the block was not stored.
    pub async fn put_stamped(&self, blocks: Vec<PreparedBlock>) -> Vec<(PutOutcome, Generation)> {
        self.put_for(Peer::Servers, blocks).await
    }

    /// Works like [`Self::put_stamped`], within the share of `peer`.
    pub(crate) async fn put_for(&self, peer: Peer, blocks: Vec<PreparedBlock>) -> Vec<(PutOutcome, Generation)> {
        let nothing = vec![(PutOutcome::NoDisk, Generation(0)); blocks.len()];
        if self.failure().is_some() {
            return nothing;
        }
        self.served(data_bytes(&blocks) as u64);
        let Some(writer) = &self.writer else { return nothing };
        writer.put(peer, blocks).await.unwrap_or(nothing)
    }

    /// Lets the next background write of a block, or of one of its shards, go below the floor of free space.
    pub fn lend_space(&self, block: BlockId) {
        self.shared.admission.lend(block);
    }

    /// Returns whether fetching a block for background work would be in vain: the disk has reached its floor, and has
    /// no record that the block could replace. Blocks on I/O.
    pub fn lacks_space_for(&self, block: &BlockId) -> bool {
        self.shared.admission.is_at_floor(&self.shared.free_space())
            && matches!(self.shared.index.entry(block), Ok(None))
    }

    /// Reads and verifies the groups of a block that cover `length` bytes starting at `offset`. Blocks on I/O.
    pub fn read(&self, block: &BlockId, offset: u32, length: u32) -> ReadOutcome {
        self.read_as(block, offset, length, Accepted::Plain)
    }

    /// Works like [`Self::read`], but may leave the groups compressed.
    pub fn read_as(&self, block: &BlockId, offset: u32, length: u32, accepted: Accepted) -> ReadOutcome {
        self.served(length.into());
        reader::read(&self.shared, block, (offset, length), accepted)
    }

    /// Reads a range of a shard together with all chaining values, and verifies what can be verified. Blocks on I/O.
    pub fn read_shard(&self, name: &BlockId, offset: u32, length: u32) -> ReadOutcome {
        self.served(length.into());
        reader::read_shard(&self.shared, name, (offset, length))
    }

    /// Returns whether the disk has an intact replica, after verifying its data and its chaining values. A corrupt
    /// replica is marked as damaged. Blocks on I/O.
    pub fn verify(&self, block: &BlockId) -> bool {
        if block.pool.shard().is_some() {
            let is_found = || {
                matches!(
                    self.read_shard(block, 0, u32::MAX),
                    ReadOutcome::Found { .. } | ReadOutcome::Compressed { .. }
                )
            };
            return self.has(block) && is_found();
        }
        // A whole block needs no proof. The proofs of any two groups together depend on every chaining value.
        let reads = [(0, u32::MAX), (0, 1), (VERIFY_GROUP_BYTES as u32, 1)];
        let is_found = |(offset, length)| matches!(self.read(block, offset, length), ReadOutcome::Found { .. });
        self.has(block) && reads.into_iter().all(is_found)
    }

    /// Returns the location of an intact replica and its segment file, for another process to read. Blocks on index
    /// I/O.
    pub fn find(&self, block: &BlockId) -> Option<(Record, OwnedFd)> {
        let found = if self.failure().is_none() { reader::find(&self.shared, block) } else { None };
        found.inspect(|(record, _)| self.served(record.bytes.into()))
    }

    pub(super) fn served(&self, bytes: u64) {
        self.shared.served_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns whether the disk has a durable replica of the block that is not known to be damaged. Blocks on index
    /// I/O.
    pub fn has(&self, block: &BlockId) -> bool {
        self.failure().is_none() && matches!(self.shared.index.entry(block), Ok(Some(entry)) if !entry.damaged)
    }

    /// Durably raises the generation of each intact replica to at least the wanted value. Returns the resulting
    /// generations, with `None` for a block without an intact replica. The call blocks on I/O.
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
            tracing::error!(%error, "cannot determine which blocks this disk stores");
            nothing
        })
    }

    /// Deletes the replicas whose generation is lower than `condemned`, the generation in which the blocks were marked
    /// for deletion. Once this method returns, a crash cannot restore the replicas, and their space will be reclaimed.
    /// The call blocks on I/O.
    pub fn delete(&self, blocks: &[BlockId], condemned: Generation) -> Result<(), IndexError> {
        self.delete_all(&[(blocks, condemned)])
    }

    /// Works like [`Self::delete`] for several sets of blocks.
    pub fn delete_all(&self, deletes: &[(&[BlockId], Generation)]) -> Result<(), IndexError> {
        deletes.iter().try_for_each(|(blocks, condemned)| self.forget(blocks, *condemned).map(|_| ()))?;
        self.make_deletes_durable()
    }

    /// Removes the replicas whose generation is older than `condemned` from the index, and returns their number. A
    /// crash can restore the replicas until [`DiskStore::make_deletes_durable`] has returned. The call blocks on index
    /// I/O.
    pub fn forget(&self, blocks: &[BlockId], condemned: Generation) -> Result<u64, IndexError> {
        if let Some(reason) = self.failure() {
            return Err(IndexError::Database(reason.to_owned()));
        }
        let mut deleted = 0;
        for some in blocks.chunks(DELETES_AT_ONCE) {
            // Load the entries into the cache first. The deletion holds the index's lock, and should not wait for disk
            // reads during that time.
            some.iter().try_for_each(|block| self.shared.index.entry(block).map(|_| ()))?;
            deleted += self.shared.index.delete(some, condemned)?;
        }
        metrics::counter!(metric_names::CHUNK_DELETED_BLOCKS).increment(deleted);
        Ok(deleted)
    }

    /// Makes all previous deletes durable. Afterwards a crash cannot undo the deletes, and the space of the deleted
    /// replicas can be reclaimed. The call blocks on I/O.
    pub fn make_deletes_durable(&self) -> Result<(), IndexError> {
        let has_threads = self.shared.options.threads == Threads::Own;
        self.shared.flush_index(if has_threads { DELETE_FLUSH_INTERVAL } else { Duration::ZERO })?;
        if !has_threads {
            self.reclaim();
        }
        Ok(())
    }

    /// Durably sets the base generation if the disk does not have one yet. The base generation is the lowest generation
    /// of any replica on the disk. The call blocks on I/O.
    pub fn set_base(&self, base: Generation) -> Result<(), IndexError> {
        if self.shared.index.set_base(base)? { self.shared.flush_index(Duration::ZERO) } else { Ok(()) }
    }

    /// Returns whether the base generation is set.
    pub fn has_base(&self) -> bool {
        self.shared.index.base() != Generation(0)
    }

    /// Reclaims as much space as possible. The maintenance thread does this continuously, so this method is meant for
    /// tests and for stores without their own threads. Blocks on I/O.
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

    /// Returns the IDs, generations and sizes of the replicas that follow `after`, in order. See [`Index::inventory`].
    pub fn inventory(&self, after: Option<&BlockId>, limit: usize) -> Result<(Vec<HeldRecord>, bool), IndexError> {
        self.shared.index.inventory(after, limit)
    }

    /// Returns a breakdown of the space that the segments occupy.
    pub fn usage(&self) -> StoreUsage {
        let live_bytes = self.shared.index.live_bytes();
        let occupancy = &self.shared.occupancy;
        StoreUsage {
            live_bytes,
            dead_bytes: occupancy.total().saturating_sub(live_bytes),
            returned_bytes: occupancy.returned(),
        }
    }

    /// Returns the number of bytes that compression saves on this disk.
    pub fn saved_bytes(&self) -> u64 {
        self.shared.index.saved_bytes()
    }

    /// Returns the queues through which asynchronous code must call the methods that block.
    pub(crate) fn queues(&self) -> Arc<DiskQueues> {
        self.shared.queues.clone()
    }

    /// Runs a quick query of the disk's space or counters, and gives up if the disk stalls.
    pub(crate) async fn inspect<T: Send + 'static>(
        self: Arc<Self>,
        query: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, QueueError> {
        self.queues().status.run_within(STALLED_AFTER, move || query(&self)).await
    }

    /// Returns the disk's UUID.
    pub fn uuid(&self) -> DiskUuid {
        self.shared.disk
    }

    /// Returns the reason why the disk failed, or `None` if it is healthy.
    pub fn failure(&self) -> Option<&str> {
        self.shared.health.failure()
    }

    /// Leaves the floor of a metadata server free if it is on this disk's file system.
    pub fn set_metadata_floors(&self, floors: &[SharedFloor]) {
        *self.shared.metadata_floors.lock() = floors.to_vec();
    }

    /// Returns the state of the disk.
    pub fn report(&self) -> StoreReport {
        let free_space = self.shared.free_space();
        let deferred = self.shared.deferred_bytes.load(Ordering::Relaxed);
        let Counters { blocks, damaged } = self.shared.index.counters();
        StoreReport {
            capacity_bytes: free_space.total_bytes,
            free_bytes: (free_space.for_puts(false) + deferred).min(free_space.total_bytes),
            reserve_bytes: free_space.reserve_bytes,
            room_bytes: free_space.free_bytes,
            file_system: free_space.file_system,
            blocks,
            damaged_blocks: damaged,
            failure: self.failure().map(str::to_owned),
        }
    }

    /// Returns the number of damaged blocks for which `counts` returns true, or of all if they cannot be listed.
    pub fn damaged_blocks(&self, counts: impl Fn(&BlockId) -> bool) -> u64 {
        let all = self.shared.index.counters().damaged;
        self.shared.index.damaged().map_or(all, |blocks| blocks.iter().filter(|block| counts(block)).count() as u64)
    }

    /// Returns the average duration of recent syncs, or `None` if there were too few syncs.
    pub fn sync_time(&self) -> Option<Duration> {
        self.shared.sync_times.average(Instant::now())
    }

    /// Returns the block health reports that the metadata leader has not yet acknowledged.
    pub fn health_reports(&self) -> &PendingHealthReports {
        &self.shared.health_reports
    }

    /// Queues a new report for every block that is known to be damaged. This is needed when the leader has no record of
    /// this server.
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

    /// Returns a handle that indicates when the writer's thread is waiting for the disk.
    pub fn disk_wait(&self) -> DiskWait {
        self.shared.disk_wait.clone()
    }

    /// Returns what recovery found when the disk was opened.
    pub fn recovered(&self) -> Recovered {
        self.recovered
    }

    /// Visits every index entry. This scans the whole index, so it is meant for tests and tools.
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
        // Drop the writer before flushing the index, because dropping the writer commits the queued blocks.
        self.writer = None;
        if self.failure().is_none()
            && let Err(error) = self.shared.index.flush()
        {
            tracing::error!(%error, "cannot make the index durable; the next start will have to scan more data");
        }
    }
}

fn start_writer(shared: &Arc<Shared>, uuid: DiskUuid, recovered: &Recovered) -> std::io::Result<Writer> {
    Writer::start(Committer::new(shared.clone(), uuid, recovered)?, shared.clone())
}
