//! The errors of parsing and validating an access control list (ACL).

use crate::limits::POSIX_ACL_MAX_BYTES;
use crate::protocol::FsError;

/// The reason why an ACL is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    /// The value is larger than [`POSIX_ACL_MAX_BYTES`].
    #[error("the ACL has {0} bytes, but the limit is {POSIX_ACL_MAX_BYTES}")]
    TooLarge(usize),
    /// The value does not consist of a header and a whole number of entries.
    #[error("a length of {0} bytes is not a 4-byte header plus 8-byte entries")]
    Length(usize),
    /// The format version is not 2.
    #[error("the ACL has version {0}, but only version 2 is supported")]
    Version(u32),
    /// A tag is unknown to Linux, or it requires a user or group ID and has none.
    #[error("an entry has an invalid combination of tag {tag:#x} and ID {id}")]
    Tag {
        /// The tag's number.
        tag: u16,
        /// The user or group ID of the entry.
        id: u32,
    },
    /// An entry has permission bits other than read, write and execute.
    #[error("an entry has the invalid permissions {0:#o}")]
    Permissions(u16),
    /// The entries are not in the order of their tags, or a tag that must be unique appears twice.
    #[error("entry {0} is out of order")]
    Order(usize),
    /// A user or group is named twice.
    #[error("a user or group is listed twice")]
    Duplicate,
    /// The entry for the owner, the owning group or others is missing, or the ACL names a user or group but has no
    /// mask.
    #[error("a required entry is missing")]
    Missing,
}

impl From<AclError> for FsError {
    fn from(error: AclError) -> Self {
        match error {
            AclError::TooLarge(_) => Self::TooBig,
            AclError::Length(_)
            | AclError::Version(_)
            | AclError::Tag { .. }
            | AclError::Permissions(_)
            | AclError::Order(_)
            | AclError::Duplicate
            | AclError::Missing => Self::Invalid,
        }
    }
}
