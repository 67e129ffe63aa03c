//! Handles the kernel's WRITE requests, which also change the kernel's cached pages of a file.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;
use tokio::sync::RwLockReadGuard;

use super::Caller;
use super::cache::MetadataCache;
use super::cache::pages::{InProgress, Overwrite};
use super::gate::Gate;
use super::handles::Handles;
use super::late_changes::{Change, Late};
use super::mapped_pages::MappedPages;
use super::shared::Shared;
use super::writeback::Writeback;
use super::writes::{Place, Requires, Writer};
use crate::calls::detached_call::{Deadline, with_new_deadline};
use crate::calls::on_behalf_of::UNKNOWN_ID;
use crate::cluster::ClientError;
use crate::handover::WatchedWrite;
use crate::loss_reports::Loss;
use crate::open_files::page_origins::WHOLE_FILE;
use crate::open_files::{FileHandle, FileState, is_loss};

/// How many attempts the writeback of a mapping gets if each times out. The wait for a session uses up none.
const WRITEBACK_ATTEMPTS: u32 = 3;
const CHANGED_ELSEWHERE: &str = "another client may have changed the bytes that were stored through a memory mapping";

/// A WRITE, as the kernel describes it.
#[derive(Clone, Copy, Debug)]
pub struct KernelWrite {
    /// The file.
    pub inode: InodeId,
    /// The handle of the open file.
    pub handle: u64,
    /// The offset of the write, unless it appends.
    pub offset: u64,
    /// Whether the write bypasses the page cache.
    pub past_pages: bool,
    /// Whether this write is the writeback of pages that were modified through a memory mapping. Such a write contains
    /// all bytes of those pages, including the unchanged bytes.
    pub stores_mapping: bool,
    /// Whether the descriptor currently has O_APPEND.
    pub append: bool,
    /// Whether the descriptor currently has O_DIRECT.
    pub direct: bool,
    /// Whether the data must be on stable storage when the write returns (O_SYNC, O_DSYNC or RWF_DSYNC).
    pub synchronous: bool,
}

impl KernelWrite {
    /// Returns whether the client itself must sync the write. Linux sends an fsync after a synchronous write only if
    /// the write goes through the page cache (`fuse_cache_write_iter`).
    fn must_sync(&self) -> bool {
        self.synchronous && (self.direct || self.past_pages)
    }

    /// Returns whether the write appends through the page cache, which happens when `fcntl` sets O_APPEND after the
    /// open. The kernel has then copied the bytes to the offset where it believes the file ends, but another client may
    /// have changed the file's length.
    fn appends_through_pages(&self) -> bool {
        self.append && !self.past_pages
    }

    /// Returns the range that the kernel has written. An append may be stored elsewhere.
    fn range(&self, bytes: usize) -> Range<u64> {
        self.offset..self.offset.saturating_add(bytes as u64)
    }
}

/// Returns the caller of a WRITE. The writeback of a mapping names no user, and counts for the user of its handle.
fn writer_of(caller: Caller, write: &KernelWrite, handle: &FileHandle) -> Caller {
    if write.stores_mapping { Caller { uid: handle.user().unwrap_or(UNKNOWN_ID), ..caller } } else { caller }
}

/// Marks a file as growing past the kernel's pages.
struct Growth<'f> {
    file: &'f FileState,
    _shared: RwLockReadGuard<'f, ()>,
}

impl<'f> Growth<'f> {
    async fn begin(file: &'f FileState) -> Self {
        let _shared = file.growing.read().await;
        file.lock().growing_writes += 1;
        Self { file, _shared }
    }
}

impl Drop for Growth<'_> {
    fn drop(&mut self) {
        self.file.lock().growing_writes -= 1;
    }
}

/// Marks a WRITE as waiting for a rate limit while its bytes are already in the kernel's pages.
pub struct DelayedWrite {
    file: Arc<FileState>,
    offset: u64,
    _counted: InProgress,
}

impl Drop for DelayedWrite {
    fn drop(&mut self) {
        self.file.lock().races.end_write(self.offset);
    }
}

/// The writeback of a mapping, which continues after its timeout. The client then has the only copy of the stores.
pub struct HeldPages {
    /// This is `None` if the writeback had no deadline, or was late before the client could protect its origin.
    change: Option<Change>,
    /// The writebacks that may contain older versions of the pages.
    earlier: Late,
    attempts: u32,
}

component! {
    /// Performs WRITE requests, and keeps the kernel's pages consistent with their results.
    pub struct KernelWrites {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        writeback: Arc<Writeback>,
        handles: Arc<Handles>,
        gate: Arc<Gate>,
        writer: Arc<Writer>,
        mapped_pages: Arc<MappedPages>,
    }
}

impl KernelWrites {
    /// Buffers a WRITE without waiting. Returns `None` if the write has to wait.
    pub fn try_write_for_kernel(
        &self,
        caller: Caller,
        write: &KernelWrite,
        data: &[u8],
    ) -> Option<Result<u32, ClientError>> {
        if self.has_inherited_pages(write) || WatchedWrite::is_done() {
            return None;
        }
        if !write.past_pages {
            self.cache.pages().fills_pages(write.inode);
        }
        if write.must_sync() {
            return None;
        }
        let (handle, range) = (
            self.gate.admit_write(caller, (write.inode, write.handle), write.stores_mapping).ok()?,
            write.range(data.len()),
        );
        let caller = writer_of(caller, write, &handle);
        let (file, pages) = (handle.file(), self.cache.pages());
        let mark = (!write.past_pages && !write.stores_mapping).then(|| file.lock().pages.begin_fill(&range));
        let is_at_end = || self.cache.try_attributes(write.inode).is_some_and(|shown| shown.size == write.offset);
        if write.appends_through_pages() && !is_at_end() {
            // The kernel may have copied the bytes to the wrong offset, so its pages must be dropped. Dropping pages
            // requires waiting, which this function must not do.
            return None;
        }
        let requires = match write {
            KernelWrite { past_pages: true, .. } => Requires::NoPages,
            KernelWrite { stores_mapping: true, .. } => Requires::CurrentPages,
            _ => Requires::Nothing,
        };
        // A rejected write is left to `write_for_kernel`. The pages of such a write must be dropped, which requires
        // waiting.
        let target = (Place::new(write.offset, write.append), requires);
        let written = self.writer.try_write_to(caller, file, target, data)?.ok()?;
        if let Some(mark) = mark {
            pages.record(file, |inner| pages.written_into(inner, range, mark, data));
        }
        if write.stores_mapping {
            self.mapped_pages.note_writeback(file);
        }
        Some(Ok(written))
    }

    /// Records that a WRITE waits for a rate limit, so that a READ does not bring the old bytes back into its pages.
    /// Drop the result once [`Self::write_for_kernel`] has been polled.
    pub fn delay_write(&self, write: &KernelWrite, data: &Bytes) -> Option<DelayedWrite> {
        let file = self.shared.files.get(write.inode).filter(|_| !write.past_pages)?;
        let _counted = self.cache.pages().write_is_delayed(write.inode);
        self.cache.pages().fills_pages(write.inode);
        file.lock().races.begin_write(write.offset, data.clone());
        file.lock().pages.begin_fill(&write.range(data.len()));
        Some(DelayedWrite { file, offset: write.offset, _counted })
    }

    /// Returns whether only a notification can drop the pages that no lease covers. The kernel discards all attributes
    /// during a WRITE that extends the file, and a rate limit can make that WRITE last for seconds.
    pub fn delay_keeps_stale_pages(&self, inode: InodeId) -> bool {
        self.cache.pages().has_delayed_write(inode) && self.cache.pages().has_unleased_pages(inode)
    }

    /// Handles a WRITE that has to wait. A recall during the wait may leave the pages of this write without a lease.
    #[boxed]
    pub async fn write_for_kernel(&self, caller: Caller, write: KernelWrite, data: Bytes) -> Result<u32, ClientError> {
        match self.attempt(caller, write, &data).await {
            Err(error) => self.rejected(&write, data, error).await,
            written => written,
        }
    }

    /// Records the writeback of a mapping, before it first waits.
    pub fn hold_pages(&self, inode: InodeId) -> HeldPages {
        let (writebacks, deadline) = (&self.shared.writebacks, Deadline::current().filter(|it| !it.has_passed()));
        let earlier = writebacks.of(inode);
        HeldPages { change: deadline.map(|deadline| writebacks.begin(vec![inode], deadline)), earlier, attempts: 0 }
    }

    /// Works like [`Self::write_for_kernel`] for held pages, as if the kernel had sent them now. Returns `None` if the
    /// caller must repeat this.
    #[boxed]
    pub async fn write_held_pages(
        &self,
        held: &mut HeldPages,
        caller: Caller,
        write: KernelWrite,
        data: Bytes,
    ) -> Option<Result<u32, ClientError>> {
        // The `Filesystem` of another session may have forgotten the origin, so the first deadline must still apply.
        if !held.change.as_ref().is_some_and(|change| change.is_among(&self.shared.writebacks)) {
            return Some(self.write_for_kernel(caller, write, data).await);
        }
        held.earlier.ended().await;
        held.attempts += 1;
        match with_new_deadline(self.shared.bound(), self.attempt(caller, write, &data)).await {
            Err(ClientError::TimedOut { .. }) if held.attempts < WRITEBACK_ATTEMPTS => None,
            Err(error) => Some(self.rejected(&write, data, error).await),
            written => Some(written),
        }
    }

    #[boxed]
    async fn attempt(&self, caller: Caller, write: KernelWrite, data: &Bytes) -> Result<u32, ClientError> {
        if self.has_inherited_pages(&write) {
            return Err(self.shared.session_is_over());
        }
        if WatchedWrite::is_done() {
            // A predecessor has performed the write. The recovery has stored it or has recorded its loss.
            if write.must_sync() {
                self.writeback.sync(caller.request, &*self.handles.handle(write.handle)?).await?;
            }
            return Ok(data.len() as u32);
        }
        let waiting = self.cache.pages().write_waits(write.inode);
        let written = self.write_and_sync(caller, &write, data.clone()).await.map_err(|error| match error {
            ClientError::Fs(FsError::NotPermitted) if write.stores_mapping => ClientError::MappingProtected,
            error => error,
        });
        let is_refused = |error: &ClientError| !is_loss(error) || *error == FsError::Conflict.into();
        if written.as_ref().is_err_and(|error| if write.stores_mapping { is_refused(error) } else { !write.past_pages })
        {
            // The pages must be dropped after a failed write. Linux has already copied the bytes into its cached pages,
            // and not every Linux version reverts the pages after an error. No version reverts those of a mapping.
            self.cache.pages().fills_unleased(write.inode);
        }
        if write.appends_through_pages() {
            // The pages must be dropped, because the cluster may have appended the bytes at a different offset than the
            // kernel's pages show.
            self.cache.pages().fills_unleased(write.inode);
        }
        drop(waiting);
        self.cache.pages().drop_pages_after_write(write.inode).await;
        written
    }

    /// Returns the reply to a WRITE that has failed.
    ///
    /// No application waits for the writeback of a mapping, so its failure is recorded for the file's handles, like the
    /// failure of a background flush. The kernel is then told that the WRITE has succeeded. Otherwise Linux would
    /// report the failure a second time, and would turn it into EIO for whichever write or close comes next.
    async fn rejected(&self, write: &KernelWrite, data: Bytes, error: ClientError) -> Result<u32, ClientError> {
        if !write.stores_mapping {
            return Err(error);
        }
        let (length, data) = (data.len() as u32, vec![(write.offset, data)]);
        let Ok(handle) = self.handles.handle(write.handle) else {
            // The handle has become stale with its lock, or with its file.
            self.save_pages(CHANGED_ELSEWHERE, write.inode, None, data).await;
            return Err(error);
        };
        self.report_mapping(&handle, data, &error).await;
        // After the end of the session, the successor may already have taken over the handles without this failure.
        if self.shared.backend.is_fenced() { Err(error) } else { Ok(length) }
    }

    /// Records that modified pages of a mapping are not stored, and saves them after a conflict or a timeout.
    async fn report_mapping(&self, handle: &FileHandle, data: Vec<(u64, Bytes)>, error: &ClientError) {
        let file = handle.file();
        tracing::warn!(inode = %file.inode, %error, "cannot store the changes that were made through a memory mapping");
        // A refusal by a quota or a flag does not stop writes, so it must not replace a pending failure that does.
        let earlier = (!is_loss(error)).then(|| self.pending_failure_of(file.inode)).flatten();
        file.lock().changed_by(handle.user());
        file.lock().record_failure(earlier.unwrap_or_else(|| error.clone()));
        self.shared.files.note_changes(file);
        let reason = match error {
            ClientError::Fs(FsError::Conflict) | ClientError::SessionFenced { .. } => CHANGED_ELSEWHERE,
            ClientError::TimedOut { .. } => "the cluster did not take the stores into a memory mapping in time",
            _ => return,
        };
        self.save_pages(reason, file.inode, handle.user(), data).await;
    }

    async fn save_pages(&self, reason: &str, inode: InodeId, owner: Option<u32>, data: Vec<(u64, Bytes)>) {
        self.shared.report_losses(reason.to_owned(), vec![Loss::File { inode, owner, data }]).await;
    }

    /// Returns a failure that some handle of the file has not reported yet.
    fn pending_failure_of(&self, inode: InodeId) -> Option<ClientError> {
        let handles = self.handles.table().all();
        handles.iter().filter(|(_, handle)| handle.file().inode == inode).find_map(|(_, it)| it.pending_failure())
    }

    async fn write_and_sync(&self, caller: Caller, write: &KernelWrite, data: Bytes) -> Result<u32, ClientError> {
        let handle = self.gate.admit_write(caller, (write.inode, write.handle), write.stores_mapping)?;
        let caller = writer_of(caller, write, &handle);
        let (file, range, length) = (handle.file(), write.range(data.len()), data.len() as u32);
        let (place, pages) = (Place::new(write.offset, write.append), self.cache.pages());
        if write.past_pages {
            self.write_past_pages(caller, file, write, data).await?;
        } else if write.stores_mapping {
            let conflicts = self.mapped_pages.store(caller, file, write.offset, data).await?;
            self.mapped_pages.note_writeback(file);
            if !conflicts.is_empty() {
                pages.fills_unleased(file.inode);
                self.report_mapping(&handle, conflicts, &FsError::Conflict.into()).await;
            }
        } else {
            file.lock().races.begin_write(write.offset, data.clone());
            let mark = file.lock().pages.begin_fill(&range);
            let written = self.writer.write_to(caller, file, place, data.clone()).await;
            pages.record(file, |inner| {
                inner.races.end_write(write.offset);
                if written.is_ok() {
                    pages.written_into(inner, range, mark, &data);
                }
            });
            written?;
        }
        // A successor must know the data version of the pages.
        self.shared.files.note_changes(file);
        if write.must_sync() {
            self.writeback.sync(caller.request, &handle).await?;
        }
        Ok(length)
    }

    /// Performs a write that bypasses the kernel's pages, and drops the pages that it has outdated.
    async fn write_past_pages(
        &self,
        caller: Caller,
        file: &Arc<FileState>,
        write: &KernelWrite,
        data: Bytes,
    ) -> Result<(), ClientError> {
        self.writer.follow_late_changes(file).await?;
        let (place, end) = (Place::new(write.offset, write.append), write.range(data.len()).end);
        let (size, is_size_certain, mark) = {
            let inner = file.lock();
            (inner.size(), inner.exclusive_lease.is_held(), inner.pages.mark())
        };
        let range = match place {
            Place::At(offset) => offset..offset.saturating_add(data.len() as u64),
            Place::End => size..u64::MAX,
        };
        // Linux may send the parts of a large write in parallel, and truncates the file to the raised size if a write
        // with O_DIRECT fails. The size must therefore cover only bytes that are written, and that no sync can lose.
        let may_raise_size = range.start <= size && size < range.end && !(write.direct && write.synchronous);
        let _growing = if range.end > size || !is_size_certain { Some(Growth::begin(file).await) } else { None };
        let _overwrite = matches!(place, Place::At(_)).then(|| Overwrite::begin_write(file, range.clone()));
        self.writer.write_to(caller, file, place, data).await?;
        // After another client's change, an append may have gone anywhere.
        let is_anywhere = matches!(place, Place::End) && file.lock().pages.has_changed(mark);
        let pages = self.cache.pages();
        if pages.written_past_pages(file, if is_anywhere { WHOLE_FILE } else { range }, true).await && may_raise_size {
            pages.extended_past_pages(file, end).await;
        }
        file.lock().pages.note_own_change();
        Ok(())
    }

    /// Returns whether a WRITE contains pages that the kernel cached in a previous session. Storing such pages would
    /// overwrite newer writes by other clients.
    fn has_inherited_pages(&self, write: &KernelWrite) -> bool {
        write.stores_mapping && self.cache.pages().has_inherited(write.inode)
    }
}
