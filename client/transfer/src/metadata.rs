//! The properties of an inode that a copy preserves, apart from its names and its contents.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use serde::{Deserialize, Serialize};

/// The attributes that are equal in an inode and its copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) kind: NodeKind,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The size of a directory is its number of entries.
    pub(crate) size: u64,
    pub(crate) mtime: Timestamp,
    /// The names and values of the extended attributes, including the ACLs, in the order of their names.
    pub(crate) xattrs: Vec<(Bytes, Bytes)>,
}

impl Metadata {
    pub(crate) fn new(attributes: &Attributes, xattrs: Vec<(Bytes, Bytes)>) -> Self {
        let Attributes { kind, mode, uid, gid, size, mtime, .. } = *attributes;
        Self { kind, mode, uid, gid, size, mtime, xattrs }
    }
}
