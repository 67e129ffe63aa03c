//! Starts and stops the processes of a local cluster. Each process runs detached in its own session and is tracked by a
//! PID file.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_runtime::config::RECOVERY_DIR_VARIABLE;
use cairn_runtime::durable_file;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit, setsid};

use super::layout::Layout;
use super::own_process::{running, started_in};
use crate::error::{ControlError, Failure, FileContext};

/// How long a process may take to exit after SIGTERM before it is killed.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a process may take to exit after SIGKILL before it is considered stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a program to be loaded, which can be slow on a busy machine.
const EXEC_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a killed server to release its address.
const PORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of log lines that an error message shows.
const LAST_LINES: usize = 12;
/// The number of bytes that are read from the end of a log file to find its last lines.
const LAST_BYTES: u64 = 16 << 10;

/// Raises the soft limit on open files to the hard limit. Child processes inherit the raised limit.
pub(crate) fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // The cluster can still start with a lower limit, so a failure is ignored.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Starts a process that outlives `cairnctl`, and redirects its output to its log file. Returns the PID.
pub(crate) fn start(layout: &Layout, name: &str, program: &Path, arguments: &[&Path]) -> Result<u32, ControlError> {
    let log_path = layout.log(name);
    let open = || File::options().create(true).read(true).append(true).open(&log_path).doing("open", &log_path);
    let (log, second) = (open()?, open()?);
    // The process inherits this lock, which shows that it runs even where /proc does not.
    flock(&log, FlockOperation::LockShared).map_err(io::Error::from).doing("lock", &log_path)?;
    let mut command = Command::new(program);
    command.arg("--config").arg(layout.config(name)).args(arguments);
    // Disable backtraces for errors. The user sees only the last lines of the log, and a backtrace would push the error
    // message out of those lines. Backtraces for panics are not affected.
    command.env("RUST_LIB_BACKTRACE", "0");
    command.env(RECOVERY_DIR_VARIABLE, Layout::recovery_in(layout.dir()));
    command.current_dir("/").stdin(Stdio::null()).stdout(log).stderr(second);
    // SAFETY: setsid is async-signal-safe and touches no memory of this process.
    unsafe {
        command.pre_exec(|| setsid().map(|_| ()).map_err(io::Error::from));
    }
    let mut child = command.spawn().map_err(|source| ControlError::Spawn {
        name: name.to_owned(),
        program: program.to_owned(),
        source,
    })?;
    let pid_file = layout.pid_file(name);
    durable_file::write(&pid_file, format!("{}\n", child.id()).as_bytes())?;
    // `spawn` returns before exec(2) has finished. During exec(2), the process has no command line and would appear to
    // have exited.
    let started = Instant::now();
    while started_in(name, child.id())?.is_none()
        && matches!(child.try_wait(), Ok(None))
        && started.elapsed() < EXEC_TIMEOUT
    {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(child.id())
}

/// Starts one server after checking that its address is free.
pub(crate) fn start_server(
    layout: &Layout,
    name: &str,
    address: SocketAddr,
    program: &Path,
) -> Result<(), ControlError> {
    wait_until_free(address).map_err(|source| ControlError::PortTaken { name: name.to_owned(), address, source })?;
    start(layout, name, program, &[])?;
    Ok(())
}

/// Waits until an address is free. A killed server may still hold its address after the process appears to have exited.
/// This happens while any of the server's threads is blocked on disk I/O.
fn wait_until_free(address: SocketAddr) -> io::Result<()> {
    let started = Instant::now();
    loop {
        match UdpSocket::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && started.elapsed() < PORT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            tried => return tried.map(drop),
        }
    }
}

/// Resumes those of the processes that are suspended, and returns all that are running.
pub(crate) fn resume<'a>(layout: &Layout, names: &'a [String]) -> Result<Vec<(&'a String, u32)>, ControlError> {
    let mut found = Vec::new();
    for name in names {
        found.extend(running(layout, name)?.map(|pid| (name, pid)));
    }
    signal(&found, Signal::CONT)?;
    Ok(found)
}

/// Sends SIGTERM to the running processes, waits, and kills those that remain. Removes the PID files, and returns the
/// names of the processes that had to be killed.
pub(crate) fn stop(layout: &Layout, names: &[String], wait: Duration) -> Result<Vec<String>, ControlError> {
    let targets = resume(layout, names)?;
    signal(&targets, Signal::TERM)?;
    let left = wait_for_exit(&targets, wait);
    signal(&left, Signal::KILL)?;
    if let Some((name, pid)) = wait_for_exit(&left, KILL_TIMEOUT).first() {
        return Err(ControlError::Unkillable { name: (*name).clone(), pid: *pid });
    }
    for name in names {
        let _ = fs::remove_file(layout.pid_file(name));
    }
    Ok(left.into_iter().map(|(name, _)| name.clone()).collect())
}

/// Waits for the processes to exit, and returns those that are still running.
fn wait_for_exit<'a>(targets: &[(&'a String, u32)], wait: Duration) -> Vec<(&'a String, u32)> {
    let start = Instant::now();
    loop {
        let left: Vec<_> =
            targets.iter().copied().filter(|(name, pid)| !matches!(started_in(name, *pid), Ok(None))).collect();
        if (left.is_empty() && !targets.iter().any(|(_, pid)| has_threads(*pid))) || start.elapsed() > wait {
            return left;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns whether a process still has threads besides its main thread. A process appears to have exited as soon as its
/// main thread exits, but it holds its ports and locks until its last thread exits.
fn has_threads(pid: u32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

fn signal(targets: &[(&String, u32)], signal: Signal) -> Result<(), ControlError> {
    for (name, pid) in targets {
        let sent = Pid::from_raw(pid.cast_signed()).map_or(Ok(()), |pid| kill_process(pid, signal));
        if let Some(error) = sent.err().filter(|error| *error != Errno::SRCH) {
            let reason = format!("cannot signal process {pid}: {error}; run the command as the user who started it");
            return Err(ControlError::failed(name, reason));
        }
    }
    Ok(())
}

/// Returns a failure report for a process. The report includes the end of the process's log file.
pub(crate) fn failure(layout: &Layout, name: &str, reason: String) -> Failure {
    let log = layout.log(name);
    let last_lines = last_lines(&log).unwrap_or_else(|error| vec![format!("(unreadable: {error})")]);
    Failure { name: name.to_owned(), reason, log: Some(log), last_lines }
}

fn last_lines(log: &Path) -> io::Result<Vec<String>> {
    use std::io::{Read, Seek, SeekFrom};
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LAST_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    Ok(lines[lines.len().saturating_sub(LAST_LINES)..].iter().map(|line| (*line).to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout() -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        (dir, layout)
    }

    /// Starts a shell in place of a server. `sh -c 'script' --config FILE` keeps the arguments on its command line.
    fn start_script(layout: &Layout, name: &str, script: &str) -> std::process::Child {
        let child = Command::new("sh")
            .args(["-c", script, "--config"])
            .arg(layout.config(name))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        fs::write(layout.pid_file(name), format!("{}\n", child.id())).unwrap();
        child
    }

    #[test]
    fn a_reused_pid_is_not_ours() {
        let (_dir, layout) = layout();
        fs::write(layout.pid_file("meta1"), format!("{}\n", std::process::id())).unwrap();
        assert_eq!(running(&layout, "meta1").unwrap(), None);
        let killed = stop(&layout, &["meta1".to_owned()], STOP_TIMEOUT).unwrap();
        assert!(killed.is_empty(), "this test process would have been the victim");
        assert!(!layout.pid_file("meta1").exists());
    }

    #[test]
    fn term_stops_and_kill_follows() {
        let (_dir, layout) = layout();
        let mut soft = start_script(&layout, "chunk1", "echo ready; while :; do sleep 0.1; done");
        let mut hard = start_script(&layout, "chunk2", "trap '' TERM; echo ready; while :; do sleep 0.1; done");
        let mut ready = [0; 6];
        for child in [&mut soft, &mut hard] {
            io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut ready).unwrap();
        }
        assert_eq!(running(&layout, "chunk1").unwrap(), Some(soft.id()));
        let names = ["chunk1".to_owned(), "chunk2".to_owned()];
        assert!(stop(&layout, &names[..1], Duration::from_secs(60)).unwrap().is_empty());
        assert_eq!(stop(&layout, &names, Duration::from_millis(300)).unwrap(), ["chunk2"]);
        assert_eq!((running(&layout, "chunk1").unwrap(), running(&layout, "chunk2").unwrap()), (None, None));
        soft.wait().unwrap();
        hard.wait().unwrap();
    }

    #[test]
    fn failures_show_the_end_of_the_log() {
        let (_dir, layout) = layout();
        let text: String = (0..100).map(|line| format!("line {line}\n")).collect();
        fs::write(layout.log("meta1"), text).unwrap();
        let shown = failure(&layout, "meta1", "ended".to_owned()).to_string();
        assert!(shown.contains("line 99") && shown.contains("line 88") && !shown.contains("line 87"), "{shown}");
    }
}
