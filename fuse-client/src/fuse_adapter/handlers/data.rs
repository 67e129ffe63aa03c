//! Handles the requests that open a live file, and those that read, write or store its data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::filesystem::Caller;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::filesystem::writes::Buffering;
use cairn_client::handover::WatchedWrite;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::lifecycle::request::{Admission, Wait};
use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use fuser::{
    Errno, FileHandle, INodeNo, LockOwner, OpenFlags, ReplyCopyFileRange, ReplyData, ReplyEmpty, ReplyLseek, ReplyOpen,
    ReplyWrite, Whence, WriteFlags,
};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::truncations::End;
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::convert::{allocate_mode, goes_past_pages, inode, open_options};
use crate::fuse_adapter::dispatch::{Call, Core, check_session, opened, query};
use crate::fuse_adapter::handover::adoption::watch_write;
use crate::fuse_adapter::locking::background_requests::Background;
use crate::fuse_adapter::replies::{reply_data, reply_empty, reply_offset, reply_written};

/// The maximum number of bytes that one copy_file_range request copies. The value is below 4 GiB, and is a multiple of
/// every block size.
const MAX_COPY_BYTES: u32 = 1 << 31;

/// How often a writeback that waits looks for a killed process. Each search reads the descriptors of all processes.
const OPENERS_INTERVAL: Duration = Duration::from_secs(10);

/// A file and its handle, as the kernel sends them.
type Open = (INodeNo, FileHandle);

/// Completes when a process that has this file open has a fatal signal. Linux lets it exit only after the writeback of
/// its mappings, for which it sends no interrupt.
async fn until_opener_is_killed(kernel: Arc<Kernel>, inode: InodeId) {
    loop {
        tokio::time::sleep(OPENERS_INTERVAL).await;
        let openers = kernel.openers(BTreeSet::from([inode])).await;
        if openers.iter().any(|opener| CallerTask::of(opener.pid).is_killed()) {
            return;
        }
    }
}

impl FuseAdapter {
    pub(crate) fn open(&self, call: Call, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let (caller, ino, options) = (call.caller, inode(ino), open_options(flags));
        if let Some((number, handle)) = self.core().handles.try_open(caller, ino, options) {
            self.core().cache.repeated_calls().opened(call.thread, ino);
            call.served(true);
            return reply.opened(FileHandle(number), self.abilities.fopen_flags(&handle));
        }
        let (serving, abilities, queries) = (self.serving.clone(), self.abilities, self.kernel.moved.calls.clone());
        let open = move |core: Core| async move {
            let number = core.handles.open(caller, ino, options).await?;
            Ok((number, abilities.fopen_flags(&*opened(&core, number)?)))
        };
        let reply = |result| match result {
            Ok((number, flags)) => reply.opened(FileHandle(number), flags),
            Err(errno) => reply.error(errno),
        };
        let work = async move |admission: Admission| query(&admission, &queries, open).await;
        self.run(call, work, reply, move |(number, _)| serving.release(number));
    }

    pub(crate) fn read(
        &self,
        mut call: Call,
        (ino, fh): Open,
        (offset, size): (u64, u32),
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (core, fills_pages, measured) =
            (self.core(), !goes_past_pages(lock_owner), std::mem::take(&mut call.measured));
        let handle = core.handles.handle(fh.0).ok();
        let rest = || handle.as_ref().map_or(0, |handle| handle.file().lock().shown_size().saturating_sub(offset));
        let (is_delayed, settle) = self.limit_read(&mut call, (fh, fills_pages.then(|| inode(ino))), size, &rest);
        if fills_pages {
            core.cache.pages().reads_into_pages(inode(ino));
        }
        let cached = handle.filter(|_| !is_delayed && call.request.is_first()).and_then(|handle| match fills_pages {
            true => core.reader.try_read_pages(&handle, offset, size),
            false => core.reader.try_read(&handle, offset, size),
        });
        // The kernel fills the rest of the pages with zeros.
        let end_of = move |data: &Bytes| {
            (fills_pages && data.len() < size as usize).then(|| End::OfPages(offset + data.len() as u64))
        };
        let is_early = |data: &Bytes| end_of(data).is_some_and(|end| self.kernel.truncations.delays(inode(ino), end));
        if let Some(data) = cached.filter(|data| !is_early(data)) {
            call.served(true);
            measured.transferred(data.len(), 0);
            settle(data.len());
            return reply.data(&data);
        }
        self.cpu_affinity.waits();
        let (first, request, kernel) = (Arc::downgrade(&core), call.caller.request, self.kernel.clone());
        let work = move |core: Core| {
            if fills_pages && first.as_ptr() != Arc::as_ptr(&core) {
                core.cache.pages().reads_into_pages(inode(ino));
            }
            let kernel = kernel.clone();
            async move {
                let handle = core.handles.handle(fh.0)?;
                if !fills_pages {
                    return core.reader.read(request, &handle, offset, size).await.map(Bytes::from);
                }
                loop {
                    let data = core.reader.read_pages(request, &handle, offset, size).await?;
                    let Some(end) = end_of(&data) else { return Ok(data) };
                    if !kernel.truncations.until_applied(inode(ino), end).await {
                        return Ok(data);
                    }
                }
            }
        };
        let pending = self.kernel.releases.begin(Background::Read { handle: fh.0 });
        let page_lock = fills_pages.then(|| self.kernel.page_locks.begin(inode(ino)));
        let delayed = (is_delayed && fills_pages).then(|| core.cache.pages().read_is_delayed(inode(ino)));
        self.query(call, work, move |result| {
            let length = result.as_ref().map_or(0, Bytes::len);
            measured.transferred(length, 0);
            settle(length);
            reply_data(reply, result);
            drop((pending, page_lock, delayed));
        });
    }

    pub(crate) fn write(&self, mut call: Call, write: KernelWrite, flags: WriteFlags, data: &[u8], reply: ReplyWrite) {
        self.cpu_affinity.waits();
        // Linux sends the other writes in the background.
        if !write.stores_mapping && !write.direct {
            self.kernel.truncations.ended(write.inode);
        }
        // The writeback of a mapping is simply repeated after a crash, because it stores the current contents of its pages.
        let journal = self.journal.as_ref().filter(|_| !write.stores_mapping);
        let watched = journal.and_then(|journal| watch_write(journal, call.unique));
        if journal.is_some() && watched.is_none() {
            tracing::warn!(operation = "write", "the previous client died during this change; responding with EIO");
            return reply.error(Errno::EIO);
        }
        let (answered, measured) = (watched.clone(), std::mem::take(&mut call.measured));
        let reply = move |result: Result<u32, Errno>| {
            measured.transferred(0, result.unwrap_or(0) as usize);
            reply_written(reply, result);
            answered.iter().for_each(WatchedWrite::end);
        };
        let (core, caller, task) = (self.core(), self.writer(call.caller, flags), call.task());
        // The client does not invalidate the kernel's attributes when the kernel writes back the pages of a memory
        // mapping. An invalidation must be sent before the system call that caused it returns, but such a writeback
        // does not belong to any system call.
        let change = (!write.stores_mapping).then(|| self.kernel.begin_change(write.inode));
        let end = write.offset.saturating_add(data.len() as u64);
        let extends =
            !write.stores_mapping && !write.past_pages && core.last_size(write.inode).is_none_or(|size| size < end);
        let (kernel, file, thread) = (extends.then(|| self.kernel.clone()), write.inode, call.thread);
        let begin_extension = move || kernel.as_ref().map(|kernel| kernel.extensions.begin(file, thread));
        let extension = begin_extension();
        // If the write fits into the buffer, it is handled here without a handoff to the runtime.
        let is_delayed = self.limit_write(&mut call, &write, data.len() as u32) || !call.request.is_first();
        if !is_delayed
            && (write.stores_mapping || !core.updates.may_lose_setgid(caller, write.inode))
            && core.kernel_writes.try_write(caller, &write, data, watched.as_ref()) == Buffering::Done
        {
            drop(change);
            call.served(true);
            return reply(Ok(data.len() as u32));
        }
        // No `stat` waits while this write waits for the cluster.
        drop(extension);
        // The client keeps late pages, and later syncs wait for them. On a hard mount, the file's other users must not
        // get the error of a writeback that has ended early.
        let kept = (write.stores_mapping && core.settings().is_hard).then_some(data.len() as u32);
        let reply = move |result: Result<u32, Errno>| {
            let _extension = begin_extension();
            reply(kept.filter(|_| result == Err(Errno::ETIMEDOUT)).map_or(result, Ok));
        };
        if kept.is_some() {
            call.killed = Some(Box::pin(until_opener_is_killed(self.kernel.clone(), write.inode)));
        }
        let data = Bytes::copy_from_slice(data);
        let mut delayed = if is_delayed { core.kernel_writes.delay_write(&write, &data) } else { None };
        let page_lock = (!write.past_pages).then(|| self.kernel.page_locks.begin(write.inode));
        let writeback = write.stores_mapping.then(|| self.kernel.releases.begin(Background::Writeback(write.inode)));
        let work = move |admission: Admission| async move {
            let _pending = (change, page_lock, writeback);
            if write.stores_mapping {
                return admission.write_back(caller, write, data).await;
            }
            let attempt = move |core: Core| {
                let (data, watched, delayed) = (data.clone(), watched.clone(), delayed.take());
                async move {
                    // The write records its bytes for READs before its first wait, so there is no gap between the two
                    // records.
                    let writing = core.kernel_writes.write(caller, write, data, watched.as_ref());
                    let written = futures::future::join(writing, async move { drop(delayed) }).await.0?;
                    core.updates.clear_setgid_after_change(caller, write.inode, groups_of(task)).await.map(|()| written)
                }
            };
            admission.repeat(attempt).await.inspect_err(|_| admission.current().kernel_writes.abandon(&write))
        };
        self.run(call, work, reply, drop);
    }

    /// Returns the caller of a write. A write must clear the setuid and setgid bits if the caller lacks CAP_FSETID, and
    /// the kernel sets a flag on such writes. Before Linux 5.11, the kernel sets the flag only on direct writes. For
    /// other writes, those kernels clear the bits themselves, but only if their cached attributes show the bits. On
    /// those kernels, the client therefore clears the bits on every write by a user other than root.
    fn writer(&self, caller: Caller, flags: WriteFlags) -> Caller {
        let may_keep = self.abilities.reports_privileges || caller.keeps_suid_sgid;
        Caller { keeps_suid_sgid: may_keep && !flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID), ..caller }
    }

    pub(crate) fn flush(&self, call: Call, ino: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        self.kernel.extensions.closed(inode(ino), call.thread);
        let (has_locks, request) = (call.request.wait == Wait::Release, call.caller.request);
        let handle = self.core().handles.handle(fh.0).inspect(|handle| handle.note_close());
        if !has_locks && handle.is_ok_and(|handle| !handle.writable) {
            call.served(true);
            return reply.ok();
        }
        let work = async move |core: Core| {
            let flush = async { core.writeback.flush(request, &*core.handles.handle(fh.0)?).await };
            let unlock = async {
                if has_locks {
                    core.locks.close_locks(request, inode(ino), owner.0).await;
                }
            };
            // The locks are released even if the flush fails.
            let flushed = futures::join!(flush, unlock).0;
            if has_locks { check_session(&core).and(flushed) } else { flushed }
        };
        self.perform(call, work, |result| reply_empty(reply, result));
    }

    pub(crate) fn fsync(&self, call: Call, _ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty) {
        let wanted = if datasync { SyncScope::Bytes } else { SyncScope::Everything };
        let (serving, request) = (self.serving.clone(), call.caller.request);
        let respond = move |result| {
            reply_empty(reply, result);
            if result.is_err()
                && let Ok(handle) = serving.core().handles.handle(fh.0)
            {
                handle.note_reported_failures();
            }
        };
        let work = async move |admission: Admission| admission.sync(request, fh.0, wanted).await;
        self.run(call.on_runtime(), work, respond, drop);
    }

    pub(crate) fn lseek(
        &self,
        call: Call,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let request = call.caller.request;
        let work = move |core: Core| async move {
            core.reader.seek(request, &*core.handles.handle(fh.0)?, offset, whence == Whence::Data).await
        };
        self.query(call, work, |result| reply_offset(reply, result));
    }

    pub(crate) fn fallocate(&self, mut call: Call, (ino, fh): Open, range: (u64, u64), mode: i32, reply: ReplyEmpty) {
        let Some((mode, keep_size)) = allocate_mode(mode) else { return reply.error(Errno::EOPNOTSUPP) };
        let (caller, task, changing) =
            (self.identify(&mut call), call.task(), Arc::new(self.kernel.begin_change(inode(ino))));
        let work = async move |core: Core| {
            let _changing = changing;
            core.updates.allocate(caller, &*core.handles.handle(fh.0)?, range, mode, keep_size).await?;
            core.updates.clear_setgid_after_change(caller, inode(ino), groups_of(task)).await
        };
        self.perform(call, work, |result| reply_empty(reply, result));
    }

    /// Handles COPY_FILE_RANGE from the first file to the second, each with its handle and offset.
    pub(crate) fn copy(
        &self,
        mut call: Call,
        files: [(INodeNo, FileHandle, u64); 2],
        length: u64,
        reply: ReplyCopyFileRange,
    ) {
        let [(ino_in, fh_in, offset_in), (ino_out, fh_out, offset_out)] = files;
        let (caller, task, changing) =
            (self.identify(&mut call), call.task(), Arc::new(self.kernel.begin_change(inode(ino_out))));
        // The length is limited because the response of older kernels cannot express a larger byte count. After a
        // short copy, applications request the remainder.
        let length = length.min(u64::from(MAX_COPY_BYTES));
        let in_snapshot = is_tagged(inode(ino_in)).then(|| self.snapshots.file(fh_in.0));
        let work = async move |core: Core| {
            let (_changing, to, updates) = (changing, core.handles.handle(fh_out.0)?, &core.updates);
            let copied = if let Some(file) = in_snapshot {
                let file = file?;
                if file.is_in_trash() {
                    // Only root may share blocks with the trash, so the kernel has to read and write the data.
                    return Err(FsError::NotSupported.into());
                }
                let (snapshot, source) = file.origin();
                updates.copy_from_snapshot(caller, (snapshot, source, offset_in), (&to, offset_out), length).await?
            } else {
                let source = core.handles.handle(fh_in.0)?;
                if updates.leaves_copy_to_kernel(&source, &to).await {
                    // The application does not see this error, because the kernel falls back to reading and writing.
                    return Err(FsError::NotSupported.into());
                }
                updates.copy_range(caller, (&source, offset_in), (&to, offset_out), length).await?
            };
            updates.clear_setgid_after_change(caller, to.file().inode, groups_of(task)).await?;
            Ok(copied)
        };
        self.perform(call, work, |result| match result {
            Ok(copied) => reply.copied(copied),
            Err(errno) => reply.error(errno),
        });
    }
}
