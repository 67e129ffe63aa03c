//! Manages mount points: detects FUSE mounts, cleans up after a killed client, and unmounts within a time limit. Every
//! probe of a mount has a timeout, because a client whose servers are down is slow to respond.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cairn_proto::printable::ShellPath;
use cairn_runtime::mount_table::{self, Mount};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use crate::error::{ControlError, FileContext};

/// How long to wait for a normal unmount before falling back to a lazy unmount.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the last processes to stop using a busy mount.
const BUSY_TIMEOUT: Duration = Duration::from_secs(3);
/// The time within which a working mount must respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the absolute path of a mount point. Only the parent is resolved, so this also works if the directory is
/// missing or its client has died.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, ControlError> {
    let path = std::path::absolute(path).doing("find", path)?;
    let refused = |reason: &str| ControlError::MountPoint { path: path.clone(), reason: reason.to_owned() };
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(refused("it is the root directory; specify a different directory"));
    };
    // Unlike stat, readlink sends no request to the client that serves the mount.
    if fs::read_link(&path).is_ok() {
        return fs::canonicalize(&path).doing("find", path);
    }
    match fs::canonicalize(parent) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && parent.file_name().is_some() => absolute(parent),
        found => found.doing("find", parent),
    }
    .map(|parent| parent.join(name))
}

/// Rejects a directory that is not empty or that has a FUSE file system mounted on it. A missing directory is accepted.
pub(crate) fn check(path: &Path) -> Result<(), ControlError> {
    let refused = |reason: &str| Err(ControlError::MountPoint { path: path.to_owned(), reason: reason.to_owned() });
    if at(path)?.is_some_and(|mount| mount.kind.starts_with("fuse")) {
        return refused(&match probe(path) {
            Probe::Dead => format!(
                "a dead mount is there, which may not be this cluster's; remove it with `umount -l {}`",
                ShellPath(path)
            ),
            _ => "another file system is mounted there; unmount it, or specify a different directory".to_owned(),
        });
    }
    match fs::read_dir(path).and_then(|mut entries| entries.next().transpose()) {
        Ok(Some(_)) => {
            refused("the directory is not empty, and the mount would hide its files; specify an empty directory")
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).doing("list", path),
        _ => Ok(()),
    }
}

/// Returns all mounts, oldest first.
pub(crate) fn table() -> Result<Vec<Mount>, ControlError> {
    mount_table::all().doing("read", mount_table::PATH)
}

/// Returns the topmost mount on exactly this path, without accessing the mount.
pub(crate) fn at(path: &Path) -> Result<Option<Mount>, ControlError> {
    mount_table::at(path).doing("read", mount_table::PATH)
}

/// Fails if a file system that is not one of `own` is mounted on or inside one of them. An unmount would remove it.
pub(crate) fn check_uncovered(own: &[Mount]) -> Result<(), ControlError> {
    let table = table()?;
    for mount in own {
        let mut later = table.iter().skip_while(|other| *other != mount);
        if let Some(other) = later.find(|other| other.path.starts_with(&mount.path) && !own.contains(other)) {
            let reason = format!(
                "it cannot be unmounted, because another file system is mounted at {}; unmount that one first",
                ShellPath(&other.path)
            );
            return Err(ControlError::failed(mount.path.display(), reason));
        }
    }
    Ok(())
}

/// The result of calling stat on a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The client responded.
    Alive,
    /// The client has exited (ENOTCONN).
    Dead,
    /// The call timed out or failed with another error.
    Unresponsive,
}

/// Requests the attributes of a mount's root directory from the client, and waits at most [`PROBE_TIMEOUT`]. A plain
/// stat would not be enough, because the kernel can serve cached attributes after the client has died.
pub(crate) fn probe(path: &Path) -> Probe {
    let stat = |path: &Path| statx(CWD, path, AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS).map(drop);
    match within(PROBE_TIMEOUT, path, stat) {
        Some(Ok(())) => Probe::Alive,
        Some(Err(Errno::NOTCONN)) => Probe::Dead,
        _ => Probe::Unresponsive,
    }
}

/// Unmounts a file system normally if possible, and lazily otherwise. Each attempt waits at most [`UNMOUNT_TIMEOUT`].
/// Returns the reason if the unmount was lazy.
pub(crate) fn unmount_bounded(mount: &Mount) -> Result<Option<String>, ControlError> {
    let (path, start) = (&mount.path, Instant::now());
    let why = loop {
        if !is_visible(mount)? {
            return Ok(None);
        }
        match within(UNMOUNT_TIMEOUT, path, |path| unmount_once(path, UnmountFlags::NOFOLLOW)) {
            Some(Ok(())) => return Ok(None),
            Some(Err(reason)) if start.elapsed() > BUSY_TIMEOUT => break format!("{reason}{}", users(path)),
            Some(Err(_)) => std::thread::sleep(Duration::from_millis(200)),
            None => break format!("umount did not return within {}s", UNMOUNT_TIMEOUT.as_secs()),
        }
    };
    detach(mount, UnmountFlags::DETACH)?;
    Ok(Some(why))
}

/// Detaches a mount whose client has died, and aborts its FUSE connection. Until that is aborted, a thread of the
/// client may hang in the kernel and block applications.
pub(crate) fn remove_dead(mount: &Mount) -> Result<(), ControlError> {
    check_uncovered(std::slice::from_ref(mount))?;
    detach(mount, UnmountFlags::DETACH | UnmountFlags::FORCE)
}

/// Returns whether the mount's path still leads to this mount.
fn is_visible(mount: &Mount) -> Result<bool, ControlError> {
    Ok(at(&mount.path)?.as_ref() == Some(mount))
}

/// Makes a call that may hang on a separate thread. If it times out, abandons the thread and returns `None`.
fn within<T: Send + 'static>(timeout: Duration, path: &Path, call: fn(&Path) -> T) -> Option<T> {
    let ((sender, receiver), path) = (mpsc::channel(), path.to_owned());
    std::thread::spawn(move || sender.send(call(&path)).is_ok());
    receiver.recv_timeout(timeout).ok()
}

/// Detaches a mount immediately, even if it is in use.
fn detach(mount: &Mount, flags: UnmountFlags) -> Result<(), ControlError> {
    if is_visible(mount)?
        && let Err(error) = unmount_once(&mount.path, flags)
        && is_visible(mount)?
    {
        return Err(error).doing("unmount", &mount.path);
    }
    Ok(())
}

/// Calls umount(2), or runs fusermount3 if the user is not permitted to call umount(2).
fn unmount_once(path: &Path, flags: UnmountFlags) -> io::Result<()> {
    match unmount(path, flags) {
        Err(rustix::io::Errno::PERM) => {}
        other => return other.map_err(io::Error::from),
    }
    let output = Command::new("fusermount3")
        .arg(if flags.contains(UnmountFlags::DETACH) { "-uz" } else { "-u" })
        .arg(path)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| io::Error::other(format!("fusermount3: {error}")))?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(io::Error::other(stderr)) }
}

/// Lists the processes that use the mount according to /proc, for an error message.
fn users(path: &Path) -> String {
    let inside = |link: &Path| fs::read_link(link).is_ok_and(|target| target.starts_with(path));
    let mut found = Vec::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let opens = || fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        if inside(&process.path().join("cwd")) || opens().any(|fd| inside(&fd.path())) {
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            found.push(format!("{} (pid {pid})", name.trim()));
        }
    }
    if found.is_empty() { String::new() } else { format!(", used by {}", found.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_directory_is_no_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check(&dir.path().join("new/deeper")).is_ok());
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(matches!(check(dir.path()), Err(ControlError::MountPoint { .. })));
    }

    #[test]
    fn a_missing_mount_point_has_a_path() {
        let dir = tempfile::tempdir().unwrap();
        let parent = fs::canonicalize(dir.path()).unwrap();
        assert_eq!(absolute(&dir.path().join("x/y")).unwrap(), parent.join("x/y"));
        assert!(absolute(Path::new("/")).is_err());
    }
}
