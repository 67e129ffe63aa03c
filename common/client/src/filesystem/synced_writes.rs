//! Implements fsync of small amounts of data, which databases and logs use constantly. The data is stored inline in the
//! metadata, which takes one round trip instead of two. The next flush of the file combines many such writes into a
//! block.

use std::sync::Arc;

use crate::cluster::ClientError;
use cairn_proto::extent::NewExtent;
use cairn_proto::ids::{Generation, RequestId};
use cairn_proto::tunables::tunables;

use crate::filesystem::Filesystem;
use crate::open_files::FileState;

/// The changes that an application needs on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncScope {
    /// The data and the size that makes it readable, as for fdatasync.
    Bytes,
    /// The data and all attributes, including the mode, owner and times, as for fsync.
    Everything,
}

impl Filesystem {
    /// Puts all earlier writes to a file on stable storage (P2).
    pub(super) async fn sync_file(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
        wanted: SyncScope,
    ) -> Result<(), ClientError> {
        {
            let inner = file.lock();
            if inner.dirty.owed_bytes() == 0 && (wanted == SyncScope::Bytes || inner.pending.is_none()) {
                return Ok(());
            }
        }
        let _ordering = self.log.hurry(&file.ordering).await;
        let _changing = file.changing.lock().await;
        match self.sync_inline(request, file, wanted).await {
            Some(result) => result,
            None => self.flush_locked(request, file).await,
        }
    }

    /// Puts all of this client's pending changes on stable storage.
    pub(super) async fn sync_all(self: &Arc<Self>, request: RequestId) -> Result<(), ClientError> {
        let files = self.files.dirty_files();
        self.store_log_behind(files.iter().map(|file| self.sync_file(request, file, SyncScope::Everything))).await
    }

    /// Stores a file's unsynced data inline. Returns `None` if a normal flush is needed instead, for example because
    /// there is too much data or the exclusive lease is not held. The caller holds the file's `changing` lock.
    async fn sync_inline(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        wanted: SyncScope,
    ) -> Option<Result<(), ClientError>> {
        let extents = {
            let mut inner = file.lock();
            // A normal flush stores a small file inline anyway.
            let is_large = inner.size() > tunables().inline_bytes as u64;
            if !is_large || !inner.exclusive_lease.may_buffer(&self.leases.time()) {
                return None;
            }
            inner.dirty.sync_inline()?
        };
        let named = match extents.is_empty() {
            true => Ok(()),
            false => self.name_inline(request, file, extents).await,
        };
        let result = match named {
            Ok(()) if wanted == SyncScope::Everything => self.send_pending(request, file).await,
            result => result,
        };
        if let Err(error) = &result {
            self.flush_failed(file, error);
        }
        Some(result)
    }

    async fn name_inline(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        extents: Vec<(NewExtent, Generation)>,
    ) -> Result<(), ClientError> {
        let (extents, generations) = extents.into_iter().unzip();
        let named = self.name_extents(request, file, extents, generations).await;
        let mut inner = file.lock();
        inner.dirty.synced(named.is_ok());
        named.map(|named| {
            // Later writes set the flag again if they need it.
            inner.clear_suid_sgid &= inner.dirty.owed_bytes() > 0;
            self.learn(&mut inner, named.base, named.written, named.attributes);
        })
    }
}
