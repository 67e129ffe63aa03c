//! A tiny FUSE server in memory, for tests of the kernel's behavior. It has no Cairn code. It applies each request when
//! it arrives and responds with the state at that moment, but a test can hold a response back.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, UNIX_EPOCH};

use cairn_mount::fuse_adapter::caches::notifier::Notifier;
use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, Mode, MountOption, OpenFlags, Owner, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, SecurityContext, Session, SessionACL,
    SetAttr, WriteFlags,
};
use parking_lot::{Condvar, Mutex};

/// A TTL that does not expire during a test.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
/// Longest wait for something that must happen at once.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// An answer that has been made and not been given yet.
type Answer = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct State {
    /// Names of the root, with what they lead to.
    names: BTreeMap<String, Node>,
    asked: BTreeMap<&'static str, u32>,
    holding: Option<&'static str>,
    held: Vec<Answer>,
    /// The next request to delay, and where to send the channel that releases its response.
    delay: Option<(&'static str, mpsc::Sender<mpsc::Sender<()>>)>,
}

#[derive(Clone, Default)]
struct Node {
    number: u64,
    is_unlinked: bool,
    contents: Vec<u8>,
}

/// What the test and the file system share.
#[derive(Default)]
pub(crate) struct Shared {
    state: Mutex<State>,
    arrived: Condvar,
}

/// A mounted file system. Unmounted when dropped.
pub(crate) struct Mounted {
    pub(crate) shared: Arc<Shared>,
    pub(crate) notifier: Notifier,
    folder: tempfile::TempDir,
    session: Option<BackgroundSession>,
}

impl Mounted {
    /// Mounts a file system whose root is empty.
    pub(crate) fn new() -> Self {
        let shared = Arc::<Shared>::default();
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("cairn-test".into()), MountOption::DefaultPermissions];
        config.acl = SessionACL::All;
        config.n_threads = Some(2);
        config.clone_fd = true;
        let capabilities = InitFlags::FUSE_DO_READDIRPLUS | InitFlags::FUSE_PARALLEL_DIROPS;
        let server =
            Server { shared: shared.clone(), ttl: HOUR, open_flags: FopenFlags::FOPEN_KEEP_CACHE, capabilities };
        let session = Session::new(server, folder.path(), &config).unwrap();
        let notifier = Notifier::new(&session).unwrap();
        Self { shared, notifier, folder, session: Some(session.spawn().unwrap()) }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Unmounts the file system. The notifier keeps its descriptor.
    pub(crate) fn unmount(&mut self) {
        self.shared.release();
        if let Some(session) = self.session.take() {
            session.umount_and_join().unwrap();
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.unmount();
    }
}

impl Shared {
    /// Changes what a name leads to, behind the kernel's back.
    pub(crate) fn put(&self, name: &str, number: u64, contents: &[u8]) {
        let node = Node { number, is_unlinked: false, contents: contents.to_vec() };
        self.state.lock().names.insert(name.into(), node);
    }

    pub(crate) fn remove(&self, name: &str) {
        self.state.lock().names.remove(name);
    }

    pub(crate) fn contents(&self, name: &str) -> Vec<u8> {
        self.state.lock().names[name].contents.clone()
    }

    /// How often the kernel has asked this.
    pub(crate) fn asked(&self, operation: &'static str) -> u32 {
        self.state.lock().asked.get(operation).copied().unwrap_or(0)
    }

    /// From now on answers of this operation are made and not given.
    pub(crate) fn hold_back(&self, operation: &'static str) {
        self.state.lock().holding = Some(operation);
    }

    /// Until an answer is held back.
    pub(crate) fn wait_until_held(&self) {
        let mut state = self.state.lock();
        while state.held.is_empty() {
            assert!(!self.arrived.wait_for(&mut state, SOON).timed_out(), "the kernel did not ask");
        }
    }

    /// Gives the answers that were held back, and holds no more back.
    pub(crate) fn release(&self) {
        let held = {
            let mut state = self.state.lock();
            state.holding = None;
            std::mem::take(&mut state.held)
        };
        held.into_iter().for_each(|answer| answer());
    }

    /// Delays only the next response to this operation. When its request has been applied, the result yields a channel
    /// whose drop sends the response. It is also sent after [`SOON`], in case a kernel makes other calls wait for it.
    pub(crate) fn delay_next(&self, operation: &'static str) -> mpsc::Receiver<mpsc::Sender<()>> {
        let (arrived, arrival) = mpsc::channel();
        self.state.lock().delay = Some((operation, arrived));
        arrival
    }

    /// Counts a request, makes its answer from the present state, and gives it or holds it back.
    fn answer<A: FnOnce() + Send + 'static>(&self, operation: &'static str, make: impl FnOnce(&mut State) -> A) {
        let mut state = self.state.lock();
        *state.asked.entry(operation).or_default() += 1;
        let answer = make(&mut state);
        if let Some((_, arrived)) = state.delay.take_if(|(delayed, _)| *delayed == operation) {
            let (release, released) = mpsc::channel();
            std::thread::spawn(move || {
                let _ = released.recv_timeout(SOON);
                answer();
            });
            arrived.send(release).unwrap();
        } else if state.holding == Some(operation) {
            state.held.push(Box::new(answer));
            self.arrived.notify_all();
        } else {
            drop(state);
            answer();
        }
    }
}

impl State {
    fn by_number(&self, number: INodeNo) -> Option<Node> {
        if number == INodeNo::ROOT {
            return Some(Node { number: 1, ..Node::default() });
        }
        self.names.values().find(|node| node.number == number.0).cloned()
    }

    fn file(&mut self, number: INodeNo) -> &mut Node {
        self.names.values_mut().find(|node| node.number == number.0).unwrap()
    }
}

impl Node {
    fn attr(&self) -> FileAttr {
        FileAttr {
            ino: INodeNo(self.number),
            size: self.contents.len() as u64,
            blocks: 1,
            // Never changes: only a notification tells the kernel that pages are old.
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if self.number == 1 { FileType::Directory } else { FileType::RegularFile },
            perm: 0o755,
            nlink: u32::from(!self.is_unlinked),
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

pub(crate) struct Server {
    pub(crate) shared: Arc<Shared>,
    /// How long the kernel may cache the attributes from a lookup or a GETATTR. It may cache names for an hour.
    pub(crate) ttl: Duration,
    pub(crate) open_flags: FopenFlags,
    pub(crate) capabilities: InitFlags,
}

impl fuser::Filesystem for Server {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // Without this the kernel does not revalidate the size before every read.
        let wanted = InitFlags::FUSE_AUTO_INVAL_DATA | self.capabilities;
        config.add_capabilities(wanted).map_err(|missing| std::io::Error::other(format!("{missing:?}")))
    }

    fn lookup(&self, _req: &Request, _parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_string_lossy().into_owned();
        self.shared.answer("lookup", |state| {
            // Number 0 says that there is no such name, for as long as the TTL says.
            let attr = state.names.get(&name).filter(|node| !node.is_unlinked).unwrap_or(&Node::default()).attr();
            let ttl = self.ttl;
            move || reply.entry_with_ttls(&ttl, &HOUR, &attr, Generation(0))
        });
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        self.shared.answer("getattr", |state| {
            let (node, ttl) = (state.by_number(ino), self.ttl);
            move || match node {
                Some(node) => reply.attr(&ttl, &node.attr()),
                None => reply.error(Errno::ESTALE),
            }
        });
    }

    fn setattr(
        &self,
        _req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        self.shared.answer("setattr", |state| {
            let node = state.file(ino);
            node.contents.resize(changes.size.map_or(node.contents.len(), |size| size as usize), 0);
            let attr = node.attr();
            move || reply.attr(&Duration::ZERO, &attr)
        });
    }

    fn fallocate(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        length: u64,
        _mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        self.shared.answer("fallocate", |state| {
            let contents = &mut state.file(ino).contents;
            contents.resize(contents.len().max((offset + length) as usize), 0);
            move || reply.ok()
        });
    }

    fn unlink(&self, _req: &Request, _parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.shared.answer("unlink", |state| {
            state.names.get_mut(&*name.to_string_lossy()).unwrap().is_unlinked = true;
            move || reply.ok()
        });
    }

    fn open(&self, _req: &Request, _ino: INodeNo, _flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let flags = self.open_flags;
        self.shared.answer("open", |_| move || reply.opened(FileHandle(0), flags));
    }

    fn create(
        &self,
        _req: &Request,
        _parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let name = name.to_string_lossy().into_owned();
        self.shared.answer("create", |state| {
            let number = 1000 + state.names.len() as u64;
            let node = Node { number, ..Node::default() };
            let attr = node.attr();
            state.names.insert(name, node);
            move || reply.created(&HOUR, &attr, Generation(0), FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE)
        });
    }

    fn read(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.shared.answer("read", |state| {
            let contents = state.by_number(ino).map(|node| node.contents).unwrap_or_default();
            let from = contents.len().min(offset as usize);
            let to = contents.len().min(from + size as usize);
            move || reply.data(&contents[from..to])
        });
    }

    fn write(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let written = data.len() as u32;
        self.shared.answer("write", |state| {
            let node = state.file(ino);
            let end = offset as usize + data.len();
            node.contents.resize(end.max(node.contents.len()), 0);
            node.contents[offset as usize..end].copy_from_slice(data);
            move || reply.written(written)
        });
    }

    fn flush(&self, _req: &Request, _ino: INodeNo, _fh: FileHandle, _lock_owner: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn readdirplus(&self, _req: &Request, _ino: INodeNo, _fh: FileHandle, offset: u64, mut reply: ReplyDirectoryPlus) {
        self.shared.answer("readdirplus", |state| {
            if offset == 0 {
                for (number, (name, node)) in state.names.iter().enumerate() {
                    let full = reply.add(number as u64 + 1, name, &HOUR, &node.attr(), Generation(0));
                    assert!(!full, "the test's folder is small");
                }
            }
            move || reply.ok()
        });
    }
}
