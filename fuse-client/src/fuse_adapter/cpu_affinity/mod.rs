//! CPU affinity: keeps the threads that answer the kernel on the processor of the program that sends the requests,
//! while one program sends many small ones that are answered from memory. It waits for each answer, so nothing is lost
//! by sharing its processor. An answer from another processor costs two wake-ups across processors, which is more than
//! most answers do. The scheduler prefers an idle processor, and the kernel's FUSE gives it no other hint. So the
//! threads yield to everybody else meanwhile ([`Yielding`]): the scheduler then takes their processor for a free one
//! when they wake the program.
//!
//! A hint only: every request is answered, wherever the threads are.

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
use self::placement::ThreadState;
pub(super) use self::placement::{Stuck, thread_waits};
use self::yielding::Yielding;
use super::caller_task::sees_callers;

/// How often it is looked whether the thread that is followed still sends requests, and where it runs.
const INTERVAL: Duration = Duration::from_millis(4);
/// With nobody followed, how often it is looked whether the mount is still there.
const IDLE: Duration = Duration::from_secs(1);
/// A thread that yields, has work and is not let run for so long starves.
const STARVED: Duration = Duration::from_millis(1);
/// For so long nobody is followed after others have sent requests, too.
const REST: Duration = Duration::from_millis(32);
/// After more requests than this in a row, behind the first, a thread is followed.
const STREAK: u32 = 4;
/// With fewer requests in an interval it is not followed any more.
const FEW: u32 = 8;
/// So many requests in an interval are not answered by threads that starve.
const MANY: u32 = 32;
/// One request in so many may be somebody else's, or have to wait, ...
const OTHERS: u32 = 8;
/// ... and so many more: one program ends, the next begins and needs what the first did not.
const OTHERS_AT_FIRST: u32 = 2;

/// Requests as they come, and the threads that answer them.
#[derive(Debug, Default)]
pub(super) struct CpuAffinity {
    /// The thread that sent the last request, 0 if it cannot be seen.
    last: AtomicU32,
    /// How many requests in a row were its.
    streak: AtomicU32,
    /// Requests since it was looked.
    requests: AtomicU32,
    /// How many of them came from another thread than the one before, or had to wait.
    others: AtomicU32,
    /// Waits until somebody is to be followed.
    follower: OnceLock<Thread>,
    answering: Mutex<Vec<Pid>>,
}

/// Who has sent requests in an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    requests: u32,
    others: u32,
}

impl Seen {
    fn is_busy(&self) -> bool {
        self.requests >= FEW
    }

    /// Whether several threads send requests, or much has to wait.
    fn is_mixed(&self) -> bool {
        self.others > OTHERS_AT_FIRST + self.requests / OTHERS
    }
}

thread_local! {
    /// Whether this thread is among those that answer.
    static KNOWN: Cell<bool> = const { Cell::new(false) };
}

impl CpuAffinity {
    /// Begins to follow. It ends when the last reference is gone.
    pub(super) fn start() -> Arc<Self> {
        let cpu_affinity = Arc::new(Self::default());
        let placement = Placement::of_this_thread();
        if placement.has_choice() && sees_callers() {
            let weak = Arc::downgrade(&cpu_affinity);
            let spawned = std::thread::Builder::new()
                .name("cpu-affinity".to_owned())
                .spawn(move || wait_and_follow(&weak, placement));
            match spawned {
                // Nobody else sets it.
                Ok(thread) => drop(cpu_affinity.follower.set(thread.thread().clone())),
                Err(error) => tracing::warn!(%error, "no thread: small requests are answered as the scheduler has it"),
            }
        }
        cpu_affinity
    }

    /// Counts a small request of a thread. To be called by the thread that answers it.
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

    /// A request is large, or is not answered from memory at once: other threads have work, too, and a processor
    /// of their own is better.
    pub(super) fn waits(&self) {
        self.streak.store(0, Ordering::Relaxed);
        self.others.fetch_add(1, Ordering::Relaxed);
    }

    /// The thread whose requests were the only ones for a while.
    fn sole_sender(&self) -> Option<u32> {
        let (last, streak) = (self.last.load(Ordering::Relaxed), self.streak.load(Ordering::Relaxed));
        (last != 0 && streak > STREAK).then_some(last)
    }

    fn take(&self) -> Seen {
        Seen { requests: self.requests.swap(0, Ordering::Relaxed), others: self.others.swap(0, Ordering::Relaxed) }
    }

    /// Follows a thread for as long as it is the only sender, and the next that is so after it.
    fn follow(&self, mut thread: u32, placement: &Placement, yielding: &mut Yielding) {
        let mut at = None;
        self.take();
        loop {
            let (begun, yields) = (Instant::now(), placement.can_yield() && yielding.is_due(Instant::now()));
            self.go_to(thread, yields, placement, &mut at);
            if let Some(next) = self.wait_beside(thread, begun + INTERVAL) {
                thread = next;
                self.go_to(thread, yields, placement, &mut at);
                // To the end of the interval, whoever sends requests.
                std::thread::sleep(INTERVAL.saturating_sub(begun.elapsed()));
            }
            let seen = self.take();
            if yields {
                if seen.requests >= MANY {
                    yielding.went_well();
                } else if !seen.is_busy() {
                    self.look_for_starved(thread, yielding);
                }
            }
            if seen.is_mixed() {
                self.let_go(placement);
                std::thread::sleep(REST);
                break;
            }
            if !seen.is_busy() {
                break;
            }
        }
        self.let_go(placement);
        self.streak.store(0, Ordering::Relaxed);
    }

    /// Brings the threads that answer to where a thread runs; if that has ended, they stay where they are.
    fn go_to(&self, thread: u32, yields: bool, placement: &Placement, at: &mut Option<(usize, bool)>) {
        let Some(processor) = ThreadState::of(thread).map(|state| state.processor) else { return };
        if at.replace((processor, yields)) != Some((processor, yields)) {
            for answering in self.answering.lock().iter() {
                placement.keep_on(processor, yields, *answering);
            }
        }
    }

    /// Waits until then, or until another thread is the only sender, which is given back.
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

    fn let_go(&self, placement: &Placement) {
        for answering in self.answering.lock().iter() {
            placement.roam(Some(*answering));
        }
    }

    /// Looks whether a thread waits that could be answered if somebody else let the threads that answer run. If so,
    /// those do not yield for a while.
    fn look_for_starved(&self, thread: u32, yielding: &mut Yielding) {
        let waits = || ThreadState::of(thread).is_some_and(|state| state.waits);
        let answering = self.answering.lock().clone();
        let stuck = answering.into_iter().filter_map(Stuck::look).collect::<Vec<_>>();
        if stuck.is_empty() || !waits() {
            return;
        }
        std::thread::sleep(STARVED);
        if waits() && stuck.iter().any(Stuck::is_still) {
            tracing::debug!("threads that yield are not let run: they do not yield for a while");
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

    const PATIENCE: Duration = Duration::from_secs(60);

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
        // A thread is known to one mount only.
        let answering = std::thread::spawn(move || {
            let me = gettid().as_raw_nonzero().get() as u32;
            let begun = Instant::now();
            while Placement::of_this_thread().has_choice() {
                assert!(begun.elapsed() < PATIENCE, "it is not followed");
                cpu_affinity.count_request(me);
                std::thread::sleep(Duration::from_micros(20));
            }
            while Placement::of_this_thread() != before {
                assert!(begun.elapsed() < PATIENCE, "it is not let go");
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        answering.join().unwrap();
    }
}
