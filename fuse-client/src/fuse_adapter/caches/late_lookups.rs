//! Keeps the response to a LOOKUP from undoing a later invalidation.
//!
//! When the kernel revalidates a cached entry, the requesting thread applies the response without holding any lock. It
//! updates the inode's attributes first, and starts the entry's TTL afterwards. Before that last step, the thread can
//! be preempted. It can also block on a locked page, because new attributes make the kernel drop a file's pages.
//!
//! An invalidation therefore waits until the thread has finished ([`wait_until_applied`]). A page can stay locked for
//! as long as an outage lasts, so an entry gets no TTL while a request for the file's pages is pending ([`PageLocks`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_proto::ids::InodeId;
use rustix::process::{Pid, test_kill_process};

use super::recent_replies::TAKES_EFFECT_WITHIN;
use crate::fuse_adapter::callers::procfs;

/// The number of slots of each table. A collision only causes a needless wait, or a response without a TTL.
const SLOTS: usize = 4096;
/// A thread that has used this much CPU time has finished applying a response, which takes a few microseconds.
const APPLIED_AFTER: Duration = Duration::from_millis(1);
/// The interval between checks of a thread's state.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// The last known step of each thread, beside its ID. Thread IDs do not depend on the mount, so all mounts of a process
/// share the table.
static STEPS: [AtomicU64; SLOTS] = [const { AtomicU64::new(0) }; SLOTS];

/// The last event that the client has seen of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The thread has received the response to a lookup of a regular file, and may block on a page of that file.
    FoundFile = 1,
    /// The thread has received the response to any other lookup.
    FoundOther,
    /// The thread has sent another request, so it has applied all earlier responses.
    Continued,
}

impl Step {
    /// Records this step for a thread.
    pub(crate) fn record(self, thread: u32) {
        STEPS[thread as usize % SLOTS].store(self.encode(thread), Ordering::SeqCst);
    }

    /// Returns the last step of a thread. If its record is lost, returns the step that needs the longest wait.
    fn of(thread: u32) -> Self {
        let record = STEPS[thread as usize % SLOTS].load(Ordering::SeqCst);
        let known = [Self::FoundOther, Self::Continued].into_iter().find(|step| step.encode(thread) == record);
        known.unwrap_or(Self::FoundFile)
    }

    fn encode(self, thread: u32) -> u64 {
        u64::from(thread) << 8 | self as u64
    }
}

/// Records that a thread has sent a request. Requests that the kernel may send in the background are ignored, because
/// they can arrive after the thread's later requests.
pub(crate) fn request_arrived(thread: u32, operation: &str) {
    if !matches!(operation, "read" | "write" | "release" | "releasedir" | "forget") {
        Step::Continued.record(thread);
    }
}

/// Waits until a thread has applied the response to its last lookup, but at most for [`TAKES_EFFECT_WITHIN`].
pub(crate) fn wait_until_applied(thread: u32) {
    let (begun, mut first_cpu_time) = (Instant::now(), None);
    while begun.elapsed() < TAKES_EFFECT_WITHIN {
        let step = Step::of(thread);
        let Some((state, cpu_time)) = (step != Step::Continued).then(|| observe(thread)).flatten() else { return };
        if !may_be_applying(step, state, cpu_time.saturating_sub(*first_cpu_time.get_or_insert(cpu_time))) {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    KernelWait::Lookup.timed_out(None);
}

/// `state` is the letter from proc_pid_stat(5), and `used` is the CPU time since the wait began.
fn may_be_applying(step: Step, state: char, used: Duration) -> bool {
    used < APPLIED_AFTER && (state == 'R' || (state == 'D' && step == Step::FoundFile))
}

/// Returns the state and the CPU time of a thread, or None if it has exited. Without scheduler statistics, the CPU time
/// stays zero.
fn observe(thread: u32) -> Option<(char, Duration)> {
    let cpu_time = cpu_time(thread).unwrap_or_default();
    Some((state_of(thread, procfs::read(thread, "stat").ok())?, cpu_time))
}

fn cpu_time(thread: u32) -> Option<Duration> {
    procfs::read(thread, "schedstat").ok()?.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}

/// A thread that exists but has no readable `stat` file, as under `hidepid`, counts as running.
fn state_of(thread: u32, stat: Option<String>) -> Option<char> {
    let Some(stat) = stat else {
        let thread = Pid::from_raw(thread.try_into().ok()?)?;
        return (test_kill_process(thread) != Err(rustix::io::Errno::SRCH)).then_some('R');
    };
    procfs::stat_field(&stat, 3)?.chars().next()
}

/// Counts the READ and WRITE requests of each file that keep pages locked while they wait for the cluster.
#[derive(Debug)]
pub(crate) struct PageLocks(Arc<[AtomicU32]>);

/// Counts one request until this value is dropped.
#[derive(Debug)]
pub(crate) struct PageLock(Arc<[AtomicU32]>, usize);

impl Default for PageLocks {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl PageLocks {
    /// Counts a request.
    pub(crate) fn begin(&self, inode: InodeId) -> PageLock {
        let slot = inode.0 as usize % SLOTS;
        self.0[slot].fetch_add(1, Ordering::SeqCst);
        PageLock(self.0.clone(), slot)
    }

    /// Returns whether a request may be keeping pages of the file locked.
    pub(crate) fn may_be_held(&self, inode: InodeId) -> bool {
        self.0[inode.0 as usize % SLOTS].load(Ordering::SeqCst) > 0
    }
}

impl Drop for PageLock {
    fn drop(&mut self) {
        self.0[self.1].fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_has_hardly_run_or_waits_for_a_page_is_awaited() {
        let short = APPLIED_AFTER - Duration::from_nanos(1);
        assert!(may_be_applying(Step::FoundOther, 'R', short) && may_be_applying(Step::FoundFile, 'D', short));
        assert!(!may_be_applying(Step::FoundOther, 'R', APPLIED_AFTER));
        assert!(!may_be_applying(Step::FoundOther, 'D', short) && !may_be_applying(Step::FoundFile, 'S', short));
    }

    #[test]
    fn only_the_thread_itself_ends_the_wait_with_a_request() {
        // No real thread has such an ID.
        let (thread, colliding) = (u32::MAX, u32::MAX - SLOTS as u32);
        Step::FoundOther.record(thread);
        request_arrived(thread, "read");
        assert_eq!(Step::of(thread), Step::FoundOther);
        request_arrived(colliding, "getattr");
        assert_eq!(Step::of(thread), Step::FoundFile);
        request_arrived(thread, "getattr");
        assert_eq!(Step::of(thread), Step::Continued);
    }

    #[test]
    fn the_calling_thread_is_seen_to_run() {
        let thread = rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
        assert_eq!(observe(thread).map(|(state, _)| state), Some('R'));
        assert_eq!(observe(u32::MAX), None);
        assert_eq!([thread, i32::MAX.cast_unsigned()].map(|hidden| state_of(hidden, None)), [Some('R'), None]);
    }

    #[test]
    fn pages_count_as_locked_until_the_last_request_has_ended() {
        let (locks, file) = (PageLocks::default(), InodeId(5));
        let (first, second) = (locks.begin(file), locks.begin(InodeId(5 + SLOTS as u64)));
        assert!(!locks.may_be_held(InodeId(6)));
        drop(second);
        assert!(locks.may_be_held(file));
        drop(first);
        assert!(!locks.may_be_held(file));
    }
}
