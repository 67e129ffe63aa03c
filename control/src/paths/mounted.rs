//! Translates a path on a mount into a path in the cluster. A translation counts only if the cluster has the same
//! directory there as the mount.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::xattrs::origin::{self, Origin};
use cairn_proto::ids::{ClusterId, InodeId};
use cairn_runtime::{blocking, mount_table};

use super::local::{self, Place};
use super::scope::Scope;
use crate::error::ControlError;
use crate::system::cairn_mounts;

/// How long a mount may take to respond.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// What a path means on this machine.
pub(super) enum Mounted {
    /// It is not on a Cairn mount.
    Outside,
    /// It is on a mount of another cluster.
    Foreign(ClusterId),
    /// It has this path from the root of the scope.
    At(PathBuf),
}

/// A directory on a Cairn mount.
pub(crate) struct OnMount {
    /// The mount point.
    pub(crate) point: PathBuf,
    /// The path on this machine, without symbolic links.
    pub(crate) directory: PathBuf,
    /// What the mount shows.
    pub(crate) origin: Origin,
    /// The directory, relative to the root of the mount's client.
    inside: PathBuf,
}

impl OnMount {
    /// Returns the path from the cluster's root, if the mount's client sees that root.
    pub(crate) fn in_cluster(&self) -> Option<PathBuf> {
        let is_whole = self.origin.root == InodeId::ROOT && self.origin.confined.is_none();
        is_whole.then(|| Path::new("/").join(&self.inside))
    }
}

/// Returns the directory to which a path leads, if the path leads to a Cairn mount.
pub(super) async fn directory(typed: &Path) -> Result<Option<OnMount>, ControlError> {
    let unusable = |error: ControlError| ControlError::unusable(typed, error.to_string());
    let found = probe(typed, |path| local::find(&mount_table::all()?, path, true)).await.map_err(unusable)?;
    let Some(Place { point, directory, inside, rest }) = found else { return Ok(None) };
    if !rest.as_os_str().is_empty() {
        return Err(ControlError::unusable(typed, "it does not exist or is not a directory"));
    }
    let origin = probe(&point, origin_of).await.map_err(unusable)?;
    Ok(Some(OnMount { point, directory, origin, inside }))
}

pub(super) async fn find(scope: Scope<'_>, typed: &Path, follows_last: bool) -> Result<Mounted, ControlError> {
    let mounts = match mount_table::all() {
        Ok(mounts) => mounts,
        Err(error) if probe(typed, |path| Ok(cairn_mounts::may_be_cairn(path))).await? => {
            return Err(ControlError::failed("it may be on a Cairn mount, and /proc does not list the mounts", error));
        }
        Err(_) => return Ok(Mounted::Outside),
    };
    let Some(Place { point, directory, inside, rest }) =
        probe(typed, move |path| local::find(&mounts, path, follows_last)).await?
    else {
        return Ok(Mounted::Outside);
    };
    let (origin, own) = (probe(&point, origin_of).await?, scope.origin().await?);
    let root = match &origin {
        Origin { cluster, .. } if *cluster != own.cluster => return Ok(Mounted::Foreign(*cluster)),
        Origin { root, .. } if *root != InodeId::ROOT => scope.path_of(*root).await?,
        Origin { confined, .. } if *confined == own.confined => Some(PathBuf::from("/")),
        Origin { confined: Some(certificate), .. } => scope.granted_to(certificate).await?,
        _ => None,
    };
    let guess = root.as_deref().unwrap_or(Path::new("/")).join(&inside);
    // A mount hides the inode number of its root, but a subdirectory can stand in for it.
    let mut found = if inside.as_os_str().is_empty() { root } else { locate(scope, &directory, &guess).await? };
    if found.is_none()
        && let Some(name) = probe(&directory, first_subdirectory).await?
    {
        let child = locate(scope, &directory.join(&name), &guess.join(&name)).await?;
        found = child.filter(|child| child.ends_with(&name)).and_then(|child| child.parent().map(Path::to_owned));
    }
    if let Some(found) = found {
        return Ok(Mounted::At(found.iter().chain(&rest).collect()));
    }
    let reason = "it lies in a snapshot or in .cairn-trash (give its original path), or this command's certificate \
                  cannot reach it";
    Err(ControlError::failed("its place in the cluster is unknown", reason))
}

/// Finds a local directory in the cluster. Asking for `guess` also makes a client send a directory that it has just
/// created.
async fn locate(scope: Scope<'_>, directory: &Path, guess: &Path) -> Result<Option<PathBuf>, ControlError> {
    let inode = InodeId(probe(directory, Path::metadata).await?.ino());
    let (mut path, mut found) = (guess.to_owned(), scope.attributes(guess).await?);
    if found.as_ref().is_none_or(|found| found.inode != inode) {
        // A confined client cannot find its own root by the inode number.
        path = scope.path_of(inode).await?.unwrap_or_else(|| PathBuf::from("/"));
        found = scope.attributes(&path).await?;
    }
    Ok(found.is_some_and(|found| found.inode == inode).then_some(path))
}

/// Runs system calls on a thread that is abandoned if they hang.
async fn probe<T: Send + 'static>(
    path: &Path,
    call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, ControlError> {
    let path = path.to_owned();
    let reason = match tokio::time::timeout(MOUNT_TIMEOUT, blocking::run(move || call(&path))).await {
        Ok(Ok(Ok(found))) => return Ok(found),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("a mount has not responded for {} s", MOUNT_TIMEOUT.as_secs()),
    };
    Err(ControlError::failed("it cannot be followed on this machine", reason))
}

fn origin_of(point: &Path) -> io::Result<Origin> {
    let mut value = [0_u8; 1024];
    let length = rustix::fs::getxattr(point, origin::XATTR, &mut value[..])?;
    Origin::parse(&value[..length]).ok_or_else(|| io::Error::other("the mount does not name its cluster"))
}

/// Returns the name of a subdirectory on which nothing else is mounted.
fn first_subdirectory(directory: &Path) -> io::Result<Option<PathBuf>> {
    let device = directory.metadata()?.dev();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.metadata().is_ok_and(|found| found.dev() == device) {
            return Ok(Some(entry.file_name().into()));
        }
    }
    Ok(None)
}
