//! The threads that do all I/O of a cache. Their number is fixed, and no other thread ever waits for their end.
//!
//! A thread that hangs in a disk cannot exit, and keeps its descriptor table open. If that were the table of the
//! process, a killed client would keep its FUSE device, its sockets and its locks. The threads therefore share a table
//! of their own. Waking a task needs the descriptors of its runtime, so one ordinary thread runs the completions.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::path::PathBuf;
use std::sync::{OnceLock, mpsc};
use std::thread;

use parking_lot::Mutex;

use super::disk::{Completion, Executor, Job, Queue};
use super::local_disk::LocalDisk;

const READERS: usize = 6;
/// One writer can hash its data while the other holds the ledger.
const WRITERS: usize = 2;

/// The threads start with the first job, and exit when this value is dropped.
pub(super) struct Threads {
    directory: PathBuf,
    /// The queues of the readers and of the writers. The cache limits the jobs that it submits.
    queues: OnceLock<[mpsc::Sender<Job>; 2]>,
}

impl Threads {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, queues: OnceLock::new() }
    }

    fn start(&self) -> [mpsc::Sender<Job>; 2] {
        let ((reads, read_jobs), (writes, write_jobs)) = (mpsc::channel(), mpsc::channel());
        let (completions, completed) = mpsc::channel::<Completion>();
        let directory = self.directory.clone();
        // The disk owns descriptors, so it must be created and dropped in the separate table.
        let pool = move || {
            let disk = LocalDisk::new(directory, true);
            let (read_jobs, write_jobs) = (Mutex::new(read_jobs), Mutex::new(write_jobs));
            thread::scope(|scope| {
                for jobs in [&read_jobs; READERS].into_iter().chain([&write_jobs; WRITERS - 1]) {
                    // The cache also works with fewer threads.
                    let builder = thread::Builder::new().name("cache-io".to_owned());
                    let _ = builder.spawn_scoped(scope, || work(&disk, jobs, &completions));
                }
                work(&disk, &write_jobs, &completions);
            });
        };
        let completer = thread::Builder::new().name("cache-done".to_owned());
        let started = completer.spawn(move || completed.into_iter().for_each(|completion| completion()));
        if let Err(error) = started.and_then(|_| spawn_apart("cache-io", pool)) {
            tracing::error!(%error, "cannot start the threads of the disk cache; reads use the network");
        }
        [reads, writes]
    }
}

impl Executor for Threads {
    fn run(&self, queue: Queue, job: Job) {
        let _ = self.queues.get_or_init(|| self.start())[queue as usize].send(job);
    }
}

fn work(disk: &LocalDisk, jobs: &Mutex<mpsc::Receiver<Job>>, completions: &mpsc::Sender<Completion>) {
    loop {
        let job = jobs.lock().recv();
        let Ok(job) = job else { return };
        // The receiver exits only after all senders are dropped.
        let _ = completions.send(job(disk));
    }
}

/// Starts a thread with an empty descriptor table of its own, which the threads that it starts share. If a seccomp
/// filter refuses `close_range`, it has the table of the process.
pub(crate) fn spawn_apart(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let apart = move || {
        let mut signals = MaybeUninit::uninit();
        // SAFETY: `sigfillset` initializes the set. `close_range` closes only this thread's copies of the descriptors,
        // which no object owns.
        let is_apart = unsafe {
            // A signal handler would write to a descriptor that this thread does not have.
            libc::sigfillset(signals.as_mut_ptr());
            libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut());
            libc::syscall(libc::SYS_close_range, 0_u32, u32::MAX, libc::CLOSE_RANGE_UNSHARE) == 0
        };
        // No cache file may get the number of a standard stream.
        let _streams = is_apart.then(|| [(); 3].map(|()| File::open("/dev/null")));
        work();
    };
    thread::Builder::new().name(name.to_owned()).spawn(apart).map(drop)
}
