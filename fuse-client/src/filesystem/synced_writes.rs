//! fsync of a few bytes, as databases and logs do it all the time: they are put into the metadata itself, in one round
//! instead of two, and become a block with the next flush of the file, many of them together.

use std::sync::Arc;

use cairn_common::client::ClientError;
use cairn_common::extent::NewExtent;
use cairn_common::ids::{Generation, RequestId};
use cairn_common::tunables::tunables;

use crate::filesystem::Filesystem;
use crate::open_files::FileState;

/// What a program wants to be on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncScope {
    /// The bytes, and a size that shows them: fdatasync.
    Bytes,
    /// Modes, owners and times, too: fsync.
    Everything,
}

impl Filesystem {
    /// What was written before is on stable storage afterwards (P2).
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

    /// The same of everything that this mount has pending.
    pub(super) async fn sync_all(self: &Arc<Self>, request: RequestId) -> Result<(), ClientError> {
        let files = self.files.dirty_files();
        self.store_log_behind(files.iter().map(|file| self.sync_file(request, file, SyncScope::Everything))).await
    }

    /// None: it is too much, or not this mount's alone. By a caller that holds the file's `changing` lock.
    async fn sync_inline(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        wanted: SyncScope,
    ) -> Option<Result<(), ClientError>> {
        let extents = {
            let mut inner = file.lock();
            // A small file is in the metadata anyway.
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
            // What is written from here on says it again.
            inner.clear_suid_sgid &= inner.dirty.owed_bytes() > 0;
            self.learn(&mut inner, named.base, named.written, named.attributes);
        })
    }
}
