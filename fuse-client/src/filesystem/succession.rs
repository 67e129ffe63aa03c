//! A mount that has lost its session goes on with another core, on a new session. What programs have open goes along
//! where that is safe:
//!
//! - a file goes on, and reports once that written bytes were lost, if any were;
//! - a file that had locks does not, nor does one that is gone: its handles answer ESTALE. Another mount may have had the
//!   lock meanwhile, and the program does not know;
//! - a directory is listed on from where its listing was.
//!
//! Pages that the kernel has of such files are of the past. They are dropped; what programs change in them through
//! mappings before that is refused, because whole pages would overwrite what other mounts have written since.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_common::client::ClientError;
use cairn_common::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_common::limits::SHARED_LEASE;
use futures::StreamExt;
use futures::stream;

use super::Filesystem;
use super::lost::Lost;
use crate::lease::KernelCached;
use crate::open_files::{FileHandle, OpenReference};

/// Files that are requested at once.
const FILES_AT_ONCE: usize = 64;
/// Pause before a file is requested again.
const PAUSE: Duration = Duration::from_millis(50);

/// What the kernel still has of a core that is gone.
#[derive(Debug)]
pub struct KernelLeftovers(Vec<(InodeId, KernelCached)>);

impl Filesystem {
    /// Whether the cluster has ended its session: every call fails from then on.
    pub fn has_lost_its_session(&self) -> bool {
        self.backend.is_fenced()
    }

    /// Whether that may be so: a call would find out, and fail.
    pub fn may_have_lost_its_session(&self) -> bool {
        self.has_lost_its_session() || self.leases.clock().is_session_uncertain()
    }

    /// Takes over what programs have open in a core that has lost its session, with the numbers that the kernel knows.
    /// Afterwards this core may serve, and the leftovers are to be [dropped](Self::drop_leftovers).
    ///
    /// # Errors
    /// This core's session is lost, too; the other one is as it was.
    pub async fn inherit(self: &Arc<Self>, lost: &Self) -> Result<KernelLeftovers, ClientError> {
        self.first_leases().await;
        let mut files: BTreeMap<InodeId, Vec<(u64, Arc<FileHandle>)>> = BTreeMap::new();
        for (number, handle) in lost.handles.all() {
            files.entry(handle.file().inode).or_default().push((number, handle));
        }
        let count = files.len();
        let inherited = stream::iter(files).map(|(inode, handles)| self.inherit_file(lost, inode, handles));
        let inherited: Vec<_> = inherited.buffer_unordered(FILES_AT_ONCE).collect().await;
        let gone = inherited.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().filter(|stays| !stays).count();
        for (number, directory) in lost.directories.all() {
            self.directories.insert_as(number, directory);
        }
        self.handles.continue_behind(&lost.handles);
        self.directories.continue_behind(&lost.directories);
        for file in lost.files.dirty_files() {
            let was_lost = Lost::of(&file.lock());
            was_lost.report(file.inode, &"the cluster has ended the session");
        }
        lost.locks.forget_all();
        let cached = lost.leases.lock().adopt(LeaseGeneration(0), lost.leases.time().now);
        tracing::info!(files = count - gone, gone, session = %self.backend.session(), "goes on with a new session");
        Ok(KernelLeftovers(cached))
    }

    /// Waits until the session has leases. Without open files it takes them over without a look at the kernel's pages,
    /// which may be held by calls that wait for this core.
    async fn first_leases(&self) {
        let has_some = async {
            while !self.leases.time().shared_valid() && !self.has_lost_its_session() {
                tokio::time::sleep(PAUSE / 10).await;
            }
        };
        // A cluster that gives none is no reason to fail.
        let _ = tokio::time::timeout(2 * SHARED_LEASE, has_some).await;
    }

    /// Answers whether programs can go on with the file.
    async fn inherit_file(
        self: &Arc<Self>,
        lost: &Self,
        inode: InodeId,
        handles: Vec<(u64, Arc<FileHandle>)>,
    ) -> Result<bool, ClientError> {
        if lost.locks.concerns(inode) {
            tracing::warn!(%inode, "its locks were lost with the session: programs have to open it again");
            return Ok(false);
        }
        let mut inherited = Vec::new();
        for (number, handle) in handles {
            let reference = self.files.reference(inode, handle.mode());
            if !self.keep_inherited(&reference).await? {
                return Ok(false);
            }
            inherited.push((number, FileHandle::inherited(reference, &handle), handle));
        }
        self.page_cache.inherits(inode);
        let mut has_failed = lost.files.get(inode).is_some_and(|file| Lost::of(&file.lock()) != Lost::Nothing);
        for (number, successor, handle) in inherited {
            has_failed |= handle.unreported_failure().is_some();
            self.handles.insert_as(number, Arc::new(successor));
        }
        if let Some(file) = self.files.get(inode).filter(|_| has_failed) {
            file.lock().record_failure(ClientError::SessionFenced { session: lost.backend.session() });
        }
        Ok(true)
    }

    /// Answers whether the file is still there.
    async fn keep_inherited(self: &Arc<Self>, reference: &OpenReference) -> Result<bool, ClientError> {
        loop {
            match self.keep_open(RequestId::random(), reference).await {
                Ok(_) => return Ok(true),
                // The new session may have another grant, or the file was moved out of the granted directory.
                Err(error @ (ClientError::Fs(_) | ClientError::Refused { .. })) => {
                    tracing::info!(inode = %reference.file().inode, %error, "an open file is gone with the session");
                    return Ok(false);
                }
                Err(error) if self.has_lost_its_session() => return Err(error),
                Err(error) => tracing::warn!(%error, "an open file is not taken over yet"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Programs close files while others are taken over: what the other core does not have any more goes here, too.
    pub fn release_what_was_closed(self: &Arc<Self>, lost: &Self) {
        for (number, _) in self.handles.all() {
            if lost.handles.get(number).is_err() {
                self.release(number);
            }
        }
        for (number, _) in self.directories.all() {
            if lost.directories.get(number).is_err() {
                self.release_directory(number);
            }
        }
    }

    /// Has the kernel forget what it has of the core before this one. Calls of programs may be in its way: they have to
    /// be served meanwhile.
    pub async fn drop_leftovers(self: &Arc<Self>, leftovers: KernelLeftovers) {
        self.invalidate_kernel_caches(&leftovers.0).await;
        let files = stream::iter(self.page_cache.inherited());
        let dropped = files.for_each_concurrent(FILES_AT_ONCE, |inode| async move {
            self.kernel().invalidate_pages(inode).await;
            self.page_cache.dropped_inherited(inode);
        });
        dropped.await;
    }
}
