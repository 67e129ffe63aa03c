//! Suspends a cache whose disk fails or hangs, and counts what the cache does.

use cairn_runtime::telemetry::metric_names::{
    MOUNT_DISK_CACHE_CORRUPT_FILES, MOUNT_DISK_CACHE_DROPPED_WRITES, MOUNT_DISK_CACHE_HIT_BYTES,
    MOUNT_DISK_CACHE_MISS_BYTES, MOUNT_DISK_CACHE_SUSPENDED,
};

use super::types::{CacheError, CacheStatus};

/// This many consecutive failures suspend the cache.
pub(super) const FAILURES_MAX: u32 = 3;
pub(super) const NO_RESPONSE: &str = "the disk does not respond";

/// The health and the counters of a cache.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) status: CacheStatus,
    failures: u32,
    /// Whether a read has become overdue since the last check.
    pub(super) has_overdue_read: bool,
    /// Whether the disk has completed a read since the last check.
    pub(super) has_completed_read: bool,
}

impl Health {
    pub(super) fn succeeded(&mut self) {
        self.failures = 0;
    }

    pub(super) fn failed(&mut self, error: String) {
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            return self.suspend(error);
        }
        self.status.last_error = Some(error);
    }

    pub(super) fn suspend(&mut self, error: String) {
        if !std::mem::replace(&mut self.status.is_suspended, true) {
            tracing::warn!(error, "the disk cache is suspended until its disk works again; reads use the network");
        }
        self.status.last_error = Some(error);
    }

    /// Counts one failure if reads were overdue since the previous call, and none has completed. A disk that is merely
    /// overloaded completes some.
    pub(super) fn check_progress(&mut self) {
        let (overdue, completed) = (self.has_overdue_read, self.has_completed_read);
        (self.has_overdue_read, self.has_completed_read) = (false, false);
        if overdue && !completed {
            self.failed(NO_RESPONSE.to_owned());
        }
        metrics::gauge!(MOUNT_DISK_CACHE_SUSPENDED).set(f64::from(self.status.is_suspended));
    }

    pub(super) fn resume(&mut self) {
        (self.failures, self.status.is_suspended) = (0, false);
        tracing::info!("the disk cache works again");
    }

    /// Fails if the cache is suspended.
    pub(super) fn check(&self) -> Result<(), CacheError> {
        match &self.status.last_error {
            Some(reason) if self.status.is_suspended => Err(CacheError::DiskFailing { reason: reason.clone() }),
            _ => Ok(()),
        }
    }

    pub(super) fn count_hit(&mut self, bytes: u64) {
        (self.status.hits, self.status.hit_bytes) = (self.status.hits + 1, self.status.hit_bytes + bytes);
        metrics::counter!(MOUNT_DISK_CACHE_HIT_BYTES).increment(bytes);
    }

    pub(super) fn count_miss(&mut self, bytes: u64) {
        (self.status.misses, self.status.miss_bytes) = (self.status.misses + 1, self.status.miss_bytes + bytes);
        metrics::counter!(MOUNT_DISK_CACHE_MISS_BYTES).increment(bytes);
    }

    pub(super) fn count_dropped_write(&mut self) {
        self.status.dropped_writes += 1;
        metrics::counter!(MOUNT_DISK_CACHE_DROPPED_WRITES).increment(1);
    }

    pub(super) fn count_corrupt_file(&mut self) {
        self.status.corrupt_files += 1;
        metrics::counter!(MOUNT_DISK_CACHE_CORRUPT_FILES).increment(1);
    }
}
