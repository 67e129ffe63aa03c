//! Reads the data of changes from the source, several ranges at a time, and passes the changes on in their order.

use std::collections::HashMap;

use async_trait::async_trait;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::{InodeId, SnapshotId};

use crate::change::{Action, Change, Content, Each, Sink};
use crate::error::{Error, Result};
use crate::producer::{Data, produce};
use crate::tree::Tree;
use crate::window::Window;

/// The files at the destination that already have a block, by the block's hash and its offset in the file.
pub(crate) type Arrived = HashMap<(BlockHash, u64), (SnapshotId, InodeId)>;

/// The whole blocks that do not have to be read.
pub(crate) enum Skip {
    /// Those that the destination has.
    Arrived(Arrived),
    /// All of them, because their hashes are enough.
    All,
}

/// Adds the blocks that `later` has and `base` lacks.
pub(crate) async fn add_arrived(base: &Tree, later: &Tree, arrived: &mut Arrived) -> Result<()> {
    let add = |Change { inode, action }| {
        if let Action::Write { offset, content: Content::Unread(Some(hash)), .. } = action {
            arrived.insert((hash, offset), (later.snapshot, inode));
        }
        Ok(())
    };
    produce(Some(base), later, Data::Unread, &mut Each(add)).await
}

/// Passes all changes from `old` to `new` to a sink, with their data.
pub(crate) async fn produce_loaded(old: Option<&Tree>, new: &Tree, skip: Skip, sink: &mut dyn Sink) -> Result<()> {
    let mut loader = Loader { source: new, skip, window: Window::new(), sink };
    produce(old, new, Data::Unread, &mut loader).await?;
    while let Some(change) = loader.window.next().await? {
        loader.sink.push(change).await?;
    }
    Ok(())
}

struct Loader<'a> {
    source: &'a Tree,
    skip: Skip,
    window: Window<Change>,
    sink: &'a mut dyn Sink,
}

#[async_trait]
impl Sink for Loader<'_> {
    async fn push(&mut self, mut change: Change) -> Result<()> {
        while let Some(oldest) = self.window.make_room().await? {
            self.sink.push(oldest).await?;
        }
        if let Action::Write { offset, content, .. } = &mut change.action
            && let Content::Unread(Some(hash)) = *content
        {
            match &self.skip {
                Skip::All => *content = Content::Hashed(hash),
                Skip::Arrived(arrived) => {
                    if let Some((snapshot, inode)) = arrived.get(&(hash, *offset)) {
                        *content = Content::Shared(*snapshot, *inode);
                    }
                }
            }
        }
        self.window.start(change.data_bytes(), load(self.source.clone(), change));
        Ok(())
    }
}

async fn load(source: Tree, mut change: Change) -> Result<Change> {
    if let Action::Write { offset, length, content: content @ Content::Unread(_) } = &mut change.action {
        let bytes = source.read(change.inode, *offset, *length).await?;
        if bytes.len() as u64 != *length {
            return Err(Error::unexpected("a read"));
        }
        *content = Content::Bytes(bytes);
    }
    Ok(change)
}
