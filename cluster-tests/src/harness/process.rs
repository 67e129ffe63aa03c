//! Processes of a cluster, by number: whether they live, and their end.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::wait::wait_for;

/// Longest time that a killed process takes to go.
const DEATH: Duration = Duration::from_secs(60);
/// How long to wait for the other threads of a client after its first thread has ended.
const LAST_THREAD: Duration = Duration::from_secs(2);

/// Whether a process runs; a zombie does not.
pub fn is_alive(pid: i32) -> bool {
    let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    // The state follows the command's name, which is in parentheses and may hold any character.
    !stat.rsplit_once(')').is_some_and(|(_, rest)| matches!(rest.trim_start().as_bytes().first(), Some(b'Z' | b'X')))
}

/// Returns whether a process has ended, or has a stopped thread and no running thread.
fn has_stopped(pid: i32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    let states: Vec<char> = stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next()).collect();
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

/// Sends SIGKILL; a process that is gone already is fine.
pub(super) fn kill(pid: i32) {
    signal(pid, Signal::KILL);
}

/// A process that is stopped (SIGSTOP), until this is dropped.
#[derive(Debug)]
pub struct Stopped(i32);

impl Stopped {
    /// Stops a process, and waits until none of its threads is running. Until one thread has handled the signal, the
    /// other threads can still serve requests.
    pub fn new(pid: i32) -> Self {
        signal(pid, Signal::STOP);
        wait_for("the process to stop", DEATH, || has_stopped(pid).then_some(()));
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

pub(super) fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        let _ = kill_process(pid, signal);
    }
}

/// Waits until a process is gone.
pub(super) fn wait_dead(pid: i32) {
    wait_for(&format!("the end of process {pid}"), DEATH, || (!is_alive(pid)).then_some(()));
    // Ports and file locks are held until the last thread has ended, so the restart of a server depends on that. A
    // client's thread can stay blocked in the kernel for long.
    let is_client = fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "cairn-mount");
    let bound = if is_client { LAST_THREAD } else { DEATH };
    let begun = Instant::now();
    while fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|all| all.count() > 1) && begun.elapsed() < bound {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Mount points under a folder, innermost first.
pub(super) fn mounts_under(folder: &Path) -> Vec<String> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let prefix = format!("{}/", folder.display());
    let mut points: Vec<String> = table
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .filter(|point| point.starts_with(&prefix))
        .map(str::to_owned)
        .collect();
    points.sort_by_key(|point| std::cmp::Reverse(point.len()));
    points
}
