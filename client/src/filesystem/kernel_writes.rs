//! Handles the kernel's WRITE requests, which also change the kernel's cached pages of a file.

use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;

use super::Caller;
use super::cache::MetadataCache;
use super::cache::pages::{InProgress, begin_overwrite};
use super::gate::Gate;
use super::handles::Handles;
use super::mapped_pages::MappedPages;
use super::returned_pages::Listed;
use super::shared::Shared;
use super::writeback::Writeback;
use super::writes::{Buffering, Place, Requires, Write, Writer};
use crate::calls::context::{Context, UNKNOWN_ID, check_deadline};
use crate::calls::detached_call::with_new_deadline;
use crate::calls::order::Late;
use crate::calls::outcomes;
use crate::cluster::ClientError;
use crate::handover::WatchedWrite;
use crate::loss_reports::Loss;
use crate::open_files::page_origins::WHOLE_FILE;
use crate::open_files::{FileHandle, FileState, is_loss};

/// How many attempts the writeback of a mapping gets on a soft mount if each times out. The wait for a session uses up
/// none.
const WRITEBACK_ATTEMPTS: u32 = 3;
const CHANGED_ELSEWHERE: &str = "another client may have changed the bytes that were stored through a memory mapping";
const LOCK_LOST: &str =
    "the stores into a memory mapping were refused, because their user or file had lost an exclusive lock or name";
const TOO_LATE: &str = "the cluster did not take the stores into a memory mapping in time";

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

/// What is to be done with a WRITE that is not refused.
enum Prepared<'w> {
    /// A predecessor or an earlier attempt has performed the write. A recovery has stored it or has recorded its loss.
    Performed,
    Admitted(Write<'w>),
}

/// Marks a WRITE as waiting to begin while its bytes are already in the kernel's pages.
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

/// The writeback of a mapping that has to wait. Its pages are in the inventory until this value is dropped.
pub struct Returned {
    write: KernelWrite,
    pages: Bytes,
    /// Keeps the file open, and with it the origin of the pages, even if the kernel releases the handle.
    handle: Result<Arc<FileHandle>, ClientError>,
    /// Identifies the session in which the pages have arrived.
    session: Weak<Shared>,
    /// The writebacks that may contain older versions of the pages.
    earlier: Late,
    attempts: u32,
    _listed: Listed,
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
    /// Decides about a WRITE, whether or not it has waited.
    fn prepare<'w>(
        &self,
        caller: Caller,
        (write, handle): (&KernelWrite, &'w FileHandle),
        watched: Option<&'w WatchedWrite>,
    ) -> Result<Prepared<'w>, ClientError> {
        // Pages from a previous session would overwrite newer writes by other clients.
        if write.stores_mapping && self.cache.pages().has_inherited(write.inode) {
            return Err(self.shared.session_is_over());
        }
        if watched.is_some_and(WatchedWrite::is_done) || outcomes::has_written() {
            return Ok(Prepared::Performed);
        }
        self.gate.admit_write(caller, (write.handle, handle), write.stores_mapping)?;
        let (caller, requires) = match write.stores_mapping {
            // The writeback of a mapping names no user, and counts for the user of its handle.
            true => (Caller { uid: handle.user().unwrap_or(UNKNOWN_ID), ..caller }, Requires::CurrentPages),
            false => (caller, Requires::Nothing),
        };
        let place = Place::new(write.offset, write.append);
        Ok(Prepared::Admitted(Write { caller, file: handle.file(), place, requires, watched }))
    }

    /// Buffers a WRITE if that needs no wait. A refused WRITE must wait too, because its pages must be dropped.
    pub fn try_write(
        &self,
        caller: Caller,
        write: &KernelWrite,
        data: &[u8],
        watched: Option<&WatchedWrite>,
    ) -> Buffering {
        let (pages, range) = (self.cache.pages(), write.range(data.len()));
        if !write.past_pages {
            pages.fills_pages(write.inode);
        }
        let Ok(handle) = self.handles.handle(write.handle) else { return Buffering::MustWait };
        let admitted = match self.prepare(caller, (write, &handle), watched) {
            Ok(Prepared::Admitted(admitted)) if !write.must_sync() => admitted,
            _ => return Buffering::MustWait,
        };
        let mark = (!write.past_pages && !write.stores_mapping).then(|| admitted.file.lock().pages.begin_fill(&range));
        let is_at_end = || self.cache.try_attributes(write.inode).is_some_and(|shown| shown.size == write.offset);
        let requires = if write.past_pages { Requires::NoPages } else { admitted.requires };
        // If the kernel may have copied an append to the wrong offset, its pages must be dropped.
        if (write.appends_through_pages() && !is_at_end())
            || self.writer.try_buffer(Write { requires, ..admitted }, data) != Ok(Buffering::Done)
        {
            return Buffering::MustWait;
        }
        if let Some(mark) = mark {
            pages.record(admitted.file, |inner| pages.written_into(inner, range, mark, data));
        }
        if write.stores_mapping {
            self.mapped_pages.note_writeback(admitted.file);
        }
        Buffering::Done
    }

    /// Records that a WRITE waits for a rate limit or a late request, so that a READ does not bring the old bytes back
    /// into its pages. Drop the result once [`Self::write`] has been polled.
    pub fn delay_write(&self, write: &KernelWrite, data: &Bytes) -> Option<DelayedWrite> {
        let file = self.shared.files.get(write.inode).filter(|_| !write.past_pages)?;
        let _counted = self.cache.pages().write_is_delayed(write.inode);
        self.cache.pages().fills_pages(write.inode);
        file.lock().races.begin_write(write.offset, data.clone());
        file.lock().pages.begin_fill(&write.range(data.len()));
        Some(DelayedWrite { file, offset: write.offset, _counted })
    }

    /// Performs a WRITE that has to wait. A recall during the wait may leave the pages of this write without a lease.
    #[boxed]
    pub async fn write(
        &self,
        caller: Caller,
        write: KernelWrite,
        data: Bytes,
        watched: Option<&WatchedWrite>,
    ) -> Result<u32, ClientError> {
        debug_assert!(!write.stores_mapping, "pages that wait must be in the inventory");
        self.attempt(caller, (&write, &self.handles.handle(write.handle)), &data, watched).await
    }

    /// Records that a WRITE has failed before it began. Linux has already copied its bytes into the pages.
    pub fn abandon(&self, write: &KernelWrite) {
        if !write.past_pages {
            self.cache.pages().fills_unleased(write.inode);
        }
    }

    /// Enters the writeback of a mapping into the inventory, before it first waits.
    pub fn receive(&self, write: KernelWrite, pages: Bytes) -> Returned {
        let (handle, table) = (self.handles.handle(write.handle), &self.shared.returned_pages);
        let (earlier, owner) = (table.late(write.inode), handle.as_ref().ok().and_then(|handle| handle.user()));
        let deadline = Context::current().deadline.unwrap_or_default();
        let _listed = table.add((write.inode, write.offset), pages.clone(), owner, deadline);
        Returned { write, pages, handle, session: Arc::downgrade(&self.shared), earlier, attempts: 0, _listed }
    }

    /// Stores returned pages as if the kernel had sent them now, or records their loss. Returns the reply to the WRITE,
    /// or `None` if the caller must repeat this, possibly in the next session.
    #[boxed]
    pub async fn store(&self, caller: Caller, returned: &mut Returned) -> Option<Result<u32, ClientError>> {
        returned.earlier.ended().await;
        returned.attempts += 1;
        let Returned { write, pages, .. } = &*returned;
        let is_own = returned.session.as_ptr() == Arc::as_ptr(&self.shared);
        let handle = if is_own { returned.handle.clone() } else { self.handles.handle(write.handle) };
        let attempt = self.attempt(caller, (write, &handle), pages, None);
        let is_patient = || self.shared.settings.is_hard && (is_own || check_deadline("write").is_ok());
        let error = match if is_own {
            with_new_deadline(&self.shared.bound(), attempt, || ()).await
        } else {
            // Another session may have forgotten the origin of late pages, so the first deadline still applies.
            async { check_deadline("write").map(|()| attempt)?.await }.await
        } {
            Err(_) if self.shared.backend.has_session_ended() => return None,
            Err(ClientError::TimedOut { .. }) if is_patient() => return None,
            Err(ClientError::TimedOut { .. }) if is_own && returned.attempts < WRITEBACK_ATTEMPTS => return None,
            Err(error) => error,
            written => return Some(written),
        };
        // No application waits for the writeback of a mapping, so its failure is recorded for the file's handles, like
        // the failure of a background flush. The kernel is then told that the WRITE has succeeded. Otherwise Linux would
        // report the failure a second time, and would turn it into EIO for whichever write or close comes next.
        let data = vec![(write.offset, pages.clone())];
        let reply = if let Ok(handle) = &handle {
            self.report_mapping(handle, data, &error).await;
            Ok(pages.len() as u32)
        } else {
            // The handle has become stale with its lock or its file, or it was closed in an earlier session.
            let is_late = check_deadline("write").is_err();
            if is_late {
                self.shared.files.record_loss([write.inode], &error);
            }
            let owner = returned.handle.as_ref().ok().and_then(|handle| handle.user());
            self.save_pages(if is_late { TOO_LATE } else { CHANGED_ELSEWHERE }, write.inode, owner, data).await;
            Err(error)
        };
        // After the end of the session, the successor may already have taken over the handles without this failure.
        (!self.shared.backend.has_session_ended()).then_some(reply)
    }

    #[boxed]
    async fn attempt(
        &self,
        caller: Caller,
        (write, handle): (&KernelWrite, &Result<Arc<FileHandle>, ClientError>),
        data: &Bytes,
        watched: Option<&WatchedWrite>,
    ) -> Result<u32, ClientError> {
        let waiting = self.cache.pages().write_waits(write.inode);
        let written = async {
            let handle = handle.as_ref().map_err(Clone::clone)?;
            if let Prepared::Admitted(admitted) = self.prepare(caller, (write, handle), watched)? {
                self.perform(admitted, (write, handle), data).await?;
                outcomes::note_write();
            }
            if write.must_sync() {
                self.writeback.sync(caller.request, handle).await?;
            }
            Ok(data.len() as u32)
        };
        let written = written.await.map_err(|error| match error {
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
        if outcomes::is_repeated() && !write.past_pages {
            // Between two attempts, a READ may have brought the old bytes back.
            self.cache.pages().fills_unleased(write.inode);
        }
        drop(waiting);
        // An invalidation occupies a thread until the reply, so not every attempt of a long outage may start one.
        if !(outcomes::is_repeated() && matches!(written, Err(ClientError::TimedOut { .. }))) {
            self.cache.pages().drop_pages_after_write(write.inode).await;
        }
        written
    }

    /// Records that modified pages of a mapping are not stored, and saves them after a conflict or a timeout.
    async fn report_mapping(&self, handle: &FileHandle, data: Vec<(u64, Bytes)>, error: &ClientError) {
        let file = handle.file();
        tracing::warn!(inode = %file.inode, %error, "cannot store the changes that were made through a memory mapping");
        // A refusal by a quota or a flag does not stop writes, so it must not replace a pending failure that does.
        let earlier = (!is_loss(error)).then(|| self.pending_failure_of(file.inode)).flatten();
        file.lock().buffer.changed_by(handle.user());
        file.lock().record_failure(earlier.unwrap_or_else(|| error.clone()));
        self.shared.files.note_changes(file);
        let reason = match error {
            ClientError::Fs(FsError::Conflict) if self.gate.stops_mapping(handle) => LOCK_LOST,
            ClientError::Fs(FsError::Conflict) | ClientError::SessionEnded { .. } => CHANGED_ELSEWHERE,
            ClientError::TimedOut { .. } => TOO_LATE,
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

    async fn perform(
        &self,
        admitted: Write<'_>,
        (write, handle): (&KernelWrite, &FileHandle),
        data: &Bytes,
    ) -> Result<(), ClientError> {
        let (file, range, pages) = (admitted.file, write.range(data.len()), self.cache.pages());
        if write.past_pages {
            self.write_past_pages(admitted, data).await?;
        } else if write.stores_mapping {
            let conflicts = self.mapped_pages.store(admitted, write.offset, data).await?;
            self.mapped_pages.note_writeback(file);
            if !conflicts.is_empty() {
                pages.fills_unleased(file.inode);
                self.report_mapping(handle, conflicts, &FsError::Conflict.into()).await;
            }
        } else {
            file.lock().races.begin_write(write.offset, data.clone());
            let mark = file.lock().pages.begin_fill(&range);
            let written =
                async { self.writer.perform(admitted, data, self.writer.follow_late_changes(file).await?).await }.await;
            pages.record(file, |inner| {
                inner.races.end_write(write.offset);
                if written.is_ok() {
                    pages.written_into(inner, range, mark, data);
                }
            });
            written?;
        }
        // A successor must know the data version of the pages.
        self.shared.files.note_changes(file);
        Ok(())
    }

    /// Performs a write that bypasses the kernel's pages, and drops the pages that it has outdated.
    async fn write_past_pages(&self, admitted: Write<'_>, data: &Bytes) -> Result<(), ClientError> {
        let Write { file, place, .. } = admitted;
        let followed = self.writer.follow_late_changes(file).await?;
        let (size, mark) = {
            let inner = file.lock();
            (inner.size(), inner.pages.mark())
        };
        let range = match place {
            Place::At(offset) => offset..offset.saturating_add(data.len() as u64),
            Place::End => size..u64::MAX,
        };
        let _overwrite = matches!(place, Place::At(_)).then(|| begin_overwrite(file, range.clone()));
        self.writer.perform(admitted, data, followed).await?;
        // After another client's change, an append may have gone anywhere.
        let is_anywhere = matches!(place, Place::End) && file.lock().pages.has_changed(mark);
        self.cache.pages().written_past_pages(file, if is_anywhere { WHOLE_FILE } else { range }, true).await;
        file.lock().pages.note_own_change();
        Ok(())
    }
}
