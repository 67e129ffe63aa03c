//! Reads the data of changes from the source, several pages at a time, and passes the changes on in their order.

use std::collections::HashMap;

use async_trait::async_trait;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::{InodeId, SnapshotId};

use crate::change::{Action, Change, Content, Each, Sink};
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::producer::{Data, produce};
use crate::step::{Pager, Step};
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
    let mut loader = Loader { source: new, skip, pager: Pager::default(), window: Window::new(), sink };
    produce(old, new, Data::Unread, &mut loader).await?;
    // The last change finishes the top directory, so no page is incomplete.
    while let Some(step) = loader.window.next().await? {
        loader.pass_on(step).await?;
    }
    Ok(())
}

struct Loader<'a> {
    source: &'a Tree,
    skip: Skip,
    pager: Pager,
    window: Window<Step>,
    sink: &'a mut dyn Sink,
}

impl Loader<'_> {
    async fn pass_on(&mut self, step: Step) -> Result<()> {
        for change in step.into_changes() {
            self.sink.push(change).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Sink for Loader<'_> {
    async fn push(&mut self, mut change: Change) -> Result<()> {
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
        for step in self.pager.push(change) {
            while let Some(oldest) = self.window.make_room().await? {
                self.pass_on(oldest).await?;
            }
            self.window.start(step.data_bytes(), load(self.source.clone(), step));
        }
        Ok(())
    }
}

async fn load(source: Tree, mut step: Step) -> Result<Step> {
    let unread = Vec::from_iter(step.writes.iter_mut().filter(|write| matches!(write.content, Content::Unread(_))));
    let ranges = Vec::from_iter(unread.iter().map(|write| write.range.clone()));
    if let (Some(first), Some(last)) = (ranges.first(), ranges.last()) {
        let read = Cursor::new(Some((&source, step.inode)), first.start..last.end).read_ranges(&ranges).await?;
        for (write, bytes) in unread.into_iter().zip(read) {
            if bytes.len() as u64 != write.range.end - write.range.start {
                return Err(Error::unexpected("a read"));
            }
            write.content = Content::Bytes(bytes);
        }
    }
    Ok(step)
}
