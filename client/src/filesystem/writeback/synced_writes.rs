//! Implements the flushes that applications wait for: close, fsync, and the flush before a rename or link.
//!
//! Applications such as databases and loggers frequently sync small amounts of data. Such data is stored inline in the
//! metadata, which takes one round trip instead of two. The next flush of the file combines many such writes into a
//! block.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;
use tokio::sync::oneshot;

use super::Writeback;
use crate::calls::context::check_deadline;
use crate::cluster::ClientError;
use crate::filesystem::Caller;
use crate::filesystem::commits::With;
use crate::filesystem::delegations::signal_when_logged;
use crate::open_files::{Changing, FileHandle, FileState, WHOLE_MOUNT};

/// The changes that an application needs on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncScope {
    /// The data, and the file size that is needed to read the data, as for fdatasync.
    Bytes,
    /// The data and all attributes, including the mode, owner and times, as for fsync.
    Everything,
}

impl Writeback {
    /// Implements close(2) of one descriptor. Reports earlier failures, and commits the dirty data unless the client
    /// holds the exclusive lease. Under that lease no commit is needed, because a read by any other client causes a
    /// recall, which commits the data.
    ///
    /// A failure remains pending until an fsync has reported it. Other descriptors may share the handle, and a child
    /// process closes its copies without looking at the result.
    #[boxed]
    pub async fn flush(&self, request: RequestId, handle: &FileHandle) -> Result<(), ClientError> {
        if !handle.writable {
            return Ok(());
        }
        self.delegations.closes().closed(handle.file(), handle.user(), false);
        let may_buffer = handle.file().lock().exclusive_lease.may_buffer(&self.shared.leases.time());
        let result = if may_buffer { Ok(()) } else { self.sync_handle(request, handle, SyncScope::Everything).await };
        handle.pending_failure().map_or(result, Err)
    }

    /// Implements fsync(2). When this returns, all earlier writes are on stable storage (guarantee P2).
    #[boxed]
    pub async fn sync(&self, request: RequestId, handle: &FileHandle) -> Result<(), ClientError> {
        let result = self.sync_with_scope(request, handle, SyncScope::Everything).await;
        result.ok_or_else(|| self.shared.session_is_over())?.inspect_err(|_| handle.note_reported_failures())
    }

    /// Implements fsync(2) or fdatasync(2), depending on `wanted`. Returns `None` if the session has ended. The call
    /// has then reported nothing, and can be repeated on the next `Filesystem`.
    ///
    /// After an error has reached the application, the caller calls [`FileHandle::note_reported_failures`]. If the
    /// client dies before that, its successor repeats the fsync and must still find the failure in the journal.
    #[boxed]
    pub async fn sync_with_scope(
        &self,
        request: RequestId,
        handle: &FileHandle,
        wanted: SyncScope,
    ) -> Option<Result<(), ClientError>> {
        handle.file().lock().history.synced();
        let result = self.sync_handle(request, handle, wanted).await;
        // A call that has timed out can no longer report a failure to the application.
        let report = || check_deadline("fsync").and_then(|()| handle.take_failure().map_or(result, Err));
        (!self.shared.backend.has_session_ended()).then(report)
    }

    async fn sync_handle(&self, request: RequestId, handle: &FileHandle, wanted: SyncScope) -> Result<(), ClientError> {
        handle.file().lock().exclusive_lease.turn().synced();
        self.sync_file(request, handle.file(), wanted).await?;
        // If the file had no dirty bytes, its creation, names and mode may still be in the operation log.
        self.delegations.store_log_of(handle.file().inode).await
    }

    /// Implements fsync(2) on a directory. Stores all of this client's pending changes, because most kernels do not
    /// forward sync(2) to the client. Fails once after any loss of the caller on this mount.
    #[boxed]
    pub async fn sync_directory(&self, caller: Caller) -> Result<(), ClientError> {
        self.sync_open_directory(caller, None)
            .await
            .ok_or_else(|| self.shared.session_is_over())?
            .inspect_err(|_| self.note_reported_losses())
    }

    /// Works like [`Self::sync_directory`], but returns `None` if the session has ended. After an error has reached the
    /// application, the caller calls [`Self::note_reported_losses`]. The call also reports and acknowledges the losses of
    /// `directory`, which is an inode with its handle.
    #[boxed]
    pub async fn sync_open_directory(
        &self,
        caller: Caller,
        directory: Option<(InodeId, u64)>,
    ) -> Option<Result<(), ClientError>> {
        let result = self.sync_all(caller.request).await;
        let report = || {
            check_deadline("fsync")?;
            if let Err(ClientError::TimedOut { .. }) = result {
                // The call may be repeated, so a loss must stay unreported.
                return result;
            }
            let has_lost = self.shared.files.losses.take_for_directory(directory, caller.user());
            if has_lost { result.and(Err(FsError::Io.into())) } else { result }
        };
        (!self.shared.backend.has_session_ended()).then(report)
    }

    /// Records in the journal that an fsync of a directory has reported the losses.
    pub fn note_reported_losses(&self) {
        self.shared.files.losses.note_reported(WHOLE_MOUNT);
    }

    /// Flushes a file before a rename or link, so that the new name is never stored before the data. For a small amount
    /// of data, this function waits only until the data is in the operation log. For data in blocks, it waits for the
    /// commit. The server may reject the commit and require the client to upload the blocks again.
    pub(crate) async fn flush_ahead(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<(), ClientError> {
        self.delegations.new_files().log_contents_of(file);
        let is_small = {
            let inner = file.lock();
            inner.buffer.dirty().owed_bytes() <= tunables().synced_inline_bytes && inner.exclusive_lease.owns_memory()
        };
        if !file.is_dirty() || !is_small || !self.delegations.performs_mutations_locally() {
            return self.flush_file(request, file).await;
        }
        let (logged_to, logged) = oneshot::channel();
        let (writeback, file) = (self.clone(), file.clone());
        let flush = async move { writeback.sync_file(request, &file, SyncScope::Everything).await };
        let flushing = cairn_runtime::task::spawn(signal_when_logged(logged_to, flush));
        match logged.await {
            Ok(()) => Ok(()),
            // The flush failed or had nothing to add to the operation log.
            Err(_) => flushing.await.unwrap_or_else(|_| Err(self.shared.session_is_over())),
        }
    }

    /// Puts all earlier writes to a file on stable storage (guarantee P2).
    async fn sync_file(&self, request: RequestId, file: &Arc<FileState>, wanted: SyncScope) -> Result<(), ClientError> {
        if self.is_done(file, |buffer| buffer.is_stored() || (wanted == SyncScope::Bytes && !buffer.owes_bytes())) {
            return Ok(());
        }
        crate::calls::release_task::forbid_in_release("the order of a file's changes");
        let _ordering = self.delegations.hurry(file.ordering()).await;
        let file = &file.changing().lock().await;
        match self.sync_inline(request, file, wanted).await {
            Some(result) => result,
            None => self.flush_locked(request, file).await,
        }
    }

    /// Puts all of this client's pending changes on stable storage.
    pub(crate) async fn sync_all(&self, request: RequestId) -> Result<(), ClientError> {
        let files = self.shared.files.dirty_files();
        self.store_log_after(files.iter().map(|file| self.sync_file(request, file, SyncScope::Everything))).await
    }

    /// Stores a file's unsynced data inline. Returns `None` if a normal flush is needed instead, for example because
    /// there is too much data or the exclusive lease is not held.
    async fn sync_inline(
        &self,
        request: RequestId,
        file: &Changing<'_>,
        wanted: SyncScope,
    ) -> Option<Result<(), ClientError>> {
        let extents = {
            let mut inner = file.lock();
            // This shortcut is not needed for a small file, because a normal flush also stores a small file inline.
            if inner.fits_inline() || !inner.exclusive_lease.may_buffer(&self.shared.leases.time()) {
                return None;
            }
            // The end of the turn would rewrite the data of its only fsync as a block, with a second commit.
            if inner.buffer.dirty().owed_bytes() > 0 && inner.exclusive_lease.turn().count_sync() {
                return None;
            }
            let extents = inner.buffer.sync_inline()?;
            self.delegations
                .closes()
                .begin_flush(file.inode, wanted == SyncScope::Everything || inner.buffer.pending().is_none());
            extents
        };
        let with = if wanted == SyncScope::Everything { With::Both } else { With::Truncation };
        let answer = self.commits.commit(request, file, extents, with).await;
        let result = {
            let mut inner = file.lock();
            inner.buffer.synced(answer.is_ok());
            answer.map(|committed| {
                committed.into_iter().for_each(|committed| self.commits.end_commit(&mut inner, committed))
            })
        };
        self.shared.files.unmark_if_clean(file);
        if result.is_ok() {
            self.delegations.closes().end_flush(file.inode);
        }
        if let Err(error) = &result {
            self.flush_failed(file, error).await;
        }
        Some(result)
    }
}
