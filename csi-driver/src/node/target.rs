//! The directories on the node's disk at which volumes appear, and the bind mounts on them.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags};
use rustix::mount::{MountFlags, mount_bind, mount_remount};

use crate::holding::mount_table;

/// The options that a remount clears unless it repeats them. It keeps the options for access times.
const KEPT_OPTIONS: [(&str, MountFlags); 4] = [
    ("nosuid", MountFlags::NOSUID),
    ("nodev", MountFlags::NODEV),
    ("noexec", MountFlags::NOEXEC),
    ("nosymfollow", MountFlags::NOSYMFOLLOW),
];

/// Creates a directory unless it exists. Its parent must exist.
pub(super) fn create(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o750).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// Creates a directory in which not even root can create files. If the mount on it is ever missing, a pod then gets an
/// error instead of writing to the node's disk. Nothing may be mounted at the path.
pub(super) fn create_protected(path: &Path) -> io::Result<()> {
    create(path)?;
    set_immutable(path, true)
}

/// Removes a directory on which nothing is mounted. A directory that contains anything is never removed.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match set_immutable(path, false).and_then(|()| std::fs::remove_dir(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn set_immutable(path: &Path, is_immutable: bool) -> io::Result<()> {
    let directory = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let changed = ioctl_getflags(&directory).and_then(|mut flags| {
        flags.set(IFlags::IMMUTABLE, is_immutable);
        ioctl_setflags(&directory, flags)
    });
    if let (true, Err(error)) = (is_immutable, changed) {
        tracing::warn!(%error, path = %path.display(), "cannot make the directory under a mount immutable");
    }
    Ok(())
}

/// Makes the mount at `source` appear at `target`.
pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount_bind(source, target)?)
}

/// Works like [`bind`], but the new mount is read-only. A remount would not change the copies of the target in other
/// mount namespaces, such as the kubelet's. The mount is therefore made read-only at `scratch`, and bound from there.
pub(super) async fn bind_read_only(source: &Path, target: &Path, scratch: &Path) -> io::Result<()> {
    clear_scratch(scratch).await?;
    bind(source, scratch)?;
    let bound = mount_table::at(scratch).and_then(|mount| {
        let kept = KEPT_OPTIONS.iter().filter(|(name, _)| mount.as_ref().is_some_and(|mount| mount.has_option(name)));
        let flags = kept.fold(MountFlags::BIND | MountFlags::RDONLY, |flags, (_, flag)| flags | *flag);
        mount_remount(scratch, flags, c"")?;
        bind(scratch, target)
    });
    clear_scratch(scratch).await.and(bound)
}

/// Creates the scratch directory, and removes any mount that a killed process has left on it.
pub(super) async fn clear_scratch(scratch: &Path) -> io::Result<()> {
    while mount_table::at(scratch)?.is_some() {
        mount_table::detach(scratch).await?;
    }
    create(scratch)
}
