//! Processes of a cluster, by number: whether they live, and their end.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_runtime::mount_table;
use rustix::process::{Pid, Signal, kill_process};

use super::wait::{wait_for, wait_until};

/// Longest time that a killed process takes to go.
const DEATH: Duration = Duration::from_secs(60);
/// How long to wait for the other threads of a client after its first thread has ended.
const LAST_THREAD: Duration = Duration::from_secs(2);

/// Returns whether a process is still running. The main thread of a killed process can exit before the other threads,
/// which may take one more request until they exit too. Threads that are blocked in the kernel take none.
pub fn is_alive(pid: i32) -> bool {
    let Some(state) = state(Path::new(&format!("/proc/{pid}"))) else { return false };
    !matches!(state, 'Z' | 'X') || thread_states(pid).contains(&'R')
}

/// Returns the state of the process or thread that has this directory in /proc.
fn state(directory: &Path) -> Option<char> {
    // The state follows the command's name, which is in parentheses and may hold any character.
    fs::read_to_string(directory.join("stat")).ok()?.rsplit_once(") ")?.1.chars().next()
}

fn thread_states(pid: i32) -> Vec<char> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| state(&thread.path())).collect()
}

/// Returns whether a process has ended, or has a stopped thread and no running thread.
fn has_stopped(pid: i32) -> bool {
    let states = thread_states(pid);
    !is_alive(pid) || (states.contains(&'T') && !states.contains(&'R'))
}

/// The number in a pid file, if that process lives and has `folder` on its command line: numbers
/// are reused.
pub(super) fn read_pid(file: &Path, folder: &Path) -> Option<i32> {
    let pid = fs::read_to_string(file).ok()?.trim().parse().ok()?;
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let ours = String::from_utf8_lossy(&command).contains(&*folder.to_string_lossy());
    (ours && is_alive(pid)).then_some(pid)
}

/// Returns whether a process has inherited the name of another test from nextest.
pub(super) fn belongs_to_another_test(pid: i32) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let name = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(b"NEXTEST_TEST_NAME="));
    name.is_some_and(|name| name != std::env::var("NEXTEST_TEST_NAME").unwrap_or_default().as_bytes())
}

/// Sends SIGKILL; a process that is gone already is fine.
pub(super) fn kill(pid: i32) {
    signal(pid, Signal::KILL);
}

/// A child process that is killed when this value is dropped.
#[derive(Debug)]
pub struct Running(pub Child);

impl Running {
    /// Starts a command.
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }

    /// Returns the process ID.
    pub fn pid(&self) -> i32 {
        self.id() as i32
    }

    /// Waits until the process has exited.
    pub fn exit(&mut self, bound: Duration) -> ExitStatus {
        wait_for(&format!("the exit of process {}", self.id()), bound, || self.try_wait().expect("a child process"))
    }
}

impl Deref for Running {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Running {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.kill().and_then(|()| self.wait());
    }
}

/// A process that is stopped (SIGSTOP), until this is dropped.
#[derive(Debug)]
pub struct Stopped(i32);

impl Stopped {
    /// Stops a process, and waits until none of its threads is running. Until one thread has handled the signal, the
    /// other threads can still serve requests.
    pub fn new(pid: i32) -> Self {
        signal(pid, Signal::STOP);
        wait_until("the process to stop", DEATH, || has_stopped(pid));
        Self(pid)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        signal(self.0, Signal::CONT);
    }
}

/// A process at a tenth of its speed, until this is dropped: it is stopped and continued in turn.
#[derive(Debug)]
pub struct Slowed {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Slowed {
    /// Slows a process down.
    pub fn new(pid: i32) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let turns = move || {
            while !stopped.load(Ordering::Relaxed) {
                let stopped = Stopped::new(pid);
                std::thread::sleep(Duration::from_millis(90));
                drop(stopped);
                std::thread::sleep(Duration::from_millis(10));
            }
        };
        Self { stop, thread: Some(std::thread::spawn(turns)) }
    }
}

impl Drop for Slowed {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Sends a signal, and returns whether the process exists.
pub fn signal(pid: i32, signal: Signal) -> bool {
    Pid::from_raw(pid).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

/// Waits until a process is gone.
pub(super) fn wait_dead(pid: i32) {
    wait_until(&format!("the end of process {pid}"), DEATH, || !is_alive(pid));
    // Ports and file locks are held until the last thread has ended, so the restart of a server depends on that. A
    // client's thread can stay blocked in the kernel for long.
    let is_client = fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "cairn-mount");
    let bound = if is_client { LAST_THREAD } else { DEATH };
    let begun = Instant::now();
    while fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|all| all.count() > 1) && begun.elapsed() < bound {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns the calling thread's mount points at and below a directory, oldest first.
pub fn mounts_under(directory: &Path) -> Vec<PathBuf> {
    let points = mount_table::all().expect("the mount table").into_iter().map(|mount| mount.path);
    points.filter(|point| point.starts_with(directory)).collect()
}
