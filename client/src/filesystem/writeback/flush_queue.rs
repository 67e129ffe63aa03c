//! Limits how many background flushes run at once. The operation log and the block uploads both serve requests in order
//! of arrival. After a burst of writes, thousands of files are due at the same time, and an fsync would have to wait
//! behind all of them. Background flushes therefore wait here instead, before they lock their file or freeze its data.
//! A flush that an application or another client waits for never enters this queue.

use std::sync::Arc;

use cairn_proto::tunables::tunables;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::open_files::{FileState, Ordered};

/// The number of files that may upload blocks in the background, for each upload slot. A slot allows four small blocks,
/// so this number keeps the slots busy and lets as many blocks wait for them.
const FILES_PER_UPLOAD_SLOT: usize = 8;

/// The background flushes that have not started yet. Flushes without blocks have a separate limit, so that they never
/// wait for a chunk server.
pub(super) struct FlushQueue {
    /// Has one permit for each byte of a batch of the operation log.
    log_bytes: Semaphore,
    batch_bytes: u64,
    /// Has one permit for each file that may upload blocks.
    uploading_files: Semaphore,
}

/// The permits of a running background flush. The default value has none.
#[derive(Default)]
pub(super) struct FlushPermits<'q> {
    /// A flush without blocks keeps these permits until it is committed.
    _log_bytes: Option<SemaphorePermit<'q>>,
    /// A flush with blocks keeps this permit until its blocks are stored. The next upload then overlaps the commit.
    pub(super) uploading: Option<SemaphorePermit<'q>>,
}

impl FlushQueue {
    pub(super) fn new(upload_slots: usize) -> Self {
        let batch_bytes = tunables().batch_bytes;
        Self {
            log_bytes: Semaphore::new(batch_bytes),
            batch_bytes: batch_bytes as u64,
            uploading_files: Semaphore::new(upload_slots * FILES_PER_UPLOAD_SLOT),
        }
    }

    /// Waits until a background flush of the file may start, and only then locks the file.
    pub(super) async fn admit<'f>(&self, file: &'f Arc<FileState>) -> (Ordered<'f>, FlushPermits<'_>) {
        let permits = self.permits_for(file).await;
        if let Some(ordering) = file.ordering().try_lock() {
            return (ordering, permits);
        }
        // The holder of the lock may be waiting for another client. That must not delay other files.
        drop(permits);
        (file.ordering().lock().await, FlushPermits::default())
    }

    async fn permits_for(&self, file: &FileState) -> FlushPermits<'_> {
        let (bytes, is_inline) = {
            let inner = file.lock();
            (inner.buffer.dirty().bytes(), inner.fits_inline())
        };
        // Neither semaphore is ever closed.
        if bytes > 0 && !is_inline {
            return FlushPermits { _log_bytes: None, uploading: self.uploading_files.acquire().await.ok() };
        }
        // The lower bound makes the admitted flushes respect a batch's limit on operations, too.
        let share = bytes.clamp(self.batch_bytes / tunables().operations_per_batch as u64, self.batch_bytes);
        FlushPermits { _log_bytes: self.log_bytes.acquire_many(share as u32).await.ok(), uploading: None }
    }
}
