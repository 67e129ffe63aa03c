//! Tracks whether a disk has failed. The contents of a disk are unknown after a failed fdatasync. The disk therefore
//! stays marked as failed until it has been reopened and recovered.

use std::sync::OnceLock;

/// The health of one disk.
#[derive(Debug, Default)]
pub struct Health {
    failure: OnceLock<String>,
}

impl Health {
    /// Marks the disk as failed. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        if self.failure.set(reason.clone()).is_ok() {
            tracing::error!(%reason, "disk failed; it accepts no more writes until it is reopened");
            metrics::counter!(cairn_runtime::telemetry::metric_names::CHUNK_DISK_FAILURES).increment(1);
        }
    }

    /// Returns the reason why the disk failed, or `None` if it is healthy.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }
}
