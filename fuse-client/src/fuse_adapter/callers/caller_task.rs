//! Uses /proc to inspect the task (thread) that is waiting for the response to a request. The client determines which
//! system call the task is in, and whether the task has a pending signal. This is possible because the task sleeps
//! until the response arrives.
//!
//! No lock depends on this inspection. The client cannot inspect a caller in an unrelated PID namespace, and sees the
//! system call only if it may trace the caller.

use std::time::Duration;

use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_runtime::backoff::Backoff;
use cairn_runtime::blocking;
use serde::{Deserialize, Serialize};

use super::procfs;
use super::task_status::TaskStatus;

/// The pauses between checks of a task that is still running on a CPU.
const POLL_INTERVALS: Backoff = Backoff::new(Duration::from_micros(100), Duration::from_millis(5));
/// If the client does not see a task sleeping within this time, it assumes that the task is not waiting for a response.
const SLEEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The intervals between checks for signals. `SIGNAL_INTERVAL` applies to the first `FIRST_CHECKS` checks, and
/// `LATER_SIGNAL_INTERVAL` applies afterwards. The second interval is longer because many callers may wait for a long
/// time.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);
const LATER_SIGNAL_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_CHECKS: u32 = 100;
/// The system call numbers of fcntl and fcntl64 for 32-bit applications on x86 and ARM. Native system calls with
/// the same numbers do not acquire locks, so a lock request cannot be attributed to the wrong call.
const FCNTL_32: [i64; 2] = [55, 221];
/// The numbers of rename, renameat and renameat2 on x86-64, ARM64, x86 and ARM. A wrong match costs only a repeated call.
const RENAMES: [i64; 9] = [82, 264, 316, 38, 276, 302, 353, 329, 382];
/// Limits the wait for the system call of a thread that keeps running, or whose file in /proc blocks.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// F_OFD_GETLK, F_OFD_SETLK and F_OFD_SETLKW, from <linux/fcntl.h>.
const OFD_COMMANDS: std::ops::RangeInclusive<u64> = 36..=38;

/// A thread, identified by its ID in the client's PID namespace. 0 means that the thread is not visible.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CallerTask(u32);

impl CallerTask {
    /// Returns the thread that sent a request.
    pub(crate) fn of(number: u32) -> Self {
        Self(number)
    }

    /// Returns whether the thread is known to request an open file description lock.
    pub(crate) async fn requests_ofd_lock(self) -> bool {
        self.system_call().await.is_some_and(|line| is_ofd_lock(&line))
    }

    /// Returns whether the thread may be renaming, if the client can see its system call.
    pub(crate) async fn renames(self) -> Option<bool> {
        is_rename(&self.prompt_system_call().await?)
    }

    /// Works like [`Self::system_call`], but takes at most [`READ_TIMEOUT`], even if the read of /proc blocks.
    async fn prompt_system_call(self) -> Option<String> {
        let reading = async {
            loop {
                match blocking::run(move || self.read("syscall")).await.ok()?? {
                    line if line.starts_with("running") => tokio::time::sleep(Duration::from_millis(1)).await,
                    line => return Some(line),
                }
            }
        };
        tokio::time::timeout(READ_TIMEOUT, reading).await.ok()?
    }

    /// Returns the line of /proc/TID/syscall as soon as the thread sleeps, or `None` if the thread is not visible.
    pub(crate) async fn system_call(self) -> Option<String> {
        let (mut pauses, mut waited) = (POLL_INTERVALS, Duration::ZERO);
        while waited < SLEEP_TIMEOUT {
            match self.read("syscall")? {
                line if line.starts_with("running") => {}
                line => return Some(line),
            }
            let pause = pauses.next_delay();
            tokio::time::sleep(pause).await;
            waited += pause;
        }
        KernelWait::Caller.timed_out(None);
        None
    }

    /// Completes when the task has a pending signal that interrupts its call. Never completes if the task is not
    /// visible.
    pub(crate) async fn interrupted(self) {
        let mut looks = 0_u32;
        loop {
            let pause = if looks < FIRST_CHECKS { SIGNAL_INTERVAL } else { LATER_SIGNAL_INTERVAL };
            tokio::time::sleep(pause).await;
            looks = looks.saturating_add(1);
            if blocking::run(move || self.has_signal()).await.unwrap_or(false) {
                return;
            }
        }
    }

    /// Returns whether a signal is certain to end the task, or has made it exit. A signal that dumps core is no longer
    /// pending then. The read of `stat` could wait for a task in `execve`, but that one has an address space.
    pub(crate) fn is_killed(self) -> bool {
        let has_died = || self.read("stat").is_some_and(|line| has_died_of_signal(&line));
        self.status().is_some_and(|status| status.is_killed() || (!status.has_memory() && has_died()))
    }

    /// Returns whether the client can inspect the task.
    pub(crate) fn is_visible(self) -> bool {
        self.0 != 0 && self.signals().is_some()
    }

    /// Returns whether the task is in the client's user namespace, in which case the task's capabilities apply. Returns
    /// false if the task is not visible.
    pub(crate) async fn shares_user_namespace(self) -> bool {
        let namespace = |thread| std::fs::read_link(procfs::path(thread, "ns/user").ok()?).ok();
        let looking = blocking::run(move || Some(namespace(self.0)? == namespace(std::process::id())?));
        looking.await.ok().flatten().unwrap_or(false)
    }

    /// Returns the identity of the task, if it is visible. Linux produces this file without waiting for the task.
    pub(crate) fn status(self) -> Option<TaskStatus> {
        self.read("status").map(TaskStatus)
    }

    /// Reads one of the task's files in /proc. Returns None if the task is not visible.
    pub(crate) fn read(self, name: &str) -> Option<String> {
        procfs::read(self.0, name).ok()
    }

    /// Returns whether a pending signal interrupts the thread's call. A signal that is directed at the thread
    /// interrupts the call, and fatal signals are directed at every thread. A signal for the whole process goes to the
    /// main thread unless the main thread blocks that signal. A thread other than the main thread counts as interrupted
    /// by that signal only if it is the sole thread that does not block the signal. The kernel delivers the signal to
    /// only one thread, and the calls of the other threads must keep waiting.
    fn has_signal(self) -> bool {
        let Some(signals) = self.signals() else { return false };
        let taken = !signals.blocked;
        if signals.own & taken != 0 {
            return true;
        }
        let shared = signals.shared & taken & !signals.ignored;
        if shared == 0 || signals.process == self.0 {
            return shared != 0;
        }
        let Ok(threads) = procfs::path(self.0, "task").and_then(std::fs::read_dir) else { return false };
        let others = threads.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let left = others
            .filter(|thread| *thread != self.0)
            .filter_map(|thread| Self(thread).signals())
            .fold(shared, |left, other| left & other.blocked);
        left != 0
    }

    fn signals(self) -> Option<Signals> {
        Signals::of(&self.status()?)
    }
}

/// Parses /proc/TID/stat. The low bits of its exit code are the signal, as in a status of waitpid(2).
fn has_died_of_signal(stat: &str) -> bool {
    let code = procfs::stat_field(stat, 52).and_then(|code| code.trim().parse::<i32>().ok());
    code.is_some_and(|code| code & 0x7f != 0)
}

/// Parses a line of /proc/TID/syscall. A worker of io_uring has no program counter, and its number means nothing.
fn is_rename(line: &str) -> Option<bool> {
    let mut words = line.split_ascii_whitespace();
    let number = words.next()?.parse::<i64>().ok()?;
    (number >= 0 && words.next_back()? != "0x0").then(|| RENAMES.contains(&number))
}

/// Parses a line of /proc/TID/syscall, which contains the system call number followed by the arguments.
fn is_ofd_lock(line: &str) -> bool {
    let mut words = line.split_ascii_whitespace();
    let number = words.next().and_then(|word| word.parse::<i64>().ok());
    let command = words.nth(1).and_then(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok());
    // Only the lower 32 bits of the command are significant.
    number.is_some_and(|number| number == libc::SYS_fcntl || FCNTL_32.contains(&number))
        && command.is_some_and(|command| OFD_COMMANDS.contains(&(command & u64::from(u32::MAX))))
}

/// The signal masks of a thread, with one bit per signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Signals {
    process: u32,
    /// The signals that are pending for this thread.
    own: u64,
    /// The signals that are pending for the whole process.
    shared: u64,
    blocked: u64,
    ignored: u64,
}

impl Signals {
    fn of(status: &TaskStatus) -> Option<Self> {
        Some(Self {
            process: status.process()?,
            own: status.mask("SigPnd:")?,
            shared: status.mask("ShdPnd:")?,
            blocked: status.mask("SigBlk:")?,
            ignored: status.mask("SigIgn:")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_told_apart() {
        let (flock, fcntl) = (libc::SYS_flock, libc::SYS_fcntl);
        let call =
            |(number, command)| is_ofd_lock(&format!("{number} 0x3 {command:#x} 0x7ffd 0x0 0x0 0x0 0x7ffd 0x7f0e\n"));
        assert_eq!([(fcntl, 0x26), (221, 0x25)].map(call), [true; 2]);
        assert_eq!([(fcntl, 0x6), (fcntl, 0x7), (flock, 0x2), (flock, 0x26), (143, 0x2)].map(call), [false; 5]);
        assert_eq!(["running\n", "-1 0x7ffd 0x7f0e\n", ""].map(is_ofd_lock), [false; 3]);
    }

    #[test]
    fn only_a_real_system_call_rules_a_rename_out() {
        let line = |number: i64, counter| is_rename(&format!("{number} 0x3 0x2 0x0 0x0 0x0 0x0 0x7ffd {counter}\n"));
        assert_eq!([line(libc::SYS_renameat2, "0x7f0e"), line(libc::SYS_openat, "0x7f0e")], [Some(true), Some(false)]);
        assert_eq!([line(libc::SYS_io_uring_enter, "0x0"), line(-1, "0x7f0e")], [None; 2]);
    }

    #[test]
    fn a_process_that_aborts_is_killed_and_one_that_fails_is_not() {
        let has_died = |code: i32| has_died_of_signal(&format!("7 (a) b) R{} {code}\n", " 0".repeat(48)));
        assert_eq!([libc::SIGABRT, libc::SIGABRT | 0x80, 0, 3 << 8].map(has_died), [true, true, false, false]);
        let own = CallerTask(std::process::id());
        assert!(own.status().is_some_and(|status| status.has_memory()) && !own.is_killed());
    }

    #[test]
    fn signals_are_read_from_the_status_of_a_thread() {
        let status = "Name:\tx\nTgid:\t70\nPid:\t71\nSigQ:\t1/2\nSigPnd:\t0000000000000100\n\
            ShdPnd:\t0000000000000002\nSigBlk:\t0000000000000004\nSigIgn:\t0000000000001000\nSigCgt:\t0\n";
        let expected = Signals { process: 70, own: 0x100, shared: 2, blocked: 4, ignored: 0x1000 };
        assert_eq!(Signals::of(&TaskStatus(status.to_owned())), Some(expected));
        assert_eq!(Signals::of(&TaskStatus("Name:\tx\n".to_owned())), None);
        let own = CallerTask(std::process::id()).signals().expect("this process can be seen");
        assert_eq!(own.process, std::process::id());
        assert!(!CallerTask(0).is_visible());
    }
}
