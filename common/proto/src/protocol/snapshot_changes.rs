//! The messages with which a client compares two snapshots of a directory.
//!
//! The leader reports only what its history shows: the inodes that are in both snapshots and have changed, and the
//! entries of the older snapshot that have been removed or replaced. The client finds the new entries by listing each
//! changed directory from [`ChangedInode::last_cookie`] on, and walks the subtrees that have arrived or left.

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SnapshotId};
use crate::name::Name;
use crate::protocol::attributes::{Attributes, NodeKind};

/// Selects what is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The older snapshot.
    pub older: SnapshotId,
    /// A newer snapshot of the same directory.
    pub newer: SnapshotId,
    /// A directory that both snapshots contain. Only its subtree is compared.
    pub top: InodeId,
}

/// A position in the leader's history, which has no meaning for the client. The default value is the beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    /// Whether the position is in the history that all snapshots share.
    pub is_shared: bool,
    /// The command that ended the version.
    pub end: u64,
    /// The inode that the version belongs to.
    pub inode: u64,
    /// The cookie, if the version is a directory entry.
    pub cookie: Option<u64>,
}

/// Where an inode lies in the subtree of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// The inode is the top of the subtree.
    Top,
    /// The inode has this name. A file may have further names.
    Entry {
        /// The directory, which also lies in the subtree.
        parent: InodeId,
        /// The name.
        name: Name,
    },
}

/// An inode that lies in the subtree in both snapshots, and whose record has been rewritten between them. Every change
/// to the data, entries, extended attributes or names of an inode rewrites its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedInode {
    /// The inode in the older snapshot.
    pub older: (Attributes, Location),
    /// The inode in the newer snapshot.
    pub newer: (Attributes, Location),
    /// For a directory, the largest cookie that it had assigned in the older snapshot. Any larger cookie is new.
    pub last_cookie: u64,
}

/// A name and the inode that it refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedInode {
    /// The name.
    pub name: Name,
    /// The inode.
    pub inode: InodeId,
    /// The inode's kind.
    pub kind: NodeKind,
}

/// A cookie whose entry differs between the snapshots, in a directory that lies in the subtree in both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedEntry {
    /// The directory, which is also reported as a [`ChangedInode`].
    pub directory: InodeId,
    /// The entry in the older snapshot.
    pub older: NamedInode,
    /// The entry with the same cookie in the newer snapshot. A rename or an exchange can reuse a cookie.
    pub newer: Option<NamedInode>,
}

/// A page of changes, in no particular order. A page may be empty, and a change may appear on more than one page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    /// The changed inodes.
    pub inodes: Vec<ChangedInode>,
    /// The changed entries.
    pub entries: Vec<ChangedEntry>,
    /// The position of the next page, or `None` after the last page.
    pub next: Option<ChangeCursor>,
}
