//! The tree in memory as a FUSE file system, tuned as far as fuser goes.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request,
    SecurityContext, Session, SessionACL, SetAttr, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;

use super::contents::Contents;
use super::tree::{Body, Directory, Tree};

/// As many as Cairn's mount has.
const THREADS: usize = 2;
/// Pages stay over opens, and a close asks nothing.
const OPENED: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE.union(FopenFlags::FOPEN_NOFLUSH);

/// Mounts an empty file system; dropping the session unmounts it. The kernel believes names and
/// attributes for `ttl`.
pub(super) fn mount(path: &Path, ttl: Duration) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("upper-bound".into()),
        MountOption::DefaultPermissions,
        MountOption::NoAtime,
        MountOption::Suid,
        MountOption::Dev,
    ];
    config.acl = SessionACL::All;
    config.n_threads = Some(THREADS);
    config.clone_fd = true;
    Session::new(UpperBound { tree: Mutex::new(Tree::new()), ttl }, path, &config)?.spawn()
}

struct UpperBound {
    tree: Mutex<Tree>,
    ttl: Duration,
}

fn reply_entry(reply: ReplyEntry, ttl: Duration, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attr) => reply.entry(&ttl, &attr, Generation(0)),
        Err(error) => reply.error(error),
    }
}

fn empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::Now => SystemTime::now(),
        TimeOrNow::SpecificTime(time) => time,
    }
}

impl Filesystem for UpperBound {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_write(1 << 20);
        let _ = config.set_max_background(128);
        let wanted = [
            InitFlags::FUSE_CACHE_SYMLINKS,
            InitFlags::FUSE_DO_READDIRPLUS,
            InitFlags::FUSE_PARALLEL_DIROPS,
            InitFlags::FUSE_READDIRPLUS_AUTO,
        ];
        for capability in wanted {
            // An older kernel lacks one or the other, and is measured without.
            let _ = config.add_capabilities(capability);
        }
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let result = self.tree.lock().lookup(parent.0, name);
        reply_entry(reply, self.ttl, result);
    }

    fn forget(&self, _: &Request, ino: INodeNo, nlookup: u64) {
        self.tree.lock().forget(ino.0, nlookup);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let result = self.tree.lock().inode(ino.0).map(|inode| inode.attr);
        match result {
            Ok(attr) => reply.attr(&self.ttl, &attr),
            Err(error) => reply.error(error),
        }
    }

    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let mut tree = self.tree.lock();
        let Ok(inode) = tree.inode(ino.0) else { return reply.error(Errno::ESTALE) };
        let attr = &mut inode.attr;
        attr.ctime = SystemTime::now();
        attr.perm = mode.map_or(attr.perm, |mode| mode.bits());
        attr.uid = uid.unwrap_or(attr.uid);
        attr.gid = gid.unwrap_or(attr.gid);
        if let (Some(size), Body::File(contents)) = (size, &mut inode.body) {
            contents.set_length(size);
            (attr.size, attr.mtime) = (size, attr.ctime);
            attr.blocks = contents.allocated().div_ceil(512);
        }
        attr.atime = atime.map_or(attr.atime, time);
        attr.mtime = mtime.map_or(attr.mtime, time);
        let attr = inode.attr;
        drop(tree);
        reply.attr(&self.ttl, &attr);
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        let mut tree = self.tree.lock();
        match tree.inode(ino.0).map(|inode| &inode.body) {
            Ok(Body::Symlink(target)) => reply.data(target),
            Ok(_) => reply.error(Errno::EINVAL),
            Err(error) => reply.error(error),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        rdev: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let body = if kind == FileType::RegularFile { Body::File(Contents::default()) } else { Body::Other(kind) };
        let mut tree = self.tree.lock();
        let result = tree.make(parent.0, name, body, mode.bits().into(), owner).and_then(|attr| {
            let inode = tree.inode(attr.ino.0)?;
            inode.attr.rdev = rdev;
            Ok(inode.attr)
        });
        reply_entry(reply, self.ttl, result);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let body = Body::Directory(Directory::default());
        let result = self.tree.lock().make(parent.0, name, body, mode.bits().into(), owner);
        reply_entry(reply, self.ttl, result);
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let body = Body::Symlink(target.as_os_str().as_bytes().to_vec());
        let result = self.tree.lock().make(parent.0, name, body, 0o777, owner);
        reply_entry(reply, self.ttl, result);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let result = self.tree.lock().remove(parent.0, name, false);
        empty(reply, result);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let result = self.tree.lock().remove(parent.0, name, true);
        empty(reply, result);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if flags.contains(RenameFlags::RENAME_EXCHANGE) {
            return reply.error(Errno::EINVAL);
        }
        let replace = !flags.contains(RenameFlags::RENAME_NOREPLACE);
        let result = self.tree.lock().rename((parent.0, name), (newparent.0, newname), replace);
        empty(reply, result);
    }

    fn link(&self, _: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let result = self.tree.lock().link(ino.0, newparent.0, newname);
        reply_entry(reply, self.ttl, result);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), OPENED);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let body = Body::File(Contents::default());
        let result = self.tree.lock().make(parent.0, name, body, mode.bits().into(), owner);
        match result {
            Ok(attr) => reply.created(&self.ttl, &attr, Generation(0), FileHandle(0), OPENED),
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut tree = self.tree.lock();
        match tree.inode(ino.0).map(|inode| &inode.body) {
            Ok(Body::File(contents)) => {
                let bytes = contents.read(offset, size as usize);
                drop(tree);
                reply.data(&bytes);
            }
            Ok(_) => reply.error(Errno::EINVAL),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut tree = self.tree.lock();
        let Ok(inode) = tree.inode(ino.0) else { return reply.error(Errno::ESTALE) };
        let Body::File(contents) = &mut inode.body else { return reply.error(Errno::EINVAL) };
        contents.write(offset, data);
        (inode.attr.size, inode.attr.blocks) = (contents.length(), contents.allocated().div_ceil(512));
        inode.attr.mtime = SystemTime::now();
        inode.attr.ctime = inode.attr.mtime;
        drop(tree);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let listed =
            self.tree.lock().list(ino.0, offset, |cookie, name, attr| !reply.add(attr.ino, cookie, attr.kind, name));
        match listed {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error),
        }
    }

    fn readdirplus(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectoryPlus) {
        let mut tree = self.tree.lock();
        let mut told = Vec::new();
        let listed = tree.list(ino.0, offset, |cookie, name, attr| {
            let full = reply.add(cookie, name, &self.ttl, attr, Generation(0));
            // The kernel counts every entry but these two as looked up.
            if !full && cookie > 2 {
                told.push(attr.ino.0);
            }
            !full
        });
        for number in told {
            // Under the same lock as the listing: it is there.
            let _ = tree.tell(number);
        }
        drop(tree);
        match listed {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(1 << 30, 1 << 30, 1 << 30, 1 << 30, 1 << 30, 4096, 255, 4096);
    }
}
