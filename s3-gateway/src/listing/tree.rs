//! The view of a bucket that a listing needs. Tests replace it with a tree in memory.

use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::ScannedEntry;
use hyper::StatusCode;
use tokio::time::Instant;

use crate::failure::{Failure, Result, custom, if_present};
use crate::store::bucket::OpenBucket;
use crate::store::key::Key;
use crate::store::object::is_always_object;
use crate::store::permissions::{READ, SEARCH, permits, require};

/// How long a page may look for its first entry. Clients wait for a minute or longer.
const SEARCH_TIME: Duration = Duration::from_secs(20);

/// The error of a listing that would lack the keys at or below a path.
pub(super) fn unlistable(path: &str, reason: &str) -> Failure {
    custom("UnlistablePath", StatusCode::CONFLICT, format!("The listing cannot include {path:?}. {reason}")).into()
}

/// The directories of a bucket.
pub(crate) trait Tree: Sync {
    /// Returns the attributes and the label of the directory at a path, which is empty or ends with a slash. Fails if
    /// the user may not list the directory, or if the path leads through a symbolic link.
    fn directory(&self, path: &str) -> impl Future<Output = Result<Option<(Attributes, Bytes)>>> + Send;

    /// Returns up to `limit` entries from a name on, and whether they are the last ones. Returns `None` if the
    /// directory has been removed.
    fn entries(
        &self,
        directory: InodeId,
        from: Bytes,
        limit: usize,
    ) -> impl Future<Output = Result<Option<(Vec<ScannedEntry>, bool)>>> + Send;

    /// Returns `true` for a directory that has been removed, because a listing loses nothing there.
    fn may_list(&self, directory: &Attributes) -> impl Future<Output = Result<bool>> + Send;

    /// Returns whether a directory with this label is listed even while it has entries.
    fn is_always_object(&self, label: &[u8]) -> bool;

    /// Returns whether a page must end even if it is empty.
    fn is_overdue(&self, started: Instant) -> bool;
}

impl Tree for OpenBucket {
    async fn directory(&self, path: &str) -> Result<Option<(Attributes, Bytes)>> {
        if path.is_empty() {
            require(&self.files, &self.root, READ).await?;
            return Ok(Some((self.root, Bytes::new())));
        }
        // No key begins with a prefix that is not a path.
        let Ok(Key { parents: mut names, name, .. }) = Key::parse(path) else { return Ok(None) };
        names.push(name);
        let trail = self.follow(&names).await?;
        let Some(directory) = trail.end_of(&names) else {
            let depth = trail.directories.len();
            if trail.is_blocked
                && let Some(entry) = self.files.lookup(trail.deepest().inode, &names[depth - 1]).await?
                && entry.kind == NodeKind::Symlink
            {
                let link = Vec::from_iter(path.split('/').take(depth)).join("/");
                return Err(unlistable(&link, "It is a symbolic link, which S3 does not follow. List its target."));
            }
            return Ok(None);
        };
        require(&self.files, directory, READ).await?;
        Ok(self.files.label(directory.inode).await?)
    }

    async fn entries(
        &self,
        directory: InodeId,
        from: Bytes,
        limit: usize,
    ) -> Result<Option<(Vec<ScannedEntry>, bool)>> {
        Ok(if_present(self.files.scan(directory, from, limit).await)?)
    }

    async fn may_list(&self, directory: &Attributes) -> Result<bool> {
        match permits(&self.files, directory, READ | SEARCH).await {
            Err(Failure::Client(error)) => Ok(if_present(Err(error))?.unwrap_or(true)),
            decided => decided,
        }
    }

    fn is_always_object(&self, label: &[u8]) -> bool {
        is_always_object(&self.files, label)
    }

    fn is_overdue(&self, started: Instant) -> bool {
        started.elapsed() >= SEARCH_TIME
    }
}
