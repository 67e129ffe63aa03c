//! Wraps the adapter so that a panic in a request handler returns EIO and affects nothing else. Otherwise the panic
//! would terminate the thread that read the request, and the mount would fail once all such threads had terminated.

use std::ffi::OsStr;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, FileHandle, INodeNo, IoctlFlags, KernelConfig, LockOwner, OpenFlags,
    Owner, PollEvents, PollFlags, PollNotifier, RenameFlags, ReplyAttr, ReplyBmap, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, StatxMask, TimeOrNow, WriteFlags,
};

use super::FuseAdapter;
use super::readers::Readers;

/// The adapter with protection against panics.
pub struct Guarded {
    adapter: FuseAdapter,
    readers: Arc<Readers>,
}

impl Guarded {
    /// Wraps an adapter.
    pub fn new(adapter: FuseAdapter) -> Self {
        Self { adapter, readers: Arc::default() }
    }

    /// Returns the threads that read the kernel's queue.
    pub(super) fn readers(&self) -> Arc<Readers> {
        self.readers.clone()
    }

    /// Starts handling a request. If the reply object is dropped, the kernel receives EIO.
    fn begin(&self, operation: &'static str, answer: impl FnOnce(&FuseAdapter)) {
        self.readers.at_work(|| {
            if !self.readers.are_dismissed() && catch_unwind(AssertUnwindSafe(|| answer(&self.adapter))).is_err() {
                tracing::error!(operation, "a request panicked; responding with EIO");
            }
        });
    }
}

/// Generates a guarded handler for each kind of request. Some requests need no handler, because fuser implements them
/// by calling other handlers. For example, fuser splits a batch of FORGETs into single calls, each of which is guarded
/// separately.
macro_rules! guarded {
    ($($request:ident($($argument:ident: $kind:ty),*);)*) => {
        $(fn $request(&self, request: &Request, $($argument: $kind),*) {
            self.begin(stringify!($request), |adapter| adapter.$request(request, $($argument),*));
        })*
    };
}

impl fuser::Filesystem for Guarded {
    fn init(&mut self, request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.adapter.init(request, config)
    }

    fn destroy(&mut self) {
        self.adapter.destroy();
    }

    guarded! {
        lookup(parent: INodeNo, name: &OsStr, reply: ReplyEntry);
        forget(ino: INodeNo, lookups: u64);
        getattr(ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr);
        statx(ino: INodeNo, fh: Option<FileHandle>, flags: u32, mask: StatxMask, reply: ReplyStatx);
        setattr(
            ino: INodeNo, mode: Option<u32>, uid: Option<u32>, gid: Option<u32>, size: Option<u64>,
            atime: Option<TimeOrNow>, mtime: Option<TimeOrNow>, ctime: Option<SystemTime>, fh: Option<FileHandle>,
            crtime: Option<SystemTime>, chgtime: Option<SystemTime>, bkuptime: Option<SystemTime>,
            flags: Option<BsdFileFlags>, kill_suid_gid: bool, reply: ReplyAttr
        );
        readlink(ino: INodeNo, reply: ReplyData);
        mknod(parent: INodeNo, name: &OsStr, mode: u32, umask: u32, rdev: u32, owner: Owner, reply: ReplyEntry);
        mkdir(parent: INodeNo, name: &OsStr, mode: u32, umask: u32, owner: Owner, reply: ReplyEntry);
        unlink(parent: INodeNo, name: &OsStr, reply: ReplyEmpty);
        rmdir(parent: INodeNo, name: &OsStr, reply: ReplyEmpty);
        symlink(parent: INodeNo, name: &OsStr, target: &Path, owner: Owner, reply: ReplyEntry);
        rename(
            parent: INodeNo, name: &OsStr, newparent: INodeNo, newname: &OsStr, flags: RenameFlags,
            owner: Option<Owner>, reply: ReplyEmpty
        );
        link(ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry);
        open(ino: INodeNo, flags: OpenFlags, kill_suid_gid: bool, reply: ReplyOpen);
        read(
            ino: INodeNo, fh: FileHandle, offset: u64, size: u32, flags: OpenFlags, lock_owner: Option<LockOwner>,
            reply: ReplyData
        );
        write(
            ino: INodeNo, fh: FileHandle, offset: u64, data: &[u8], write_flags: WriteFlags, flags: OpenFlags,
            lock_owner: Option<LockOwner>, reply: ReplyWrite
        );
        flush(ino: INodeNo, fh: FileHandle, lock_owner: LockOwner, reply: ReplyEmpty);
        release(
            ino: INodeNo, fh: FileHandle, flags: OpenFlags, lock_owner: Option<LockOwner>, flush: bool,
            reply: ReplyEmpty
        );
        fsync(ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty);
        opendir(ino: INodeNo, flags: OpenFlags, reply: ReplyOpen);
        readdir(ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory);
        readdirplus(ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus);
        releasedir(ino: INodeNo, fh: FileHandle, flags: OpenFlags, reply: ReplyEmpty);
        fsyncdir(ino: INodeNo, fh: FileHandle, datasync: bool, reply: ReplyEmpty);
        statfs(ino: INodeNo, reply: ReplyStatfs);
        setxattr(ino: INodeNo, name: &OsStr, value: &[u8], flags: i32, position: u32, reply: ReplyEmpty);
        getxattr(ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr);
        listxattr(ino: INodeNo, size: u32, reply: ReplyXattr);
        removexattr(ino: INodeNo, name: &OsStr, reply: ReplyEmpty);
        access(ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty);
        create(
            parent: INodeNo, name: &OsStr, mode: u32, umask: u32, flags: i32, kill_suid_gid: bool, owner: Owner,
            reply: ReplyCreate
        );
        getlk(
            ino: INodeNo, fh: FileHandle, lock_owner: LockOwner, start: u64, end: u64, kind: i32, pid: u32,
            reply: ReplyLock
        );
        setlk(
            ino: INodeNo, fh: FileHandle, lock_owner: LockOwner, start: u64, end: u64, kind: i32, pid: u32,
            sleep: bool, reply: ReplyEmpty
        );
        bmap(ino: INodeNo, blocksize: u32, idx: u64, reply: ReplyBmap);
        ioctl(
            ino: INodeNo, fh: FileHandle, flags: IoctlFlags, command: u32, data: &[u8], out_size: u32,
            reply: ReplyIoctl
        );
        poll(
            ino: INodeNo, fh: FileHandle, notifier: PollNotifier, events: PollEvents, flags: PollFlags,
            reply: ReplyPoll
        );
        fallocate(ino: INodeNo, fh: FileHandle, offset: u64, length: u64, mode: i32, reply: ReplyEmpty);
        lseek(ino: INodeNo, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek);
        copy_file_range(
            ino_in: INodeNo, fh_in: FileHandle, offset_in: u64, ino_out: INodeNo, fh_out: FileHandle,
            offset_out: u64, length: u64, flags: CopyFileRangeFlags, reply: ReplyWrite
        );
        tmpfile(
            parent: INodeNo, mode: u32, umask: u32, flags: i32, kill_suid_gid: bool, owner: Owner, reply: ReplyCreate
        );
        syncfs(ino: INodeNo, reply: ReplyEmpty);
    }
}
