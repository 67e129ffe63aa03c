//! Applies a sequence of changes to a live directory. Everything that moves is first parked in a staging directory, so
//! the order of the renames does not matter.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Attributes;

use crate::change::{Action, Change, Sink};
use crate::directory::Directory;
use crate::error::Result;
use crate::scheduler::Scheduler;
use crate::target::Target;
use crate::tree::Tree;
use crate::window::for_all;

/// A sink that changes a directory. [`Self::finish`] must be called even after an error.
pub(crate) struct Applier {
    target: Arc<Target>,
    scheduler: Scheduler,
    top: InodeId,
    is_removing: bool,
}

impl Applier {
    /// `top` is the number that the directory has at the source. `start` is a snapshot of the directory's present
    /// state, which is needed unless the directory is empty.
    pub(crate) fn new(directory: &Directory, top: InodeId, start: Option<Tree>) -> Self {
        let target = Arc::new(Target::new(directory.client.clone(), directory.inode, top, start));
        let applying = target.clone();
        let scheduler = Scheduler::new(move |step| Box::pin(applying.clone().apply(step)));
        Self { target, scheduler, top, is_removing: true }
    }

    /// See [`Target::identify`].
    pub(crate) fn identify(&self, source: InodeId, inode: InodeId, path: String) {
        self.target.identify(source, inode, path);
    }

    /// See [`Target::stop_inheritance`].
    pub(crate) async fn stop_inheritance(&self, directory: Attributes) -> Result<()> {
        self.target.bounded(move |target| async move { target.stop_inheritance(&directory).await }).await
    }

    /// Waits for the changes that are in progress. `pushed` tells whether all changes were pushed. If so, makes them
    /// durable.
    pub(crate) async fn finish(mut self, pushed: Result<()>) -> Result<()> {
        self.scheduler.drain(pushed).await?;
        self.target.bounded(|target| async move { Ok(target.client.sync().await?) }).await
    }
}

#[async_trait]
impl Sink for Applier {
    async fn push(&mut self, change: Change) -> Result<()> {
        if self.is_removing && !matches!(change.action, Action::Identify(_) | Action::Remove { .. }) {
            self.is_removing = false;
            self.scheduler.drain(Ok(())).await?;
        }
        if change.inode == self.top && matches!(change.action, Action::Finish(_)) {
            self.scheduler.drain(Ok(())).await?;
            let target = &self.target;
            let discard = |inode| target.bounded(move |target| async move { target.discard(inode).await });
            for_all(target.take_parked(), discard).await?;
            target.bounded(|target| async move { target.remove_staging().await }).await?;
        }
        self.scheduler.push(change).await
    }
}
