//! Monitors the threads that read the kernel's queue. The fuser library permanently stops a thread that cannot read or
//! parse a request, and reports the failure only when the mount ends. Without monitoring, the mount would continue more
//! slowly on the remaining threads until the last thread stopped.

use std::cell::RefCell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_runtime::machine::Machine;
use parking_lot::{Condvar, Mutex};

use crate::fuse_adapter::callers::procfs;

/// When a mount ends normally, all its threads exit within this time of each other.
const TOGETHER: Duration = Duration::from_secs(1);
/// The interval between checks of whether a thread has made progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    /// The registration of this thread. A thread reads requests for only one mount.
    static READING: RefCell<Option<Reading>> = const { RefCell::new(None) };
}

/// Returns the number of threads that read the kernel's queue. They never block, but they copy the data of buffered
/// writes and of cached reads.
pub(crate) fn thread_count() -> usize {
    Machine::current().defaults(0).fuse_threads
}

/// All threads that read the queue of one mount.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    threads: Mutex<Vec<Arc<Reader>>>,
    /// The time at which the first thread exited.
    ended: Mutex<Option<Instant>>,
    dismissed: AtomicBool,
    /// A counter that is incremented at the start and at the end of each pause. The value is odd during a pause.
    pauses: AtomicU64,
    /// The number of threads that have stopped for the current pause.
    parked: Mutex<usize>,
    resumed: Condvar,
}

/// The state of one thread that is visible to other threads.
#[derive(Debug)]
struct Reader {
    /// A counter that is incremented when the thread starts a request and again when the thread finishes the request.
    /// The value is odd during a request.
    steps: AtomicU64,
    /// The thread's `stat` file in /proc, if it has one.
    stat: Option<File>,
    /// The thread's `syscall` file, if it has one.
    syscall: Option<File>,
}

impl Reader {
    fn steps(&self) -> u64 {
        self.steps.load(Ordering::Acquire)
    }

    /// Returns whether the thread is sleeping or its state is unknown.
    fn sleeps(&self) -> bool {
        let mut line = [0; 64];
        let Some(Ok(length)) = self.stat.as_ref().map(|stat| stat.read_at(&mut line, 0)) else { return true };
        // In the `stat` file, the thread's state follows the thread's name, which is in parentheses.
        line[..length].rsplit(|byte| *byte == b')').next().is_some_and(|rest| rest.starts_with(b" S"))
    }

    /// Returns whether the thread has started every request that it has read, as far as /proc tells. Sleeping does not
    /// show that, because fuser takes a mutex between reading a request and calling its handler.
    fn awaits_a_request(&self) -> bool {
        let mut line = [0; 16];
        let is_known = self.syscall.as_ref().is_some_and(|file| file.read_at(&mut line, 0).is_ok());
        (!is_known || line.starts_with(format!("{} ", libc::SYS_read).as_bytes())) && self.sleeps()
    }
}

/// Returns whether the thread with this directory in /proc reads requests, but has not registered yet. Such a thread
/// still has the name that fuser gave it.
fn is_unregistered(thread: &Path) -> bool {
    let name = std::fs::read_to_string(thread.join("comm")).unwrap_or_default();
    name.trim_end().strip_prefix("fuser-").is_some_and(|number| number.parse::<usize>().is_ok())
}

/// Waits until every thread that has read its first request has registered. fuser runs none of the client's code on a
/// thread before that request.
async fn first_requests_started() {
    let mut polls = Polls::default();
    for path in procfs::own_threads() {
        if is_unregistered(&path) {
            let [stat, syscall] = ["stat", "syscall"].map(|name| File::open(path.join(name)).ok());
            let thread = Reader { steps: AtomicU64::new(0), stat, syscall };
            while !thread.awaits_a_request() && is_unregistered(&path) {
                polls.pause().await;
            }
        }
    }
}

/// The pauses of a wait for the threads. Most such waits last a few microseconds, and a timer takes a millisecond.
#[derive(Default)]
pub(crate) struct Polls(u32);

impl Polls {
    pub(crate) async fn pause(&mut self) {
        self.0 += 1;
        if self.0 <= 8 { tokio::task::yield_now().await } else { tokio::time::sleep(Duration::from_millis(1)).await }
    }
}

/// The registration of a reading thread. It is dropped when the thread exits.
struct Reading {
    readers: Arc<Readers>,
    thread: Arc<Reader>,
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.readers.ended.lock().get_or_insert_with(Instant::now);
    }
}

impl Readers {
    /// Runs `work` for a request that this thread has read, and marks the thread as busy meanwhile.
    pub(crate) fn at_work(self: &Arc<Self>, work: impl FnOnce()) {
        self.step();
        work();
        self.step();
    }

    fn step(self: &Arc<Self>) {
        READING.with_borrow_mut(|reading| {
            let reading = reading.get_or_insert_with(|| {
                let [stat, syscall] = ["stat", "syscall"].map(procfs::open_own);
                let thread = Arc::new(Reader { steps: AtomicU64::new(0), stat, syscall });
                self.threads.lock().push(thread.clone());
                // With its old name, the thread would only make `first_requests_started` wait until it is idle.
                let _ = rustix::thread::set_name(c"fuse-reader");
                Reading { readers: self.clone(), thread }
            });
            reading.thread.steps.fetch_add(1, Ordering::Release);
        });
    }

    fn snapshot(&self) -> Vec<(Arc<Reader>, u64)> {
        self.threads.lock().iter().map(|thread| (thread.clone(), thread.steps())).collect()
    }

    /// Returns the number of requests that have been dispatched.
    pub(crate) fn requests(&self) -> u64 {
        self.threads.lock().iter().map(|thread| thread.steps() / 2).sum()
    }

    /// Waits until the threads have dispatched all requests that they have already read from the kernel's queue.
    pub(crate) async fn dispatched(&self) {
        let registered = self.threads.lock().len();
        if registered < thread_count() {
            first_requests_started().await;
        }
        let (mut threads, mut polls) = (self.snapshot(), Polls::default());
        // If the caller is one of the threads, it has read only the request that it is handling.
        READING
            .with_borrow(|own| threads.retain(|(it, _)| own.as_ref().is_none_or(|own| !Arc::ptr_eq(&own.thread, it))));
        for (thread, then) in threads {
            // A thread that is between two requests may already have read the next request. Such a thread therefore
            // counts as idle only if it waits for the kernel, or if all threads have stopped for a pause.
            let waits = || thread.awaits_a_request() || self.parked() >= thread_count();
            let is_idle = || then % 2 == 0 && waits() && thread.steps() == then;
            while thread.steps() <= (then | 1) && !is_idle() {
                polls.pause().await;
            }
        }
    }

    /// Waits until every thread that is busy now has returned to the queue. Never returns if a thread hangs.
    pub(crate) async fn answer(&self) {
        for (thread, then) in self.snapshot() {
            while then % 2 == 1 && thread.steps() == then {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether a thread has failed. In a normal unmount, all threads exit at about the same time, so a thread
    /// counts as failed if it exited more than `TOGETHER` ago.
    pub(crate) fn has_lost_thread(&self) -> bool {
        self.ended.lock().is_some_and(|since| since.elapsed() >= TOGETHER)
    }

    /// Makes each thread stop after its next request.
    pub(crate) fn pause(&self) {
        self.pauses.fetch_or(1, Ordering::SeqCst);
    }

    /// Ends a pause.
    pub(crate) fn resume(&self) {
        let mut parked = self.parked.lock();
        *parked = 0;
        self.pauses.fetch_add(1, Ordering::SeqCst);
        self.resumed.notify_all();
    }

    /// Returns a number that changes whenever a pause starts or ends.
    pub(crate) fn pauses(&self) -> u64 {
        self.pauses.load(Ordering::SeqCst)
    }

    /// Returns whether the threads must stop.
    pub(crate) fn is_paused(&self) -> bool {
        self.pauses() % 2 == 1
    }

    /// Blocks the calling thread until the current pause ends.
    pub(crate) fn park(&self) {
        let mut parked = self.parked.lock();
        let pause = self.pauses();
        if pause % 2 == 1 {
            *parked += 1;
            self.resumed.wait_while(&mut parked, |_| self.pauses() == pause);
        }
    }

    /// Returns the number of threads that have stopped.
    pub(crate) fn parked(&self) -> usize {
        *self.parked.lock()
    }

    /// Makes every later request fail with EIO.
    pub(crate) fn dismiss(&self) {
        self.dismissed.store(true, Ordering::Release);
    }

    /// Returns whether `dismiss` has been called.
    pub(crate) fn are_dismissed(&self) -> bool {
        self.dismissed.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_thread_that_ends_is_missed() {
        let readers = Arc::new(Readers::default());
        let reading = readers.clone();
        let begun = Instant::now();
        let panicked = std::thread::spawn(move || {
            reading.at_work(|| {});
            assert!(reading.ended.lock().is_some(), "fuser has a defect");
        });
        assert!(panicked.join().is_err());
        assert!(readers.ended.lock().is_some_and(|ended| ended >= begun));
        // The elapsed time since an instant in the future is zero, however slow the machine is.
        *readers.ended.lock() = Some(Instant::now() + Duration::from_secs(3600));
        assert!(!readers.has_lost_thread(), "the others may end, too");
        *readers.ended.lock() = Instant::now().checked_sub(TOGETHER);
        assert!(readers.has_lost_thread());
    }

    #[tokio::test]
    async fn a_thread_that_waits_for_a_mutex_may_have_read_a_request() {
        let (readers, mutex) = (Arc::new(Readers::default()), Arc::new(tokio::sync::Mutex::new(())));
        let (mut device, kernel) = std::io::pipe().unwrap();
        let (reading, held) = (readers.clone(), mutex.clone().lock_owned().await);
        let thread = std::thread::spawn(move || {
            reading.at_work(|| {});
            drop(mutex.blocking_lock());
            device.read(&mut [0]).unwrap()
        });
        while readers.requests() == 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        assert!(tokio::time::timeout(POLL_INTERVAL * 4, readers.dispatched()).await.is_err());
        drop(held);
        readers.dispatched().await;
        drop(kernel);
        assert_eq!(thread.join().unwrap(), 0);
    }

    #[tokio::test]
    async fn a_thread_that_hangs_does_not_answer() {
        let readers = Arc::new(Readers::default());
        let (begun, wait_for_begin) = mpsc::channel();
        let (go_on, wait) = mpsc::channel::<()>();
        let reading = readers.clone();
        let thread = std::thread::spawn(move || {
            reading.at_work(|| {
                begun.send(()).unwrap();
                wait.recv().unwrap();
            });
        });
        wait_for_begin.recv().unwrap();
        assert!(tokio::time::timeout(POLL_INTERVAL * 4, readers.answer()).await.is_err());
        go_on.send(()).unwrap();
        readers.answer().await;
        thread.join().unwrap();
        readers.answer().await;
    }

    #[tokio::test]
    async fn a_thread_that_has_not_registered_may_have_read_its_first_request() {
        let readers = Readers::default();
        let ((begun, wait_for_begin), (go_on, wait)) = (mpsc::channel(), mpsc::channel::<()>());
        let (mut device, kernel) = std::io::pipe().unwrap();
        let thread = std::thread::Builder::new().name("fuser-15".to_owned()).spawn(move || {
            begun.send(()).unwrap();
            wait.recv().unwrap();
            device.read(&mut [0]).unwrap()
        });
        wait_for_begin.recv().unwrap();
        assert!(tokio::time::timeout(POLL_INTERVAL * 4, readers.dispatched()).await.is_err());
        go_on.send(()).unwrap();
        readers.dispatched().await;
        drop(kernel);
        assert_eq!(thread.unwrap().join().unwrap(), 0);
    }
}
