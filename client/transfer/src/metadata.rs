//! The properties of an inode that a copy preserves, apart from its names and its contents.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::mode::{SETGID, SETUID};
use cairn_proto::posix_acl::AclKind;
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

    /// Returns whether a copy can leave an inode in this state while it takes the inode through these versions.
    /// `is_new` means that the copy has created it. The modification time can be any, because each write sets it.
    pub(crate) fn is_on_the_way(&self, versions: &[Self], is_new: bool) -> bool {
        let is_private = is_new && self.uid == 0 && (self.mode & 0o077 == 0 || self.kind == NodeKind::Symlink);
        // A write can remove the setuid and setgid bits.
        let has_rights = versions.iter().any(|one| {
            (one.uid, one.gid, one.mode) == (self.uid, self.gid, self.mode | (one.mode & (SETUID | SETGID)))
        });
        // A new inode inherits ACLs, and the new mode alters the former access ACL before that is replaced.
        let has_xattrs = self.xattrs.iter().all(|(name, value)| {
            let (acl, mut known) = (AclKind::of_xattr(name), versions.iter().flat_map(|one| &one.xattrs));
            (is_private && acl.is_some())
                || known.any(|other| other.0 == *name && (other.1 == *value || acl == Some(AclKind::Access)))
        });
        // If an upload fails, a new file gets its attributes without its data.
        let has_size = versions.iter().any(|one| one.size >= self.size)
            && (is_new || versions.iter().any(|one| one.size <= self.size));
        (is_private || has_rights) && has_xattrs && (has_size || self.kind != NodeKind::File)
    }
}
