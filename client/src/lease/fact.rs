//! Splits a response from the cluster into cacheable facts, each of which concerns one inode.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, DirectoryEntry, NodeKind, Query, QueryResult};

use crate::cluster::extent_page::{AllExtents, ExtentPage};

/// One piece of information about one inode, taken from a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The attributes of an inode.
    Attributes(Attributes),
    /// The result of looking up a name in a directory.
    Name {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
        /// The inode that the name refers to, or `None` if the name does not exist.
        inode: Option<InodeId>,
    },
    /// The parent of a directory, which `..` refers to.
    Parent {
        /// The directory.
        inode: InodeId,
        /// Its parent.
        parent: InodeId,
    },
    /// The target of a symlink.
    Target {
        /// The symlink.
        inode: InodeId,
        /// Its target.
        target: Bytes,
    },
    /// An extended attribute, or its absence.
    Xattr {
        /// The inode.
        inode: InodeId,
        /// The attribute's name, including its namespace.
        name: Bytes,
        /// The value, or `None` if the attribute does not exist.
        value: Option<Bytes>,
    },
    /// The names of all extended attributes of an inode.
    XattrNames {
        /// The inode.
        inode: InodeId,
        /// The names.
        names: Vec<Bytes>,
    },
    /// Consecutive entries of a directory.
    Page {
        /// The directory.
        inode: InodeId,
        /// The cookie that the entries follow.
        after: u64,
        /// The entries.
        entries: Vec<DirectoryEntry>,
        /// Whether these are the last entries of the directory.
        end: bool,
    },
    /// Entries of a directory that are consecutive in the order of their names.
    Neighbors {
        /// The directory.
        inode: InodeId,
        /// The names in ascending order, each with the inode that it refers to.
        names: Vec<(Name, InodeId)>,
        /// Whether no entry precedes these entries.
        start: bool,
        /// Whether no entry follows these entries.
        end: bool,
    },
    /// All extents of a file.
    Extents {
        /// The file.
        inode: InodeId,
        /// The data version that the extents belong to.
        version: DataVersion,
        /// The extents.
        extents: AllExtents,
    },
}

impl Fact {
    /// Returns the inode whose lease covers this fact.
    pub fn inode(&self) -> InodeId {
        match self {
            Self::Attributes(attributes) => attributes.inode,
            Self::Name { parent, .. } => *parent,
            Self::Parent { inode, .. }
            | Self::Target { inode, .. }
            | Self::Xattr { inode, .. }
            | Self::XattrNames { inode, .. }
            | Self::Page { inode, .. }
            | Self::Neighbors { inode, .. }
            | Self::Extents { inode, .. } => *inode,
        }
    }

    /// Returns the facts that a directory entry provides about its inode.
    fn of_entry(directory: InodeId, attributes: Attributes) -> impl Iterator<Item = Self> {
        let is_directory = attributes.kind == NodeKind::Directory;
        let parent = is_directory.then_some(Self::Parent { inode: attributes.inode, parent: directory });
        std::iter::once(Self::Attributes(attributes)).chain(parent)
    }

    /// Returns all facts in the response to a query.
    pub fn of(query: &Query, result: &Result<QueryResult, FsError>) -> Vec<Self> {
        match (query, result) {
            (Query::Lookup { parent, name }, Ok(QueryResult::Attributes(child))) => {
                let name = Self::Name { parent: *parent, name: name.clone(), inode: Some(child.inode) };
                std::iter::once(name).chain(Self::of_entry(*parent, *child)).collect()
            }
            (Query::Lookup { parent, name }, Err(FsError::NotFound)) => {
                vec![Self::Name { parent: *parent, name: name.clone(), inode: None }]
            }
            (Query::Lookups { parent, names, .. }, Ok(QueryResult::Entries { entries, .. })) => {
                let found: BTreeMap<&Name, InodeId> = entries.iter().map(|entry| (&entry.name, entry.inode)).collect();
                let of_name =
                    |name: &Name| Self::Name { parent: *parent, name: name.clone(), inode: found.get(name).copied() };
                let attributes = entries.iter().filter_map(|entry| entry.attributes);
                names.iter().map(of_name).chain(attributes.flat_map(|found| Self::of_entry(*parent, found))).collect()
            }
            (Query::Neighbors { parent, .. }, Ok(QueryResult::Neighbors { names, start, end })) => {
                vec![Self::Neighbors { inode: *parent, names: names.clone(), start: *start, end: *end }]
            }
            (Query::Attributes { .. }, Ok(QueryResult::Attributes(attributes))) => vec![Self::Attributes(*attributes)],
            (Query::Parent { inode }, Ok(QueryResult::Attributes(parent))) => {
                vec![Self::Parent { inode: *inode, parent: parent.inode }, Self::Attributes(*parent)]
            }
            (Query::ReadLink { inode }, Ok(QueryResult::Bytes(target))) => {
                vec![Self::Target { inode: *inode, target: target.clone() }]
            }
            (Query::Xattr { inode, name }, Ok(QueryResult::Bytes(value))) => {
                vec![Self::Xattr { inode: *inode, name: name.clone(), value: Some(value.clone()) }]
            }
            (Query::Xattr { inode, name }, Err(FsError::NoAttribute)) => {
                vec![Self::Xattr { inode: *inode, name: name.clone(), value: None }]
            }
            (Query::Xattrs { inode }, Ok(QueryResult::Names(names))) => {
                vec![Self::XattrNames { inode: *inode, names: names.clone() }]
            }
            (
                Query::ReadDirectory { inode, after, up_to, .. },
                Ok(QueryResult::Entries { entries, end, last_cookie }),
            ) => {
                let attributes = entries.iter().filter_map(|entry| entry.attributes);
                let attributes = attributes.flat_map(|attributes| Self::of_entry(*inode, attributes));
                // `end` only marks the end of the requested range. The page therefore counts as the last page only if
                // the directory has no newer entries beyond that range.
                let end = *end && up_to >= last_cookie;
                let page = Self::Page { inode: *inode, after: *after, entries: entries.clone(), end };
                std::iter::once(page).chain(attributes).collect()
            }
            (Query::Extents { inode, .. } | Query::SomeExtents { inode, .. }, Ok(result)) => {
                let fact = |page: ExtentPage| {
                    Some(Self::Extents { inode: *inode, version: page.version(), extents: page.into_all()? })
                };
                Vec::from_iter(ExtentPage::of(query, result).and_then(fact))
            }
            (Query::Contents { inode, xattrs }, Ok(QueryResult::Contents { values, extents, data_version })) => {
                let (inode, version) = (*inode, *data_version);
                let xattrs = xattrs.iter().cloned().zip(values.iter().cloned());
                let extents = extents.clone().map(AllExtents::complete);
                let xattrs = xattrs.map(|(name, value)| Self::Xattr { inode, name, value });
                xattrs.chain(extents.map(|extents| Self::Extents { inode, version, extents })).collect()
            }
            (Query::Files { .. }, Ok(QueryResult::Files(files))) => {
                let of_file = |(attributes, extents): &(Attributes, Option<Vec<Extent>>)| {
                    let Attributes { inode, data_version: version, .. } = *attributes;
                    let extents = extents.clone().map(AllExtents::complete);
                    let extents = extents.map(|extents| Self::Extents { inode, version, extents });
                    std::iter::once(Self::Attributes(*attributes)).chain(extents)
                };
                files.iter().flat_map(of_file).collect()
            }
            _ => Vec::new(),
        }
    }
}
