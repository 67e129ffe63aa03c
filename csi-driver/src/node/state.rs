//! What the calls of the node service share.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;

use crate::cluster::Session;
use crate::holding::Holder;
use crate::mounts::Launcher;
use crate::pending::Pending;

pub(super) struct Node {
    pub(super) session: Arc<Session>,
    pub(super) holder: Arc<Holder>,
    pub(super) launcher: Launcher,
    /// The socket of the role `mounts`.
    pub(super) mounts: PathBuf,
    /// The targets of the running calls, and the staging paths that are being changed.
    pub(super) pending: Pending,
    /// The directory in which read-only mounts are prepared. The lock serializes all changes of targets.
    pub(super) scratch: tokio::sync::Mutex<PathBuf>,
    /// The targets that this process has published, with the devices of their mounts.
    pub(super) published: Mutex<HashMap<PathBuf, String>>,
    /// The staging paths whose volumes had changes that could not be stored at the last attempt to unstage them.
    pub(super) unstored: Mutex<HashSet<PathBuf>>,
}

/// Returns a path of a request as the mount table shows it. The last name is not resolved, because it may be a mount.
pub(super) fn table_path(field: &str, text: &str) -> Result<PathBuf, Status> {
    let path = Path::new(text);
    let (true, Some(parent), Some(name)) = (path.is_absolute(), path.parent(), path.file_name()) else {
        return Err(Status::invalid_argument(format!("{field} must be the absolute path of a directory")));
    };
    match parent.canonicalize() {
        Ok(parent) => Ok(parent.join(name)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(parent.join(name)),
        Err(error) => Err(failed("resolve", parent)(error)),
    }
}

/// Returns a function that turns an I/O error into a status.
pub(super) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Status {
    move |error| Status::internal(format!("cannot {doing} {}: {error}", path.display()))
}
