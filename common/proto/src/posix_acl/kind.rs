//! The two kinds of access control list (ACL) that an inode can have.

use serde::{Deserialize, Serialize};

/// The kind of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AclKind {
    /// The ACL that controls access to the inode.
    Access,
    /// The ACL that new inodes inherit from the directory in which they are created.
    Default,
}

impl AclKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Access, Self::Default];

    /// Returns the name of the extended attribute that exposes this kind of ACL.
    pub const fn xattr_name(self) -> &'static str {
        match self {
            Self::Access => "system.posix_acl_access",
            Self::Default => "system.posix_acl_default",
        }
    }

    /// Returns the kind of ACL that an extended attribute exposes, if any.
    pub fn of_xattr(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.xattr_name().as_bytes() == name)
    }
}
