//! Keeps applications from writing to the local directory under a mount point while the client is not running. Files
//! that were written there would not reach the cluster, and would block the next mount.
//!
//! The directory gets the immutable attribute, which also applies to root and lasts across a reboot. A file system can
//! still be mounted on an immutable directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use cairn_runtime::lifetime::Server;
use cairn_runtime::mount_table::{self, Mount, real_path};
use rustix::fs::{IFlags, StatVfsMountFlags, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};

/// A mount whose client has died reports that at once. If a mount without a client does not respond within this time,
/// another process holds its connection for a successor.
const HELD_AFTER: Duration = Duration::from_millis(300);

/// Creates a mount point, detaches any dead Cairn mounts from it, and protects the directory against writes. A
/// directory that contains files, or on which something else is mounted, is left unchanged.
pub fn prepare(path: &Path) -> io::Result<()> {
    let path = match real_path(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(path).and_then(|()| real_path(path))
        }
        found => found,
    }?;
    while has_dead_mount(&path)? {
        unmount(&path, UnmountFlags::FORCE | UnmountFlags::DETACH)?;
    }
    if is_unused(&path)? && make_immutable(&path).is_err() {
        // The local file system does not support the immutable attribute, or a container lacks the capability to set
        // it. A read-only bind mount protects the directory instead, until the next boot.
        mount_bind(&path, &path)?;
        mount_remount(&path, MountFlags::BIND | MountFlags::RDONLY, c"")?;
    }
    Ok(())
}

/// Protects a mount point against writes if, according to /etc/fstab, root mounts Cairn there at boot. This function
/// never uses a bind mount, because systemd would mistake the bind mount for the Cairn mount.
pub(crate) fn protect_if_in_fstab(path: &Path) -> io::Result<()> {
    let path = real_path(path)?;
    let fstab =
        mount_table::read_fstab().map_err(|error| io::Error::other(format!("cannot read /etc/fstab: {error}")))?;
    let is_listed = boot_mount_points(&String::from_utf8_lossy(&fstab))
        .any(|listed| real_path(&listed).is_ok_and(|listed| listed == path));
    if is_listed && is_unused(&path)? { make_immutable(&path) } else { Ok(()) }
}

/// Returns the mount points on which Cairn is mounted at boot. Entries for ordinary users are skipped. A user can only
/// mount on a writable directory, so these mount points must not be protected against writes.
fn boot_mount_points(fstab: &str) -> impl Iterator<Item = PathBuf> {
    fstab.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let (source, point, kind) = (fields.next()?, fields.next()?, fields.next()?);
        let mut options = fields.next().unwrap_or_default().split(',');
        let is_manual = options.any(|option| matches!(option, "noauto" | "user" | "users" | "owner" | "group"));
        let is_cairn = !source.starts_with('#') && matches!(kind, "cairn" | mount_table::CAIRN);
        (is_cairn && !is_manual).then(|| mount_table::unescape(point.as_bytes()).into())
    })
}

fn has_dead_mount(path: &Path) -> io::Result<bool> {
    let Some(mount) = mount_table::at(path)?.filter(Mount::is_cairn) else {
        return Ok(false);
    };
    // A mount also counts as dead if its client is stuck while exiting. Such a process has an empty command line. This
    // happens if the client is killed while one of its threads is waiting for a response from the client's own mount.
    // The response never arrives, so the process cannot exit. The mount then hangs until a forced unmount.
    let client = Server::find(mount.user(), &mount.device);
    if client.as_ref().and_then(Server::command_line).is_some_and(|line| line.is_empty()) {
        return Ok(true);
    }
    // The call may never return, so it runs on a thread that ends with this process.
    let ((sender, receiver), path) = (mpsc::channel(), path.to_owned());
    std::thread::Builder::new().spawn(move || sender.send(rustix::fs::statfs(&path).map(drop)))?;
    let result = if client.is_some() { receiver.recv().ok() } else { receiver.recv_timeout(HELD_AFTER).ok() };
    Ok(matches!(result, Some(Err(Errno::NOTCONN | Errno::CONNABORTED))))
}

/// Returns whether this is an empty directory on a writable file system, with nothing mounted on it.
fn is_unused(path: &Path) -> io::Result<bool> {
    Ok(mount_table::at(path)?.is_none()
        && fs::read_dir(path)?.next().is_none()
        && !rustix::fs::statvfs(path)?.f_flag.contains(StatVfsMountFlags::RDONLY))
}

fn make_immutable(path: &Path) -> io::Result<()> {
    let directory = File::open(path)?;
    // If the mount point itself is on Cairn, the flag would protect it on all machines.
    if rustix::fs::fstatfs(&directory)?.f_type == libc::FUSE_SUPER_MAGIC {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let flags = ioctl_getflags(&directory)?;
    if !flags.contains(IFlags::IMMUTABLE) {
        ioctl_setflags(&directory, flags | IFlags::IMMUTABLE)?;
        directory.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cairn_mounts_at_boot_count() {
        let fstab = "a:/ /mnt/a\\040b cairn _netdev,nofail 0 0\n\
            a:/ /mnt/short fuse.cairn\n\
            #a:/ /mnt/comment cairn _netdev 0 0\n\
            a:/ /mnt/manual cairn _netdev,noauto 0 0\n\
            a:/ /home/a/work cairn user 0 0\n\
            a:/ /mnt/other nfs _netdev 0 0\n";
        assert_eq!(Vec::from_iter(boot_mount_points(fstab)), ["/mnt/a b", "/mnt/short"].map(PathBuf::from));
    }
}
