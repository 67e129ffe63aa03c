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
//!
//! The same rules apply after a crash of the client, where a journal describes the handles. After a planned handover,
//! the successor continues the same session and nothing is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId, SessionId};
use cairn_proto::limits::SHARED_LEASE;
use futures::{StreamExt, stream};
use tokio::sync::mpsc::UnboundedReceiver;

use super::Filesystem;
use super::handover::{inventory, resumption};
use super::writeback::lost::Lost;
use crate::backend::Backend;
use crate::cluster::{ClientError, ClientEvent};
use crate::handover::{Changes, Record, Remains, SavedHandle};
use crate::lease::KernelCached;
use crate::open_files::{FileHandle, OpenReference};
use crate::settings::MountSettings;
use crate::snapshots::SnapshotTree;

/// The number of files that are recovered concurrently.
const FILES_AT_ONCE: usize = 64;
/// The delay before the recovery of a file is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The entries that the kernel may still have cached from the previous session or the previous process.
#[derive(Debug, Default)]
pub struct KernelLeftovers {
    cached: Vec<(InodeId, KernelCached)>,
    /// The files with pages from this session that may be stale. Modified pages are still written back.
    pages: Vec<InodeId>,
    is_resumed: bool,
}

/// A file that was open in a session that has ended.
#[derive(Default)]
struct FormerFile {
    handles: Vec<SavedHandle>,
    changes: Changes,
    was_locked: bool,
}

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
        self.take_over(&inventory::remains(lost)).await?;
        for file in lost.shared.files.dirty_files() {
            let was_lost = Lost::of(&file.lock());
            was_lost.report(file.inode, &"the cluster has ended the session");
        }
        if let Some(journal) = lost.shared.journal.detach() {
            inventory::keep_journal(self, &journal);
        }
        lost.shared.locks.forget_all();
        let cached = lost.shared.leases.lock().adopt(LeaseGeneration(0), lost.shared.leases.time().now);
        Ok(KernelLeftovers { cached, ..KernelLeftovers::default() })
    }

    /// Works like [`Self::inherit`], for a client that has died. This ends the dead client's session, so all TTLs that
    /// the kernel has received from that client must have expired.
    pub async fn recover(&self, remains: &Remains, snapshots: &SnapshotTree) -> Result<KernelLeftovers, ClientError> {
        self.shared.backend.metadata().close_predecessor(remains.session).await?;
        self.first_leases().await;
        self.take_over(remains).await?;
        snapshots.restore(&remains.snapshots);
        for (inode, _) in remains.changes.iter().filter(|(_, changes)| changes.is_unstored) {
            tracing::error!(%inode, "the previous client died before it had stored the last changes to a file");
        }
        // The kernel also has pages of the files that were not transferred, and no other process knows which.
        remains.tables.handles.iter().for_each(|handle| self.cache.pages().inherits(handle.inode));
        // Access control lists have no TTL, and the kernel enforces them for open directories without a request.
        let acls = KernelCached { acls: true, ..KernelCached::default() };
        let cached = remains.tables.directories.iter().map(|directory| (directory.inode, acls)).collect();
        Ok(KernelLeftovers { cached, ..KernelLeftovers::default() })
    }

    /// Continues the session of a client that was [suspended](Self::suspend). The backend must have resumed the same
    /// record. The `Filesystem` may serve requests, but handles no recalls until [`Self::drop_leftovers`] is called.
    pub async fn resume(
        backend: Arc<dyn Backend>,
        settings: MountSettings,
        events: UnboundedReceiver<ClientEvent>,
        record: Record,
        snapshots: &SnapshotTree,
    ) -> (Arc<Self>, KernelLeftovers) {
        let core = Self::assemble(backend, settings, events, true);
        snapshots.restore(&record.snapshots);
        let pages = resumption::restore(&core, record).await;
        let (files, session) = (core.open_handles(), core.shared.backend.session());
        tracing::info!(files, %session, "continuing the previous client's session");
        (core, KernelLeftovers { cached: Vec::new(), pages, is_resumed: true })
    }

    /// Opens the files and directories of a session that has ended again.
    async fn take_over(&self, remains: &Remains) -> Result<(), ClientError> {
        let mut files: BTreeMap<InodeId, FormerFile> = BTreeMap::new();
        for handle in &remains.tables.handles {
            files.entry(handle.inode).or_default().handles.push(*handle);
        }
        for (inode, changes) in &remains.changes {
            files.entry(*inode).and_modify(|file| file.changes = *changes);
        }
        for inode in &remains.locked {
            files.entry(*inode).and_modify(|file| file.was_locked = true);
        }
        let (count, former) = (files.len(), remains.session.id);
        let inherited = stream::iter(files).map(|(inode, file)| self.inherit_file(former, inode, file));
        let inherited: Vec<_> = inherited.buffer_unordered(FILES_AT_ONCE).collect().await;
        let gone = inherited.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().filter(|stays| !stays).count();
        self.handles.table().continue_at(remains.tables.next_handle);
        self.directories.restore(&remains.tables);
        let session = self.shared.backend.session();
        tracing::info!(files = count - gone, gone, %session, "continuing with a new session");
        Ok(())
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
    async fn inherit_file(&self, former: SessionId, inode: InodeId, file: FormerFile) -> Result<bool, ClientError> {
        if file.was_locked {
            tracing::warn!(%inode, "the locks on a file were lost with the session; applications must reopen the file");
            return Ok(false);
        }
        let mut inherited = Vec::new();
        for saved in &file.handles {
            let handle = FileHandle::restore(&self.shared.files, &SavedHandle { reported_failures: 0, ..*saved });
            if !self.keep_inherited(handle.reference()).await? {
                return Ok(false);
            }
            inherited.push((saved.number, handle));
        }
        self.cache.pages().inherits(inode);
        for (number, handle) in inherited {
            self.handles.table().insert_as(number, Arc::new(handle));
        }
        let Changes { is_unstored, failures } = file.changes;
        let has_failed = is_unstored || file.handles.iter().any(|handle| handle.reported_failures < failures);
        if let Some(file) = self.shared.files.get(inode).filter(|_| has_failed) {
            file.lock().record_failure(ClientError::SessionFenced { session: former });
            self.shared.files.note_changes(&file);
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
        if leftovers.is_resumed {
            self.recalls.begin_after_handover();
        }
        self.cache.invalidate_kernel_caches(&leftovers.cached).await;
        let recall = |inode| self.cache.pages().recall_pages(inode, false);
        stream::iter(leftovers.pages).for_each_concurrent(FILES_AT_ONCE, recall).await;
        let files = stream::iter(self.cache.pages().inherited());
        let dropped = files.for_each_concurrent(FILES_AT_ONCE, |inode| async move {
            self.shared.kernel().invalidate_pages(inode).await;
            self.cache.pages().dropped_inherited(inode);
        });
        dropped.await;
    }
}
