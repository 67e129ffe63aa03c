//! The changes that turn one tree into another. They identify inodes by the numbers that these have at the source.
//!
//! All removals come before all additions, and the last change finishes the top directory. These types are part of the
//! format of a send file, so a change to them needs a new version of that format.

use async_trait::async_trait;
use bytes::Bytes;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{NewNode, NodeKind};
use cairn_proto::protocol::trash::TrashKey;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::metadata::Metadata;

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) parent: InodeId,
    pub(crate) name: Name,
}

/// A change to one inode.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) inode: InodeId,
    pub(crate) action: Action,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Tells where the inode is in the old tree, before another change refers to it.
    Identify(Place),
    /// Removes a name. `is_kept` means that the inode is also in the new tree.
    Remove { place: Place, kind: NodeKind, is_kept: bool },
    /// Gives a name to an inode that exists.
    Link { place: Place, kind: NodeKind },
    /// Creates the inode. `has_links` means that later changes may link it.
    Create { place: Place, node: NewNode, has_links: bool },
    /// Replaces a range of a file. The ranges of one file are in ascending order.
    Write { offset: u64, length: u64, content: Content },
    /// Sets the size and the other attributes, after all changes to the inode's data or entries.
    Finish(Metadata),
}

/// The contents of a range of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Hole,
    /// Zeros that were allocated with fallocate(2).
    Allocated,
    Bytes(Bytes),
    /// Data that has not been read from the source yet. The hash is known if the range is exactly one block.
    Unread(Option<BlockHash>),
    /// The same range of a file in a snapshot of the destination's cluster.
    Shared(SnapshotId, InodeId),
    /// Data with this hash, which is enough for a check.
    Hashed(BlockHash),
    /// The same range of a file in the trash. It is never stored, and must stay the last variant.
    #[serde(skip)]
    Removed(TrashKey),
}

impl Change {
    /// Returns the number of bytes of file data that processing the change may keep in memory.
    pub(crate) fn data_bytes(&self) -> u64 {
        match &self.action {
            Action::Write { length, content, .. } if content.is_data() => *length,
            _ => 0,
        }
    }
}

impl Action {
    /// Returns the entry that the action concerns.
    pub(crate) fn place(&self) -> Option<&Place> {
        match self {
            Self::Identify(place)
            | Self::Remove { place, .. }
            | Self::Link { place, .. }
            | Self::Create { place, .. } => Some(place),
            Self::Write { .. } | Self::Finish(_) => None,
        }
    }
}

impl Content {
    /// Returns whether the bytes pass through this process.
    pub(crate) fn is_data(&self) -> bool {
        matches!(self, Self::Bytes(_) | Self::Unread(_) | Self::Hashed(_))
    }
}

/// A consumer of changes.
#[async_trait]
pub(crate) trait Sink: Send {
    /// Takes the next change. The sink may still be processing it after the call has returned.
    async fn push(&mut self, change: Change) -> Result<()>;
}

/// A sink that calls a function.
pub(crate) struct Each<F>(pub(crate) F);

#[async_trait]
impl<F: FnMut(Change) -> Result<()> + Send> Sink for Each<F> {
    async fn push(&mut self, change: Change) -> Result<()> {
        (self.0)(change)
    }
}

/// A sink that shows each change to a function, and then passes it on to another sink.
pub(crate) struct Watched<'a, F>(pub(crate) F, pub(crate) &'a mut dyn Sink);

#[async_trait]
impl<F: FnMut(&Change) + Send> Sink for Watched<'_, F> {
    async fn push(&mut self, change: Change) -> Result<()> {
        (self.0)(&change);
        self.1.push(change).await
    }
}
