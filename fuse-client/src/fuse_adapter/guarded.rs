//! Wraps the adapter so that a panic in a request handler returns EIO and affects nothing else. Otherwise the panic
//! would terminate the thread that read the request, and the mount would fail once all such threads had terminated.
//!
//! Every request passes through the table in this module, and must say there what it needs and how it waits. The need
//! determines its order, and what the [gate](cairn_client::filesystem::gate) checks. The table also diverts the requests
//! about snapshots, so that the handlers for live files never see an inode number of a snapshot. The only exception is
//! the source of a copy. The table diverts the requests about virtual extended attributes, too.

use std::ffi::OsStr;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};

use cairn_client::filesystem::gate::Need;
use cairn_client::lifecycle::request::Wait;
use cairn_client::snapshots::{is_reserved, is_tagged};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode};
use fuser::{
    AccessFlags, CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, INodeNo, IoctlFlags, KernelConfig,
    LockOwner, LockType, Mode, OpenFlags, Owner, PollEvents, PollNotifier, RenameFlags, ReplyAttr, ReplyBmap,
    ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request,
    SecurityContext, SetAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};

use super::FuseAdapter;
use super::caches::late_lookups::request_arrived;
use super::caches::sizes::own_names::{DIRECTORY, DIRECTORY_TTL, directory_attr};
use super::convert::{self, bytes, inode, kernel_write, mode_bits, new_node, time_change};
use super::handlers::flags::sets_flags;
use super::handover::adoption::may_be_done_already;
use super::locking::lock_request::KernelLockRequest;
use super::mounting::abilities::MAX_WRITE_BYTES;
use super::mounting::readers::Readers;
use super::replies::checked;
use super::snapshots::snapshot_reads::lock_in_snapshot;
use super::xattrs::virtual_xattrs::{LOSSES, is_virtual};
use crate::allocator::expect_requests_with;

/// The adapter with protection against panics.
pub struct Guarded {
    adapter: FuseAdapter,
    /// The threads that read the kernel's queue.
    pub(crate) readers: Arc<Readers>,
}

impl Guarded {
    /// Wraps an adapter.
    pub fn new(adapter: FuseAdapter) -> Self {
        Self { adapter, readers: Arc::default() }
    }

    /// Starts handling a request. If the reply object is dropped, the kernel receives EIO.
    fn begin(&self, operation: &'static str, request: &Request, answer: impl FnOnce(&FuseAdapter)) {
        request_arrived(request.pid(), operation);
        if matches!(operation, "create" | "tmpfile" | "write") {
            expect_writes();
        }
        let answer = || answer(&self.adapter);
        self.readers.at_work(|| {
            if may_be_done_already(request, operation) {
                tracing::warn!(operation, "the previous client died during this change; responding with EIO");
            } else if !self.readers.are_dismissed() && catch_unwind(AssertUnwindSafe(answer)).is_err() {
                tracing::error!(operation, "a request panicked; responding with EIO");
            }
        });
        // A FORGET can be part of a batch, whose remainder this thread must handle before it stops.
        if self.readers.is_paused() && operation != "forget" {
            self.readers.park();
        }
    }
}

/// Generates a guarded handler for each kind of request. Some requests need no handler, because fuser implements them
/// by calling other handlers. For example, fuser splits a batch of FORGETs into single calls, each of which is guarded
/// separately.
///
/// A request that meets a condition after `if` is handled by the expression after the first such condition instead.
/// Other requests are handled by the expression after `else`, or without one by the adapter's method of the same name.
/// Only these have the need after `needs`. A request waits until its deadline, unless it unlocks or has a `waits`.
macro_rules! guarded {
    (@first $first:expr $(, $second:expr)?) => { $first };
    (
        |$adapter:ident, $call:ident|
        $(
            $name:ident($ino:ident: INodeNo, $($argument:ident: $kind:ty),*) needs $need:expr $(, waits $wait:expr)?
            $(, if $condition:expr => $diverted:expr)* $(, else $handler:expr)?;
        )*
    ) => {
        $(fn $name(&self, request: &Request, $ino: INodeNo, $($argument: $kind),*) {
            self.begin(stringify!($name), request, |$adapter| {
                let need = if [$($condition),*].contains(&true) { Need::Nothing } else { $need };
                let unlocks = matches!(need, Need::Unlock { .. });
                let wait = if unlocks { Wait::Release } else { guarded!(@first $($wait,)? Wait::UntilDeadline) };
                #[allow(unused_variables, reason = "some requests are refused at once")]
                let $call = $adapter.arrive(stringify!($name), request, InodeId($ino.0), (need, wait));
                $(if $condition {
                    return $diverted;
                })*
                guarded!(@first $($handler,)? $adapter.$name($call, $ino, $($argument),*))
            });
        })*
    };
}

/// Prepares the request buffers for WRITEs. A mount that is idle or only read does not spend that memory.
fn expect_writes() {
    static PREPARED: Once = Once::new();
    PREPARED.call_once(|| expect_requests_with(MAX_WRITE_BYTES as usize));
}

/// Returns whether an inode belongs to a snapshot or to `.cairn-trash`.
fn in_snapshot(ino: INodeNo) -> bool {
    is_tagged(InodeId(ino.0))
}

/// Returns the need of SETATTR. The kernel passes a handle only for `ftruncate`.
fn attributes(ino: INodeNo, size: Option<u64>, fh: Option<FileHandle>) -> Need {
    match size {
        None => Need::Change(inode(ino)),
        Some(0) => Need::Emptying(inode(ino), fh.map(|fh| fh.0)),
        Some(_) => Need::Data(inode(ino), fh.map(|fh| fh.0)),
    }
}

fn locking(fh: FileHandle, LockOwner(owner): LockOwner, kind: LockType) -> Need {
    if kind == LockType::Unlock { Need::Unlock { owner } } else { Need::Lock { handle: fh.0, owner } }
}

/// Returns the need of FLUSH, which releases the POSIX locks of the process.
fn closing(adapter: &FuseAdapter, ino: INodeNo, LockOwner(owner): LockOwner) -> Need {
    if adapter.core().locks.closes_locks(inode(ino), owner) { Need::Unlock { owner } } else { Need::Nothing }
}

impl fuser::Filesystem for Guarded {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.adapter.init(config)
    }

    fn destroy(&self) {
        self.adapter.ended.store(true, Ordering::Release);
    }

    fn interrupt(&self, _request: &Request, interrupted: fuser::RequestId) -> Result<(), Errno> {
        self.adapter.interrupts.deliver(interrupted.0);
        if let Some(limits) = &self.adapter.kernel.limits {
            limits.interrupt(interrupted.0);
        }
        // The request may begin to wait later, or may wait for a fatal signal. This makes fuser repeat the interrupt.
        Err(Errno::EAGAIN)
    }

    guarded! {
        |adapter, call|
        lookup(parent: INodeNo, name: &OsStr, reply: ReplyEntry) needs Need::Nothing,
            if adapter.kernel.sizes.own_names.has(parent, name)
            => adapter.kernel.sizes.own_names.reply(parent, name, reply),
            if in_snapshot(parent) || is_reserved(name.as_encoded_bytes())
            => adapter.look_up_in_snapshots(call, parent, name, reply);
        forget(ino: INodeNo, lookups: u64) needs Need::Nothing,
            if in_snapshot(ino) => adapter.snapshots.forget(InodeId(ino.0), lookups),
            else adapter.forget(inode(ino), lookups);
        getattr(ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) needs Need::Nothing,
            if ino == DIRECTORY => reply.attr(&DIRECTORY_TTL, &directory_attr()),
            if in_snapshot(ino) => adapter.snapshot_attributes(call, ino, reply),
            else adapter.reply_attributes(call, ino, fh, reply);
        statx(ino: INodeNo, _fh: Option<FileHandle>, _mask: StatxMask, reply: ReplyStatx) needs Need::Nothing,
            if !adapter.abilities.requests_birth => reply.error(Errno::ENOSYS),
            if in_snapshot(ino) => adapter.snapshot_attributes(call, ino, reply),
            else adapter.reply_attributes(call, ino, None, reply);
        setattr(ino: INodeNo, changes: SetAttr, fh: Option<FileHandle>, clear_suid_sgid: bool, reply: ReplyAttr)
            needs attributes(ino, changes.size, fh),
            if in_snapshot(ino) => reply.error(Errno::EROFS),
            else {
                let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
                let (mode, atime, mtime) = (mode.map(mode_bits), atime.map(time_change), mtime.map(time_change));
                let asked = AttributeChanges { mode, uid, gid, size, atime, mtime, clear_suid_sgid, ctime: None };
                adapter.change_attributes(call, (ino, fh.is_some()), asked, reply)
            };
        readlink(ino: INodeNo, reply: ReplyData) needs Need::Nothing,
            if in_snapshot(ino) => adapter.read_snapshot_link(call, ino, reply);
        mknod(
            parent: INodeNo, name: &OsStr, kind: FileType, mode: Mode, umask: Mode, rdev: u32, owner: Owner,
            _labels: &[SecurityContext<'_>], reply: ReplyEntry
        ) needs Need::Names(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS),
            else {
                let node = checked!(new_node(kind, rdev), reply);
                adapter.make(adapter.creating(call, owner, umask), (parent, name), node, mode, reply)
            };
        mkdir(
            parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode, owner: Owner, _labels: &[SecurityContext<'_>],
            reply: ReplyEntry
        ) needs Need::Names(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS),
            else adapter.make(adapter.creating(call, owner, umask), (parent, name), NewNode::Directory, mode, reply);
        unlink(parent: INodeNo, name: &OsStr, reply: ReplyEmpty) needs Need::Names(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS);
        rmdir(parent: INodeNo, name: &OsStr, reply: ReplyEmpty) needs Need::Names(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS);
        symlink(
            parent: INodeNo, name: &OsStr, target: &Path, owner: Owner, _labels: &[SecurityContext<'_>],
            reply: ReplyEntry
        ) needs Need::Names(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS),
            else {
                let node = NewNode::Symlink(bytes(target.as_os_str()));
                let mode = Mode::S_IRWXU | Mode::S_IRWXG | Mode::S_IRWXO;
                adapter.make(adapter.creating(call, owner, Mode::empty()), (parent, name), node, mode, reply)
            };
        rename(
            parent: INodeNo, name: &OsStr, newparent: INodeNo, newname: &OsStr, flags: RenameFlags,
            owner: Option<Owner>, reply: ReplyEmpty
        ) needs Need::Names(inode(newparent)),
            if in_snapshot(parent) || in_snapshot(newparent)
            => reply.error(if in_snapshot(parent) == in_snapshot(newparent) { Errno::EROFS } else { Errno::EXDEV }),
            else adapter.rename(call, [(parent, name), (newparent, newname)], flags, owner, reply);
        link(ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) needs Need::Names(inode(newparent)),
            if in_snapshot(ino) || in_snapshot(newparent)
            => reply.error(if in_snapshot(newparent) { Errno::EROFS } else { Errno::EXDEV });
        open(ino: INodeNo, flags: OpenFlags, kill_suid_gid: bool, reply: ReplyOpen) needs Need::Nothing,
            if in_snapshot(ino) => adapter.open_snapshot_file(call, ino, flags, reply),
            else {
                if convert::open_options(flags).write {
                    expect_writes();
                }
                adapter.open(call, ino, flags, kill_suid_gid, reply)
            };
        read(
            ino: INodeNo, fh: FileHandle, offset: u64, size: u32, _flags: OpenFlags, lock_owner: Option<LockOwner>,
            reply: ReplyData
        ) needs Need::Handle(fh.0),
            if in_snapshot(ino) => adapter.read_snapshot_file(call, fh, offset, size, reply),
            else adapter.read(call, (ino, fh), (offset, size), lock_owner, reply);
        write(
            ino: INodeNo, fh: FileHandle, offset: u64, data: &[u8], write_flags: WriteFlags, flags: OpenFlags,
            lock_owner: Option<LockOwner>, reply: ReplyWrite
        ) needs if write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) { Need::Nothing } else { Need::Write },
            waits if write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) { Wait::Release } else { Wait::UntilDeadline },
            if in_snapshot(ino) => reply.error(Errno::EROFS),
            else {
                let write = kernel_write((ino, fh), offset, (write_flags, flags), lock_owner);
                adapter.write(call, write, write_flags, data, reply)
            };
        flush(ino: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) needs closing(adapter, ino, owner),
            if in_snapshot(ino) => reply.ok();
        release(
            ino: INodeNo, fh: FileHandle, _flags: OpenFlags, _lock_owner: Option<LockOwner>, _flush: bool,
            reply: ReplyEmpty
        ) needs Need::Nothing,
            if in_snapshot(ino) => adapter.release_in_snapshot(fh, reply),
            else {
                adapter.serving.release(fh.0);
                adapter.kernel.sizes.prune(inode(ino), false, || adapter.core().is_open(inode(ino)));
                reply.ok()
            };
        fsync(ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty) needs Need::Handle(fh.0),
            if in_snapshot(ino) => reply.ok();
        opendir(ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) needs Need::Nothing,
            if in_snapshot(ino) => adapter.open_snapshot_directory(ino, reply);
        readdir(ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) needs Need::Nothing,
            waits Wait::Cancelable,
            if in_snapshot(ino) => adapter.list_in_snapshots(call, fh, offset, reply);
        readdirplus(ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus) needs Need::Nothing,
            waits Wait::Cancelable,
            if in_snapshot(ino) => adapter.list_in_snapshots(call, fh, offset, reply);
        releasedir(ino: INodeNo, fh: FileHandle, _flags: OpenFlags, reply: ReplyEmpty) needs Need::Nothing,
            if in_snapshot(ino) => adapter.release_in_snapshot(fh, reply),
            else {
                adapter.serving.release_directory(fh.0);
                reply.ok()
            };
        fsyncdir(ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty) needs Need::Nothing,
            if in_snapshot(ino) => reply.ok();
        statfs(ino: INodeNo, reply: ReplyStatfs) needs Need::Nothing;
        setxattr(
            ino: INodeNo, name: &OsStr, value: &[u8], flags: XattrFlags, _position: u32, kill_sgid: bool,
            reply: ReplyEmpty
        ) needs Need::Change(inode(ino)),
            if in_snapshot(ino) => reply.error(Errno::EROFS),
            if is_virtual(name) => reply.error(Errno::EOPNOTSUPP),
            else adapter.setxattr(call, ino, (name, value), (flags.bits(), kill_sgid), reply);
        getxattr(ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) needs Need::Nothing,
            if is_virtual(name) => adapter.virtual_xattr(call, ino, name, size, reply),
            if in_snapshot(ino) => adapter.snapshot_xattr(call, ino, name, size, reply);
        listxattr(ino: INodeNo, size: u32, reply: ReplyXattr) needs Need::Nothing,
            if in_snapshot(ino) => adapter.snapshot_xattr_names(call, ino, size, reply);
        removexattr(ino: INodeNo, name: &OsStr, reply: ReplyEmpty) needs Need::Change(inode(ino)),
            if name == LOSSES && ino != INodeNo::ROOT => reply.error(Errno::EINVAL),
            if name == LOSSES => adapter.clear_losses(call, reply),
            if in_snapshot(ino) => reply.error(Errno::EROFS),
            if is_virtual(name) => reply.error(Errno::EOPNOTSUPP);
        access(ino: INodeNo, _mask: AccessFlags, reply: ReplyEmpty) needs Need::Nothing, else reply.error(Errno::ENOSYS);
        create(
            parent: INodeNo, name: &OsStr, mode: Mode, umask: Mode, flags: OpenFlags, _kill_suid_gid: bool,
            owner: Owner, _labels: &[SecurityContext<'_>], reply: ReplyCreate
        ) needs Need::Names(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS),
            else adapter.make_file(adapter.creating(call, owner, umask), (parent, name), mode, flags, reply);
        getlk(
            ino: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64, kind: LockType, reply: ReplyLock
        ) needs Need::Handle(fh.0),
            if in_snapshot(ino) => reply.locked(start, end, LockType::Unlock, 0),
            else {
                let asked = KernelLockRequest::fcntl(&call, (ino, fh), owner, (start, end), 0);
                adapter.get_lock(call, asked, kind, reply)
            };
        setlk(
            ino: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64, kind: LockType, pid: u32, sleep: bool,
            reply: ReplyEmpty
        ) needs locking(fh, owner, kind), waits if sleep { Wait::ForLock } else { Wait::Cancelable },
            if in_snapshot(ino) => lock_in_snapshot(kind, reply),
            else {
                let asked = KernelLockRequest::fcntl(&call, (ino, fh), owner, (start, end), pid);
                adapter.set_lock(call, asked, kind, reply)
            };
        flock(ino: INodeNo, fh: FileHandle, owner: LockOwner, kind: LockType, pid: u32, sleep: bool, reply: ReplyEmpty)
            needs locking(fh, owner, kind), waits if sleep { Wait::ForLock } else { Wait::Cancelable },
            if in_snapshot(ino) => lock_in_snapshot(kind, reply),
            else {
                let asked = KernelLockRequest::flock(&call, (ino, fh), owner, pid);
                adapter.set_lock(call, asked, kind, reply)
            };
        bmap(ino: INodeNo, _size: u32, _index: u64, reply: ReplyBmap) needs Need::Nothing, else reply.error(Errno::ENOSYS);
        ioctl(
            ino: INodeNo, _fh: FileHandle, _flags: IoctlFlags, command: u32, data: &[u8], _out_size: u32,
            reply: ReplyIoctl
        ) needs if sets_flags(command) { Need::Change(inode(ino)) } else { Need::Nothing },
            else adapter.control(call, InodeId(ino.0), command, data, reply);
        poll(ino: INodeNo, _fh: FileHandle, _events: PollEvents, _notifier: Option<PollNotifier>, reply: ReplyPoll)
            needs Need::Nothing, else reply.error(Errno::ENOSYS);
        fallocate(ino: INodeNo, fh: FileHandle, offset: u64, length: u64, mode: FallocateFlags, reply: ReplyEmpty)
            needs Need::Data(inode(ino), Some(fh.0)),
            if in_snapshot(ino) => reply.error(Errno::EROFS),
            else adapter.fallocate(call, (ino, fh), (offset, length), mode.bits(), reply);
        lseek(ino: INodeNo, fh: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) needs Need::Handle(fh.0),
            if in_snapshot(ino) => adapter.seek_in_snapshot_file(call, fh, offset, whence, reply);
        copy_file_range(
            ino_in: INodeNo, fh_in: FileHandle, offset_in: u64, ino_out: INodeNo, fh_out: FileHandle,
            offset_out: u64, length: u64, _flags: CopyFileRangeFlags, reply: ReplyCopyFileRange
        ) needs Need::Data(inode(ino_out), Some(fh_out.0)),
            if in_snapshot(ino_out) => reply.error(Errno::EROFS),
            else adapter.copy(call, [(ino_in, fh_in, offset_in), (ino_out, fh_out, offset_out)], length, reply);
        tmpfile(
            parent: INodeNo, mode: Mode, umask: Mode, flags: OpenFlags, _kill_suid_gid: bool, owner: Owner,
            _labels: &[SecurityContext<'_>], reply: ReplyCreate
        ) needs Need::Change(inode(parent)),
            if in_snapshot(parent) => reply.error(Errno::EROFS),
            if !adapter.abilities.makes_unnamed => reply.error(Errno::ENOSYS),
            else adapter.make_unnamed(adapter.creating(call, owner, umask), parent, mode, flags, reply);
        syncfs(ino: INodeNo, reply: ReplyEmpty) needs Need::Nothing;
    }
}
