//! Recovers from the loss of a session. The client starts a new `Filesystem` on a new session, and transfers the
//! applications' open handles where that is safe:
//!
//! - An open file stays usable. If written data was lost, each handle reports the loss once.
//! - The handles of a file that had locks, or that no longer exists, fail with ESTALE. The locks ended with the
//!   session, so another client may have locked the file without the application's knowledge.
//! - A directory listing continues from its previous position.
//!
//! The kernel's cached pages of the transferred files may be stale, so they are dropped. Until the pages are dropped,
//! the client rejects the writeback of pages that were modified through memory mappings. Such a writeback contains
//! whole pages, so its stale bytes would overwrite newer writes by other clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_proto::limits::SHARED_LEASE;
use futures::{StreamExt, stream};

use super::Filesystem;
use super::writeback::lost::Lost;
use crate::cluster::ClientError;
use crate::lease::KernelCached;
use crate::open_files::{FileHandle, OpenReference};

/// The number of files that are recovered concurrently.
const FILES_AT_ONCE: usize = 64;
/// The delay before the recovery of a file is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The entries that the kernel may still have cached from the previous session.
#[derive(Debug)]
pub struct KernelLeftovers(Vec<(InodeId, KernelCached)>);

impl Filesystem {
    /// Returns whether the cluster has ended the session of this `Filesystem`. After the session has ended, every call
    /// fails.
    pub fn has_lost_its_session(&self) -> bool {
        self.shared.backend.is_fenced()
    }

    /// Returns whether the session may have ended, in which case a call would fail.
    pub fn may_have_lost_its_session(&self) -> bool {
        self.has_lost_its_session() || self.shared.leases.clock().is_session_uncertain()
    }

    /// Takes over the open handles of `lost`, which is the previous `Filesystem` whose session has ended. The handles
    /// keep the numbers that the kernel knows. Afterwards this `Filesystem` may serve requests, and the caller must
    /// [invalidate the kernel's remaining cache entries](Self::drop_leftovers).
    ///
    /// # Errors
    /// Fails if the new session has also ended. `lost` is then unchanged.
    pub async fn inherit(&self, lost: &Self) -> Result<KernelLeftovers, ClientError> {
        self.first_leases().await;
        let mut files: BTreeMap<InodeId, Vec<(u64, Arc<FileHandle>)>> = BTreeMap::new();
        for (number, handle) in lost.handles.table().all() {
            files.entry(handle.file().inode).or_default().push((number, handle));
        }
        let count = files.len();
        let inherited = stream::iter(files).map(|(inode, handles)| self.inherit_file(lost, inode, handles));
        let inherited: Vec<_> = inherited.buffer_unordered(FILES_AT_ONCE).collect().await;
        let gone = inherited.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().filter(|stays| !stays).count();
        for (number, directory) in lost.directories.table().all() {
            self.directories.table().insert_as(number, directory);
        }
        self.handles.table().continue_after(lost.handles.table());
        self.directories.table().continue_after(lost.directories.table());
        for file in lost.shared.files.dirty_files() {
            let was_lost = Lost::of(&file.lock());
            was_lost.report(file.inode, &"the cluster has ended the session");
        }
        lost.shared.locks.forget_all();
        let cached = lost.shared.leases.lock().adopt(LeaseGeneration(0), lost.shared.leases.time().now);
        let session = self.shared.backend.session();
        tracing::info!(files = count - gone, gone, %session, "continuing with a new session");
        Ok(KernelLeftovers(cached))
    }

    /// Waits until the new session has leases. This wait comes before any open file is transferred. Without the wait,
    /// adopting the first lease epoch would invalidate the kernel's pages of the transferred files. The invalidation
    /// could block on pages that are locked by calls that are themselves waiting for the recovery.
    async fn first_leases(&self) {
        let has_some = async {
            while !self.shared.leases.time().shared_valid() && !self.has_lost_its_session() {
                tokio::time::sleep(RETRY_DELAY / 10).await;
            }
        };
        // Recovery continues even if the cluster issues no leases in time.
        let _ = tokio::time::timeout(2 * SHARED_LEASE, has_some).await;
    }

    /// Transfers the handles of one file. Returns whether applications can continue to use those handles.
    async fn inherit_file(
        &self,
        lost: &Self,
        inode: InodeId,
        handles: Vec<(u64, Arc<FileHandle>)>,
    ) -> Result<bool, ClientError> {
        if lost.shared.locks.concerns(inode) {
            tracing::warn!(%inode, "the locks on a file were lost with the session; applications must reopen the file");
            return Ok(false);
        }
        let mut inherited = Vec::new();
        for (number, handle) in handles {
            let reference = self.shared.files.reference(inode, handle.mode());
            if !self.keep_inherited(&reference).await? {
                return Ok(false);
            }
            inherited.push((number, FileHandle::inherited(reference, &handle), handle));
        }
        self.cache.pages().inherits(inode);
        let mut has_failed = lost.shared.files.get(inode).is_some_and(|file| Lost::of(&file.lock()) != Lost::Nothing);
        for (number, successor, handle) in inherited {
            has_failed |= handle.unreported_failure().is_some();
            self.handles.table().insert_as(number, Arc::new(successor));
        }
        if let Some(file) = self.shared.files.get(inode).filter(|_| has_failed) {
            file.lock().record_failure(ClientError::SessionFenced { session: lost.shared.backend.session() });
        }
        Ok(true)
    }

    /// Opens a file again in the new session. Returns whether the file still exists and is accessible.
    async fn keep_inherited(&self, reference: &OpenReference) -> Result<bool, ClientError> {
        loop {
            match self.registrations.keep_open(RequestId::random(), reference).await {
                Ok(_) => return Ok(true),
                // The open can be refused because the new session has a different grant (access rule), or because the
                // file was moved out of the granted directory.
                Err(error @ (ClientError::Fs(_) | ClientError::Refused { .. })) => {
                    tracing::info!(
                        inode = %reference.file().inode, %error,
                        "an open file is no longer accessible in the new session"
                    );
                    return Ok(false);
                }
                Err(error) if self.has_lost_its_session() => return Err(error),
                Err(error) => tracing::warn!(%error, "cannot reopen a file in the new session yet; retrying"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Releases the handles that applications closed during the recovery. These handles are no longer in `lost`.
    pub fn release_what_was_closed(&self, lost: &Self) {
        for (number, _) in self.handles.table().all() {
            if lost.handles.table().get(number).is_err() {
                self.handles.release(number);
            }
        }
        for (number, _) in self.directories.table().all() {
            if lost.directories.table().get(number).is_err() {
                self.directories.release_directory(number);
            }
        }
    }

    /// Invalidates what the kernel has cached from the previous session. The invalidation may have to wait for calls by
    /// applications, so this `Filesystem` must already be serving requests.
    pub async fn drop_leftovers(&self, leftovers: KernelLeftovers) {
        self.cache.invalidate_kernel_caches(&leftovers.0).await;
        let files = stream::iter(self.cache.pages().inherited());
        let dropped = files.for_each_concurrent(FILES_AT_ONCE, |inode| async move {
            self.shared.kernel().invalidate_pages(inode).await;
            self.cache.pages().dropped_inherited(inode);
        });
        dropped.await;
    }
}
