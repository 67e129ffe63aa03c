//! The flags that `chattr` sets. They are stored in an extended attribute that is never listed, because the attributes
//! of an inode cannot gain a field. `SetXattr` and `RemoveXattr` accept its name.

use serde::{Deserialize, Serialize};

use crate::protocol::publication::LABEL_XATTR;

/// The attribute that holds the [letters](InodeFlags::letters) of the flags. An inode without flags does not have it.
pub const FLAGS_XATTR: &[u8] = b"system.cairn.flags";

/// Returns whether an extended attribute is one of Cairn's own records, which no listing shows.
pub fn is_hidden_xattr(name: &[u8]) -> bool {
    name == LABEL_XATTR || name == FLAGS_XATTR
}

/// The protection of a regular file or a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeFlags {
    /// Nothing but the flags may change.
    pub immutable: bool,
    /// Data or entries may be added, but nothing may be changed or removed.
    pub append_only: bool,
}

impl InodeFlags {
    /// Decodes the value of the attribute.
    pub fn of(letters: &[u8]) -> Self {
        Self { immutable: letters.contains(&b'i'), append_only: letters.contains(&b'a') }
    }

    /// Returns the letters that `lsattr` shows.
    pub fn letters(self) -> &'static str {
        ["", "i", "a", "ia"][usize::from(self.immutable) + 2 * usize::from(self.append_only)]
    }

    /// Returns whether any flag is set.
    pub fn any(self) -> bool {
        self.immutable || self.append_only
    }

    /// Returns whether the flags forbid a change. `only_adds` means that the change keeps everything that exists.
    pub fn forbid(self, only_adds: bool) -> bool {
        self.immutable || (self.append_only && !only_adds)
    }
}
