//! Checks that a directory can be used as a mount point, and otherwise explains how to fix the problem. An unprivileged
//! user mounts through `fusermount3`, which has additional rules.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The `f_type` of an automount point, where systemd mounts a file system on first access.
const AUTOFS: i64 = 0x0187;
/// Fragments of error messages from a failed mount, each with advice for the user.
const ADVICE: [(&str, &str); 6] = [
    ("no FUSE mount helper found", "install the package fuse3, or mount as root"),
    ("user_allow_other", "add the line user_allow_other to /etc/fuse.conf, or omit allow_other"),
    ("no write access to mountpoint", "mount on a directory of your own, or mount as root"),
    ("determine username", "the user needs an entry in /etc/passwd"),
    ("mount_max", "unmount another FUSE file system, or raise mount_max in /etc/fuse.conf"),
    (
        "Operation not permitted",
        "ordinary users mount with fusermount3, which must be owned by root and setuid (chmod u+s), and which does not \
         work in a container without CAP_SYS_ADMIN; alternatively, mount as root",
    ),
];

/// Rejects an unusable mount point with an error that gives the reason and a remedy. Returns the canonical path.
pub fn check_mount_point(path: &Path) -> Result<PathBuf, String> {
    let shown = path.display();
    File::options().read(true).write(true).open("/dev/fuse").map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::PermissionDenied => {
                "mount as root, or make the device accessible to all users (chmod 666 /dev/fuse)"
            }
            _ => "load the fuse module (modprobe fuse), or pass the device to the container",
        };
        format!("cannot open /dev/fuse: {error}; {advice}")
    })?;
    let found = path.canonicalize().and_then(|path| path.metadata().map(|metadata| (path, metadata)));
    let (path, metadata) = found.map_err(|error| match error.raw_os_error() {
        // The first calls after the client has exited get ECONNABORTED, and later calls get ENOTCONN.
        Some(libc::ENOTCONN | libc::ECONNABORTED) => {
            format!("{shown} is a dead mount (its client has exited): run 'umount -l {shown}', then mount again")
        }
        _ => format!("mount point {shown}: {error}; create an empty directory there"),
    })?;
    if !metadata.is_dir() {
        return Err(format!("mount point {shown} is not a directory"));
    }
    if is_taken(&path, &metadata) {
        return Err(format!("something is mounted at {shown} already: unmount it, or choose another directory"));
    }
    let mut entries = std::fs::read_dir(&path).map_err(|error| format!("mount point {shown}: {error}"))?;
    if entries.next().is_some() {
        return Err(format!(
            "mount point {shown} is not empty, and the mount would hide its files: move them, or choose an empty \
             directory"
        ));
    }
    Ok(path)
}

fn is_taken(path: &Path, metadata: &Metadata) -> bool {
    let is_another = path.parent().is_some_and(|parent| parent.metadata().is_ok_and(|it| it.dev() != metadata.dev()));
    is_another && rustix::fs::statfs(path).is_ok_and(|there| there.f_type != AUTOFS)
}

/// Adds advice to the error from a failed mount.
pub(crate) fn explained(error: io::Error) -> io::Error {
    let text = error.to_string();
    match ADVICE.iter().find(|(part, _)| text.contains(part)) {
        Some((_, advice)) => io::Error::new(error.kind(), format!("{}; {advice}", text.trim_end())),
        None => error,
    }
}
