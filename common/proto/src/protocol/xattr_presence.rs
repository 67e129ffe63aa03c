//! A summary of which extended attributes an inode has. The summary is part of the inode's `Attributes`.

use serde::{Deserialize, Serialize};

use crate::posix_acl::AclKind;

/// The kinds of extended attributes that an inode has. A client does not need to query the kinds that are absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct XattrPresence {
    /// The inode has an access ACL that the mode bits alone cannot express.
    pub access_acl: bool,
    /// The inode has a default ACL.
    pub default_acl: bool,
    /// The inode has other extended attributes.
    pub others: bool,
}

impl XattrPresence {
    /// Returns whether the inode may have an extended attribute with this name.
    pub fn may_have(&self, name: &[u8]) -> bool {
        match AclKind::of_xattr(name) {
            Some(AclKind::Access) => self.access_acl,
            Some(AclKind::Default) => self.default_acl,
            None => self.others,
        }
    }

    /// Returns whether the inode has any extended attributes.
    pub fn any(&self) -> bool {
        self.access_acl || self.default_acl || self.others
    }
}
