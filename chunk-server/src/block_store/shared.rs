//! The state that the writer, the readers, the scrub and the reports of one disk share. It owns no thread, and does I/O
//! only on behalf of its callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskUuid;
use cairn_proto::protocol::metadata_space::SharedFloor;
use cairn_runtime::service_notify::DiskWait;
use cairn_runtime::telemetry::metric_names;
use parking_lot::Mutex;

use super::admission::Admission;
use super::client_read_state::ClientReadState;
use super::free_space::FreeSpace;
use super::health::Health;
use super::health_reports::{BlockHealth, PendingHealthReports};
use super::index::{Change, Index};
use super::index_entry::IndexEntry;
use super::index_error::IndexError;
use super::index_flushes::IndexFlushes;
use super::occupancy::Occupancy;
use super::options::StoreOptions;
use super::queues::DiskQueues;
use super::segments::Segments;
use super::sync_times::SyncTimes;

/// The parts of one disk's store.
pub(super) struct Shared {
    pub(super) disk: DiskUuid,
    pub(super) options: StoreOptions,
    pub(super) segments: Segments,
    pub(super) index: Index,
    pub(super) health: Health,
    pub(super) health_reports: PendingHealthReports,
    /// Indicates when the writer's thread is waiting for the disk.
    pub(super) disk_wait: DiskWait,
    pub(super) queues: Arc<DiskQueues>,
    pub(super) occupancy: Occupancy,
    pub(super) admission: Admission,
    pub(super) sync_times: SyncTimes,
    pub(super) client_reads: ClientReadState,
    /// The number of bytes read and written for requests since the maintenance thread last checked.
    pub(super) served_bytes: AtomicU64,
    /// The size in bytes of the dead records whose reclamation is deferred. These bytes are reported as free, because
    /// they are reclaimed as soon as space runs low or the disk is idle.
    pub(super) deferred_bytes: AtomicU64,
    pub(super) metadata_floors: Mutex<Vec<SharedFloor>>,
    index_flushes: IndexFlushes,
    dirty: AtomicBool,
}

impl Shared {
    pub(super) fn new(
        disk: DiskUuid,
        options: StoreOptions,
        segments: Segments,
        index: Index,
        occupancy: Occupancy,
    ) -> Self {
        Self {
            disk,
            options,
            segments,
            index,
            health: Health::default(),
            health_reports: PendingHealthReports::default(),
            disk_wait: DiskWait::default(),
            queues: Arc::new(DiskQueues::new(options.limits)),
            occupancy,
            admission: Admission::default(),
            sync_times: SyncTimes::default(),
            client_reads: ClientReadState::default(),
            served_bytes: AtomicU64::new(0),
            deferred_bytes: AtomicU64::new(0),
            metadata_floors: Mutex::default(),
            index_flushes: IndexFlushes::default(),
            dirty: AtomicBool::new(false),
        }
    }

    /// Returns the space that is still available. If that cannot be determined, the disk has failed.
    pub(super) fn free_space(&self) -> FreeSpace {
        let used = self.occupancy.total();
        match self.segments.disk().space() {
            Ok(space) => FreeSpace::of(space, used, &self.options).beside_metadata(space, &self.metadata_floors.lock()),
            Err(error) => {
                self.health.fail(format!("cannot determine the free space in the disk's directory: {error}"));
                FreeSpace { total_bytes: self.options.capacity_bytes, ..FreeSpace::default() }
            }
        }
    }

    /// Returns whether the free space outside the write reserve is smaller than one segment.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.free_space().for_puts(false) < self.options.segment_bytes
    }

    /// Makes all applied index changes durable, sharing the flush with concurrent callers. See [`IndexFlushes::flush`].
    pub(super) fn flush_index(&self, pause: Duration) -> Result<(), IndexError> {
        let result = self.index_flushes.flush(&self.index, pause);
        match &result {
            Ok(()) => {}
            Err(error @ IndexError::Full(_)) => tracing::warn!(%error, "cannot make the index durable"),
            Err(error) => self.health.fail(format!("flush of the index failed: {error}")),
        }
        result
    }

    /// Records that the index has changed since its last flush.
    pub(super) fn index_is_dirty(&self) {
        self.dirty.store(true, Ordering::Release);
    }

    /// Returns whether the index has changed, and clears that flag.
    pub(super) fn take_dirty(&self) -> bool {
        self.dirty.swap(false, Ordering::AcqRel)
    }

    /// Marks a record as damaged in the index, queues a report for the leader, and updates the metrics.
    pub(super) fn record_damage(&self, block: BlockId, entry: IndexEntry) {
        if entry.damaged {
            return;
        }
        tracing::error!(%block, segment = %entry.segment, offset = entry.offset, "block is damaged on this disk");
        metrics::counter!(metric_names::CHUNK_VERIFICATION_FAILURES).increment(1);
        match self.index.apply(&[Change::Damaged(block, entry)], None) {
            Ok(()) => {
                self.index_is_dirty();
                self.health_reports.add(block, BlockHealth::Damaged);
            }
            Err(error) => self.health.fail(error.to_string()),
        }
    }
}
