//! The changes of a transfer, in a form that can be read more than once.

use async_trait::async_trait;
use cairn_proto::ids::InodeId;

use crate::change::Sink;
use crate::error::Result;
use crate::producer::{Data, produce};
use crate::tree::Tree;

/// The origin of changes.
pub(crate) enum Incoming<'a> {
    /// Two trees of the source.
    Trees { old: Option<&'a Tree>, new: &'a Tree },
    /// A send file, in which the top directory has the number `top`.
    File { top: InodeId, changes: &'a mut dyn Listing },
}

/// The changes in a send file.
#[async_trait]
pub(crate) trait Listing: Send {
    /// Pushes all changes, from the first one on.
    async fn list(&mut self, sink: &mut dyn Sink) -> Result<()>;
}

impl Incoming<'_> {
    /// Returns the number that the top directory has in the changes.
    pub(crate) fn top(&self) -> InodeId {
        match self {
            Self::Trees { new, .. } => new.top,
            Self::File { top, .. } => *top,
        }
    }

    /// Pushes all changes. `data` has no effect on a send file, which always contains the data itself.
    pub(crate) async fn push_to(&mut self, data: Data, sink: &mut dyn Sink) -> Result<()> {
        match self {
            Self::Trees { old, new } => produce(*old, new, data, sink).await,
            Self::File { changes, .. } => changes.list(sink).await,
        }
    }
}
