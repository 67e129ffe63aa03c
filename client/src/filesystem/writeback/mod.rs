//! Flushes one file. A flush freezes the dirty data, makes it durable on a write quorum, and commits it to the metadata
//! group. When [`Writeback::flush_file`] returns `Ok`, the data and the metadata of every earlier write are on stable
//! storage (guarantee P2 in `docs/guarantees.md`).

pub(super) mod background_flush;
pub(super) mod closed_files;
pub(super) mod discard;
mod flush_queue;
mod synced_writes;

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, PoolId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::folder_replicas::MAX_POOL_OF_INODES;
use cairn_proto::protocol::metadata::LoggedOperation;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;
use futures::future::try_join_all;
pub use synced_writes::SyncScope;
use tokio::time::Instant;

use self::flush_queue::{FlushPermits, FlushQueue};
use super::commits::{Commits, Uploaded, With, begin_commit};
use super::delegations::{Delegations, cancel_signal};
use super::shared::Shared;
use crate::blocks::block_reader::BlockReader;
use crate::blocks::discards::Discards;
use crate::blocks::upload::{Refusal, Upload};
use crate::blocks::upload_slots::UploadSlots;
use crate::cluster::{ClientError, SpaceReservation};
use crate::loss_reports::Loss;
use crate::open_files::dirty_map::Committing;
use crate::open_files::{BufferedChanges, Changing, FileState};

/// The delay before a replay that has failed is repeated.
const REPLAY_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The maximum size of a written block that is added to the read cache. An application that streams large amounts of
/// data rarely reads that data back soon.
const REMEMBERED_BLOCK_BYTES: usize = 256 << 10;

/// A flush is stuck if it has transferred nothing for this time, which covers the failure of a server.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(5);

component! {
    /// Uploads and commits the changes that files have buffered.
    pub struct Writeback {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        commits: Arc<Commits>,
        blocks: Arc<BlockReader>,
    } with {
        reservation: Arc<SpaceReservation> = shared.backend.space_reservation(),
        uploads: UploadSlots = {
            let uploads = UploadSlots::new(shared.settings.uploads_at_once, shared.settings.dirty_limit_bytes);
            shared.backend.space_reservation().set_limit(uploads.buffered_bytes_max());
            uploads
        },
        flush_queue: FlushQueue = FlushQueue::new(shared.settings.uploads_at_once),
        discards: Arc<Discards> = Arc::default(),
    }
}

impl Writeback {
    /// Commits all buffered changes of a file.
    pub(super) async fn flush_file(&self, request: RequestId, file: &Arc<FileState>) -> Result<(), ClientError> {
        if !file.is_dirty() {
            return Ok(());
        }
        crate::calls::release_task::forbid_in_release("the order of a file's changes");
        let _ordering = self.delegations.hurry(file.ordering()).await;
        self.flush_for_other(request, file).await
    }

    /// Flushes a file for another client that is waiting. A change of size that is in progress does not delay this
    /// flush.
    pub(super) async fn flush_for_other(&self, request: RequestId, file: &Arc<FileState>) -> Result<(), ClientError> {
        if !file.is_dirty() {
            return Ok(());
        }
        self.flush_locked(request, &self.delegations.hurry(file.changing()).await).await
    }

    /// Flushes a file, without waiting for its locks.
    pub(super) async fn flush_locked(&self, request: RequestId, file: &Changing<'_>) -> Result<(), ClientError> {
        self.flush_sparing(request, file, Duration::ZERO, FlushPermits::default()).await
    }

    /// Works like [`Self::flush_locked`], but does not flush a partly filled last block that is younger than `spared`.
    /// A flush would end that block at an arbitrary point. The block would then differ from the same block in another
    /// copy of the file, and could not be deduplicated.
    #[boxed]
    async fn flush_sparing<'a>(
        &'a self,
        request: RequestId,
        file: &Changing<'_>,
        spared: Duration,
        permits: FlushPermits<'a>,
    ) -> Result<(), ClientError> {
        let mut result = self.store_and_commit(request, file, spared, permits).await;
        // An append-only file refuses the rewrite of synced bytes, which must not cost the appends after them.
        if result == Err(FsError::NotPermitted.into()) && file.lock().buffer.drop_synced_start() {
            self.shared.files.unmark_if_clean(file);
            result = self.store_and_commit(request, file, Duration::ZERO, FlushPermits::default()).await;
        }
        if let Err(error) = &result {
            self.flush_failed(file, error).await;
        }
        result
    }

    /// Flushes changes that a predecessor had buffered, for however long the servers take. Only applications can free
    /// space, and they wait meanwhile, so a lack of space counts as temporary only until the deadline. After an error,
    /// the changes are discarded, and the caller reports them.
    pub(super) async fn flush_replayed(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let may_wait = |error: &ClientError| matches!(error, ClientError::TimedOut { .. }) || Instant::now() < deadline;
        loop {
            match self.store_and_commit(request, file, Duration::ZERO, FlushPermits::default()).await {
                Err(error) if error.is_temporary() && may_wait(&error) && !self.shared.backend.has_session_ended() => {
                    tracing::warn!(%request, inode = %file.inode, %error, "the recovery waits for the chunk servers");
                    tokio::time::sleep(REPLAY_RETRY_DELAY).await;
                }
                result => {
                    file.lock().buffer.discard();
                    self.shared.files.unmark_if_clean(file);
                    return result;
                }
            }
        }
    }

    /// Flushes files before a lock passes to another client. Returns false if a change is kept for another attempt. A change
    /// that can never be stored is reported as lost. After the end of the session, this client cannot release any lock.
    #[boxed]
    pub(super) async fn store_for_lock(&self, request: RequestId, files: Vec<Arc<FileState>>) -> bool {
        let store = |file: Arc<FileState>| async move {
            let file = &self.delegations.hurry(file.changing()).await;
            let is_stored = file.lock().buffer.is_stored();
            is_stored || !self.flush_locked(request, file).await.is_err_and(|error| error.is_temporary())
        };
        let stored = futures::future::join_all(Vec::from_iter(files.into_iter().map(store))).await;
        !stored.contains(&false) || self.shared.backend.has_session_ended()
    }

    #[boxed]
    async fn store_and_commit<'a>(
        &'a self,
        request: RequestId,
        file: &Arc<FileState>,
        spared: Duration,
        permits: FlushPermits<'a>,
    ) -> Result<(), ClientError> {
        if self.is_done(file, BufferedChanges::is_clean) {
            return Ok(());
        }
        let mut permits = permits;
        // Yield so that CPU-intensive work runs on the runtime instead of on the thread that read the request.
        tokio::task::yield_now().await;
        let (uploads, owed, all_writes) = {
            let mut inner = file.lock();
            let inline = inner.fits_inline();
            let (owed, all_writes) = inner.buffer.begin_flush(inline, spared);
            self.delegations.closes().begin_flush(file.inode, all_writes.is_some());
            (inner.buffer.dirty().uploads(), owed, all_writes)
        };
        let stored = try_join_all(uploads.iter().map(|upload| self.store(request, file, upload))).await;
        drop(permits.uploading.take());
        if let Err(error) = stored {
            // The attribute changes are sent even though the upload has failed, because they need no chunk server. If
            // another client is waiting for this flush, that client proceeds despite the error. The attribute changes
            // must be stored before that client makes its own changes. A truncation may free the space that is missing.
            cancel_signal();
            self.delegations.closes().begin_flush(file.inode, false);
            let with = if matches!(error, ClientError::NoSpace { .. }) { With::Both } else { With::Attributes };
            return self.commit_parts(request, file, &[], with).await.and(Err(error));
        }
        // Commit all data that this flush has handed to uploads, even if applications have overwritten some of that
        // data in the meantime. The flush must make the older bytes durable, because the newer bytes are only in memory.
        self.commit_parts(request, file, &owed, With::Both).await?;
        if let Some(mark) = all_writes {
            file.lock().buffer.stored(&self.shared.journal, mark);
        }
        self.delegations.closes().end_flush(file.inode);
        Ok(())
    }

    /// Returns whether a file's buffer satisfies `is_done`. No name waits for the file any more if all of it is stored.
    fn is_done(&self, file: &FileState, is_done: impl FnOnce(&BufferedChanges) -> bool) -> bool {
        let inner = file.lock();
        if inner.buffer.is_stored() {
            self.delegations.closes().end_closes(file.inode);
        }
        is_done(&inner.buffer)
    }

    /// Handles a failed flush. Keeps the data if the flush can be retried, and discards it otherwise.
    #[boxed]
    async fn flush_failed(&self, file: &Arc<FileState>, error: &ClientError) {
        if !error.is_temporary() {
            if !self.delegations.closes().precedes_name(file.inode) {
                return self.discard_changes(file, error).await;
            }
            // Only a successor can drop the names that follow the file. It makes one more attempt first.
            self.shared.backend.metadata().abandon();
        }
        if matches!(error, ClientError::NoSpace { .. }) {
            self.reservation.mark_full(self.shared.leases.time().now);
            // The lease may end before there is space. A rewrite of synced bytes could then undo another client's write.
            if file.lock().buffer.drop_synced_start() {
                self.shared.files.unmark_if_clean(file);
            }
        }
        // Nothing is lost. After the end of the session, the next `Filesystem` makes the next attempt.
        file.lock().buffer.flush_failed();
    }

    /// Commits the data that is already stored on chunk servers, starting at the file's first dirty byte, and keeps the
    /// remaining data buffered. If the file was not written in ascending order, such a partial commit could store later
    /// writes before earlier writes. In that case, all dirty data is committed instead.
    async fn commit_stored(&self, request: RequestId, file: &Changing<'_>) -> Result<(), ClientError> {
        loop {
            let parts = {
                let inner = file.lock();
                let dirty = inner.buffer.dirty();
                dirty.is_ascending().then(|| dirty.committable(tunables().extents_per_message).1)
            };
            match parts {
                None => return self.flush_locked(request, file).await,
                Some(parts) if parts.is_empty() => return Ok(()),
                Some(parts) => {
                    self.delegations.closes().begin_flush(file.inode, false);
                    self.commit_parts(request, file, &parts, With::Truncation).await?;
                }
            }
        }
    }

    /// Commits ranges whose blocks are durable. One mutation suffices, because the dirty map never holds more ranges
    /// than fit into one mutation.
    async fn commit_parts(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        parts: &[Committing],
        with: With,
    ) -> Result<(), ClientError> {
        let committed = loop {
            let answer =
                self.commits.commit(request, file, parts.iter().filter_map(Committing::extent).collect(), with).await;
            // The loop ends because each retry uses a newer partition table, newer replicas, or the default pool.
            match answer.as_ref().err().and_then(Refusal::of) {
                Some(refusal) => {
                    refusal.apply_to(parts.iter().map(|part| &part.upload));
                    try_join_all(parts.iter().map(|part| self.store(request, file, &part.upload))).await?;
                }
                None => break answer?,
            }
        };
        let Some(committed) = committed else { return Ok(()) };
        parts.iter().for_each(|part| part.upload.committed());
        {
            let mut inner = file.lock();
            inner.buffer.committed(parts);
            self.commits.end_commit(&mut inner, committed);
        }
        self.shared.files.unmark_if_clean(file);
        Ok(())
    }

    /// Uploads the changes that a predecessor had buffered, and returns the operation that commits them. Returns `None`
    /// after any failure. The caller discards the buffer.
    pub(crate) async fn upload_replayed(&self, request: RequestId, file: &FileState) -> Option<Uploaded> {
        let (uploads, parts) = {
            let mut inner = file.lock();
            let inline = inner.fits_inline();
            let (parts, _) = inner.buffer.begin_flush(inline, Duration::ZERO);
            (inner.buffer.dirty().uploads(), parts)
        };
        try_join_all(uploads.iter().map(|upload| self.store(request, file, upload))).await.ok()?;
        let (mutation, _) =
            begin_commit(file, parts.iter().map(Committing::extent).collect::<Option<_>>()?, With::Both)?;
        file.lock().buffer.end_sending(None);
        let time = self.shared.leases.clock().time_of_day();
        Some(Uploaded { operation: LoggedOperation { time, inode: None, user: None, mutation }, parts })
    }

    pub(super) async fn store(
        &self,
        request: RequestId,
        file: &FileState,
        upload: &Arc<Upload>,
    ) -> Result<(), ClientError> {
        if !upload.is_stored() {
            let pool = self.pool_of(request, file).await;
            upload.store(&*self.shared.backend, &self.uploads, &self.discards, request, pool).await?;
        }
        // Caching small blocks lets the client read back new data without a chunk server.
        if let Some((block, bytes)) = upload.block().filter(|(_, bytes)| bytes.len() <= REMEMBERED_BLOCK_BYTES) {
            self.blocks.remember(block, &bytes);
        }
        Ok(())
    }

    /// Moves a file's uncommitted changes to the recovery directory after a permanent failure.
    async fn discard_changes(&self, file: &Arc<FileState>, error: &ClientError) {
        let report = {
            let mut inner = file.lock();
            // The report takes its copy of the data before the journal's records of the writes are removed.
            let report = inner.buffer.unstored().map(|lost| {
                let loss = Loss::File { inode: file.inode, owner: lost.attributes.owner, data: lost.writes };
                self.shared.report_losses(error.to_string(), vec![loss])
            });
            inner.buffer.discard();
            if report.is_some() {
                inner.record_failure(error.clone());
                self.shared.leases.lock().lost_bytes(file.inode);
            }
            report
        };
        self.shared.files.unmark_if_clean(file);
        self.delegations.closes().end_closes(file.inode);
        match report {
            Some(report) => report.await,
            None => tracing::debug!(inode = %file.inode, %error, "a flush failed, but it had nothing left to write"),
        }
    }

    /// Returns the pool for new blocks of a file. The result needs no lease, because the cluster either moves or
    /// rejects a block that is in the wrong pool.
    pub(super) async fn pool_of(&self, request: RequestId, file: &FileState) -> PoolId {
        if !self.shared.backend.has_folder_pools() {
            return PoolId::DEFAULT;
        }
        // The cluster may not know the file or its directory yet. The operations that create them may still be in the
        // operation log. The request therefore also lists the ancestors.
        let ask = |made_in: Option<InodeId>| {
            let mut inodes = vec![file.inode];
            if let Some(directory) = made_in {
                inodes.extend(self.shared.leases.lock().ancestors(directory).take(MAX_POOL_OF_INODES - 1));
            }
            self.shared.backend.pool_of(request, inodes)
        };
        file.pool(ask).await
    }

    /// Flushes a file if this client has buffered changes for it.
    pub(super) async fn flush_inode(&self, request: RequestId, inode: InodeId) -> Result<(), ClientError> {
        match self.shared.files.get(inode) {
            Some(file) => self.flush_file(request, &file).await,
            None => Ok(()),
        }
    }

    /// Flushes all of this client's pending changes.
    pub(super) async fn flush_all(&self, request: RequestId) -> Result<(), ClientError> {
        let files = self.shared.files.dirty_files();
        self.store_log_after(files.iter().map(|file| self.flush_file(request, file))).await
    }

    /// Stores files concurrently, and then stores the whole operation log even if some of the files could not be
    /// stored.
    async fn store_log_after(
        &self,
        files: impl Iterator<Item = impl Future<Output = Result<(), ClientError>>>,
    ) -> Result<(), ClientError> {
        let stored: Result<(), ClientError> = futures::future::join_all(files).await.into_iter().collect();
        self.delegations.store_whole_log().await.and(stored)
    }
}
