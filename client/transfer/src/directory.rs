//! A live directory and its snapshots.

use std::path::Path;
use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_client::detached_call::{keep, run_detached};
use cairn_client::filesystem::Filesystem;
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, MetadataReply, MetadataRequest, NewNode, NodeKind};
use cairn_proto::protocol::snapshots::{VisibleSnapshot, name_for_time};

use crate::error::{Error, Result};
use crate::target::{PRIVATE_DIRECTORY, root};
use crate::tree::{Tree, names_in, no_directory, require_root};

/// The names of the snapshots that exist only during a transfer begin with this.
pub(crate) const TEMPORARY: &str = "receiving-";

/// A directory of a cluster.
#[derive(Clone)]
pub struct Directory {
    pub(crate) core: Arc<Filesystem>,
    pub(crate) inode: InodeId,
}

impl Directory {
    /// Finds a directory by its path from the client's root.
    pub async fn open(core: &Arc<Filesystem>, path: &Path) -> Result<Self> {
        Self::resolve(core, path, false).await
    }

    /// Works like [`Self::open`], but creates the directory if only the last name of the path is missing.
    pub async fn open_or_create(core: &Arc<Filesystem>, path: &Path) -> Result<Self> {
        Self::resolve(core, path, true).await
    }

    async fn resolve(core: &Arc<Filesystem>, path: &Path, creates: bool) -> Result<Self> {
        require_root(core)?;
        let (mut inode, mut names) = (InodeId::ROOT, names_in(path)?.into_iter());
        while let Some(name) = names.next() {
            inode = match core.lookup(root(), inode, name.clone()).await {
                Ok(found) if found.kind == NodeKind::Directory => found.inode,
                Err(ClientError::Fs(FsError::NotFound)) if creates && names.len() == 0 => {
                    let (bound, core) = (core.bound(), core.clone());
                    let create = async move {
                        let made = core.make_node(root(), inode, name, NewNode::Directory, PRIVATE_DIRECTORY).await?;
                        core.sync_directory(root()).await.map(|()| made.inode)
                    };
                    run_detached(bound, "create the destination", create, keep).await?
                }
                Ok(_) | Err(ClientError::Fs(FsError::NotFound)) => return Err(no_directory(path)),
                Err(error) => return Err(error.into()),
            };
        }
        Ok(Self { core: core.clone(), inode })
    }

    /// Returns the inode number.
    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// Returns the directory's tree in a snapshot.
    pub fn at(&self, snapshot: SnapshotId) -> Tree {
        Tree { core: self.core.clone(), snapshot, top: self.inode }
    }

    /// Returns the snapshots that show the directory, oldest first. The client's root also has those of its ancestors.
    /// The snapshots of a transfer that has not been completed are omitted.
    pub async fn snapshots(&self) -> Result<Vec<VisibleSnapshot>> {
        let mut all = self.core.snapshots().snapshots(RequestId::random(), self.inode, None).await?;
        all.retain(|one| !name_of(one).starts_with(TEMPORARY));
        Ok(all)
    }

    /// Returns the snapshot with a name.
    pub async fn snapshot(&self, name: &str) -> Result<VisibleSnapshot> {
        let found = self.snapshots().await?.into_iter().find(|one| one.name.as_bytes() == name.as_bytes());
        found.ok_or_else(|| Error::NoSnapshot { name: name.to_owned() })
    }

    /// Returns all snapshots of exactly this directory, oldest first.
    pub(crate) async fn own_snapshots(&self) -> Result<Vec<VisibleSnapshot>> {
        let (backend, directory) = (self.core.backend(), self.inode);
        let message =
            MetadataRequest::Snapshots { session: backend.session(), directory, of_ancestors: false, name: None };
        match backend.ask(RequestId::random(), "list snapshots", message).await? {
            MetadataReply::Snapshots(snapshots) => Ok(snapshots),
            _ => Err(Error::unexpected("a listing of snapshots")),
        }
    }

    /// Returns a name that consists of a prefix and the time, and that no snapshot of the directory has.
    pub(crate) async fn unused_name(&self, prefix: &str) -> Result<String> {
        let taken = Vec::from_iter(self.own_snapshots().await?.iter().map(name_of));
        let first = format!("{prefix}{}", name_for_time(SystemClock.wall()));
        let (mut name, mut number) = (first.clone(), 1);
        while taken.contains(&name) {
            number += 1;
            name = format!("{first}-{number}");
        }
        Ok(name)
    }

    pub(crate) async fn attributes(&self) -> Result<Attributes> {
        Ok(self.core.attributes(RequestId::random(), self.inode).await?)
    }
}

pub(crate) fn name_of(snapshot: &VisibleSnapshot) -> String {
    String::from_utf8_lossy(snapshot.name.as_bytes()).into_owned()
}
