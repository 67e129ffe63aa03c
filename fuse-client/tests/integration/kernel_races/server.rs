//! A FUSE server with one file and no Cairn code. It applies each request when it arrives and responds with the state
//! at that moment. A test can delay a response, and can resize the file as another client would.

use std::ffi::OsStr;
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    BackgroundSession, BsdFileFlags, Config, Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, MountOption, Notifier, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyWrite, Request, Session, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;

/// The name of the file.
pub(crate) const NAME: &str = "file";
/// The value of every byte that the file has when it is mounted or resized by another client.
pub(crate) const BYTE: u8 = b'x';
/// A TTL that does not expire during a test.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
const FILE: INodeNo = INodeNo(2);
/// A delayed response is sent after this time at the latest, in case a kernel makes the test's other calls wait for it.
const LONGEST_DELAY: Duration = Duration::from_secs(30);

/// The requests whose response can be delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Getattr,
    Setattr,
    Fallocate,
    Write,
    Unlink,
}

struct State {
    contents: Vec<u8>,
    has_name: bool,
    /// The next request to delay, and where to send the channel that releases its response.
    delay: Option<(Operation, mpsc::Sender<mpsc::Sender<()>>)>,
}

/// The mounted server, with its file open. It is unmounted when dropped.
pub(crate) struct Mount {
    state: Arc<Mutex<State>>,
    file: Option<Arc<File>>,
    session: Option<BackgroundSession>,
    directory: tempfile::TempDir,
}

/// A system call whose request the server has applied and not yet responded to.
pub(crate) struct Pending<T> {
    release: mpsc::Sender<()>,
    caller: JoinHandle<T>,
}

impl Mount {
    /// Mounts a file of `size` bytes. The kernel may cache its attributes for `ttl`, and its name for an hour.
    pub(crate) fn new(size: u64, ttl: Duration, open_flags: FopenFlags) -> Self {
        let state = Arc::new(Mutex::new(State { contents: vec![BYTE; size as usize], has_name: true, delay: None }));
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("kernel-races".into()), MountOption::DefaultPermissions];
        let server = Server { state: state.clone(), ttl, open_flags };
        let session = Session::new(server, directory.path(), &config).unwrap().spawn().unwrap();
        let file = File::options().read(true).write(true).open(directory.path().join(NAME)).unwrap();
        assert_eq!(file.metadata().unwrap().len(), size);
        Self { state, file: Some(Arc::new(file)), session: Some(session), directory }
    }

    pub(crate) fn file(&self) -> &Arc<File> {
        self.file.as_ref().unwrap()
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.path().join(NAME)
    }

    pub(crate) fn notifier(&self) -> Notifier {
        self.session.as_ref().unwrap().notifier()
    }

    /// Invalidates the file's attributes in the kernel.
    pub(crate) fn invalidate_attributes(&self) {
        self.notifier().inval_inode(FILE, -1, 0).unwrap();
    }

    /// Changes the size as another client would, and invalidates the kernel's attributes and pages before it returns.
    pub(crate) fn resize_elsewhere(&self, size: u64) {
        self.state.lock().contents.resize(size as usize, BYTE);
        self.notifier().inval_inode(FILE, 0, 0).unwrap();
    }

    /// Makes a call on another thread, and returns when its request for `operation` has been applied.
    pub(crate) fn start<T: Send + 'static>(
        &self,
        operation: Operation,
        call: impl FnOnce(&File) -> T + Send + 'static,
    ) -> Pending<T> {
        let (arrived, arrival) = mpsc::channel();
        self.state.lock().delay = Some((operation, arrived));
        let file = self.file().clone();
        let caller = std::thread::spawn(move || call(&file));
        let release = arrival.recv_timeout(LONGEST_DELAY).expect("the kernel sends the request");
        Pending { release, caller }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.file = None;
        let unmounted = self.session.take().unwrap().umount_and_join();
        assert!(unmounted.is_ok() || std::thread::panicking(), "{unmounted:?}");
    }
}

impl<T> Pending<T> {
    /// Sends the response and waits for the call to return.
    pub(crate) fn finish(self) -> T {
        drop(self.release);
        self.caller.join().unwrap()
    }
}

impl State {
    fn attributes(&self, inode: INodeNo) -> FileAttr {
        FileAttr {
            ino: inode,
            size: if inode == FILE { self.contents.len() as u64 } else { 0 },
            blocks: 1,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if inode == FILE { FileType::RegularFile } else { FileType::Directory },
            perm: 0o777,
            nlink: u32::from(inode != FILE || self.has_name),
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }

    fn grow(&mut self, size: usize) {
        self.contents.resize(size.max(self.contents.len()), 0);
    }

    fn respond(&mut self, operation: Operation, send: impl FnOnce() + Send + 'static) {
        let Some((_, arrived)) = self.delay.take_if(|(delayed, _)| *delayed == operation) else { return send() };
        let (release, released) = mpsc::channel();
        std::thread::spawn(move || {
            let _ = released.recv_timeout(LONGEST_DELAY);
            send();
        });
        arrived.send(release).unwrap();
    }
}

struct Server {
    state: Arc<Mutex<State>>,
    ttl: Duration,
    open_flags: FopenFlags,
}

impl fuser::Filesystem for Server {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        // Without this the kernel does not revalidate the size before every read.
        let wanted = InitFlags::FUSE_AUTO_INVAL_DATA;
        config.add_capabilities(wanted).map_err(|missing| std::io::Error::other(format!("{missing:?}")))
    }

    fn lookup(&self, _req: &Request, _parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let state = self.state.lock();
        if name == NAME && state.has_name {
            reply.entry_with_ttls(&self.ttl, &HOUR, &state.attributes(FILE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        let mut state = self.state.lock();
        let (ttl, attributes) = (self.ttl, state.attributes(ino));
        state.respond(Operation::Getattr, move || reply.attr(&ttl, &attributes));
    }

    fn setattr(
        &self,
        _req: &Request,
        ino: INodeNo,
        _mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        _mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut state = self.state.lock();
        if let Some(size) = size {
            state.contents.resize(size as usize, 0);
        }
        let attributes = state.attributes(ino);
        state.respond(Operation::Setattr, move || reply.attr(&Duration::ZERO, &attributes));
    }

    fn fallocate(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        length: u64,
        _mode: i32,
        reply: ReplyEmpty,
    ) {
        let mut state = self.state.lock();
        state.grow((offset + length) as usize);
        state.respond(Operation::Fallocate, move || reply.ok());
    }

    fn unlink(&self, _req: &Request, _parent: INodeNo, _name: &OsStr, reply: ReplyEmpty) {
        let mut state = self.state.lock();
        state.has_name = false;
        state.respond(Operation::Unlink, move || reply.ok());
    }

    fn open(&self, _req: &Request, _ino: INodeNo, _flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), self.open_flags);
    }

    fn read(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let state = self.state.lock();
        let rest = state.contents.get(offset as usize..).unwrap_or_default();
        reply.data(&rest[..rest.len().min(size as usize)]);
    }

    fn write(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (mut state, offset, written) = (self.state.lock(), offset as usize, data.len() as u32);
        state.grow(offset + data.len());
        state.contents[offset..][..data.len()].copy_from_slice(data);
        state.respond(Operation::Write, move || reply.written(written));
    }
}
