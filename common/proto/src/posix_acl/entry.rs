//! One entry of an access control list (ACL).

/// The user or group that an entry applies to. The variants are in the order in which they appear in an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclTag {
    /// ACL_USER_OBJ: the owner.
    UserObj,
    /// ACL_USER: the user with this ID.
    User(u32),
    /// ACL_GROUP_OBJ: the owning group.
    GroupObj,
    /// ACL_GROUP: the group with this ID.
    Group(u32),
    /// ACL_MASK: the maximum permissions of named users, the owning group and named groups.
    Mask,
    /// ACL_OTHER: all other users.
    Other,
}

/// The ID in entries that do not name a user or group.
const UNDEFINED_ID: u32 = u32::MAX;

impl AclTag {
    /// Returns the tag's value in Linux's `<linux/posix_acl.h>`, and the user or group ID.
    pub(super) fn to_wire(self) -> (u16, u32) {
        match self {
            Self::UserObj => (0x01, UNDEFINED_ID),
            Self::User(id) => (0x02, id),
            Self::GroupObj => (0x04, UNDEFINED_ID),
            Self::Group(id) => (0x08, id),
            Self::Mask => (0x10, UNDEFINED_ID),
            Self::Other => (0x20, UNDEFINED_ID),
        }
    }

    /// Decodes a tag and an ID. Returns `None` for a combination that Linux rejects. The ID is ignored for tags that do
    /// not name a user or group.
    pub(super) fn of_wire(tag: u16, id: u32) -> Option<Self> {
        match tag {
            0x01 => Some(Self::UserObj),
            0x02 => (id != UNDEFINED_ID).then_some(Self::User(id)),
            0x04 => Some(Self::GroupObj),
            0x08 => (id != UNDEFINED_ID).then_some(Self::Group(id)),
            0x10 => Some(Self::Mask),
            0x20 => Some(Self::Other),
            _ => None,
        }
    }

    /// Returns whether the tag names a user or a group.
    pub(super) fn is_named(self) -> bool {
        matches!(self, Self::User(_) | Self::Group(_))
    }
}

/// The permissions of one user, group or class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AclEntry {
    /// The user, group or class that the entry applies to.
    pub tag: AclTag,
    /// The permission bits: 4 for read, 2 for write, and 1 for execute or search.
    pub permissions: u8,
}
