//! Threads for sending notifications to the kernel. A notification can block while it waits for a kernel lock. No
//! signal can interrupt such a wait.
//!
//! Applications hold those kernel locks until the client responds to their requests. If the client is killed, the
//! kernel does not abort a request until the descriptor that delivered the request is closed. Those descriptors are
//! closed when the last thread that shares them has exited. A notification thread cannot exit while it waits for a
//! kernel lock. If it shared those descriptors, the thread and the applications would wait for each other forever. Each
//! notification thread therefore has its own descriptor table. The only FUSE descriptor in that table is one from which
//! no request is ever read.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, RawFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use parking_lot::Mutex;

/// FUSE_DEV_IOC_CLONE, which attaches a newly opened device to an existing session.
const CLONE: libc::c_ulong = 0x8004_e500;
/// The highest descriptor number among the standard streams. These streams stay open in a notification thread, so that
/// the thread can report a panic.
const STDERR: RawFd = 2;

/// A job for one of the notification threads. The job may block.
type Job = Box<dyn FnOnce(&File, &Answers) + Send>;
type Answer = Box<dyn FnOnce() + Send>;

/// Delivers the results of jobs to the waiting tasks. Waking a task may need descriptors that the job threads do not
/// have, so a separate thread runs the callbacks.
#[derive(Clone, Debug)]
pub(crate) struct Answers(mpsc::Sender<Answer>);

impl Answers {
    /// Schedules a callback on the thread that delivers results.
    pub(crate) fn give(&self, answer: impl FnOnce() + Send + 'static) {
        // The receiving thread exits only after all senders are dropped.
        let _ = self.0.send(Box::new(answer));
    }
}

/// A pool of threads. They exit when the pool is dropped.
#[derive(Debug)]
pub(crate) struct LockWaiters {
    name: &'static str,
    jobs: mpsc::Sender<Job>,
    queue: Arc<Mutex<mpsc::Receiver<Job>>>,
    answers: Answers,
    /// The number of threads that the pool has tried to start.
    threads: AtomicUsize,
}

impl LockWaiters {
    /// Starts `count` threads for a FUSE session.
    pub(crate) fn start(name: &'static str, count: usize, session: BorrowedFd<'_>) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (answers, given) = mpsc::channel::<Answer>();
        thread::Builder::new()
            .name(format!("{name}-done"))
            .spawn(move || given.into_iter().for_each(|answer| answer()))?;
        let (queue, answers) = (Arc::new(Mutex::new(queue)), Answers(answers));
        let pool = Self { name, jobs, queue, answers, threads: AtomicUsize::new(0) };
        (0..count).try_for_each(|_| pool.grow(count, session))?;
        Ok(pool)
    }

    /// Adds a thread unless the pool already has `most` threads.
    pub(crate) fn grow(&self, most: usize, session: BorrowedFd<'_>) -> io::Result<()> {
        let one_more = |threads| (threads < most).then_some(threads + 1);
        let Ok(number) = self.threads.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more) else {
            return Ok(());
        };
        let (queue, answers) = (self.queue.clone(), self.answers.clone());
        let device = device_of(session)?;
        let descriptor = device.as_raw_fd();
        let (separated, is_separated) = mpsc::channel();
        thread::Builder::new().name(format!("{}-{number}", self.name)).spawn(move || {
            // The spawning thread waits for this message, so the send cannot fail.
            let _ = separated.send(separate(descriptor));
            // SAFETY: The descriptor is in this thread's own table. If `separate` failed, the table is still shared,
            // and the spawning thread transfers its ownership of the descriptor to this thread.
            let device = unsafe { File::from_raw_fd(descriptor) };
            work(&device, &queue, &answers);
        })?;
        match is_separated.recv() {
            Ok(Ok(())) => drop(device),
            Ok(Err(error)) => {
                tracing::warn!(
                    %error,
                    "cannot give a notifier thread its own descriptor table; if this client is killed, applications \
                     may hang until a forced unmount"
                );
                let _left_to_the_thread = device.into_raw_fd();
            }
            Err(_) => return Err(io::Error::other("a notifier thread exited immediately after it started")),
        }
        Ok(())
    }

    /// Queues a job for the pool.
    pub(crate) fn run(&self, job: impl FnOnce(&File, &Answers) + Send + 'static) {
        // The pool keeps the receiver, so the send cannot fail.
        let _ = self.jobs.send(Box::new(job));
    }
}

/// Opens an additional device for a FUSE session.
fn device_of(session: BorrowedFd<'_>) -> io::Result<File> {
    let device = OpenOptions::new().read(true).write(true).open("/dev/fuse")?;
    let session = session.as_raw_fd().cast_unsigned();
    // SAFETY: The call only reads an integer, and the integer outlives the call.
    match unsafe { libc::ioctl(device.as_raw_fd(), CLONE, &raw const session) } {
        0 => Ok(device),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Gives the calling thread its own descriptor table, which contains only `device` and the standard streams.
fn separate(device: RawFd) -> io::Result<()> {
    // SAFETY: The call takes only an integer.
    unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::FILES) }?;
    let entries = fs::read_dir("/proc/thread-self/fd")?.flatten();
    let open: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > STDERR && *descriptor != device) {
        // SAFETY: This closes only the copy of the descriptor in this thread's own table, and no object owns that copy.
        // The descriptor stays open for the other threads.
        unsafe { libc::close(descriptor) };
    }
    Ok(())
}

/// Runs jobs until the pool is dropped.
fn work(device: &File, queue: &Mutex<mpsc::Receiver<Job>>, answers: &Answers) {
    loop {
        // This thread holds the lock while it waits for a job, so the other threads wait for the lock instead of the
        // queue.
        let job = queue.lock().recv();
        let Ok(job) = job else { return };
        job(device, answers);
    }
}
