//! The modes and attribute changes that mutations carry. They are part of the `Metadata` service.

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OpenMode {
    /// For reading only.
    Read,
    /// For writing. The client may have buffered data, and the leader asks it to flush that data before responding to
    /// another client about this inode.
    Write,
}

/// What a rename does with the old name, and with a new name that already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replaces the existing entry.
    Replace,
    /// RENAME_NOREPLACE: fails with `Exists`.
    NoReplace,
    /// RENAME_EXCHANGE: swaps the two entries, both of which must exist.
    Exchange,
    /// RENAME_WHITEOUT: leaves a new [`NewNode::WHITEOUT`] under the old name. It cannot be part of a batch.
    ///
    /// [`NewNode::WHITEOUT`]: super::metadata::NewNode::WHITEOUT
    Whiteout {
        /// Whether the new name is treated as with `Replace`, or as with `NoReplace`.
        replaces: bool,
        /// The owner of the whiteout.
        uid: u32,
        /// The group of the whiteout, unless the directory has the setgid bit.
        gid: u32,
    },
}

impl RenameMode {
    /// Returns whether an existing entry under the new name is removed.
    pub fn replaces(self) -> bool {
        matches!(self, Self::Replace | Self::Whiteout { replaces: true, .. })
    }

    /// Returns whether the old name still exists after the rename.
    pub fn keeps_old_name(self) -> bool {
        matches!(self, Self::Exchange | Self::Whiteout { .. })
    }
}

/// The operation that `Allocate` performs on a range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllocateMode {
    /// Allocates the holes in the range, which read as zeros. Existing data is kept.
    Fill,
    /// Allocates the whole range and fills it with zeros.
    Zero,
    /// Turns the range into a hole. The file's size does not change.
    Punch,
}

/// Whether an extended attribute must or must not exist before it is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrMode {
    /// Creates or replaces the attribute.
    Any,
    /// XATTR_CREATE: fails with `Exists` if the attribute exists.
    Create,
    /// XATTR_REPLACE: fails with `NoAttribute` if the attribute does not exist.
    Replace,
    /// Both XATTR_CREATE and XATTR_REPLACE are set, so the call always fails with `Exists` or `NoAttribute`.
    CreateAndReplace,
}

/// A time to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeChange {
    /// The time that the leader recorded in the command.
    Now,
    /// The given time.
    At(Timestamp),
}

impl TimeChange {
    /// Returns the time to set, given that `now` is the command's time.
    pub fn at(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Now => now,
            Self::At(time) => time,
        }
    }
}

/// The attributes to change. None leaves an attribute unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeChanges {
    /// Permission bits (07777).
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Truncates a regular file or extends it with a hole. This also updates the mtime.
    pub size: Option<u64>,
    /// Access time.
    pub atime: Option<TimeChange>,
    /// Modification time.
    pub mtime: Option<TimeChange>,
    /// Clears suid and sgid as a write does (`crate::mode::after_write`), except on directories. The client sets this
    /// flag if the caller lacks CAP_FSETID or changes the file's owner.
    pub clear_suid_sgid: bool,
    /// The ctime that applications have already seen, if the client made the change locally and is sending it later.
    /// `None` means the current time. The value is capped at the leader's clock, and the resulting ctime is always
    /// later than the inode's previous ctime.
    pub ctime: Option<Timestamp>,
}

impl AttributeChanges {
    /// Returns whether the sender has already applied these changes locally under its exclusive lease, and is now
    /// reporting them.
    pub fn was_kept_in_memory(&self) -> bool {
        self.ctime.is_some()
    }

    /// Returns whether the changes set the mode, the owner or the group.
    pub fn sets_permissions(&self) -> bool {
        self.mode.or(self.uid).or(self.gid).is_some()
    }
}

/// How the buffered data of a file relates to its stored data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// The data belongs at its offsets.
    #[default]
    Offsets,
    /// The file was truncated to zero before the data was written.
    Replacement,
    /// All of the data was appended. If another session has changed the file since the sender lost its lease, the part
    /// that the sender has not stored before moves to the file's present end.
    Appended,
    /// Like `Appended`, but the client held a lock meanwhile. The data moves only if the session has lost no lock.
    AppendedUnderLock,
}
