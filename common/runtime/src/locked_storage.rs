//! Detects server directories whose encrypted storage is not available yet (`docs/encryption.md`). Such a directory
//! looks empty or unformatted, and a server must not format it or report its data as lost.
//!
//! The kernel reports whether an fscrypt directory has its key. A LUKS volume that has not been opened looks like an
//! empty directory. This module recognizes such a volume because `/etc/fstab` lists a mount point on which nothing is
//! mounted.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::time::Instant;

use crate::mount_table::{read_fstab, unescape};
use crate::service_notify;

/// The time between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A waiting server repeats its log line this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Each check extends the service manager's start timeout by this much. The extension is also long enough for the
/// remaining startup after the storage has been unlocked.
const START_EXTENSION: Duration = Duration::from_secs(300);

/// The reason why a directory cannot be used yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Locked {
    /// The directory, or its nearest existing ancestor, is encrypted, and the kernel does not have the encryption key.
    #[error("{0} is encrypted and locked: unlock it, for example with `fscrypt unlock`")]
    NoKey(PathBuf),
    /// The file system that should contain the directory is not mounted.
    #[error(
        "{directory} is on the file system that /etc/fstab lists for {mount_point}, which is not mounted: unlock it if \
         it is encrypted and mount it, or remove its line from /etc/fstab"
    )]
    NotMounted {
        /// The server's directory.
        directory: PathBuf,
        /// The mount point at or above the server's directory.
        mount_point: PathBuf,
    },
    /// It is unknown which file system should contain the directory.
    #[error(
        "cannot tell whether the volume of {0} is mounted, because /etc/fstab cannot be read ({1}): make it readable"
    )]
    UnreadableFstab(PathBuf, io::ErrorKind),
}

/// Fails if the directory's fscrypt key is missing or its file system is not mounted. The directory need not exist.
pub fn check(directory: &Path) -> Result<(), Locked> {
    // Check the mount before the key. In the opposite order, a file system that is mounted between the two checks could
    // pass even though its key is missing.
    check_mounted(directory, read_fstab())?;
    check_key(directory)
}

/// Fails if the directory lies beneath a mount point of `/etc/fstab` on which nothing is mounted, even if it has
/// content. This suits a cache, whose content may be from before its volume was encrypted.
pub fn check_volume(directory: &Path) -> Result<(), Locked> {
    check_mount_points(directory, read_fstab())
}

/// Fails if the directory's fscrypt key is missing. The directory need not exist. Other errors are left to the code
/// that uses the directory.
pub fn check_key(directory: &Path) -> Result<(), Locked> {
    let (existing, _) = resolve(directory);
    match File::open(&existing).and_then(|opened| lacks_key(&opened)) {
        Ok(true) => Err(Locked::NoKey(existing)),
        Ok(false) | Err(_) => Ok(()),
    }
}

/// Waits without a time limit until `check` succeeds, and reports the reason for the wait to the log and the service
/// manager. The service manager's watchdog does not interrupt the wait, because the watchdog starts only when the
/// server is ready.
pub async fn wait(check: impl Fn() -> Result<(), Locked>) {
    let mut logged: Option<(Locked, Instant)> = None;
    while let Err(reason) = check() {
        service_notify::starting(&format!("Waiting: {reason}"), START_EXTENSION);
        if logged.as_ref().is_none_or(|(last, at)| *last != reason || at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!("waiting to start: {reason}");
            logged = Some((reason, Instant::now()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if logged.is_some() {
        tracing::info!("the storage is unlocked");
        service_notify::starting("The storage is unlocked", START_EXTENSION);
    }
}

/// Returns the nearest existing ancestor of a path and the whole path, both with symbolic links resolved. A symbolic
/// link may point into a locked directory. The link's target then appears not to exist, because the entries of a locked
/// directory cannot be looked up.
fn resolve(path: &Path) -> (PathBuf, PathBuf) {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(real), ..) => (real.clone(), real),
        // A loop of symbolic links causes an error other than `NotFound`, so this recursion ends.
        (Err(error), Some(parent), Some(name)) if error.kind() == io::ErrorKind::NotFound => {
            if let Ok(target) = fs::read_link(parent.join(name)) {
                return resolve(&parent.join(target));
            }
            let (existing, parent) = resolve(parent);
            (existing, parent.join(name))
        }
        _ => (path.clone(), path),
    }
}

/// `struct fscrypt_get_policy_ex_arg` of `linux/fscrypt.h`, with the layout of a version 2 policy.
#[repr(C)]
#[derive(Default)]
struct Policy {
    size: u64,
    version: u8,
    modes_and_flags: [u8; 7],
    key_identifier: [u8; 16],
}

/// `struct fscrypt_get_key_status_arg` of `linux/fscrypt.h`.
#[repr(C)]
#[derive(Default)]
struct KeyStatus {
    key_type: u32,
    reserved: u32,
    key_identifier: [u8; 16],
    padding: [u32; 10],
    status: u32,
    other_results: [u32; 15],
}

/// Returns whether the kernel lacks the key of an encrypted directory. Fails if the directory is not encrypted.
fn lacks_key(directory: &File) -> io::Result<bool> {
    const GET_POLICY: libc::Ioctl = libc::_IOWR::<[u8; 9]>(b'f' as u32, 22);
    const GET_KEY_STATUS: libc::Ioctl = libc::_IOWR::<KeyStatus>(b'f' as u32, 26);
    const POLICY_V2: u8 = 2;
    const KEY_BY_IDENTIFIER: u32 = 2;
    const KEY_PRESENT: u32 = 2;

    let mut policy = Policy { size: (size_of::<Policy>() - size_of::<u64>()) as u64, ..Policy::default() };
    // SAFETY: the kernel writes at most `policy.size` bytes after the `size` field. `policy.size` is the number of
    // bytes that follow that field in `Policy`.
    if unsafe { libc::ioctl(directory.as_raw_fd(), GET_POLICY, &raw mut policy) } != 0 {
        return Err(io::Error::last_os_error());
    }
    if policy.version != POLICY_V2 {
        // The key of a version 1 policy may be in a keyring of this process, and the key status ioctl does not search
        // such keyrings. Test for the key by creating an unnamed file, which needs the key and leaves nothing behind.
        let created = rustix::fs::openat(directory, ".", OFlags::TMPFILE | OFlags::WRONLY, Mode::empty());
        return Ok(created.is_err_and(|error| error == Errno::NOKEY));
    }
    let mut key =
        KeyStatus { key_type: KEY_BY_IDENTIFIER, key_identifier: policy.key_identifier, ..KeyStatus::default() };
    // SAFETY: the structure has the size and layout that this request reads and writes.
    if unsafe { libc::ioctl(directory.as_raw_fd(), GET_KEY_STATUS, &raw mut key) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(key.status != KEY_PRESENT)
}

fn check_mounted(directory: &Path, fstab: io::Result<Vec<u8>>) -> Result<(), Locked> {
    // If the directory is not empty, it is already in use. It therefore counts as mounted, regardless of what fstab
    // says.
    if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }
    check_mount_points(directory, fstab)
}

fn check_mount_points(directory: &Path, fstab: io::Result<Vec<u8>>) -> Result<(), Locked> {
    let fstab = fstab.map_err(|error| Locked::UnreadableFstab(directory.to_owned(), error.kind()))?;
    let (_, real) = resolve(directory);
    // Do not access the mount points of unrelated fstab entries, because a network file system may hang.
    let mut above = mount_points(&fstab).filter(|point| real.starts_with(point) || directory.starts_with(point));
    match above.find(|point| !is_mounted(point)) {
        Some(mount_point) => Err(Locked::NotMounted { directory: directory.to_owned(), mount_point }),
        None => Ok(()),
    }
}

/// Returns the mount points of a table in the format of fstab(5), except for the root and for bind mounts.
fn mount_points(fstab: &[u8]) -> impl Iterator<Item = PathBuf> {
    fstab.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|source| !source.starts_with(b"#"))?;
        let point = PathBuf::from(unescape(fields.next()?));
        let mut options = fields.nth(1).unwrap_or_default().split(|byte| *byte == b',');
        let is_bind = options.any(|option| matches!(option, b"bind" | b"rbind"));
        (point.is_absolute() && point.parent().is_some() && !is_bind).then_some(point)
    })
}

/// Returns whether a file system is mounted at `point`. The function compares the device numbers of `point` and its
/// parent. The mount table is misleading here, because systemd bind-mounts each writable directory of a unit onto
/// itself. The table therefore lists such a directory even if the intended file system is not mounted.
fn is_mounted(point: &Path) -> bool {
    match (fs::metadata(point), fs::metadata(point.join(".."))) {
        (Ok(own), Ok(parent)) => own.dev() != parent.dev(),
        (Err(error), _) | (_, Err(error)) => error.kind() != io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn an_unreadable_fstab_matters_only_for_an_empty_directory() {
        let directory = tempfile::tempdir().unwrap();
        let check = || check_mounted(directory.path(), Err(io::ErrorKind::PermissionDenied.into()));
        assert!(matches!(check(), Err(Locked::UnreadableFstab(..))));
        fs::write(directory.path().join("identity.toml"), "").unwrap();
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn only_an_empty_directory_under_a_missing_mount_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let point = root.join("a volume");
        let fstab = format!(
            "/dev/a / ext4 defaults 0 1\nproc /proc proc defaults\n/dev/b none swap sw\n\n # x {0}/old ext4\n\
             /x {0}/bound none ro,bind\n/dev/mapper/c\t{0}/a\\040volume ext4 noauto 0 2\n",
            root.display()
        );
        let check = |directory: &Path| check_mounted(directory, Ok(fstab.clone().into_bytes()));
        let refused = |directory: &Path| {
            let expected = Locked::NotMounted { directory: directory.to_owned(), mount_point: point.clone() };
            assert_eq!(check(directory), Err(expected));
        };
        refused(&point);
        fs::create_dir(&point).unwrap();
        refused(&point);
        refused(&point.join("data/disk1"));
        symlink("a volume/data", root.join("link")).unwrap();
        refused(&root.join("link"));
        symlink("loop", root.join("loop")).unwrap();
        for other in ["a volume2", "old", "bound/data", "loop", "/proc/missing"] {
            assert_eq!(check(&root.join(other)), Ok(()), "{other}");
        }
        fs::write(point.join("identity.toml"), "").unwrap();
        assert_eq!(check(&point), Ok(()));
        assert_eq!(check_key(&point), Ok(()));
    }
}
