//! What the writer, the readers, the scrub and the reports of one disk share. It owns no thread and
//! does no IO by itself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_common::block::BlockId;
use cairn_common::ids::DiskUuid;
use cairn_common::service_notify::DiskWait;
use cairn_common::telemetry::metric_names;

use super::health::Health;
use super::health_reports::{BlockHealth, PendingHealthReports};
use super::index::{Change, Index};
use super::index_entry::IndexEntry;
use super::index_error::IndexError;
use super::index_flushes::IndexFlushes;
use super::occupancy::Occupancy;
use super::options::StoreOptions;
use super::room::Room;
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
    /// The writer's thread waits for the disk.
    pub(super) disk_wait: DiskWait,
    pub(super) occupancy: Occupancy,
    pub(super) sync_times: SyncTimes,
    /// Read and written for others since maintenance has looked.
    pub(super) served_bytes: AtomicU64,
    /// Dead, and given back as soon as room is short or programs leave time: as good as free.
    pub(super) deferred_bytes: AtomicU64,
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
            occupancy,
            sync_times: SyncTimes::default(),
            served_bytes: AtomicU64::new(0),
            deferred_bytes: AtomicU64::new(0),
            index_flushes: IndexFlushes::default(),
            dirty: AtomicBool::new(false),
        }
    }

    /// What may still be written. On an error of the disk that is nothing.
    pub(super) fn room(&self) -> Room {
        let used = self.occupancy.total();
        match self.segments.disk().space() {
            Ok(space) => Room::of(space, used, &self.options),
            Err(_) => Room { total_bytes: self.options.capacity_bytes, ..Room::default() },
        }
    }

    /// Whether less than a segment is free outside of the write reserve.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.room().for_puts(false) < self.options.segment_bytes
    }

    /// Makes all that was applied to the index durable, with others who want that; see [`IndexFlushes::flush`].
    pub(super) fn flush_index(&self, pause: Duration) -> Result<(), IndexError> {
        let result = self.index_flushes.flush(&self.index, pause);
        match &result {
            Ok(()) => {}
            Err(error @ IndexError::Full(_)) => tracing::warn!(%error, "cannot make the index durable"),
            Err(error) => self.health.fail(format!("flush of the index failed: {error}")),
        }
        result
    }

    /// The index changed since it was last flushed.
    pub(super) fn index_is_dirty(&self) {
        self.dirty.store(true, Ordering::Release);
    }

    /// Whether the index changed, and forgets it.
    pub(super) fn take_dirty(&self) -> bool {
        self.dirty.swap(false, Ordering::AcqRel)
    }

    /// Takes note that a record is damaged: in the index, in the next report, in the metrics.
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
