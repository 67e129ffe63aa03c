//! Reads the subtree of a directory in a snapshot.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::extent_page::ExtentPage;
use cairn_client::filesystem::Filesystem;
use cairn_client::snapshots::SnapshotFile;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    Attributes, MetadataReply, MetadataRequest, NewNode, NodeKind, Query, QueryResult,
};
use cairn_proto::protocol::snapshot_changes::Location;
use cairn_proto::tunables::tunables;

use crate::change::Place;
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::window::for_all;

/// A directory and everything below it in a snapshot.
#[derive(Clone)]
pub struct Tree {
    pub(crate) core: Arc<Filesystem>,
    pub(crate) snapshot: SnapshotId,
    pub(crate) top: InodeId,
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
    pub fn new(core: &Arc<Filesystem>, snapshot: SnapshotId, top: InodeId) -> Result<Self> {
        require_root(core)?;
        Ok(Self { core: core.clone(), snapshot, top })
    }

    /// Returns the subtree at a path below the top of this tree.
    pub async fn subtree(&self, path: &Path) -> Result<Self> {
        let mut top = self.top;
        for name in names_in(path)? {
            let found = self.lookup(top, name).await?.filter(|found| found.kind == NodeKind::Directory);
            top = found.ok_or_else(|| no_directory(path))?.inode;
        }
        Ok(Self { top, ..self.clone() })
    }

    async fn query(&self, query: Query) -> Result<QueryResult> {
        self.core.backend().query_at(RequestId::random(), self.snapshot, query).await.map_err(Error::of_read)
    }

    async fn query_attributes(&self, query: Query) -> Result<Attributes> {
        match self.query(query).await? {
            QueryResult::Attributes(attributes) => Ok(attributes),
            _ => Err(Error::unexpected("a query for attributes")),
        }
    }

    async fn query_bytes(&self, query: Query) -> Result<Bytes> {
        match self.query(query).await? {
            QueryResult::Bytes(bytes) => Ok(bytes),
            _ => Err(Error::unexpected("a query for a value")),
        }
    }

    pub(crate) async fn attributes(&self, inode: InodeId) -> Result<Attributes> {
        self.query_attributes(Query::Attributes { inode }).await
    }

    pub(crate) async fn lookup(&self, parent: InodeId, name: Name) -> Result<Option<Attributes>> {
        match self.query_attributes(Query::Lookup { parent, name }).await {
            Err(Error::Cluster(ClientError::Fs(FsError::NotFound))) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns a page of the entries that follow a cookie, and the cookie for the next page if there is one.
    pub(crate) async fn entries(&self, parent: InodeId, after: u64) -> Result<(Vec<Entry>, Option<u64>)> {
        let limit = tunables().first_page_entries;
        let query = Query::ReadDirectory { inode: parent, after, up_to: u64::MAX, limit, attributes: true };
        let (entries, next) = match self.query(query).await? {
            QueryResult::Entries { entries, end: true, .. } => (entries, None),
            QueryResult::Entries { entries, .. } if !entries.is_empty() => {
                let next = entries.last().map(|last| last.cookie);
                (entries, next)
            }
            _ => return Err(Error::unexpected("a listing")),
        };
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
            let QueryResult::Names(mut names) = self.query(Query::Xattrs { inode }).await? else {
                return Err(Error::unexpected("a query for extended attributes"));
            };
            names.sort();
            for name in names {
                xattrs.push((name.clone(), self.query_bytes(Query::Xattr { inode, name }).await?));
            }
        }
        Ok(Metadata::new(attributes, xattrs))
    }

    pub(crate) async fn metadata_of(&self, inode: InodeId) -> Result<Metadata> {
        self.metadata(&self.attributes(inode).await?).await
    }

    /// Returns the properties of an inode that cannot change after its creation.
    pub(crate) async fn node(&self, attributes: &Attributes) -> Result<NewNode> {
        Ok(match attributes.kind {
            NodeKind::File => NewNode::File,
            NodeKind::Directory => NewNode::Directory,
            NodeKind::Symlink => NewNode::Symlink(self.query_bytes(Query::ReadLink { inode: attributes.inode }).await?),
            NodeKind::Fifo => NewNode::Fifo,
            NodeKind::Socket => NewNode::Socket,
            NodeKind::CharDevice => NewNode::CharDevice(attributes.device),
            NodeKind::BlockDevice => NewNode::BlockDevice(attributes.device),
        })
    }

    /// Returns the extents of the first part of a range that is not empty, and the end of that part.
    pub(crate) async fn extents(&self, inode: InodeId, range: Range<u64>) -> Result<(Vec<Extent>, u64)> {
        let query = Query::Extents { inode, from: range.start, to: range.end };
        let result = self.query(query.clone()).await?;
        let page = ExtentPage::of(&query, &result).ok_or_else(|| Error::unexpected("a query for extents"))?;
        let extents = page.extents().iter().filter_map(|extent| extent.slice(range.start, range.end));
        Ok((extents.collect(), page.covered().end))
    }

    /// Reads a range that is not larger than a block. The result is shorter if the file ends within the range.
    pub(crate) async fn read(&self, inode: InodeId, offset: u64, length: u64) -> Result<Bytes> {
        let (reader, request) = (self.core.snapshots(), RequestId::random());
        // A file that has just been opened does not read ahead, so no other data is transferred.
        let file = SnapshotFile::open(reader, request, self.snapshot, inode).await.map_err(Error::of_read)?;
        Ok(file.read(reader, request, offset, length as u32).await.map_err(Error::of_read)?.into())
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
        let (backend, count) = (self.core.backend(), inodes.len());
        let (session, snapshot, top) = (backend.session(), self.snapshot, self.top);
        let message = MetadataRequest::Locate { session, snapshot, top, inodes };
        match backend.ask(RequestId::random(), "find files in a snapshot", message).await? {
            MetadataReply::Located(Ok(found)) if found.len() == count => Ok(found),
            MetadataReply::Located(Err(error)) => Err(Error::of_read(error)),
            _ => Err(Error::unexpected("a search for files")),
        }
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

pub(crate) fn require_root(core: &Filesystem) -> Result<()> {
    if core.settings().grant.grant.users.0 == 0 { Ok(()) } else { Err(Error::NotRoot) }
}

/// Returns the names in a path, which must not contain `..`.
pub(crate) fn names_in(path: &Path) -> Result<Vec<Name>> {
    let parts = path.as_os_str().as_encoded_bytes().split(|byte| *byte == b'/');
    let names = parts.filter(|part| !matches!(part, [] | [b'.'])).map(|part| Name::new(part.to_vec()));
    names.map(|name| name.map_err(|_| no_directory(path))).collect()
}

pub(crate) fn no_directory(path: &Path) -> Error {
    Error::NoDirectory { path: path.to_string_lossy().into_owned() }
}
