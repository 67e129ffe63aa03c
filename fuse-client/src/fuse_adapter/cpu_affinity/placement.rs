//! Controls and inspects the CPU affinity and the scheduling policy of threads.

use std::io;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

use crate::fuse_adapter::callers::procfs;

/// The CPUs that threads may run on, and whether the threads may yield (use `SCHED_IDLE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    processors: CpuSet,
    /// Whether threads can switch to `SCHED_IDLE` and back.
    pub(super) can_yield: bool,
}

impl Placement {
    /// Returns the placement of the calling thread.
    pub fn of_this_thread() -> Self {
        // Leaving `SCHED_IDLE` requires CAP_SYS_NICE or a suitable resource limit. The client therefore first uses a
        // temporary thread to test that it can enter and leave that policy.
        let trial = std::thread::Builder::new().spawn(|| {
            is_ordinary()
                && set_policy(None, libc::SCHED_IDLE).and_then(|()| set_policy(None, libc::SCHED_OTHER)).is_ok()
        });
        let can_yield = trial.is_ok_and(|trial| trial.join().unwrap_or(false));
        Self { processors: sched_getaffinity(None).unwrap_or_default(), can_yield }
    }

    /// Returns whether more than one CPU is available.
    pub fn has_choice(&self) -> bool {
        self.processors.count() > 1
    }

    /// Lets a thread run on any of the available CPUs with the normal scheduling policy. None means the calling thread.
    /// A new thread inherits its affinity and its policy, so this method must also be called for every thread that a
    /// pinned thread starts.
    pub fn roam(&self, thread: Option<Pid>) {
        if self.can_yield {
            hint(set_policy(thread, libc::SCHED_OTHER));
        }
        hint(sched_setaffinity(thread, &self.processors).map_err(Into::into));
    }

    /// Pins a thread to one CPU. If `yields` is true, the thread runs only while no other thread needs that CPU.
    pub(super) fn pin(&self, processor: usize, yields: bool, thread: Pid) {
        if !self.processors.is_set(processor) {
            return self.roam(Some(thread));
        }
        let mut only = CpuSet::new();
        only.set(processor);
        hint(sched_setaffinity(Some(thread), &only).map_err(Into::into));
        if self.can_yield {
            hint(set_policy(Some(thread), if yields { libc::SCHED_IDLE } else { libc::SCHED_OTHER }));
        }
    }
}

/// Logs and ignores an error from a scheduling call. The thread may have exited, or its CPUs may have been removed.
/// Requests are still served.
fn hint(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::trace!(%error, "cannot change the scheduling of a thread");
    }
}

fn is_ordinary() -> bool {
    // SAFETY: The call takes and returns only integers. 0 means the calling thread.
    unsafe { libc::sched_getscheduler(0) == libc::SCHED_OTHER }
}

fn set_policy(thread: Option<Pid>, policy: libc::c_int) -> io::Result<()> {
    let thread = thread.map_or(0, |thread| thread.as_raw_nonzero().get());
    let parameter = libc::sched_param { sched_priority: 0 };
    // SAFETY: The call only reads the parameter, and the parameter outlives the call.
    match unsafe { libc::sched_setscheduler(thread, policy, &raw const parameter) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The state of a thread according to /proc.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ThreadState {
    /// The CPU on which the thread runs or last ran.
    pub(super) processor: usize,
    /// The thread is sleeping until an event occurs.
    pub(super) waits: bool,
    /// The thread is running or waiting for a CPU.
    is_runnable: bool,
}

impl ThreadState {
    /// Returns the state of any thread, or None if the thread is not visible.
    pub(super) fn of(thread: u32) -> Option<Self> {
        Self::parse(&procfs::read(thread, "stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        let (state, processor) = (procfs::stat_field(stat, 3)?, procfs::stat_field(stat, 39)?.parse().ok()?);
        Some(Self { processor, waits: matches!(state, "S" | "D"), is_runnable: state == "R" })
    }
}

/// Returns whether a thread is sleeping or is not visible.
pub(in crate::fuse_adapter) fn thread_waits(thread: u32) -> bool {
    ThreadState::of(thread).is_none_or(|state| state.waits)
}

/// A runnable thread, with its scheduler statistics at the time when it was observed.
#[derive(Debug)]
pub(super) struct Stuck {
    thread: Pid,
    ran: Option<String>,
}

impl Stuck {
    /// Observes a thread. Returns None if it is not runnable.
    pub(super) fn observe(thread: Pid) -> Option<Self> {
        let number = thread.as_raw_nonzero().get();
        // The file contains the CPU time, the run-queue time and the number of time slices. None of these values
        // changes while the thread waits for a CPU.
        let ran = procfs::read(number.cast_unsigned(), "schedstat").ok();
        ThreadState::of(number.cast_unsigned())?.is_runnable.then_some(Self { thread, ran })
    }

    /// Returns whether the thread is still runnable and has not run since it was observed.
    pub(super) fn is_still(&self) -> bool {
        Self::observe(self.thread).is_some_and(|now| now.ran == self.ran)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_processor_is_found_behind_any_name() {
        let fields: Vec<String> = (4..=52).map(|field| field.to_string()).collect();
        let stat = format!("17 (a) b (c) R {}", fields.join(" "));
        assert_eq!(ThreadState::parse(&stat), Some(ThreadState { processor: 39, waits: false, is_runnable: true }));
        let sleeps = ThreadState { processor: 39, waits: true, is_runnable: false };
        assert_eq!(ThreadState::parse(&stat.replace('R', "S")), Some(sleeps));
        let ended = ThreadState { waits: false, ..sleeps };
        assert_eq!(ThreadState::parse(&stat.replace('R', "Z")), Some(ended));
        assert_eq!(ThreadState::parse("17 (short) S 1"), None);
        assert!(ThreadState::of(std::process::id()).is_some());
    }

    #[test]
    fn a_thread_that_was_kept_roams_again_and_so_do_those_that_it_started() {
        let all = Placement::of_this_thread();
        let kept = std::thread::spawn(move || {
            let me = rustix::thread::gettid();
            all.pin(ThreadState::of(me.as_raw_nonzero().get().cast_unsigned()).unwrap().processor, true, me);
            let started = std::thread::spawn(move || {
                let inherited = (!is_ordinary(), sched_getaffinity(None).unwrap().count());
                all.roam(None);
                (inherited, is_ordinary(), Placement::of_this_thread())
            });
            let started = started.join().unwrap();
            all.roam(Some(me));
            (started, is_ordinary(), Placement::of_this_thread())
        });
        let ((inherited, is_ordinary, now), was_let_go, let_go) = kept.join().unwrap();
        assert_eq!(inherited, (all.can_yield, 1));
        assert!(is_ordinary && was_let_go);
        assert_eq!((now, let_go), (all, all));
    }
}
