//! The types and attributes of inodes. This is part of the `Metadata` service.

use serde::{Deserialize, Serialize};

use super::xattr_presence::XattrPresence;
use crate::clock::Timestamp;
use crate::ids::{DataVersion, InodeId};
use crate::name::Name;

/// The file type of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NodeKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symlink.
    Symlink,
    /// A FIFO.
    Fifo,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// Attributes of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attributes {
    /// The inode.
    pub inode: InodeId,
    /// The file type.
    pub kind: NodeKind,
    /// Permission bits (07777).
    pub mode: u32,
    /// The link count. For a directory, the count is 2 plus the number of subdirectories. A count of 0 means that the
    /// inode exists only because it is still open.
    pub links: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Device number of a device node.
    pub device: u64,
    /// The size in bytes. The size of a directory is its number of entries, and the size of a symlink is the length of
    /// its target.
    pub size: u64,
    /// The number of bytes that extents cover.
    pub allocated: u64,
    /// The last recorded access time. Not every read updates it.
    pub atime: Timestamp,
    /// The time of the last change to the file's data or the directory's entries.
    pub mtime: Timestamp,
    /// The time of the last change to the inode.
    pub ctime: Timestamp,
    /// The creation time.
    pub btime: Timestamp,
    /// A version that changes whenever the data or the size changes.
    pub data_version: DataVersion,
    /// The kinds of extended attributes that the inode has.
    pub xattrs: XattrPresence,
}

/// Decides which reads update the access time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRule {
    /// `relatime`, the default of Linux: the first read after a change, and otherwise one read per day.
    Relative,
    /// `strictatime`: every read.
    Strict,
}

impl Attributes {
    /// Returns whether a read at time `at` updates the access time. A read never moves it backwards.
    pub fn access_is_due(&self, at: Timestamp, rule: AccessRule) -> bool {
        const DAY_SECONDS: i64 = 24 * 60 * 60;
        let is_news = self.atime <= self.mtime || self.atime <= self.ctime;
        let is_old = at.seconds.saturating_sub(self.atime.seconds) >= DAY_SECONDS;
        at > self.atime && (rule == AccessRule::Strict || is_news || is_old)
    }

    /// Returns these attributes with the access time advanced to `at`, if `at` is given and is later than the current
    /// access time.
    pub fn accessed(self, at: Option<Timestamp>) -> Self {
        Self { atime: self.atime.max(at.unwrap_or(self.atime)), ..self }
    }
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DirectoryEntry {
    /// The file name.
    pub name: Name,
    /// The inode that the entry refers to.
    pub inode: InodeId,
    /// The inode's kind.
    pub kind: NodeKind,
    /// The position of the entry in the directory, which is at least 3 and below 2^63. The position never changes while
    /// the entry exists. The cookies 1 and 2 are reserved for `.` and `..`, which the server does not return.
    pub cookie: u64,
    /// The attributes, if they were requested.
    pub attributes: Option<Attributes>,
}
