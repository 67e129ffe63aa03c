//! The one inventory of what is not stored yet: the operation log, the buffered data and attributes of files, and the
//! returned pages of mappings. An fsync, an unmount, a shutdown, a handover, the journal and the recovery of a session
//! all read it here.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;

use super::Caller;
use super::delegations::Delegations;
use super::shared::Shared;
use super::writeback::{SyncScope, Writeback};
use crate::cluster::ClientError;
use crate::handover::Buffered;
use crate::open_files::FileHandle;

component! {
    /// The changes of which only this client has a copy.
    pub struct UnstoredChanges {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        writeback: Arc<Writeback>,
    }
}

impl UnstoredChanges {
    /// Returns whether there are any. Pages are checked first, because they become buffered data.
    pub fn has_any(&self) -> bool {
        !self.shared.returned_pages.is_empty()
            || self.delegations.has_unstored_names()
            || self.shared.files.dirty_files().iter().any(|file| file.lock().changes().is_unstored)
    }

    /// Returns true whenever [`Self::has_any`] does, and possibly in other cases. It runs in constant time.
    pub fn may_have_any(&self) -> bool {
        !self.shared.returned_pages.is_empty() || self.shared.files.any_dirty() || self.delegations.has_unstored_names()
    }

    /// Stores all of them, and turns the data that an fsync has stored inline into blocks.
    pub(super) async fn store(&self) -> Result<(), ClientError> {
        let flush = || self.writeback.flush_all(RequestId::random());
        // Pages that cannot be stored must not keep the other changes back.
        let flushed = flush().await;
        self.shared.returned_pages.calls().ended_within(self.shared.settings.call_timeout).await?;
        // Pages, and calls that were in progress, may have added more changes.
        if flushed.is_ok() && self.has_any() { flush().await } else { flushed }
    }

    /// Implements fsync(2) or fdatasync(2) of a file, like [`Writeback::sync_with_scope`].
    #[boxed]
    pub async fn sync_file(
        &self,
        request: RequestId,
        handle: &FileHandle,
        wanted: SyncScope,
    ) -> Option<Result<(), ClientError>> {
        self.shared.returned_pages.late(handle.file().inode).ended().await;
        self.writeback.sync_with_scope(request, handle, wanted).await
    }

    /// Implements fsync(2) of a directory, like [`Writeback::sync_open_directory`].
    #[boxed]
    pub async fn sync_all(&self, caller: Caller, directory: (InodeId, u64)) -> Option<Result<(), ClientError>> {
        self.shared.returned_pages.calls().ended().await;
        self.writeback.sync_open_directory(caller, Some(directory)).await
    }

    /// Stores all of them for sync(2) or syncfs(2), and then [checks for losses](Self::check_losses). Returns `None` if
    /// the session has ended.
    #[boxed]
    pub(crate) async fn sync_mount(&self, caller: Caller) -> Option<Result<(), ClientError>> {
        self.shared.returned_pages.calls().ended().await;
        let result = self.writeback.sync_all(caller.request).await;
        (!self.shared.backend.has_session_ended()).then(|| result.and(self.check_losses(caller)))
    }

    /// Fails if the caller's fsync of any directory would report a loss. The loss stays unreported, because the kernel
    /// sends the same request for syncfs(2) and for sync(2), and discards the result of the latter.
    pub(crate) fn check_losses(&self, caller: Caller) -> Result<(), ClientError> {
        if self.shared.files.losses.concerns_mount(caller.user()) { Err(FsError::Io.into()) } else { Ok(()) }
    }

    /// Returns what a successor must store or save. `log` has what is left of the log, which the caller has stopped.
    fn list(&self, log: Buffered) -> Buffered {
        let Shared { files, locks, unsaved, .. } = &*self.shared;
        Buffered {
            files: files
                .all()
                .into_iter()
                .filter_map(|file| Some((file.inode, file.lock().buffer.unstored()?)))
                .collect(),
            locks: locks.held().into_iter().map(|locks| ((locks.inode, locks.owner), locks)).collect(),
            lost_names: files.losses.names(),
            refused: unsaved.all(),
            ..log
        }
    }

    /// Takes over from a session that has ended. Its returned pages continue here, and the caller stores the rest.
    pub(super) async fn take_from(&self, lost: &Self) -> Buffered {
        self.shared.returned_pages.continue_from(&lost.shared.returned_pages);
        lost.list(lost.delegations.stop_log().await)
    }

    /// Returns the data that must be saved if the client stops now, and how many of its bytes are a new loss.
    pub(super) fn give_up(&self) -> (Buffered, u64) {
        let pages = self.shared.returned_pages.all();
        let mut left = self.list(Buffered::default());
        let pieces = left.files.values().flat_map(|file| &file.writes).chain(pages.values().flatten());
        let bytes = pieces.map(|(_, data)| data.len() as u64).sum();
        pages.into_iter().for_each(|(file, pieces)| left.refused.entry(file).or_default().extend(pieces));
        (left, bytes)
    }

    /// Adds the records to a journal that starts over. There are no operations and no buffered files at that time.
    pub(super) fn keep_all(&self) {
        self.shared.locks.keep_all();
        self.shared.files.losses.keep_names();
        self.shared.unsaved.keep_all();
        self.shared.returned_pages.keep_all(&self.shared.journal);
    }
}
