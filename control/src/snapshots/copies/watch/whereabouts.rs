//! Notices that the watched directory or one of its ancestors has been moved.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_client::api::{Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{ClusterId, InodeId};
use cairn_proto::protocol::FsError;

use crate::paths::{ClusterPath, OnMount, Places, climb};

/// The pause between two lookups of the path while there is no batch, if the leader cannot name the path. A lookup
/// recalls the delegations of the directories on its way.
const LOOKUP_PAUSE: Duration = Duration::from_secs(5);

/// The place of the watched directory.
#[derive(Default)]
pub(super) struct Whereabouts {
    /// The path from the client's root, as it was last reported.
    pub(super) path: PathBuf,
    /// The mount point through which the user has named the directory, and its path from the client's root.
    mount: Option<(PathBuf, PathBuf)>,
    last_lookup: Option<Instant>,
}

impl Whereabouts {
    /// Begins at the path that has resulted from the argument.
    pub(super) async fn new(path: PathBuf, argument: &ClusterPath, cluster: ClusterId) -> Self {
        let is_own = |place: &OnMount| place.origin.cluster == cluster;
        // The argument has been read, so a mount that fails now had no part in that.
        let mount = argument.on_mount().await.ok().flatten().filter(is_own).and_then(|place| {
            let below = place.directory.strip_prefix(&place.point).ok().filter(|below| path.ends_with(below))?;
            Some((place.point.clone(), path.ancestors().nth(below.iter().count())?.to_owned()))
        });
        Self { path, mount, last_lookup: None }
    }

    /// Returns the path on the user's mount, if that shows the directory.
    pub(super) fn on_mount(&self) -> Option<PathBuf> {
        let (point, shown) = self.mount.as_ref()?;
        Some(point.iter().chain(self.path.strip_prefix(shown).ok()?).collect())
    }

    /// Returns the present path of the directory, if that is another one.
    pub(super) async fn moved_to(
        &mut self,
        client: &Client,
        top: InodeId,
        has_batch: bool,
    ) -> Result<Option<PathBuf>, ClientError> {
        let present = match client.stored_path(top).await? {
            None if has_batch || self.last_lookup.is_none_or(|last| last.elapsed() >= LOOKUP_PAUSE) => {
                self.last_lookup = Some(Instant::now());
                look_up(client, top, &self.path).await?
            }
            stored => stored,
        };
        Ok(present.map(|path| Path::new("/").join(OsString::from_vec(path))).filter(|path| *path != self.path))
    }
}

/// Returns the path of a directory, unless that is `known`. A removal is left to the next poll.
async fn look_up(client: &Client, top: InodeId, known: &Path) -> Result<Option<Vec<u8>>, ClientError> {
    let found = match client.resolve(View::Uncached, InodeId::ROOT, known).await {
        Ok(found) if found == Resolved::Directory(top) => Ok(None),
        Ok(_) => climb(client, top, &mut Places::new()).await,
        Err(error) => Err(error),
    };
    match found {
        Err(ClientError::Fs(FsError::NotFound | FsError::Stale) | ClientError::Refused { .. }) => Ok(None),
        found => found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_of_a_subdirectory_shows_the_directory_only_while_it_is_inside() {
        for (path, local) in [("/a", Some("/mnt")), ("/a/b/c", Some("/mnt/b/c")), ("/ab", None)] {
            let place = Whereabouts { path: path.into(), mount: Some(("/mnt".into(), "/a".into())), last_lookup: None };
            assert_eq!(place.on_mount().map(PathBuf::into_os_string), local.map(OsString::from), "{path}");
        }
    }
}
