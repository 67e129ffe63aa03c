//! Uses /proc to inspect the task (thread) that is waiting for the response to a request. The client determines which
//! system call the task is in, and whether the task has a pending signal. This is possible because the task sleeps
//! until the response arrives.
//!
//! The inspection takes the place of two parts of the protocol that the adapter does not use: the flag that marks a
//! request from `flock`, and the INTERRUPT request that the kernel can send when a caller receives a signal.
//!
//! The client cannot inspect a caller in an unrelated PID namespace. It also needs permission to read the caller's
//! /proc files.

use std::sync::LazyLock;
use std::time::Duration;

use cairn_runtime::backoff::Backoff;
use cairn_runtime::blocking;
use serde::{Deserialize, Serialize};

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
/// The system call numbers of flock, fcntl and fcntl64 for 32-bit applications on x86 and ARM. Native system calls with
/// the same numbers do not acquire locks, so a lock request cannot be attributed to the wrong call.
const FLOCK_32: i64 = 143;
const FCNTL_32: [i64; 2] = [55, 221];
/// F_OFD_GETLK, F_OFD_SETLK and F_OFD_SETLKW, from <linux/fcntl.h>.
const OFD_COMMANDS: std::ops::RangeInclusive<u64> = 36..=38;

/// The kind of system call with which a caller requested a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockCall {
    Flock,
    Posix,
    Ofd,
    /// The client cannot determine which system call requested the lock.
    Unseen,
}

/// Whether /proc belongs to the client's own PID namespace. The thread IDs in the kernel's requests refer to that
/// namespace. If /proc belongs to another namespace, it shows different threads under the same IDs.
static PROC_IS_OURS: LazyLock<bool> = LazyLock::new(|| {
    let own = std::fs::read_link("/proc/self");
    let is_ours = own.is_ok_and(|own| own.as_os_str() == std::process::id().to_string().as_str());
    if !is_ours {
        tracing::warn!(
            "/proc belongs to another PID namespace, so the client cannot identify the processes that request locks"
        );
    }
    is_ours
});

/// Returns whether the client can inspect callers.
pub(super) fn sees_callers() -> bool {
    *PROC_IS_OURS
}

/// A thread, identified by its ID in the client's PID namespace. 0 means that the thread is not visible.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct CallerTask(u32);

impl CallerTask {
    /// Returns the thread that sent a request.
    pub(super) fn of(number: u32) -> Self {
        Self(if sees_callers() { number } else { 0 })
    }

    /// Returns the kind of call with which the thread is requesting a lock.
    pub(super) async fn lock_call(self) -> LockCall {
        self.system_call().await.as_deref().and_then(lock_call_of).unwrap_or(LockCall::Unseen)
    }

    /// Returns the line of /proc/TID/syscall as soon as the thread sleeps, or `None` if the thread is not visible.
    pub(super) async fn system_call(self) -> Option<String> {
        // The thread is usually asleep already, so the client first reads the thread's `syscall` file in /proc once
        // without waiting. This fast path matters because a database makes six lock calls per transaction.
        let mut line = std::fs::read_to_string(format!("/proc/{}/syscall", self.0)).ok()?;
        let (mut pauses, mut pause, mut waited) = (POLL_INTERVALS, Duration::ZERO, Duration::ZERO);
        while line.starts_with("running") {
            if waited >= SLEEP_TIMEOUT {
                return None;
            }
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            line = self.read("syscall").await?;
            (waited, pause) = (waited + pause, pauses.next_delay());
        }
        Some(line)
    }

    /// Completes when the task has a pending signal that interrupts its call. Never completes if the task is not
    /// visible.
    pub(super) async fn interrupted(self) {
        let mut looks = 0_u32;
        loop {
            let pause = if looks < FIRST_CHECKS { SIGNAL_INTERVAL } else { LATER_SIGNAL_INTERVAL };
            tokio::time::sleep(pause).await;
            looks = looks.saturating_add(1);
            let task = self;
            let looking = blocking::run(move || task.has_signal());
            if looking.await.unwrap_or(false) {
                return;
            }
        }
    }

    /// Returns whether the client can inspect the task.
    pub(super) fn is_visible(self) -> bool {
        self.0 != 0 && self.signals().is_some()
    }

    /// Returns whether the task is in the client's user namespace, in which case the task's capabilities apply. Returns
    /// false if the task is not visible.
    pub(super) async fn shares_user_namespace(self) -> bool {
        let path = format!("/proc/{}/ns/user", self.0);
        let looking = blocking::run(move || {
            Some(std::fs::read_link(path).ok()? == std::fs::read_link("/proc/self/ns/user").ok()?)
        });
        looking.await.ok().flatten().unwrap_or(false)
    }

    /// Returns the identity of the task, if it is visible. Linux produces this file without waiting for the task.
    pub(super) fn status(self) -> Option<TaskStatus> {
        // The file contains the name of the thread, which need not be UTF-8.
        let bytes = std::fs::read(format!("/proc/{}/status", self.0)).ok()?;
        Some(TaskStatus(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Reads one of the task's files in /proc. Returns None if the task is not visible.
    async fn read(self, what: &'static str) -> Option<String> {
        let path = format!("/proc/{}/{what}", self.0);
        blocking::run(move || std::fs::read_to_string(path).ok()).await.ok().flatten()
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
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.0)) else { return false };
        let others = threads.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let left = others
            .filter(|thread| *thread != self.0)
            .filter_map(|thread| Self(thread).signals())
            .fold(shared, |left, other| left & other.blocked);
        left != 0
    }

    fn signals(self) -> Option<Signals> {
        Signals::of(&self.status()?.0)
    }
}

/// Parses a line of /proc/TID/syscall, which contains the system call number followed by the arguments.
fn lock_call_of(line: &str) -> Option<LockCall> {
    let mut words = line.split_ascii_whitespace();
    let number = words.next()?.parse::<i64>().ok()?;
    let command = words.nth(1).and_then(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok());
    if number == libc::SYS_flock || number == FLOCK_32 {
        return Some(LockCall::Flock);
    }
    match command {
        Some(command) if number == libc::SYS_fcntl || FCNTL_32.contains(&number) => {
            // Only the lower 32 bits of the command are significant.
            let is_ofd = OFD_COMMANDS.contains(&(command & u64::from(u32::MAX)));
            Some(if is_ofd { LockCall::Ofd } else { LockCall::Posix })
        }
        _ => None,
    }
}

/// The signal masks of a thread, with one bit per signal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
    fn of(status: &str) -> Option<Self> {
        let mut signals = Self::default();
        let mut found = 0;
        for line in status.lines() {
            let Some((name, value)) = line.split_once(':') else { continue };
            let value = value.trim();
            let field = match name {
                "Tgid" => {
                    signals.process = value.parse().ok()?;
                    found += 1;
                    continue;
                }
                "SigPnd" => &mut signals.own,
                "ShdPnd" => &mut signals.shared,
                "SigBlk" => &mut signals.blocked,
                "SigIgn" => &mut signals.ignored,
                _ => continue,
            };
            *field = u64::from_str_radix(value, 16).ok()?;
            found += 1;
        }
        (found == 5).then_some(signals)
    }
}

#[cfg(test)]
mod tests {
    use super::{lock_call_of as call, *};

    #[test]
    fn calls_are_told_apart() {
        let (flock, fcntl) = (libc::SYS_flock, libc::SYS_fcntl);
        assert_eq!(call(&format!("{flock} 0x3 0x2 0x0 0x0 0x0 0x0 0x7ffd 0x7f0e\n")), Some(LockCall::Flock));
        assert_eq!(call(&format!("{fcntl} 0x3 0x6 0x7ffd 0x0 0x0 0x0 0x7ffd 0x7f0e\n")), Some(LockCall::Posix));
        assert_eq!(call(&format!("{fcntl} 0x3 0x7 0x7ffd 0x0 0x0 0x0 0x7ffd 0x7f0e\n")), Some(LockCall::Posix));
        assert_eq!(call(&format!("{fcntl} 0x3 0x26 0x7ffd 0x0 0x0 0x0 0x7ffd 0x7f0e\n")), Some(LockCall::Ofd));
        assert_eq!(call("143 0x3 0x2 0x0 0x0 0x0 0x0 0xffd 0xf7\n"), Some(LockCall::Flock));
        assert_eq!(call("221 0x3 0x25 0x0 0x0 0x0 0x0 0xffd 0xf7\n"), Some(LockCall::Ofd));
        assert_eq!(["running\n", "-1 0x7ffd 0x7f0e\n", ""].map(call), [None; 3]);
    }

    #[test]
    fn signals_are_read_from_the_status_of_a_thread() {
        let status = "Name:\tx\nTgid:\t70\nPid:\t71\nSigQ:\t1/2\nSigPnd:\t0000000000000100\n\
            ShdPnd:\t0000000000000002\nSigBlk:\t0000000000000004\nSigIgn:\t0000000000001000\nSigCgt:\t0\n";
        let expected = Signals { process: 70, own: 0x100, shared: 2, blocked: 4, ignored: 0x1000 };
        assert_eq!(Signals::of(status), Some(expected));
        assert_eq!(Signals::of("Name:\tx\n"), None);
        let own = CallerTask(std::process::id()).signals().expect("this process can be seen");
        assert_eq!(own.process, std::process::id());
        assert!(!CallerTask(0).is_visible());
    }
}
