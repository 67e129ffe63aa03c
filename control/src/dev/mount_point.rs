//! Manages mount points: detects FUSE mounts, cleans up after a killed client, and unmounts within a time limit. Every
//! probe of a mount has a timeout, because a client whose servers are down is slow to respond.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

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

/// The outcome of an unmount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unmounted {
    /// Nothing was mounted.
    Nothing,
    /// The file system was unmounted normally.
    Cleanly,
    /// The mount was detached because it was still in use or its client did not respond. The text gives the reason and
    /// the processes that used the mount.
    Lazily(String),
}

/// Returns the absolute path of a mount point. Only the parent is resolved, so this also works if the directory is
/// missing or its client has died.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, ControlError> {
    let path = std::path::absolute(path).doing("find", path)?;
    let refused = |reason: &str| ControlError::MountPoint { path: path.clone(), reason: reason.to_owned() };
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(refused("it is the root directory; specify a different directory"));
    };
    fs::create_dir_all(parent).doing("create", parent)?;
    // Unlike stat, readlink sends no request to the client that serves the mount.
    if fs::read_link(&path).is_ok() {
        return fs::canonicalize(&path).doing("find", path);
    }
    Ok(fs::canonicalize(parent).doing("find", parent)?.join(name))
}

/// Creates an empty directory to mount on, after detaching any mount whose client has died. Rejects a directory that is
/// not empty or that has another FUSE file system mounted on it.
pub(crate) fn prepare(path: &Path) -> Result<(), ControlError> {
    while is_mounted(path) {
        if probe(path) != Probe::Dead {
            let reason = "another FUSE file system is mounted there; unmount it, or specify a different directory";
            return Err(ControlError::MountPoint { path: path.to_owned(), reason: reason.to_owned() });
        }
        // Abort the FUSE connection. Until it is aborted, a thread of the client may hang in the kernel and block
        // applications.
        detach(path, UnmountFlags::DETACH | UnmountFlags::FORCE).doing("unmount the dead mount on", path)?;
    }
    fs::create_dir_all(path).doing("create", path)?;
    let mut entries = fs::read_dir(path).doing("list", path)?;
    if entries.next().is_some() {
        let reason = "the directory is not empty, and the mount would hide its files; specify an empty directory";
        return Err(ControlError::MountPoint { path: path.to_owned(), reason: reason.to_owned() });
    }
    Ok(())
}

/// Returns whether a FUSE file system is mounted on exactly this path, without accessing the mount.
pub(crate) fn is_mounted(path: &Path) -> bool {
    mount_table::all().is_ok_and(|table| table_has(&table, path))
}

fn table_has(table: &[Mount], path: &Path) -> bool {
    table.iter().any(|mount| mount.path == path && mount.kind.starts_with("fuse"))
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
pub(crate) fn unmount_bounded(path: &Path) -> Result<Unmounted, ControlError> {
    if !is_mounted(path) {
        return Ok(Unmounted::Nothing);
    }
    let start = Instant::now();
    let why = loop {
        match within(UNMOUNT_TIMEOUT, path, |path| unmount_once(path, UnmountFlags::NOFOLLOW)) {
            Some(Ok(())) => return Ok(Unmounted::Cleanly),
            Some(Err(_)) if !is_mounted(path) => return Ok(Unmounted::Cleanly),
            Some(Err(reason)) if start.elapsed() > BUSY_TIMEOUT => break format!("{reason}{}", users(path)),
            Some(Err(_)) => std::thread::sleep(Duration::from_millis(200)),
            None => break format!("umount did not return within {}s", UNMOUNT_TIMEOUT.as_secs()),
        }
    };
    detach(path, UnmountFlags::DETACH).doing("unmount", path)?;
    Ok(Unmounted::Lazily(why))
}

/// Makes a call that may hang on a separate thread. If it times out, abandons the thread and returns `None`.
fn within<T: Send + 'static>(timeout: Duration, path: &Path, call: fn(&Path) -> T) -> Option<T> {
    let ((sender, receiver), path) = (mpsc::channel(), path.to_owned());
    std::thread::spawn(move || sender.send(call(&path)).is_ok());
    receiver.recv_timeout(timeout).ok()
}

/// Detaches a mount immediately, even if it is in use.
fn detach(path: &Path, flags: UnmountFlags) -> io::Result<()> {
    match unmount_once(path, flags) {
        Err(_) if !is_mounted(path) => Ok(()),
        other => other,
    }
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
    fn the_mount_table_is_read_exactly() {
        let table = b"36 35 98:0 / /mnt/a\\040b rw,noatime master:1 - fuse.cairn cairn rw\n\
                      37 35 98:0 / /mnt/c rw - ext4 /dev/root rw\n\
                      38 35 98:0 / /mnt/d rw shared:7 - fuse x rw\n";
        let table = &mount_table::parse(table);
        assert!(table_has(table, Path::new("/mnt/a b")));
        assert!(table_has(table, Path::new("/mnt/d")));
        assert!(!table_has(table, Path::new("/mnt/c")), "not FUSE");
        assert!(!table_has(table, Path::new("/mnt/a")));
        assert!(!table_has(table, Path::new("/mnt")));
    }

    #[test]
    fn a_full_directory_is_no_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        assert!(prepare(&dir.path().join("new/deeper")).is_ok());
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(matches!(prepare(dir.path()), Err(ControlError::MountPoint { .. })));
    }

    #[test]
    fn nothing_mounted_is_nothing_to_do() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(unmount_bounded(dir.path()).unwrap(), Unmounted::Nothing);
    }

    #[test]
    fn a_missing_mount_point_has_a_path() {
        let dir = tempfile::tempdir().unwrap();
        let parent = fs::canonicalize(dir.path()).unwrap();
        assert_eq!(absolute(&dir.path().join("x/y")).unwrap(), parent.join("x/y"));
        assert!(absolute(Path::new("/")).is_err());
    }
}
