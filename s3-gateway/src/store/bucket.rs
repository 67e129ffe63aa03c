//! Opens a bucket for an access key, and follows paths within it. A path leads only through directories, so no symbolic
//! link is ever followed.

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_runtime::boxed;

use super::files::Files;
use super::permissions::{SEARCH, permits, require};
use crate::accounts::{Bucket, Catalog};
use crate::failure::{Result, no_such_bucket, refuse};

/// A bucket that the user can reach.
#[derive(Clone)]
pub(crate) struct OpenBucket {
    pub(crate) files: Files,
    /// The attributes of the bucket's directory when it was opened.
    pub(crate) root: Attributes,
}

/// The existing directories on a path.
pub(crate) struct Trail {
    /// The bucket's directory, and one directory for each name that was found. The user may search all of them.
    pub(crate) directories: Vec<Attributes>,
    /// Whether the next name exists, but is not a directory.
    pub(crate) is_blocked: bool,
}

impl Trail {
    pub(crate) fn deepest(&self) -> &Attributes {
        self.directories.last().expect("a trail begins with the bucket")
    }

    /// Returns the directory at the end of the path, if it exists.
    pub(crate) fn end_of(&self, path: &[Name]) -> Option<&Attributes> {
        self.directories.get(path.len())
    }
}

/// Returns the attributes of a bucket's directory, unless it has been removed.
pub(crate) async fn directory_of(files: &Files, bucket: &Bucket) -> Result<Option<Attributes>> {
    Ok(files.attributes(bucket.directory).await?.filter(|directory| directory.links > 0))
}

/// Returns the directory of the bucket with this name, without checking permissions.
pub(crate) async fn find(files: &Files, catalog: &dyn Catalog, name: &str) -> Result<Option<Attributes>> {
    for fresh in [false, true] {
        if let Some(bucket) = catalog.bucket(name, fresh).await?
            && let Some(directory) = directory_of(files, &bucket).await?
        {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

/// Returns whether the directory lies at or below the key's folder, and the user may search the path to its inside.
pub(crate) async fn is_reachable(files: &Files, mut directory: Attributes) -> Result<bool> {
    if files.user.uid == 0 && files.user.folder == InodeId::ROOT {
        return Ok(true);
    }
    while permits(files, &directory, SEARCH).await? {
        if directory.inode == files.user.folder || directory.inode == InodeId::ROOT {
            return Ok(directory.inode == files.user.folder);
        }
        let Some(parent) = crate::failure::if_present(files.parent(directory.inode).await)? else { break };
        let Some(parent) = files.attributes(parent).await? else { break };
        directory = parent;
    }
    Ok(false)
}

impl OpenBucket {
    #[boxed]
    pub(crate) async fn open(files: &Files, catalog: &dyn Catalog, name: &str) -> Result<Self> {
        let root = find(files, catalog, name).await?.ok_or_else(no_such_bucket)?;
        if !is_reachable(files, root).await? {
            refuse!(
                AccessDenied,
                "The bucket lies outside the folder of this access key, or user {} may not enter it. Use another key.",
                files.user.uid
            );
        }
        Ok(Self { files: files.clone(), root })
    }

    /// Returns the bucket for a request that only reads, and may therefore enter snapshots.
    pub(crate) fn with_snapshots(&self) -> Self {
        Self { files: self.files.with_snapshots(), root: self.root }
    }

    /// Fails with `NoSuchBucket` if the bucket has been deleted since it was opened.
    pub(crate) async fn refresh(&mut self) -> Result<()> {
        let root = self.files.attributes(self.root.inode).await?;
        self.root = root.filter(|root| root.links > 0).ok_or_else(no_such_bucket)?;
        Ok(())
    }

    /// Follows a path as far as its directories exist.
    pub(crate) async fn follow(&self, path: &[Name]) -> Result<Trail> {
        let mut trail = Trail { directories: vec![self.root], is_blocked: false };
        for name in path {
            let Some(found) = self.files.lookup(trail.deepest().inode, name).await? else { break };
            if found.kind != NodeKind::Directory {
                trail.is_blocked = true;
                break;
            }
            require(&self.files, &found, SEARCH).await?;
            trail.directories.push(found);
        }
        Ok(trail)
    }
}
