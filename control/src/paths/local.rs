//! Follows a path on this machine as far as it exists. Most of these calls block on a mount that hangs.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use cairn_runtime::mount_table::{self, Mount};
use rustix::io::Errno;

/// The most symbolic links in one path, as in Linux.
pub(super) const MAX_LINKS: usize = 40;

/// A path on a Cairn mount.
#[derive(Debug)]
pub(super) struct Place {
    /// The mount point.
    pub(super) point: PathBuf,
    /// The last directory that was entered.
    pub(super) directory: PathBuf,
    /// That directory, relative to the root of the mount's client.
    pub(super) inside: PathBuf,
    /// The remaining names.
    pub(super) rest: PathBuf,
}

/// Returns the place to which a path leads, if that is on a Cairn mount.
pub(super) fn find(mounts: &[Mount], mut path: &Path, follows_last: bool) -> io::Result<Option<Place>> {
    if !mounts.iter().any(Mount::is_cairn) {
        return Ok(None);
    }
    let follows_last = follows_last || path.as_os_str().as_bytes().ends_with(b"/");
    let mut start = if path.is_relative() { working_directory()? } else { PathBuf::new() };
    if cairn_mount(mounts, &start).is_some() {
        check_not_moved(&start)?;
    }
    // These steps also lead out of a removed directory.
    while let Ok(rest) = path.strip_prefix("..") {
        start.pop();
        path = rest;
    }
    walk(mounts, &start.join(path), follows_last)
}

/// Follows an absolute path. Unless `follows_last` is set, a last name on a Cairn mount is not even looked up, because
/// that would recall the leases that a command is about to show.
pub(super) fn walk(mounts: &[Mount], path: &Path, follows_last: bool) -> io::Result<Option<Place>> {
    let mut pending = Vec::from_iter(path.iter().rev().map(OsString::from));
    let (mut directory, mut links) = (PathBuf::new(), 0);
    while let Some(name) = pending.pop() {
        if name == ".." {
            directory.pop();
            continue;
        }
        let next = directory.join(&name);
        let mount = cairn_mount(mounts, &next);
        let is_skipped = pending.is_empty() && !follows_last && mount.is_some_and(|mount| mount.path != next);
        match (!is_skipped).then(|| next.symlink_metadata()) {
            Some(Ok(found)) if found.is_dir() => directory = next,
            Some(Ok(found)) if found.is_symlink() && links < MAX_LINKS => {
                links += 1;
                pending.extend(next.read_link()?.iter().rev().filter(|name| *name != ".").map(OsString::from));
            }
            _ if mount.is_none() => return Ok(None),
            Some(Ok(found)) if found.is_symlink() => return Err(Errno::LOOP.into()),
            Some(Err(error)) if !is_gone(&error) => return Err(error),
            _ if mount.is_some_and(|mount| mount.path == next) => return Err(Errno::NOTDIR.into()),
            _ if pending.iter().any(|name| name == "..") => return Err(Errno::NOENT.into()),
            _ => {
                pending.push(name);
                break;
            }
        }
    }
    let Some(mount) = cairn_mount(mounts, &directory) else { return Ok(None) };
    let inside = mount.root.iter().skip(1).chain(directory.iter().skip(mount.path.iter().count())).collect();
    Ok(Some(Place { point: mount.path.clone(), directory, inside, rest: pending.iter().rev().collect() }))
}

/// Returns the working directory if it is on a Cairn mount. This sends no request to the mount.
pub(crate) fn mounted_working_directory() -> Option<PathBuf> {
    let mounts = mount_table::all().ok()?;
    working_directory().ok().filter(|directory| cairn_mount(&mounts, directory).is_some())
}

fn cairn_mount<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.path));
    above.max_by_key(|mount| mount.path.as_os_str().len()).filter(|mount| mount.is_cairn())
}

/// Returns the path that the working directory has, or had until its removal.
fn working_directory() -> io::Result<PathBuf> {
    env::current_dir().or_else(|error| {
        let link = fs::read_link("/proc/self/cwd")?;
        link.as_os_str().as_bytes().strip_suffix(b" (deleted)").map(|path| OsStr::from_bytes(path).into()).ok_or(error)
    })
}

/// The kernel keeps the old path of a working directory that another client has renamed.
fn check_not_moved(path: &Path) -> io::Result<()> {
    let identity = |path: &Path| match path.metadata() {
        Ok(found) => Ok((found.nlink() > 0).then(|| (found.dev(), found.ino()))),
        Err(error) if is_gone(&error) => Ok(None),
        Err(error) => Err(error),
    };
    match identity(Path::new("."))? {
        Some(own) if identity(path)? != Some(own) => Err(io::Error::other("the working directory has been moved")),
        _ => Ok(()),
    }
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
}
