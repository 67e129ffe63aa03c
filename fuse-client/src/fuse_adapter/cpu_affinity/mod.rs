//! Pins the FUSE threads to an application's CPU while the application sends many small requests that the client can
//! serve from memory. The code calls this "following" the application's thread. The application waits for each
//! response, so sharing the application's CPU costs nothing. A response from another CPU requires two cross-CPU
//! wake-ups, which take longer than most requests.
//!
//! The scheduler prefers to wake a thread on an idle CPU, and the kernel's FUSE driver does not override that
//! preference. The scheduler would therefore move the application away from a CPU on which a FUSE thread is running. To
//! prevent that, the pinned FUSE threads yield to all other threads ([`Yielding`]). When a FUSE thread then wakes the
//! application, the scheduler treats the shared CPU as idle.
//!
//! This is only an optimization. Every request is served regardless of where the threads run.

mod placement;
mod yielding;

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::thread::{Pid, gettid};

pub use self::placement::Placement;
pub(super) use self::placement::thread_waits;
use self::placement::{Stuck, ThreadState};
use self::yielding::Yielding;
use super::callers::procfs::sees_callers;

/// The interval at which the client checks whether the followed application thread still sends requests, and on which
/// CPU that thread runs.
const INTERVAL: Duration = Duration::from_millis(4);
/// The interval at which the client checks whether the mount still exists, while the FUSE threads are not pinned.
const IDLE: Duration = Duration::from_secs(1);
/// A yielding thread counts as starved if it is runnable but gets no CPU time for this long.
const STARVED: Duration = Duration::from_millis(1);
/// How long the FUSE threads stay unpinned after requests have arrived from more than one application thread.
const REST: Duration = Duration::from_millis(32);
/// A streak counts the requests that come from the same application thread as the previous request. Once the streak
/// exceeds this number, the FUSE threads are pinned to that thread's CPU.
const STREAK: u32 = 4;
/// The pinning ends if there are fewer requests than this in one interval.
const FEW: u32 = 8;
/// If at least this many requests are served in one interval, the FUSE threads are evidently getting CPU time.
const MANY: u32 = 32;
/// Two kinds of requests count against pinning: those from another application thread, and those that have to wait. The
/// pinning continues while at most one in every `OTHERS` requests is of either kind.
const OTHERS: u32 = 8;
/// A fixed allowance per interval for requests that come from another thread or have to wait. It is added to the share
/// that `OTHERS` allows. Such requests occur when one process exits and the next process needs data that is not cached
/// yet.
const OTHERS_AT_FIRST: u32 = 2;

/// Tracks the incoming requests and the FUSE threads that serve them.
#[derive(Debug, Default)]
pub(super) struct CpuAffinity {
    /// The thread that sent the last request, or 0 if it is not visible.
    last: AtomicU32,
    /// The number of consecutive requests from the thread in `last`.
    streak: AtomicU32,
    /// The number of requests since the last check.
    requests: AtomicU32,
    /// Counts two kinds of requests since the last check: requests that came from a different thread than the previous
    /// request, and requests that had to wait.
    others: AtomicU32,
    /// The background thread that does the pinning. It sleeps until a single application thread sends enough
    /// consecutive requests.
    follower: OnceLock<Thread>,
    answering: Mutex<Vec<Pid>>,
}

/// The request counts for one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    requests: u32,
    others: u32,
}

impl Seen {
    fn is_busy(&self) -> bool {
        self.requests >= FEW
    }

    /// Returns whether several threads send requests, or many requests have to wait.
    fn is_mixed(&self) -> bool {
        self.others > OTHERS_AT_FIRST + self.requests / OTHERS
    }
}

thread_local! {
    /// Whether this thread is already registered as a FUSE thread.
    static KNOWN: Cell<bool> = const { Cell::new(false) };
}

impl CpuAffinity {
    /// Starts the background thread, which exits after the last reference is dropped.
    pub(super) fn start() -> Arc<Self> {
        let cpu_affinity = Arc::new(Self::default());
        let placement = Placement::of_this_thread();
        if placement.has_choice() && sees_callers() {
            let weak = Arc::downgrade(&cpu_affinity);
            let spawned = std::thread::Builder::new()
                .name("cpu-affinity".to_owned())
                .spawn(move || wait_and_follow(&weak, placement));
            match spawned {
                // This is the only place that sets `follower`, so setting it cannot fail.
                Ok(thread) => drop(cpu_affinity.follower.set(thread.thread().clone())),
                Err(error) => tracing::warn!(
                    %error,
                    "cannot start the CPU affinity thread; continuing without CPU affinity"
                ),
            }
        }
        cpu_affinity
    }

    /// Counts a small request from a thread. Must be called by the FUSE thread that serves the request.
    pub(super) fn count_request(&self, thread: u32) {
        if !KNOWN.replace(true) {
            self.answering.lock().push(gettid());
        }
        self.requests.fetch_add(1, Ordering::Relaxed);
        if self.last.load(Ordering::Relaxed) == thread {
            if self.streak.fetch_add(1, Ordering::Relaxed) == STREAK
                && let Some(follower) = self.follower.get()
            {
                follower.unpark();
            }
        } else {
            self.last.store(thread, Ordering::Relaxed);
            self.waits();
        }
    }

    /// Records that a request is large or cannot be served from memory immediately. For such a request, other threads
    /// of the client also have work to do, so the client is faster if it does not share the application's CPU.
    pub(super) fn waits(&self) {
        self.streak.store(0, Ordering::Relaxed);
        self.others.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the thread that has sent all recent requests, if there is one.
    fn sole_sender(&self) -> Option<u32> {
        let (last, streak) = (self.last.load(Ordering::Relaxed), self.streak.load(Ordering::Relaxed));
        (last != 0 && streak > STREAK).then_some(last)
    }

    fn take(&self) -> Seen {
        Seen { requests: self.requests.swap(0, Ordering::Relaxed), others: self.others.swap(0, Ordering::Relaxed) }
    }

    /// Keeps the FUSE threads on the CPU of `thread` while that thread is the only sender of requests. If another
    /// thread becomes the only sender, the FUSE threads follow that thread instead.
    fn follow(&self, mut thread: u32, placement: &Placement, yielding: &mut Yielding) {
        let mut at = None;
        self.take();
        loop {
            let (begun, yields) = (Instant::now(), placement.can_yield && yielding.is_due(Instant::now()));
            self.pin_beside(thread, yields, placement, &mut at);
            if let Some(next) = self.wait_beside(thread, begun + INTERVAL) {
                thread = next;
                self.pin_beside(thread, yields, placement, &mut at);
                // Sleep until the end of the interval, even if the sender changes again.
                std::thread::sleep(INTERVAL.saturating_sub(begun.elapsed()));
            }
            let seen = self.take();
            if yields {
                if seen.requests >= MANY {
                    yielding.record_success();
                } else if !seen.is_busy() {
                    self.check_starvation(thread, yielding);
                }
            }
            if seen.is_mixed() {
                self.unpin(placement);
                std::thread::sleep(REST);
                break;
            }
            if !seen.is_busy() {
                break;
            }
        }
        self.unpin(placement);
        self.streak.store(0, Ordering::Relaxed);
    }

    /// Pins the FUSE threads to the CPU on which `thread` runs. If `thread` has exited, the FUSE threads stay on their
    /// current CPU.
    fn pin_beside(&self, thread: u32, yields: bool, placement: &Placement, at: &mut Option<(usize, bool, usize)>) {
        let Some(processor) = ThreadState::of(thread).map(|state| state.processor) else { return };
        // A FUSE thread becomes known with its first request, which may come after the others were pinned.
        let known = self.answering.lock();
        let wanted = (processor, yields, known.len());
        if at.replace(wanted) != Some(wanted) {
            for answering in known.iter() {
                placement.pin(processor, yields, *answering);
            }
        }
    }

    /// Waits until `until`, or until another thread becomes the only sender. In that case, returns the other thread.
    fn wait_beside(&self, thread: u32, until: Instant) -> Option<u32> {
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return None;
            }
            std::thread::park_timeout(left);
            if let Some(next) = self.sole_sender().filter(|next| *next != thread) {
                return Some(next);
            }
        }
    }

    fn unpin(&self, placement: &Placement) {
        for answering in self.answering.lock().iter() {
            placement.roam(Some(*answering));
        }
    }

    /// Checks whether `thread` is waiting for a response because the FUSE threads get no CPU time under `SCHED_IDLE`.
    /// If so, the FUSE threads stop using that policy for a while.
    fn check_starvation(&self, thread: u32, yielding: &mut Yielding) {
        let waits = || ThreadState::of(thread).is_some_and(|state| state.waits);
        let answering = self.answering.lock().clone();
        let stuck = answering.into_iter().filter_map(Stuck::observe).collect::<Vec<_>>();
        if stuck.is_empty() || !waits() {
            return;
        }
        std::thread::sleep(STARVED);
        if waits() && stuck.iter().any(Stuck::is_still) {
            tracing::debug!("yielding threads are starved of CPU time; suspending yielding temporarily");
            yielding.starved(Instant::now());
        } else {
            yielding.rest(Instant::now() + REST);
        }
    }
}

fn wait_and_follow(cpu_affinity: &Weak<CpuAffinity>, placement: Placement) {
    let mut yielding = Yielding::default();
    while let Some(cpu_affinity) = cpu_affinity.upgrade() {
        if let Some(thread) = cpu_affinity.sole_sender() {
            cpu_affinity.follow(thread, &placement, &mut yielding);
        }
        drop(cpu_affinity);
        std::thread::park_timeout(IDLE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn the_only_sender_is_followed_if_it_is_answered_at_once() {
        let cpu_affinity = CpuAffinity::default();
        for _ in 0..STREAK + 2 {
            assert_eq!(cpu_affinity.sole_sender(), None);
            cpu_affinity.count_request(7);
        }
        assert_eq!(cpu_affinity.sole_sender(), Some(7));
        cpu_affinity.waits();
        assert_eq!(cpu_affinity.sole_sender(), None, "it had to wait");
        for round in 0..STREAK * 8 {
            cpu_affinity.count_request(7 + round / 3 % 2);
            assert_eq!(cpu_affinity.sole_sender(), None, "two in turn: each has a processor");
        }
        for _ in 0..STREAK * 2 {
            cpu_affinity.count_request(0);
        }
        assert_eq!(cpu_affinity.sole_sender(), None, "of another process namespace");
    }

    #[test]
    fn it_is_followed_until_others_send_requests() {
        let alone = Seen { requests: 500, others: 10 };
        assert!(alone.is_busy() && !alone.is_mixed());
        assert!(Seen { others: 250, ..alone }.is_mixed(), "two in turn");
        assert!(!Seen { requests: 5, ..alone }.is_busy(), "hardly any");
    }

    #[test]
    fn threads_that_answer_go_where_the_sender_is_and_are_let_go() {
        let cpu_affinity = CpuAffinity::start();
        let before = Placement::of_this_thread();
        assert!(before.has_choice(), "this test needs at least two processors");
        // The test uses a new thread, because a thread can be registered with only one mount.
        let answering = std::thread::spawn(move || {
            let me = gettid().as_raw_nonzero().get() as u32;
            let begun = Instant::now();
            while Placement::of_this_thread().has_choice() {
                assert!(begun.elapsed() < TIMEOUT, "it is not followed");
                cpu_affinity.count_request(me);
                std::thread::sleep(Duration::from_micros(20));
            }
            while Placement::of_this_thread() != before {
                assert!(begun.elapsed() < TIMEOUT, "it is not let go");
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        answering.join().unwrap();
    }

    #[test]
    fn a_thread_that_becomes_known_later_is_pinned_too() {
        let answering = std::thread::spawn(|| {
            let (cpu_affinity, placement, mut at) = (CpuAffinity::default(), Placement::of_this_thread(), None);
            let me = gettid().as_raw_nonzero().get() as u32;
            cpu_affinity.pin_beside(me, false, &placement, &mut at);
            cpu_affinity.count_request(me);
            cpu_affinity.pin_beside(me, false, &placement, &mut at);
            assert!(!Placement::of_this_thread().has_choice());
        });
        answering.join().unwrap();
    }
}
