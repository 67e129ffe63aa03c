//! A live directory and its snapshots.

use std::path::Path;

use cairn_client::api::{Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, NewNode, TimeChange};
use cairn_proto::protocol::snapshots::{VisibleSnapshot, is_for_watch};

use crate::error::{Error, Result};
use crate::marks::Mark;
use crate::target::PRIVATE_DIRECTORY;
use crate::tree::{Tree, no_directory, pinned_root};

/// A directory of a cluster.
#[derive(Clone)]
pub struct Directory {
    pub(crate) client: Client,
    pub(crate) inode: InodeId,
    created: Option<Creation>,
}

/// The entry that was created for a directory.
#[derive(Clone)]
struct Creation {
    parent: InodeId,
    name: Name,
    /// The modification times of the parent before and after the creation.
    times: [Timestamp; 2],
}

impl Directory {
    /// The client must be pinned, and act as root.
    pub(crate) fn of(client: &Client, inode: InodeId) -> Self {
        Self { client: client.clone(), inode, created: None }
    }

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
        match client.resolve(View::Cached, InodeId::ROOT, path).await? {
            Resolved::Directory(inode) => Ok(Self { client, inode, created: None }),
            Resolved::LastMissing(..) if creates && client.grant().read_only => Err(Error::ReadOnly),
            Resolved::LastMissing(parent, name) if creates => {
                if client.within_timeout("create the destination", client.flags(None, parent)).await?.immutable {
                    return Err(Error::Protected { path: "the parent of the destination".to_owned() });
                }
                let maker = client.clone();
                let create = async move {
                    let before = maker.attributes(parent).await?.mtime;
                    let made = maker.make_node(parent, name.clone(), NewNode::Directory, PRIVATE_DIRECTORY).await?;
                    let times = [before, maker.attributes(parent).await?.mtime];
                    maker.sync().await.map(|()| (made.inode, Creation { parent, name, times }))
                };
                let (inode, created) = client.within_timeout("create the destination", Box::pin(create)).await?;
                Ok(Self { client, inode, created: Some(created) })
            }
            _ => Err(no_directory(path)),
        }
    }

    /// Removes the directory if [`Self::open_or_create`] has created it, and it still has no entry and no snapshot.
    pub async fn undo_creation(&self) -> Result<()> {
        let Some(Creation { parent, name, times: [before, after] }) = self.created.clone() else { return Ok(()) };
        if self.attributes().await?.size > 0 || !self.own_snapshots().await?.is_empty() {
            return Ok(());
        }
        let (client, inode) = (self.client.clone(), self.inode);
        let remove = async move {
            if client.lookup(parent, name.clone()).await?.inode != inode {
                return Ok(());
            }
            let is_otherwise_unchanged = client.attributes(parent).await?.mtime == after;
            client.remove_directory(parent, name).await?;
            if is_otherwise_unchanged {
                let changes = AttributeChanges { mtime: Some(TimeChange::At(before)), ..AttributeChanges::default() };
                client.set_attributes(parent, changes).await?;
            }
            client.sync().await
        };
        Ok(self.client.within_timeout("remove the destination", Box::pin(remove)).await?)
    }

    /// Returns the inode number.
    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// Returns the directory's tree in a snapshot.
    pub fn at(&self, snapshot: SnapshotId) -> Tree {
        Tree { client: self.client.clone(), snapshot, top: self.inode, is_live: false }
    }

    /// Returns the snapshots that show the directory, oldest first. The client's root also has those of its ancestors.
    /// The temporary snapshots of transfers and watchers are omitted.
    pub async fn snapshots(&self) -> Result<Vec<VisibleSnapshot>> {
        let mut all = self.client.snapshots(self.inode).await?;
        all.retain(|one| !Mark::Temporary.is_on(one) && !is_for_watch(one.uuid));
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

    /// Returns a name that no snapshot of the directory has. It is `first`, with a number if necessary.
    pub(crate) async fn unused_name(&self, first: &str) -> Result<String> {
        let taken = Vec::from_iter(self.own_snapshots().await?.iter().map(name_of));
        let (mut name, mut number) = (first.to_owned(), 1);
        while taken.contains(&name) {
            number += 1;
            name = format!("{first}-{number}");
        }
        Ok(name)
    }

    /// Returns whether another directory of the same cluster is this one or lies below it.
    pub(crate) async fn contains(&self, other: &Self) -> Result<bool> {
        let mut at = other.inode;
        while at != self.inode && at != InodeId::ROOT {
            at = match self.client.parent(at).await {
                // The other directory lies outside this client's grant.
                Err(ClientError::Fs(_) | ClientError::Refused { .. }) => return Ok(false),
                parent => parent?,
            };
        }
        Ok(at == self.inode)
    }

    pub(crate) async fn attributes(&self) -> Result<Attributes> {
        Ok(self.client.attributes(self.inode).await?)
    }
}

pub(crate) fn name_of(snapshot: &VisibleSnapshot) -> String {
    String::from_utf8_lossy(snapshot.name.as_bytes()).into_owned()
}
