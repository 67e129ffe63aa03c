//! Finds the processes of a local cluster. A PID file proves nothing, because PIDs are reused and directories are
//! copied. A process belongs to the cluster if it was started with the cluster's configuration file. If the directory
//! has been renamed since, the proof is that the process writes to the cluster's log.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use cairn_proto::printable::ShellPath;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::layout::Layout;
use crate::error::{ControlError, FileContext};

/// How long another command may hold the lock of a log, while it tests the lock or starts the process.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the PID of the named process, or `None` if it is not running. Fails if /proc does not show the process.
pub(super) fn running(layout: &Layout, name: &str) -> Result<Option<u32>, ControlError> {
    let own = if_present(fs::read_link("/proc/self")).doing("read", "/proc/self")?;
    if own != Some(std::process::id().to_string().into()) {
        let reason =
            "it does not show the processes of this PID namespace; mount a new one, as `unshare --mount-proc` does";
        return Err(ControlError::unusable("/proc", reason));
    }
    let (file, start) = (layout.pid_file(name), Instant::now());
    loop {
        let is_last = start.elapsed() > LOCK_TIMEOUT;
        let text = if_present(fs::read_to_string(&file)).doing("read", &file)?;
        let recorded: Option<u32> = text.and_then(|text| text.trim().parse().ok());
        let found = recorded.map_or_else(|| search(layout, name), |pid| confirm(layout, name, pid))?;
        if found.is_some() || !is_locked(&layout.log(name))? {
            return Ok(found);
        }
        // A process in a nested PID namespace has another PID here.
        let found = search(layout, name)?;
        if found.is_some() || recorded.is_some_and(is_exiting) {
            return Ok(found);
        }
        if is_last {
            let reason = "it is running, but /proc does not show it; run the command as the user and in the container \
                          or PID namespace that started the cluster";
            return Err(ControlError::failed(name, reason));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns whether a process holds the lock of a log.
fn is_locked(log: &Path) -> Result<bool, ControlError> {
    // Only NFS needs write access for this lock.
    let opened = fs::File::options().append(true).open(log).or_else(|_| fs::File::open(log));
    let Some(file) = if_present(opened).doing("open", log)? else { return Ok(false) };
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(false),
        Err(Errno::WOULDBLOCK) => Ok(true),
        Err(other) => Err(io::Error::from(other)).doing("lock", log),
    }
}

/// A process loses its command line before it releases its locks. Kernel threads, whose session is 0, and zombies
/// without other threads have no command line either, but hold no locks.
fn is_exiting(pid: u32) -> bool {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}"));
    let Ok(status) = read("status") else { return false };
    let has_exited = status.contains("State:\tZ") && status.contains("Threads:\t1\n");
    !has_exited && !status.contains("NSsid:\t0\n") && read("cmdline").is_ok_and(|line| line.is_empty())
}

/// Returns the PID from a PID file if it is that of the named process.
fn confirm(layout: &Layout, name: &str, pid: u32) -> Result<Option<u32>, ControlError> {
    let Some(directory) = started_in(name, pid)? else { return Ok(None) };
    // The path of the log follows a rename, whereas the former path may now lead to a copy.
    if let Some(current) = logs_in(name, pid) {
        return Ok(is_same(&current, layout.dir()).then_some(pid));
    }
    if is_same(&directory, layout.dir()) {
        return Ok(Some(pid));
    }
    // The process may have exited since its command line was read.
    if directory.try_exists().doing("find", &directory)? || started_in(name, pid)?.is_none() {
        return Ok(None);
    }
    let reason = format!(
        "cannot tell whether process {pid} belongs to this cluster, because it was started in {}, which is missing. If \
         the cluster was moved from there, run `kill {pid}`. Otherwise remove {}",
        ShellPath(&directory),
        ShellPath(&layout.pid_file(name))
    );
    Err(ControlError::failed(name, reason))
}

/// Finds a process without its PID file.
fn search(layout: &Layout, name: &str) -> Result<Option<u32>, ControlError> {
    for entry in fs::read_dir("/proc").doing("list", "/proc")? {
        let Ok(pid) = entry.doing("list", "/proc")?.file_name().to_string_lossy().parse() else { continue };
        if output_of(pid) == Some(layout.log(name)) && started_in(name, pid)?.is_some() {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// Returns the cluster directory in the command line of a process, if that process is the server or client `name` of
/// any local cluster. A zombie has no command line.
pub(super) fn started_in(name: &str, pid: u32) -> Result<Option<PathBuf>, ControlError> {
    let path = format!("/proc/{pid}/cmdline");
    let line = if_present(fs::read(&path)).doing("read", path)?.unwrap_or_default();
    let mut arguments = line.split(|byte| *byte == 0).map(|argument| Path::new(OsStr::from_bytes(argument)));
    Ok(arguments.find_map(|argument| Layout::dir_of_config(argument, name)).map(Path::to_owned))
}

/// Fails if one of these processes runs with the paths from before a rename of the directory.
pub(super) fn check_not_moved(layout: &Layout, names: &[String]) -> Result<(), ControlError> {
    for name in names {
        if let Some(pid) = running(layout, name)?
            && let Some(former) = started_in(name, pid)?.filter(|former| !is_same(former, layout.dir()))
        {
            let (former, data) = (ShellPath(&former), ShellPath(layout.dir()));
            let reason = format!(
                "it was moved from {former} while the cluster was running, so the servers cannot store changes. Run \
                 `cairnctl dev down --data {data}`, which saves buffered changes only in a recovery directory, and then \
                 `cairnctl dev up --data {data}`"
            );
            return Err(ControlError::unusable(layout.dir(), reason));
        }
    }
    Ok(())
}

/// Returns the directory of the local cluster to whose log a process writes.
fn logs_in(name: &str, pid: u32) -> Option<PathBuf> {
    let output = output_of(pid)?;
    let layout = Layout::open(output.ancestors().nth(2)?).ok()?;
    (layout.log(name) == output).then(|| layout.dir().to_owned())
}

fn output_of(pid: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/fd/1")).ok()
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().map(|found| (found.dev(), found.ino()));
    one == other || matches!((identity(one), identity(other)), (Ok(one), Ok(other)) if one == other)
}

/// Returns `None` for a file or a process that does not exist, and keeps all other errors.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => Ok(None),
        other => other.map(Some),
    }
}
