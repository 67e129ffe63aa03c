//! Counts the writes to a Raft log, so that a write that never ends can be noticed from outside the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use openraft::storage::RaftLogStorage;

use super::types::TypeConfig;

/// A Raft log that counts its writes.
pub trait CountingLog: RaftLogStorage<TypeConfig> {
    /// Returns the counters.
    fn writes(&self) -> Arc<LogWrites>;
}

/// The numbers of writes that were queued and of those that have ended. Writes end in the order of the queue.
#[derive(Debug, Default)]
pub struct LogWrites {
    queued: AtomicU64,
    ended: AtomicU64,
    /// The error of a write for which openraft has not asked, and of which it therefore does not learn.
    pub(super) unreported_failure: OnceLock<String>,
}

impl LogWrites {
    pub(super) fn queue(&self) {
        self.queued.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end(&self, writes: u64) {
        self.ended.fetch_add(writes, Ordering::Relaxed);
    }

    /// Returns how many writes were queued, and how many have ended.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.queued.load(Ordering::Relaxed), self.ended.load(Ordering::Relaxed))
    }
}
