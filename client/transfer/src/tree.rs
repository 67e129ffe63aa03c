//! Reads the subtree of a directory in a snapshot.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use cairn_client::api::{Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_client::cluster::extent_page::ExtentPage;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind, Query};
use cairn_proto::protocol::snapshot_changes::Location;
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use crate::change::Place;
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::window::for_all;

/// A directory and everything below it in a snapshot.
#[derive(Clone)]
pub struct Tree {
    pub(crate) client: Client,
    pub(crate) snapshot: SnapshotId,
    pub(crate) top: InodeId,
    /// Whether entries, attributes and data are read from the live directory instead of the snapshot.
    pub(crate) is_live: bool,
}

/// An entry of a directory.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) place: Place,
    pub(crate) inode: InodeId,
    pub(crate) kind: NodeKind,
    /// The attributes, if they are known already.
    pub(crate) attributes: Option<Attributes>,
}

impl Tree {
    /// Selects a directory in a snapshot. The directory does not have to exist any longer.
    pub fn new(client: &Client, snapshot: SnapshotId, top: InodeId) -> Result<Self> {
        Ok(Self { client: pinned_root(client)?, snapshot, top, is_live: false })
    }

    /// Returns the subtree at a path below the top of this tree.
    pub async fn subtree(&self, path: &Path) -> Result<Self> {
        match self.client.resolve(View::Snapshot(self.snapshot), self.top, path).await.map_err(Error::of_read)? {
            Resolved::Directory(top) => Ok(Self { top, ..self.clone() }),
            _ => Err(no_directory(path)),
        }
    }

    fn view(&self) -> Option<SnapshotId> {
        (!self.is_live).then_some(self.snapshot)
    }

    async fn query<T: 'static>(&self, query: Typed<Query, T>) -> Result<T> {
        self.client.query(self.view(), query).await.map_err(Error::of_read)
    }

    pub(crate) async fn attributes(&self, inode: InodeId) -> Result<Attributes> {
        self.query(typed!(Query::Attributes { inode })).await
    }

    /// Returns the attributes of an entry's inode, and asks for them only if they are not known.
    pub(crate) async fn attributes_of(&self, entry: &Entry) -> Result<Attributes> {
        match entry.attributes {
            Some(known) => Ok(known),
            None => self.attributes(entry.inode).await,
        }
    }

    pub(crate) async fn lookup(&self, parent: InodeId, name: Name) -> Result<Option<Attributes>> {
        match self.query(typed!(Query::Lookup { parent, name })).await {
            Err(Error::Cluster(ClientError::Fs(FsError::NotFound))) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Finds the entries at places that another tree has numbered. `top` is that tree's number for the top directory,
    /// and the ancestors of each place must be among the places. Returns this tree's number and place for each inode.
    pub(crate) async fn translate(
        &self,
        top: InodeId,
        places: Vec<(InodeId, Place)>,
    ) -> Result<HashMap<InodeId, (InodeId, Place)>> {
        let mut children: HashMap<InodeId, Vec<(InodeId, Name)>> = HashMap::new();
        for (inode, Place { parent, name }) in places {
            children.entry(parent).or_default().push((inode, name));
        }
        let (mut found, mut level) = (HashMap::new(), vec![(top, self.top)]);
        while !level.is_empty() {
            let entries = level.into_iter().flat_map(|(other, parent)| {
                let below = children.remove(&other).unwrap_or_default();
                below.into_iter().map(move |(inode, name)| (inode, Place { parent, name }))
            });
            let looked_up = for_all(Vec::from_iter(entries), |(inode, place): (InodeId, Place)| {
                let tree = self.clone();
                async move {
                    let own = tree.lookup(place.parent, place.name.clone()).await?.ok_or(Error::INCONSISTENT)?;
                    Ok((inode, (own.inode, place)))
                }
            })
            .await?;
            level = looked_up.iter().map(|(inode, (own, _))| (*inode, *own)).collect();
            found.extend(looked_up);
        }
        if children.is_empty() { Ok(found) } else { Err(Error::INCONSISTENT) }
    }

    pub(crate) async fn flags(&self, inode: InodeId) -> Result<InodeFlags> {
        self.client.flags(self.view(), inode).await.map_err(Error::of_read)
    }

    /// Returns a page of the entries that follow a cookie, and the cookie for the next page if there is one.
    pub(crate) async fn entries(&self, parent: InodeId, after: u64) -> Result<(Vec<Entry>, Option<u64>)> {
        let limit = tunables().first_page_entries;
        let query = typed!(Query::ReadDirectory { inode: parent, after, up_to: u64::MAX, limit, attributes: true });
        let (entries, end, _) = self.query(query).await?;
        let next = if end { None } else { Some(entries.last().ok_or_else(|| Error::unexpected("a listing"))?.cookie) };
        let entries = entries.into_iter().map(|entry| Entry {
            place: Place { parent, name: entry.name },
            inode: entry.inode,
            kind: entry.kind,
            attributes: entry.attributes,
        });
        Ok((entries.collect(), next))
    }

    pub(crate) async fn metadata(&self, attributes: &Attributes) -> Result<Metadata> {
        let (inode, mut xattrs) = (attributes.inode, Vec::new());
        if attributes.xattrs.any() {
            let mut names = self.query(typed!(Query::Xattrs { inode })).await?;
            names.sort();
            for name in names {
                xattrs.push((name.clone(), self.query(typed!(Query::Xattr { inode, name })).await?));
            }
        }
        Ok(Metadata::new(attributes, xattrs))
    }

    pub(crate) async fn metadata_of(&self, inode: InodeId) -> Result<Metadata> {
        self.metadata(&self.attributes(inode).await?).await
    }

    /// Returns the properties of an inode that cannot change after its creation.
    pub(crate) async fn node(&self, attributes: &Attributes) -> Result<NewNode> {
        let inode = attributes.inode;
        Ok(match attributes.kind {
            NodeKind::File => NewNode::File,
            NodeKind::Directory => NewNode::Directory,
            NodeKind::Symlink => NewNode::Symlink(self.query(typed!(Query::ReadLink { inode })).await?),
            NodeKind::Fifo => NewNode::Fifo,
            NodeKind::Socket => NewNode::Socket,
            NodeKind::CharDevice => NewNode::CharDevice(attributes.device),
            NodeKind::BlockDevice => NewNode::BlockDevice(attributes.device),
        })
    }

    /// Returns the extents of the first part of a range that is not empty, and the end of that part.
    pub(crate) async fn extents(&self, inode: InodeId, range: Range<u64>) -> Result<(Vec<Extent>, u64)> {
        let query = Query::Extents { inode, from: range.start, to: range.end };
        let result = self.client.query_untyped(self.view(), query.clone()).await.map_err(Error::of_read)?;
        let page = ExtentPage::of(&query, &result).ok_or_else(|| Error::unexpected("a query for extents"))?;
        let extents = page.extents().iter().filter_map(|extent| extent.slice(range.start, range.end));
        Ok((extents.collect(), page.covered().end))
    }

    /// Reads a range that is not larger than a block. The result is shorter if the file ends within the range.
    pub(crate) async fn read(&self, inode: InodeId, offset: u64, length: u64) -> Result<Bytes> {
        if self.is_live {
            let file = self.client.open(inode, false).await.map_err(Error::of_read)?;
            return Ok(file.read(offset, length as u32).await?.into());
        }
        let read = self.client.read_in_snapshot(self.snapshot, inode, offset, length as u32);
        Ok(read.await.map_err(Error::of_read)?.into())
    }

    /// Returns the bytes of a part of a file that lies within one extent or hole.
    pub(crate) async fn bytes_of(
        &self,
        inode: InodeId,
        range: Range<u64>,
        content: Option<&ExtentContent>,
    ) -> Result<Option<Bytes>> {
        Ok(match content {
            None | Some(ExtentContent::Unwritten) => None,
            Some(ExtentContent::Inline(bytes)) => Some(bytes.clone()),
            Some(ExtentContent::Block(_)) => Some(self.read(inode, range.start, range.end - range.start).await?),
        })
    }

    /// Returns the locations of those inodes that lie in the tree.
    pub(crate) async fn locate(&self, inodes: BTreeSet<InodeId>) -> Result<HashMap<InodeId, Location>> {
        let inodes = Vec::from_iter(inodes);
        let group_size = tunables().leases_per_message.min(tunables().first_page_entries as usize);
        let groups = inodes.chunks(group_size).map(<[InodeId]>::to_vec).collect();
        let found = for_all(groups, |group| self.clone().locate_group(group)).await?;
        let located = inodes.into_iter().zip(found.into_iter().flatten());
        Ok(located.filter_map(|(inode, location)| Some((inode, location?))).collect())
    }

    async fn locate_group(self, inodes: Vec<InodeId>) -> Result<Vec<Option<Location>>> {
        let count = inodes.len();
        let found = self.client.locate(self.snapshot, self.top, inodes).await.map_err(Error::of_read)?;
        if found.len() == count { Ok(found) } else { Err(Error::unexpected("a search for files")) }
    }

    /// Adds a place for each of these inodes of the tree to `places`, and for each of their ancestors below the top.
    pub(crate) async fn find_ancestors(
        &self,
        mut inodes: BTreeSet<InodeId>,
        places: &mut HashMap<InodeId, Place>,
    ) -> Result<()> {
        loop {
            inodes.retain(|inode| *inode != self.top && !places.contains_key(inode));
            if inodes.is_empty() {
                return Ok(());
            }
            let (mut found, mut parents) = (self.locate(inodes.clone()).await?, BTreeSet::new());
            for inode in inodes {
                let Some(Location::Entry { parent, name }) = found.remove(&inode) else {
                    return Err(Error::unexpected("a search for files"));
                };
                parents.insert(parent);
                places.insert(inode, Place { parent, name });
            }
            inodes = parents;
        }
    }
}

/// Returns a client that acts as root, and that stays in its session. The applier applies the timeouts.
pub(crate) fn pinned_root(client: &Client) -> Result<Client> {
    if client.may_act_as_root() { Ok(client.as_user(0, 0).pinned()) } else { Err(Error::NotRoot) }
}

pub(crate) fn no_directory(path: &Path) -> Error {
    Error::NoDirectory { path: path.to_string_lossy().into_owned() }
}
