//! The kernel's end of /dev/fuse, played by a test: requests go in as the bytes that Linux sends, answers come out.
//! Each message is a datagram, as each read of the device is one request.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_client::filesystem::Filesystem;
use cairn_mount::fuse_adapter::FuseAdapter;
use cairn_mount::fuse_adapter::guarded::Guarded;
use fuser::{Config, Session, SessionACL};
use parking_lot::{Condvar, Mutex};

const INIT: u32 = 26;
const DESTROY: u32 = 38;
/// No request takes longer: the longest waits for a lock, and is bounded.
const BOUND: Duration = Duration::from_secs(30);

/// An answer: the error (0 or a positive errno) and what follows it.
pub type Answer = (i32, Vec<u8>);

#[derive(Default)]
struct Answers {
    come: Mutex<HashMap<u64, Answer>>,
    changed: Condvar,
}

/// A mount that this test is the kernel of.
pub struct Kernel {
    socket: Arc<UnixDatagram>,
    answers: Arc<Answers>,
    unique: AtomicU64,
    session: Option<JoinHandle<std::io::Result<()>>>,
    /// The answer to INIT, which is a `struct fuse_init_out`.
    pub agreed: Vec<u8>,
}

impl Kernel {
    /// Mounts a file system whose requests run on the current runtime. One thread reads them.
    pub fn mount(filesystem: Arc<Filesystem>) -> Self {
        Self::mount_with_protocol(filesystem, 44)
    }

    /// Works like [`Self::mount`] with this minor version of the FUSE protocol.
    pub fn mount_with_protocol(filesystem: Arc<Filesystem>, minor: u32) -> Self {
        let (ours, theirs) = UnixDatagram::pair().expect("a pair of sockets");
        let socket = Arc::new(ours);
        let (answers, reading) = (Arc::<Answers>::default(), socket.clone());
        let come = answers.clone();
        std::thread::spawn(move || take_answers(&reading, &come));
        let kernel = Self { socket, answers, unique: AtomicU64::new(1), session: None, agreed: Vec::new() };
        // Major and minor version, read-ahead, all capabilities.
        let words = [7, minor, 1 << 20, u32::MAX, u32::MAX].into_iter().chain([0; 11]);
        let hello = kernel.send(INIT, 0, &words.flat_map(u32::to_ne_bytes).collect::<Vec<_>>());
        let adapter = Guarded::new(FuseAdapter::new(filesystem, tokio::runtime::Handle::current()));
        let session = Session::from_fd(adapter, OwnedFd::from(theirs), SessionACL::All, Config::default());
        let session = session.expect("a handshake");
        let (error, agreed) = kernel.answer(hello).expect("an answer to INIT");
        assert_eq!(error, 0);
        Self { session: Some(std::thread::spawn(move || session.run())), agreed, ..kernel }
    }

    /// Sends a request about an inode; answers its number. The caller is root, in no process that can be seen.
    pub fn send(&self, operation: u32, inode: u64, body: &[u8]) -> u64 {
        self.send_from(0, operation, inode, body)
    }

    /// Works like [`Self::send`] for a caller in the process `pid`.
    pub fn send_from(&self, pid: u32, operation: u32, inode: u64, body: &[u8]) -> u64 {
        let unique = self.unique.fetch_add(2, Ordering::Relaxed);
        let mut message = Vec::with_capacity(40 + body.len());
        message.extend((40 + body.len() as u32).to_ne_bytes());
        message.extend(operation.to_ne_bytes());
        message.extend(unique.to_ne_bytes());
        message.extend(inode.to_ne_bytes());
        message.extend([0, 0, pid, 0].into_iter().flat_map(u32::to_ne_bytes));
        message.extend(body);
        self.socket.send(&message).expect("the mount reads");
        unique
    }

    /// Waits for the answer to a request; None if it has none within 30 s.
    pub fn answer(&self, unique: u64) -> Option<Answer> {
        let until = Instant::now() + BOUND;
        let mut come = self.answers.come.lock();
        while !come.contains_key(&unique) {
            if self.answers.changed.wait_until(&mut come, until).timed_out() {
                break;
            }
        }
        come.remove(&unique)
    }

    /// Returns whether a request has its answer.
    pub fn has_answered(&self, unique: u64) -> bool {
        self.answers.come.lock().contains_key(&unique)
    }

    /// Sends a request and waits for its answer.
    pub fn ask(&self, operation: u32, inode: u64, body: &[u8]) -> Answer {
        let unique = self.send(operation, inode, body);
        self.answer(unique).unwrap_or_else(|| panic!("operation {operation} of inode {inode} has no answer"))
    }

    /// Unmounts. Answers how the thread that read the requests has ended.
    pub fn unmount(mut self) -> std::io::Result<()> {
        self.send(DESTROY, 0, &[]);
        let session = self.session.take().expect("mounted");
        session.join().unwrap_or_else(|_| Err(std::io::Error::other("the thread that reads requests has panicked")))
    }
}

fn take_answers(socket: &UnixDatagram, answers: &Answers) {
    let mut buffer = vec![0; 1 << 20];
    // Until the other end is gone.
    while let Ok(length) = socket.recv(&mut buffer) {
        let Some((head, rest)) = buffer[..length].split_first_chunk::<16>() else { return };
        let error = i32::from_ne_bytes([head[4], head[5], head[6], head[7]]);
        let unique = u64::from_ne_bytes(head[8..].try_into().expect("eight bytes"));
        // Notifications have no number; nobody answers them here.
        if unique != 0 {
            answers.come.lock().insert(unique, (-error, rest.to_vec()));
            answers.changed.notify_all();
        }
    }
}
