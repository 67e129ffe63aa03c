//! Handles the requests that open a live file, and those that read, store or allocate its data.

use std::sync::Arc;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::lifecycle::request::{Admission, Wait};
use cairn_client::lifecycle::serving::Serving;
use cairn_client::open_files::{FileHandle as OpenFile, KernelPages};
use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use fuser::{
    Errno, FileHandle, INodeNo, LockOwner, OpenFlags, ReplyCopyFileRange, ReplyData, ReplyEmpty, ReplyLseek, ReplyOpen,
    Whence,
};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::sizes::{Effect, Goal, Opened, Unsettled};
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::convert::{allocate_mode, goes_past_pages, inode, open_options};
use crate::fuse_adapter::dispatch::{Call, Core, check_session, opened, query};
use crate::fuse_adapter::locking::background_requests::Background;
use crate::fuse_adapter::replies::{reply_data, reply_empty, reply_offset};

/// The maximum number of bytes that one copy_file_range request copies. The value is below 4 GiB, and is a multiple of
/// every block size.
const MAX_COPY_BYTES: u32 = 1 << 31;

/// How often the size for a short READ may time out. An outage has ended the file's lease by then, and the READ waits.
const SIZE_TIMEOUTS: u32 = 3;

/// A file and its handle, as the kernel sends them.
type Open = (INodeNo, FileHandle);

/// Records what the kernel has of a file that it is about to open.
fn note_open(kernel: &Kernel, core: &Filesystem, handle: &OpenFile) {
    let inode = handle.file().inode;
    let how = if core.cache.is_shared(inode) { Opened::Shared } else { Opened::Alone };
    core.last_attributes(inode)
        .iter()
        .for_each(|file| kernel.sizes.opened(file, how, handle.pages == KernelPages::Keep));
}

/// Reads into the kernel's pages. Linux pads a short READ with zeros, so that waits until the kernel's size hides them.
async fn read_pages(
    (kernel, serving, core): (&Kernel, &Arc<Serving>, &Filesystem),
    request: RequestId,
    handle: &OpenFile,
    (offset, length): (u64, u32),
) -> Result<Bytes, ClientError> {
    let (inode, mut showing, mut timeouts) = (handle.file().inode, None, 0);
    loop {
        let data = core.reader.read_pages(request, handle, offset, length).await?;
        let padding = offset + data.len() as u64..offset + u64::from(length);
        let size = kernel.sizes.get_or_unknown(inode, || None);
        if padding.is_empty() || size.pads(padding.clone()) {
            return Ok(data);
        }
        let file = match core.last_attributes(inode) {
            Some(file) => file,
            None => core.reader.attributes(request, inode).await?,
        };
        let Some(settler) = kernel.settler(size, file, serving.clone()) else { return Ok(data) };
        if showing.take().is_some_and(|showing| settler.pads_beside_write(&showing, padding)) {
            return Ok(data);
        }
        // The READ may have yielded to a response that has yet to take its turn.
        tokio::task::yield_now().await;
        match Box::pin(settler.settle(Goal::Padding)).await {
            Ok(lowered) => showing = lowered,
            Err(Unsettled::TimedOut) if timeouts < SIZE_TIMEOUTS => timeouts += 1,
            // This frees a write that waits for the page. Linux repeats a READ that belongs to its read-ahead.
            Err(Unsettled::Ignored | Unsettled::TimedOut) => return Err(FsError::Io.into()),
            Err(Unsettled::Unreachable) => {
                tracing::warn!(
                    %inode,
                    "cannot read the end of a file that another client has truncated, because the mount point is \
                     covered, detached or not searchable by this client; open the file again"
                );
                return Err(FsError::Io.into());
            }
        }
    }
}

impl FuseAdapter {
    pub(crate) fn open(&self, call: Call, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let (caller, ino, options) = (call.caller, inode(ino), open_options(flags));
        if let Some((number, handle)) = self.core().handles.try_open(caller, ino, options) {
            self.core().cache.repeated_calls().opened(call.thread, ino);
            note_open(&self.kernel, &self.core(), &handle);
            call.served(true);
            return reply.opened(FileHandle(number), self.abilities.fopen_flags(&handle));
        }
        let (serving, abilities, queries) = (self.serving.clone(), self.abilities, self.kernel.moved.calls.clone());
        let kernel = self.kernel.clone();
        let open = move |core: Core| {
            let kernel = kernel.clone();
            async move {
                let number = core.handles.open(caller, ino, options).await?;
                let handle = opened(&core, number)?;
                note_open(&kernel, &core, &handle);
                Ok((number, abilities.fopen_flags(&handle)))
            }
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
        let end = offset + u64::from(size);
        let known = self.kernel.sizes.get_or_unknown(inode(ino), || core.last_attributes(inode(ino)));
        if fills_pages {
            core.cache.pages().reads_into_pages(inode(ino));
            known.fills(&(offset..end));
        }
        let cached = handle.filter(|_| !is_delayed && call.request.is_first()).and_then(|handle| match fills_pages {
            true => core.reader.try_read_pages(&handle, offset, size),
            false => core.reader.try_read(&handle, offset, size),
        });
        let may_send = |data: &Bytes| match fills_pages {
            true => data.len() == size as usize || known.pads(offset + data.len() as u64..end),
            false => !known.is_showing(),
        };
        if let Some(data) = cached.filter(may_send) {
            call.served(true);
            measured.transferred(data.len(), 0);
            settle(data.len());
            return reply.data(&data);
        }
        self.cpu_affinity.waits();
        let (first, request, kernel) = (Arc::downgrade(&core), call.caller.request, self.kernel.clone());
        let serving = self.serving.clone();
        let work = move |core: Core| {
            if fills_pages && first.as_ptr() != Arc::as_ptr(&core) {
                core.cache.pages().reads_into_pages(inode(ino));
            }
            let (kernel, serving, known) = (kernel.clone(), serving.clone(), known.clone());
            async move {
                let handle = core.handles.handle(fh.0)?;
                if fills_pages {
                    return read_pages((&kernel, &serving, &core), request, &handle, (offset, size)).await;
                }
                let data = core.reader.read(request, &handle, offset, size).await?;
                known.until_shown().await;
                Ok(data.into())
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

    pub(crate) fn flush(&self, call: Call, ino: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        self.kernel.sizes.get(inode(ino)).iter().for_each(|size| size.continues(call.thread));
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
        let raise = self.begin_raising(inode(ino), call.thread);
        self.perform(call, work, move |result| {
            if result.is_ok() && !keep_size {
                raise(range.0.saturating_add(range.1));
            }
            reply_empty(reply, result);
        });
    }

    /// Records the arrival of a request that has a file's lock. Returns what to call before a response that makes the
    /// kernel raise the size.
    fn begin_raising(&self, inode: InodeId, thread: u32) -> impl FnOnce(u64) + use<> {
        let size = self.kernel.sizes.get_or_unknown(inode, || self.core().last_attributes(inode));
        size.locks();
        move |end| size.answers(Effect::Raises { end, is_sure: true }, thread)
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
        let raise = self.begin_raising(inode(ino_out), call.thread);
        self.perform(call, work, move |result| match result {
            Ok(copied) => {
                if copied > 0 {
                    raise(offset_out + copied);
                }
                reply.copied(copied);
            }
            Err(errno) => reply.error(errno),
        });
    }
}
