//! The handlers for the kernel's requests about live files. The table in [`crate::fuse_adapter::guarded`] calls the
//! handlers of some kinds of requests directly, with only the arguments that they need.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::calls::on_behalf_of::on_behalf_of;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Caller;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::handover::WatchedWrite;
use cairn_client::snapshots::is_tagged;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, RenameMode};
use fuser::{
    CopyFileRangeFlags, Errno, FileHandle, FopenFlags, INodeNo, KernelConfig, LockOwner, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, WriteFlags,
};
use futures::FutureExt;

use super::attributes::as_if_modified;
use super::space::{reply_space, reported_inode};
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::callers::caller_ids::process_of;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::convert::{
    allocate_mode, bytes, file_attr, file_type, goes_past_pages, inode, name, open_options, xattr_mode,
};
use crate::fuse_adapter::dispatch::finish;
use crate::fuse_adapter::handover::adoption::watch_write;
use crate::fuse_adapter::locking::release_barrier::Background;
use crate::fuse_adapter::mounting::abilities::Abilities;
use crate::fuse_adapter::mounting::unmounting::bounded_for_unmount;
use crate::fuse_adapter::overlayfs::copy_up::Privileges;
use crate::fuse_adapter::replies::{
    checked, reply_cached, reply_data, reply_empty, reply_lookup, reply_made, reply_offset, reply_written, reply_xattr,
};
use crate::fuse_adapter::snapshots::snapshot_names::check_is_live;
use crate::fuse_adapter::traffic::{load, meters};
use crate::fuse_adapter::{FuseAdapter, caller};

/// The maximum number of bytes that one copy_file_range request copies. The value is below 4 GiB, and is a multiple of
/// every block size.
const MAX_COPY_BYTES: u32 = 1 << 31;

impl fuser::Filesystem for FuseAdapter {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.abilities = Abilities::negotiate(config, self.maps_ids)?;
        if self.refuses_handles {
            crate::fuse_adapter::mounting::abilities::refuse_file_handles(config)?;
        }
        self.kernel.agreement.get_or_init(|| self.abilities.agreement);
        if self.abilities.expires_names {
            self.kernel.can_forget_names();
        }
        Ok(())
    }

    fn forget(&self, _req: &Request, ino: INodeNo, nlookup: u64) {
        self.kernel.moved.forgotten(inode(ino), nlookup);
        self.kernel.recent_replies.forget(inode(ino));
        self.core().kernel_forgot(inode(ino));
    }

    fn lookup(&self, req: &Request, parent: INodeNo, child: &OsStr, reply: ReplyEntry) {
        let begun = self.begun(req);
        if child == "." || child == ".." {
            return self.look_up_handle(req, parent, child, reply);
        }
        let (parent, child, thread) = (inode(parent), checked!(name(child), reply), req.pid());
        let moment = self.kernel.moment();
        if let Some(cached) = self.core().cached_name(parent, &child) {
            meters::count("lookup", cached.attributes.is_some(), begun.elapsed());
            return reply_cached(reply, &self.kernel, (parent, &child), &cached, (begun, moment, thread));
        }
        let (caller, ttls, wanted) = (caller(req), self.cache_ttls(), child.clone());
        let work = self.query(move |filesystem| {
            let wanted = wanted.clone();
            async move { filesystem.lookup(caller, parent, wanted).await }
        });
        self.run("lookup", caller.request, work, move |result| {
            reply_lookup(reply, &ttls, (parent, &child), thread, result);
        });
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        let caller = caller(req);
        let work = self.query(move |filesystem| async move { filesystem.read_link(caller, inode(ino)).await });
        self.run("readlink", caller.request, work, |result| reply_data(reply, result));
    }

    fn unlink(&self, req: &Request, parent: INodeNo, child: &OsStr, reply: ReplyEmpty) {
        let (serving, caller) = (self.serving.clone(), self.identify(req));
        let (parent, child) = (inode(parent), checked!(name(child), reply));
        let work = on_behalf_of(caller.uid, async move { serving.ready().await?.unlink(caller, parent, child).await });
        self.run("unlink", caller.request, work, |result| reply_empty(reply, result));
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, child: &OsStr, reply: ReplyEmpty) {
        let (serving, caller) = (self.serving.clone(), self.identify(req));
        let (parent, child) = (inode(parent), checked!(name(child), reply));
        let (kernel, removed) = (self.kernel.clone(), child.clone());
        let work = on_behalf_of(caller.uid, async move {
            let filesystem = serving.ready().await?;
            check_is_live(&filesystem, caller, parent, &removed).await?;
            filesystem.remove_directory(caller, parent, removed).await
        });
        self.run("rmdir", caller.request, work, move |result| {
            if result.is_ok() {
                kernel.directories.forget(parent, &child);
            }
            reply_empty(reply, result);
        });
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        child: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = (checked!(name(child), reply), checked!(name(newname), reply));
        let mode = if flags.is_empty() {
            if self.no_replace.contains(req.pid()) { RenameMode::NoReplace } else { RenameMode::Replace }
        } else if flags == RenameFlags::RENAME_NOREPLACE {
            RenameMode::NoReplace
        } else if flags == RenameFlags::RENAME_EXCHANGE {
            RenameMode::Exchange
        } else if let Some(Owner { uid, gid }) = owner
            && flags - RenameFlags::RENAME_NOREPLACE == RenameFlags::RENAME_WHITEOUT
        {
            RenameMode::Whiteout { replaces: flags == RenameFlags::RENAME_WHITEOUT, uid, gid }
        } else {
            return reply.error(Errno::EINVAL);
        };
        self.move_name(self.identify(req), (inode(parent), from), (inode(newparent), to), mode, reply);
    }

    fn link(&self, req: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let (serving, caller) = (self.serving.clone(), caller(req));
        let (parent, child) = (inode(newparent), checked!(name(newname), reply));
        let (made, ttls) = (child.clone(), self.cache_ttls());
        let work = async move { serving.ready().await?.link(caller, inode(ino), parent, made).await };
        let work = on_behalf_of(caller.uid, work);
        self.run("link", caller.request, work, move |result| reply_made(reply, &ttls, parent, &child, result));
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let (begun, ino, options) = (self.begun(req), inode(ino), open_options(flags.0));
        let caller = caller(req);
        if let Some((number, handle)) = self.core().try_open(caller, ino, options) {
            meters::count("open", true, begun.elapsed());
            return reply.opened(FileHandle(number), self.abilities.fopen_flags(&handle));
        }
        let (closing, abilities) = (self.serving.clone(), self.abilities);
        let work = self.query(move |filesystem| async move {
            let number = filesystem.open(caller, ino, options).await?;
            let handle = filesystem.handle(number)?;
            Ok((number, abilities.fopen_flags(&handle)))
        });
        let reply = |result| match result {
            Ok((number, flags)) => reply.opened(FileHandle(number), flags),
            Err(errno) => reply.error(errno),
        };
        let close = move |(number, _)| async move { closing.release(number) };
        self.run_or_undo("open", caller.request, work, reply, close);
    }

    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (begun, measured) = (self.begun(req), load::take());
        let (core, fills_pages) = (self.core(), !goes_past_pages(lock_owner));
        let rest = || core.handle(fh.0).map_or(0, |handle| handle.file().lock().shown_size().saturating_sub(offset));
        let (is_delayed, settle) = self.limit_read(req, (fh, fills_pages.then(|| inode(ino))), size, &rest);
        if fills_pages {
            core.reads_into_pages(inode(ino));
        }
        let cached = if is_delayed {
            None
        } else if fills_pages {
            core.handle(fh.0).ok().and_then(|handle| core.try_read_pages(&handle, offset, size))
        } else {
            core.try_read_of(fh.0, offset, size)
        };
        if let Some(data) = cached {
            meters::count("read", true, begun.elapsed());
            measured.transferred(data.len(), 0);
            settle(data.len());
            return reply.data(&data);
        }
        self.cpu_affinity.waits();
        let (first, request) = (Arc::downgrade(&core), caller(req).request);
        let work = self.query(move |filesystem| {
            if fills_pages && first.as_ptr() != Arc::as_ptr(&filesystem) {
                filesystem.reads_into_pages(inode(ino));
            }
            async move {
                let handle = filesystem.handle(fh.0)?;
                match fills_pages {
                    true => filesystem.read_pages(request, &handle, offset, size).await,
                    false => filesystem.read(request, &handle, offset, size).await.map(Bytes::from),
                }
            }
        });
        let pending = self.kernel.releases.begin(Background::Read { handle: fh.0 });
        let page_lock = fills_pages.then(|| self.kernel.page_locks.begin(inode(ino)));
        let delayed = (is_delayed && fills_pages).then(|| core.delay_read(inode(ino)));
        self.run("read", request, work, move |result| {
            let length = result.as_ref().map_or(0, Bytes::len);
            measured.transferred(length, 0);
            settle(length);
            reply_data(reply, result);
            drop((pending, page_lock, delayed));
        });
    }

    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.cpu_affinity.waits();
        let (begun, measured) = (Instant::now(), load::take());
        // The writeback of a mapping is simply repeated after a crash, because it stores the current contents of its pages.
        let journal = self.journal.as_ref().filter(|_| !write_flags.contains(WriteFlags::FUSE_WRITE_CACHE));
        let watched = journal.and_then(|journal| watch_write(journal, req));
        if journal.is_some() && watched.is_none() {
            tracing::warn!(operation = "write", "the previous client died during this change; responding with EIO");
            return reply.error(Errno::EIO);
        }
        let answered = watched.clone();
        let reply = move |result: Result<u32, Errno>| {
            measured.transferred(0, result.unwrap_or(0) as usize);
            reply_written(reply, result);
            answered.iter().for_each(WatchedWrite::end);
        };
        let (serving, caller) = (self.serving.clone(), self.writer(req, write_flags));
        let write = KernelWrite {
            inode: inode(ino),
            handle: fh.0,
            offset,
            past_pages: goes_past_pages(lock_owner),
            stores_mapping: write_flags.contains(WriteFlags::FUSE_WRITE_CACHE),
            append: flags.0 & libc::O_APPEND != 0,
            direct: flags.0 & libc::O_DIRECT != 0,
            synchronous: flags.0 & libc::O_DSYNC != 0,
        };
        // The client does not invalidate the kernel's attributes when the kernel writes back the pages of a memory
        // mapping. An invalidation must be sent before the system call that caused it returns, but such a writeback
        // does not belong to any system call.
        let change = (!write.stores_mapping).then(|| self.kernel.begin_change(write.inode));
        // If the write fits into the buffer, it is handled here without a handoff to the runtime.
        let (core, is_delayed) = (self.core(), self.limit_write(req, &write, data.len() as u32));
        if !is_delayed
            && (write.stores_mapping || !core.may_lose_setgid(caller, write.inode))
            && let Some(result) =
                WatchedWrite::during_call(watched.clone(), || core.try_write_for_kernel(caller, &write, data))
        {
            drop(change);
            return reply(finish("write", caller.request, begun, result));
        }
        let (data, task) = (Bytes::copy_from_slice(data), CallerTask::of(req.pid()));
        let delayed = if is_delayed { core.delay_write(&write, &data) } else { None };
        let page_lock = (!write.past_pages).then(|| self.kernel.page_locks.begin(write.inode));
        let writeback = write.stores_mapping.then(|| self.kernel.releases.begin(Background::Writeback(write.inode)));
        let work = async move {
            let _pending = (change, page_lock, writeback);
            if write.stores_mapping {
                let writing = serving.write_back(caller, write, data);
                return futures::future::join(writing, async move { drop(delayed) }).await.0;
            }
            let (filesystem, inode) = (serving.ready().await?, write.inode);
            // The write records its bytes for READs before its first wait, so there is no gap between the two records.
            let writing = filesystem.write_for_kernel(caller, write, data);
            let written = futures::future::join(writing, async move { drop(delayed) }).await.0?;
            filesystem.clear_setgid_after_change(caller, inode, groups_of(task)).await?;
            Ok(written)
        };
        self.run("write", caller.request, WatchedWrite::during(watched, work), reply);
    }

    fn flush(&self, req: &Request, ino: INodeNo, fh: FileHandle, lock_owner: LockOwner, reply: ReplyEmpty) {
        let (begun, ino) = (self.begun(req), inode(ino));
        let has_locks = self.core().closes_locks(ino, lock_owner.0);
        let handle = self.core().handle(fh.0).inspect(|handle| handle.note_close());
        if !has_locks && handle.is_ok_and(|handle| !handle.writable) {
            meters::count("flush", true, begun.elapsed());
            return reply.ok();
        }
        let (serving, request) = (self.serving.clone(), caller(req).request);
        let work = async move {
            let filesystem = if has_locks { serving.eventually_ready().await } else { serving.ready().await? };
            let flush = async {
                let handle = filesystem.handle(fh.0)?;
                filesystem.flush(request, &handle).await
            };
            let unlock = async {
                if has_locks {
                    filesystem.close_locks(request, ino, lock_owner.0).await;
                }
            };
            // The locks are released even if the flush fails.
            futures::join!(flush, unlock).0
        };
        self.run("flush", request, work, |result| reply_empty(reply, result));
    }

    fn fsync(&self, req: &Request, _ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty) {
        let wanted = if datasync { SyncScope::Bytes } else { SyncScope::Everything };
        let (serving, Caller { request, uid, .. }) = (self.serving.clone(), caller(req));
        let work = on_behalf_of(uid, async move { serving.sync(request, fh.0, wanted).await });
        let serving = self.serving.clone();
        self.run_on_runtime("fsync", request, work, move |result| {
            reply_empty(reply, result);
            if result.is_err()
                && let Ok(handle) = serving.core().handle(fh.0)
            {
                handle.note_reported_failures();
            }
        });
    }

    fn opendir(&self, req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        self.begun(req);
        let (directory, core) = (inode(ino), self.core());
        if core.may_list(directory) {
            return reply.opened(FileHandle(core.open_directory(directory)), FopenFlags::empty());
        }
        let (opening, request) = (self.serving.clone(), caller(req).request);
        let work = self.query(move |filesystem| async move { filesystem.check_listing(request, directory).await });
        self.run("opendir", request, work, move |result| match result {
            Ok(()) => reply.opened(FileHandle(opening.core().open_directory(directory)), FopenFlags::empty()),
            Err(errno) => reply.error(errno),
        });
    }

    fn readdir(&self, req: &Request, _ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) {
        self.begun(req);
        let caller = caller(req);
        self.run_listing(caller.request, reply, move |filesystem, mut reply| async move {
            let listed = filesystem.list(caller, fh.0, offset, false, |entry| {
                let name = OsStr::from_bytes(entry.name);
                !reply.get().add(INodeNo(entry.inode.0), entry.cookie, file_type(entry.kind), name)
            });
            (listed.await, reply)
        });
    }

    fn readdirplus(&self, req: &Request, ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus) {
        self.begun(req);
        self.list(caller(req), inode(ino), fh.0, offset, reply);
    }

    fn releasedir(&self, _req: &Request, _ino: INodeNo, fh: FileHandle, _flags: OpenFlags, reply: ReplyEmpty) {
        self.serving.release_directory(fh.0);
        reply.ok();
    }

    fn fsyncdir(&self, req: &Request, ino: INodeNo, fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let (syncing, serving, caller) = (self.serving.clone(), self.serving.clone(), caller(req));
        let work = async move { syncing.sync_directory(caller, (inode(ino), fh.0)).await };
        self.run_on_runtime("fsyncdir", caller.request, work, move |result| {
            reply_empty(reply, result);
            if result.is_err() {
                serving.core().note_reported_losses();
            }
        });
    }

    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let (begun, of) = (self.begun(req), reported_inode(inode(ino)));
        let stores_first = self.unmount_guard.applies(&self.core(), req.pid());
        let preparation = self.prepare_layer(req, inode(ino));
        if !stores_first && let Some(known) = self.space.fresh(of, begun) {
            return self.begin("statfs", preparation.map(move |()| reply_space(reply, known)));
        }
        let (serving, caller, pid, guard) = (self.serving.clone(), caller(req), req.pid(), self.unmount_guard.clone());
        let work = async move {
            preparation.await;
            if stores_first {
                guard.store(&serving.core(), pid).await?;
            }
            bounded_for_unmount(pid, "space", async { serving.ready().await?.space(caller, of).await }).await
        };
        let (space, guard) = (self.space.clone(), self.unmount_guard.clone());
        self.run("statfs", caller.request, work, move |result| match result {
            Ok(answer) => {
                space.answered(of, begun, answer);
                reply_space(reply, answer);
            }
            // EBUSY tells the helper program of `umount` that the pending changes could not be stored.
            Err(_) if stores_first && guard.is_holding() => reply.error(Errno::EBUSY),
            Err(errno) => reply.error(errno),
        });
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        key: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        let (serving, caller) = (self.serving.clone(), self.identify(req));
        let mode = checked!(xattr_mode(flags), reply);
        let (key, value) = (bytes(key), Bytes::copy_from_slice(value));
        if let Some(kind) = AclKind::of_xattr(&key) {
            return self.set_acl(req, inode(ino), kind, Some(value), reply);
        }
        // The client may not have seen the caller of the STATFS with which the mount of an overlay began.
        let kernel = self.upper_layers.notice(&key, &value).then(|| self.kernel.clone());
        let work = async move {
            if let Some(kernel) = kernel {
                kernel.invalidate_all_names().await;
            }
            serving.ready().await?.set_xattr(caller, inode(ino), key, value, mode).await
        };
        self.run("setxattr", caller.request, on_behalf_of(caller.uid, work), |result| reply_empty(reply, result));
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, key: &OsStr, size: u32, reply: ReplyXattr) {
        self.begun(req);
        let (caller, key) = (caller(req), bytes(key));
        let (acl, ttls) = (AclKind::of_xattr(&key).map(|_| key.clone()), self.cache_ttls());
        let work = self.query(move |filesystem| {
            let key = key.clone();
            async move { filesystem.xattr(caller, inode(ino), key).await }
        });
        self.run("getxattr", caller.request, work, move |result| {
            match (acl, &result) {
                (Some(name), Ok(value)) => ttls.acl(inode(ino), &name, Some(value)),
                (Some(name), Err(errno)) if *errno == Errno::ENODATA => ttls.acl(inode(ino), &name, None),
                // After any other error, the client need not invalidate the ACL, because the kernel does not cache such
                // errors.
                (Some(_), Err(_)) | (None, _) => {}
            }
            reply_xattr(reply, size, result);
        });
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let caller = self.identify(req);
        // As on local Linux file systems, only root sees the attributes in the `trusted` namespace.
        let shows_trusted = caller.uid == 0;
        let work = self.query(move |core| async move { core.xattr_names(caller, inode(ino), shows_trusted).await });
        self.run("listxattr", caller.request, work, move |result| reply_xattr(reply, size, result));
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, key: &OsStr, reply: ReplyEmpty) {
        let (serving, caller, key) = (self.serving.clone(), self.identify(req), bytes(key));
        if let Some(kind) = AclKind::of_xattr(&key) {
            return self.set_acl(req, inode(ino), kind, None, reply);
        }
        let work = async move { serving.ready().await?.remove_xattr(caller, inode(ino), key).await };
        self.run("removexattr", caller.request, on_behalf_of(caller.uid, work), |result| reply_empty(reply, result));
    }

    fn lseek(&self, req: &Request, _ino: INodeNo, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        let request = caller(req).request;
        let data = match whence {
            libc::SEEK_DATA => true,
            libc::SEEK_HOLE => false,
            _ => return reply.error(Errno::EINVAL),
        };
        let work = self.query(move |filesystem| async move {
            let offset = u64::try_from(offset).map_err(|_| ClientError::Fs(FsError::NoSuchOffset))?;
            let handle = filesystem.handle(fh.0)?;
            filesystem.seek(request, &handle, offset, data).await
        });
        self.run("lseek", request, work, |result| reply_offset(reply, result));
    }

    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let (serving, caller, task) = (self.serving.clone(), self.identify(req), CallerTask::of(req.pid()));
        let Some((mode, keep_size)) = allocate_mode(mode) else { return reply.error(Errno::EOPNOTSUPP) };
        let work = async move {
            let filesystem = serving.ready().await?;
            let handle = filesystem.handle(fh.0)?;
            filesystem.allocate(caller, &handle, (offset, length), mode, keep_size).await?;
            filesystem.clear_setgid_after_change(caller, handle.file().inode, groups_of(task)).await
        };
        let work = self.kernel.begin_change(inode(ino)).during(work);
        self.run("fallocate", caller.request, work, |result| reply_empty(reply, result));
    }

    fn copy_file_range(
        &self,
        req: &Request,
        ino_in: INodeNo,
        fh_in: FileHandle,
        offset_in: u64,
        ino_out: INodeNo,
        fh_out: FileHandle,
        offset_out: u64,
        len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        let (serving, caller, task) = (self.serving.clone(), self.identify(req), CallerTask::of(req.pid()));
        // The length is limited because the response cannot express a larger byte count. After a short copy,
        // applications request the remainder.
        let length = len.min(u64::from(MAX_COPY_BYTES));
        let in_snapshot = is_tagged(inode(ino_in)).then(|| self.snapshots.file(fh_in.0));
        let work = async move {
            let filesystem = serving.ready().await?;
            let to = filesystem.handle(fh_out.0)?;
            let copied = if let Some(file) = in_snapshot {
                let (snapshot, source) = file?.origin();
                filesystem.copy_from_snapshot(caller, (snapshot, source, offset_in), (&to, offset_out), length).await?
            } else {
                let source = filesystem.handle(fh_in.0)?;
                if filesystem.leaves_copy_to_kernel(&source, &to).await {
                    // The application does not see this error, because the kernel falls back to reading and writing.
                    return Err(FsError::NotSupported.into());
                }
                filesystem.copy_range(caller, (&source, offset_in), (&to, offset_out), length).await?
            };
            filesystem.clear_setgid_after_change(caller, to.file().inode, groups_of(task)).await?;
            Ok(copied as u32)
        };
        let work = self.kernel.begin_change(inode(ino_out)).during(work);
        self.run("copy_file_range", caller.request, work, |result| reply_written(reply, result));
    }
}

impl FuseAdapter {
    /// Handles SETATTR. In `asked`, `clear_suid_sgid` is the kernel's flag `kill_suid_gid`.
    pub(crate) fn change_attributes(&self, req: &Request, ino: INodeNo, asked: AttributeChanges, reply: ReplyAttr) {
        // overlayfs makes its changes as the user who has mounted it, so the kernel's flag may not describe the caller.
        let may_be_overlay = self.upper_layers.exist();
        let (serving, caller) =
            (self.serving.clone(), if may_be_overlay { process_of(req) } else { self.identify(req) });
        let kill_suid_gid =
            asked.clear_suid_sgid || (may_be_overlay && asked.size.is_some() && !caller.keeps_suid_sgid);
        let changes = AttributeChanges { clear_suid_sgid: kill_suid_gid, ..asked };
        // The kernel sends a SETATTR without any changes to request that the setuid and setgid bits be cleared. It does
        // so for fallocate, for copy_file_range, and for a chown that keeps the same IDs.
        let changes = AttributeChanges { clear_suid_sgid: kill_suid_gid || changes == Default::default(), ..changes };
        // If the request sets a new size, `kill_suid_gid` means that the caller lacks CAP_FSETID. If the request sets a
        // new owner, the kernel always sets that flag, so the flag says nothing about the caller.
        let keeps_suid_sgid = !changes.clear_suid_sgid || (caller.keeps_suid_sgid && asked.size.is_none());
        let task = CallerTask::of(req.pid());
        let work = on_behalf_of(caller.uid, async move {
            let filesystem = serving.ready().await?;
            if (AttributeChanges { clear_suid_sgid: false, ..asked }) == Default::default() {
                Box::pin(filesystem.check_clearing(caller, inode(ino))).await?;
            }
            let copied = Box::pin(Privileges::at_stake(&filesystem, (caller, task), inode(ino), changes)).await?;
            if !keeps_suid_sgid {
                Box::pin(filesystem.clear_setgid(Caller { keeps_suid_sgid, ..caller }, inode(ino), groups_of(task)))
                    .await?;
            }
            let mut changed = filesystem.set_attributes(caller, inode(ino), changes).await?;
            if let Some(privileges) = copied {
                changed = Box::pin(privileges.restore(&filesystem, caller, inode(ino))).await?;
            }
            // The kernel takes the time from this reply without dropping its pages. The next reply must still differ.
            Ok(if filesystem.may_have_raced_pages(inode(ino)) { as_if_modified(changed) } else { changed })
        });
        let work = self.kernel.begin_change(inode(ino)).during(work);
        self.run("setattr", caller.request, work, |result| match result {
            Ok(attributes) => reply.attr(&Duration::ZERO, &file_attr(&attributes)),
            Err(errno) => reply.error(errno),
        });
    }

    /// Returns the caller of a write. A write must clear the setuid and setgid bits if the caller lacks CAP_FSETID, and
    /// the kernel sets a flag on such writes. Before Linux 5.11, the kernel sets the flag only on direct writes. For
    /// other writes, those kernels clear the bits themselves, but only if their cached attributes show the bits. On
    /// those kernels, the client therefore clears the bits on every write by a user other than root.
    fn writer(&self, request: &Request, flags: WriteFlags) -> Caller {
        let caller = caller(request);
        let may_keep = self.abilities.reports_privileges || caller.keeps_suid_sgid;
        Caller { keeps_suid_sgid: may_keep && !flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID), ..caller }
    }
}
