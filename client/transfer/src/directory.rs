//! A live directory and its snapshots.

use std::path::Path;

use cairn_client::api::{Client, Resolved, View};
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::metadata::{Attributes, NewNode};
use cairn_proto::protocol::snapshots::{VisibleSnapshot, name_for_time};

use crate::error::{Error, Result};
use crate::target::PRIVATE_DIRECTORY;
use crate::tree::{Tree, no_directory, pinned_root};

/// The names of the snapshots that exist only during a transfer begin with this.
pub(crate) const TEMPORARY: &str = "receiving-";

/// A directory of a cluster.
#[derive(Clone)]
pub struct Directory {
    pub(crate) client: Client,
    pub(crate) inode: InodeId,
}

impl Directory {
    /// Finds a directory by its path from the client's root.
    pub async fn open(client: &Client, path: &Path) -> Result<Self> {
        Self::resolve(client, path, false).await
    }

    /// Works like [`Self::open`], but creates the directory if only the last name of the path is missing.
    pub async fn open_or_create(client: &Client, path: &Path) -> Result<Self> {
        Self::resolve(client, path, true).await
    }

    async fn resolve(client: &Client, path: &Path, creates: bool) -> Result<Self> {
        let client = pinned_root(client)?;
        let inode = match client.resolve(View::Cached, InodeId::ROOT, path).await? {
            Resolved::Directory(inode) => inode,
            Resolved::LastMissing(parent, name) if creates => {
                let (make, sync) =
                    (client.make_node(parent, name, NewNode::Directory, PRIVATE_DIRECTORY), client.sync());
                let create = async move {
                    let made = make.await?;
                    sync.await.map(|()| made.inode)
                };
                client.within_timeout("create the destination", Box::pin(create)).await?
            }
            _ => return Err(no_directory(path)),
        };
        Ok(Self { client, inode })
    }

    /// Returns the inode number.
    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// Returns the directory's tree in a snapshot.
    pub fn at(&self, snapshot: SnapshotId) -> Tree {
        Tree { client: self.client.clone(), snapshot, top: self.inode }
    }

    /// Returns the snapshots that show the directory, oldest first. The client's root also has those of its ancestors.
    /// The snapshots of a transfer that has not been completed are omitted.
    pub async fn snapshots(&self) -> Result<Vec<VisibleSnapshot>> {
        let mut all = self.client.snapshots(self.inode).await?;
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
        Ok(self.client.own_snapshots(self.inode).await?)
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
        Ok(self.client.attributes(self.inode).await?)
    }
}

pub(crate) fn name_of(snapshot: &VisibleSnapshot) -> String {
    String::from_utf8_lossy(snapshot.name.as_bytes()).into_owned()
}
