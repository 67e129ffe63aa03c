//! FUSE over a [`Layer`]. Names are asked for every time (TTL 0), because a power loss changes what
//! they stand for; bytes and attributes may stay in the kernel's cache, because an inode number is
//! never used again.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, InitFlags, KernelConfig, LockOwner, Mode, MountOption, Notifier, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, Session, SetAttr, TimeOrNow, WriteFlags,
};
use parking_lot::RwLock;

use super::file_data::FileData;
use super::layer::{Layer, OpenFile};
use super::namespace::{Directory, Kind, errno};
use super::operation::NodeId;

const NAME_TTL: Duration = Duration::ZERO;
const ATTRIBUTE_TTL: Duration = Duration::from_secs(60);
const THREADS: usize = 3;

/// Mounts a layer; dropping the session unmounts it.
pub fn mount(layer: Arc<Layer>, backing: &Path, mount: &Path) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("cairn-power-loss".into()),
        MountOption::Subtype("cairn-power-loss".into()),
        MountOption::DefaultPermissions,
        MountOption::NoAtime,
    ];
    config.n_threads = Some(THREADS);
    config.clone_fd = true;
    let kernel = Arc::new(OnceLock::new());
    let adapter = Adapter {
        layer,
        backing: backing.to_owned(),
        handles: RwLock::default(),
        next_handle: AtomicU64::new(1),
        kernel: kernel.clone(),
    };
    let session = Session::new(adapter, mount, &config)?;
    kernel.get_or_init(|| session.notifier());
    session.spawn()
}

struct Adapter {
    layer: Arc<Layer>,
    backing: PathBuf,
    handles: RwLock<HashMap<u64, Handle>>,
    next_handle: AtomicU64,
    kernel: Arc<OnceLock<Notifier>>,
}

#[derive(Clone)]
enum Handle {
    File { file: OpenFile, sync: bool },
    Directory(Arc<Vec<(NodeId, FileType, OsString)>>),
}

impl Adapter {
    fn add_handle(&self, handle: Handle) -> FileHandle {
        let number = self.next_handle.fetch_add(1, Ordering::Relaxed);
        self.handles.write().insert(number, handle);
        FileHandle(number)
    }

    fn file(&self, handle: FileHandle) -> io::Result<(OpenFile, bool)> {
        match self.handles.read().get(&handle.0) {
            Some(Handle::File { file, sync }) => Ok((file.clone(), *sync)),
            _ => Err(errno(libc::EBADF)),
        }
    }

    fn open_file(&self, node: NodeId, flags: i32) -> io::Result<FileHandle> {
        let file = self.layer.open_file(node)?;
        if flags & libc::O_TRUNC != 0 {
            self.layer.with_data(&file, |data| {
                data.truncate(0);
                Ok(())
            })?;
        }
        // O_SYNC contains O_DSYNC.
        Ok(self.add_handle(Handle::File { file, sync: flags & libc::O_DSYNC != 0 }))
    }

    /// fsync of a file. If it is to fail, its bytes stay in the kernel's pages and nowhere else.
    fn sync(&self, node: NodeId, file: &OpenFile) -> io::Result<()> {
        if !self.layer.fails_now() {
            return self.layer.sync_file(file);
        }
        for (offset, bytes) in self.layer.with_data(file, FileData::fail_to_sync)? {
            if let Some(kernel) = self.kernel.get() {
                kernel.store(INodeNo(node), offset, &bytes)?;
            }
        }
        Err(errno(libc::EIO))
    }

    fn make_file(&self, parent: INodeNo, name: &OsStr, mode: u32, owner: Owner) -> io::Result<FileAttr> {
        self.layer.make(parent.0, name, |names| names.create(parent.0, name, names.new_file(mode)?, mode, owner))
    }
}

fn bits(mode: Mode) -> u32 {
    mode.bits().into()
}

fn entry(result: io::Result<FileAttr>, reply: ReplyEntry) {
    match result {
        Ok(stat) => reply.entry_with_ttls(&ATTRIBUTE_TTL, &NAME_TTL, &stat, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

fn answer(result: io::Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

impl Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Refused ones only make it slower.
        let _ = config.set_max_write(1 << 20);
        let _ = config.set_max_background(64);
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        // The parts of one direct write then arrive in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        entry(self.layer.lookup(parent.0, name), reply);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.layer.stat(ino.0) {
            Ok(stat) => reply.attr(&ATTRIBUTE_TTL, &stat),
            Err(error) => reply.error(error.into()),
        }
    }

    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let SetAttr { mode, uid, gid, size, mtime, .. } = changes;
        let modified = mtime.map(|time| match time {
            TimeOrNow::SpecificTime(time) => time,
            TimeOrNow::Now => SystemTime::now(),
        });
        match self.layer.change(ino.0, mode.map(bits), (uid, gid), size, modified) {
            Ok(stat) => reply.attr(&ATTRIBUTE_TTL, &stat),
            Err(error) => reply.error(error.into()),
        }
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.layer.read_link(ino.0) {
            Ok(target) => reply.data(target.as_os_str().as_encoded_bytes()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::RegularFile {
            return reply.error(Errno::EPERM);
        }
        entry(self.make_file(parent, name, bits(mode - umask), owner), reply);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = Kind::Directory(Directory::default());
        entry(
            self.layer.make(parent.0, name, |names| names.create(parent.0, name, kind, bits(mode - umask), owner)),
            reply,
        );
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer(self.layer.remove(parent.0, name, false), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer(self.layer.remove(parent.0, name, true), reply);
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
        let kind = Kind::Symlink(target.to_owned());
        entry(self.layer.make(parent.0, name, |names| names.create(parent.0, name, kind, 0o777, owner)), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if flags.contains(RenameFlags::RENAME_WHITEOUT) {
            return reply.error(Errno::EINVAL);
        }
        let no_replace = flags.contains(RenameFlags::RENAME_NOREPLACE);
        let exchange = flags.contains(RenameFlags::RENAME_EXCHANGE);
        answer(self.layer.rename((parent.0, name), (new_parent.0, new_name), no_replace, exchange), reply);
    }

    fn link(&self, _: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let linked = self.layer.make(parent.0, name, |names| names.link(ino.0, parent.0, name).map(|()| ino.0));
        entry(linked, reply);
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.open_file(ino.0, flags.0) {
            Ok(handle) => reply.opened(handle, FopenFlags::FOPEN_KEEP_CACHE),
            Err(error) => reply.error(error.into()),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let made = self.make_file(parent, name, bits(mode - umask), owner);
        match made.and_then(|stat| Ok((self.open_file(stat.ino.0, flags.0)?, stat))) {
            Ok((handle, stat)) => reply.created(&NAME_TTL, &stat, Generation(0), handle, FopenFlags::FOPEN_KEEP_CACHE),
            Err(error) => reply.error(error.into()),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let bytes = self
            .file(handle)
            .and_then(|(file, _)| self.layer.with_data(&file, |data| data.read(offset, u64::from(size))));
        match bytes {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let written = self.file(handle).and_then(|(file, sync)| {
            self.layer.with_data(&file, |data| data.write(offset, bytes))?;
            if sync { self.sync(ino.0, &file) } else { Ok(()) }
        });
        match written {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if let Some(Handle::File { file, .. }) = self.handles.write().remove(&handle.0) {
            self.layer.close_file(&file);
        }
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        answer(self.file(handle).and_then(|(file, _)| self.sync(ino.0, &file)), reply);
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.layer.list(ino.0) {
            Ok(list) => reply.opened(self.add_handle(Handle::Directory(Arc::new(list))), FopenFlags::empty()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn readdir(&self, _: &Request, _: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let Some(Handle::Directory(list)) = self.handles.read().get(&handle.0).cloned() else {
            return reply.error(Errno::EBADF);
        };
        for (index, (node, kind, name)) in list.iter().enumerate().skip(offset as usize) {
            if reply.add(INodeNo(*node), index as u64 + 1, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.handles.write().remove(&handle.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let fails = self.layer.fails_now();
        answer(if fails { Err(errno(libc::EIO)) } else { self.layer.sync_directory(ino.0) }, reply);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        match rustix::fs::statvfs(&self.backing) {
            Ok(s) => {
                let (block, fragment) = (s.f_bsize as u32, s.f_frsize as u32);
                reply.statfs(s.f_blocks, s.f_bfree, s.f_bavail, s.f_files, s.f_ffree, block, 255, fragment);
            }
            Err(error) => reply.error(io::Error::from(error).into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let end = offset.saturating_add(length);
        let zeroes = mode.intersects(FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE);
        let keeps_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
        let known = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE | libc::FALLOC_FL_KEEP_SIZE;
        if mode.bits() & !known != 0 {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let done = self.file(handle).and_then(|(file, _)| {
            self.layer.with_data(&file, |data| {
                if !keeps_size {
                    data.extend(end);
                }
                if zeroes { data.zero(offset..end) } else { Ok(()) }
            })
        });
        answer(done, reply);
    }
}
