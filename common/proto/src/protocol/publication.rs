//! Atomic and conditional changes of a directory entry, and listings in the order of names. With these, a program can
//! treat files as objects. They are part of the `Metadata` service.
//!
//! A *label* consists of opaque bytes that are stored with an inode when the inode is published. The label of a file
//! describes the published data, for example by a checksum, so it ends when the data changes. The label of a directory
//! lasts until the directory is published again, except for [`IMPLICIT_LABEL`] and [`DELETED_LABEL`]. A label is not
//! listed among the extended attributes, so no copy of a file inherits it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::attributes::{Attributes, NodeKind};
use crate::ids::{DataVersion, InodeId};
use crate::name::Name;

/// The size of the largest label, in bytes.
pub const LABEL_MAX_BYTES: usize = 1 << 10;
/// The largest number of extended attributes that `Query::Contents` reads. It bounds the size of the response.
pub const CONTENTS_XATTRS_MAX: usize = 4;
/// The hidden extended attribute that stores a label, in the form that [`stored_label`] returns.
pub const LABEL_XATTR: &[u8] = b"system.cairn.label";
/// The label of a directory that exists only because the key of an object leads through it. The label
/// ends when anybody changes or renames the directory.
pub const IMPLICIT_LABEL: &[u8] = b"implicit";
/// The label of a directory that was deleted as an object while it still had entries. It ends like [`IMPLICIT_LABEL`].
pub const DELETED_LABEL: &[u8] = b"deleted";
/// The umask with which a directory that has [`IMPLICIT_LABEL`] is made.
pub const IMPLICIT_UMASK: u32 = 0o022;
/// The name of the directories that hold multipart uploads. Each upload is a subdirectory, whose files are its parts.
pub const UPLOADS_DIRECTORY: &str = ".cairn-uploads";

/// What a directory entry must refer to for a change to take effect. The condition is checked when the change is
/// applied, which is after other clients have stored their buffered changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// There is no condition.
    Any,
    /// The name must not exist. Otherwise the error is `Exists`.
    Absent,
    /// The name must refer to this version of this inode. The error is `NotFound` if the name does not exist, and
    /// `Stale` if it refers to anything else.
    Unchanged {
        /// The inode.
        inode: InodeId,
        /// The version of its data.
        data_version: DataVersion,
    },
    /// The name must refer to an inode with this label. The errors are those of `Unchanged`. The removal of
    /// a directory on this condition fails with `NotPermitted` if a setting would be lost with it.
    Labeled(Bytes),
}

/// What a published name refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "PublishedContent")]
pub enum Content {
    /// A new file with this data, which must not exceed the limit for inline data.
    Inline(Bytes),
    /// An unnamed file that the session has open. `Mutation::Publish` keeps its mode and its owner.
    Unnamed(InodeId),
    /// A directory. If the name already refers to a directory, that directory receives the label and the extended
    /// attributes, and keeps its entries, its mode and its owner.
    Directory,
}

/// The fields of `Mutation::Publish`. A file replaces anything but a directory (`IsDirectory`). A directory replaces
/// nothing (`NotDirectory`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The directory. The error is `NotFound` if it has been removed.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
    /// What the name refers to afterwards.
    pub content: Content,
    /// What the name must refer to before.
    pub condition: Condition,
    /// As in `Mutation::Create`.
    pub mode: u32,
    /// As in `Mutation::Create`.
    pub umask: u32,
    /// As in `Mutation::Create`.
    pub uid: u32,
    /// As in `Mutation::Create`.
    pub gid: u32,
    /// Extended attributes in the `user.` namespace. Together, the names and values are at most as large as one value
    /// may be (`TooBig`).
    pub xattrs: Vec<(Bytes, Bytes)>,
    /// The label, of at most [`LABEL_MAX_BYTES`] (`TooBig`). An empty label is the same as none.
    pub label: Bytes,
}

/// A directory entry in the response to `Query::Scan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedName {
    /// The name.
    pub name: Name,
    /// The attributes and the label. They are omitted if a client holds the exclusive lease on the inode, because only
    /// that client knows the current state.
    pub state: Option<(Attributes, Bytes)>,
}

/// A directory entry with the current state of its inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedEntry {
    /// The name.
    pub name: Name,
    /// The attributes.
    pub attributes: Attributes,
    /// The label, which is empty if the inode has none.
    pub label: Bytes,
}

/// Returns the stored form of a label: the version of the data that it describes (8 bytes, big-endian), and the label.
pub fn stored_label(data_version: DataVersion, label: &[u8]) -> Bytes {
    [&data_version.0.to_be_bytes(), label].concat().into()
}

/// Returns the label of an inode, given its stored form. The result is empty if the label has ended.
pub fn current_label(attributes: &Attributes, stored: &Bytes) -> Bytes {
    match stored.first_chunk() {
        Some(version)
            if attributes.kind == NodeKind::Directory || *version == attributes.data_version.0.to_be_bytes() =>
        {
            stored.slice(version.len()..)
        }
        _ => Bytes::new(),
    }
}
