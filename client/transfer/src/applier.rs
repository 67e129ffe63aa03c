//! Applies a sequence of changes to a live directory. Everything that moves is first parked in a staging directory, so
//! the order of the renames does not matter.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Attributes;
use futures::future::BoxFuture;

use crate::change::{Action, Change, Sink};
use crate::directory::Directory;
use crate::error::{Error, Result};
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
        Self { target, scheduler: Scheduler::new(), top, is_removing: true }
    }

    /// See [`Target::stop_inheritance`].
    pub(crate) async fn stop_inheritance(&self, directory: Attributes) -> Result<()> {
        bounded(self.target.clone(), |target| async move { target.stop_inheritance(&directory).await }).await
    }

    /// Waits for the changes that are in progress. `pushed` tells whether all changes were pushed. If so, makes them
    /// durable.
    pub(crate) async fn finish(mut self, pushed: Result<()>) -> Result<()> {
        pushed.and(self.scheduler.drain().await)?;
        bounded(self.target, |target| async move { Ok(target.client.sync().await?) }).await
    }
}

#[async_trait]
impl Sink for Applier {
    async fn push(&mut self, change: Change) -> Result<()> {
        if self.is_removing && !matches!(change.action, Action::Identify(_) | Action::Remove { .. }) {
            self.is_removing = false;
            self.scheduler.drain().await?;
        }
        if change.inode == self.top && matches!(change.action, Action::Finish(_)) {
            self.scheduler.drain().await?;
            let discard =
                |inode| bounded(self.target.clone(), move |target| async move { target.discard(inode).await });
            for_all(self.target.take_parked(), discard).await?;
            bounded(self.target.clone(), |target| async move { target.remove_staging().await }).await?;
        }
        let target = self.target.clone();
        let apply = |change| bounded(target, |target| async move { target.apply(change).await });
        self.scheduler.start(change, apply).await
    }
}

/// Runs a step with the client's timeout. Without it, a mutation would wait for as long as the cluster has no quorum.
fn bounded<F: Future<Output = Result<()>> + Send + 'static>(
    target: Arc<Target>,
    step: impl FnOnce(Arc<Target>) -> F,
) -> BoxFuture<'static, Result<()>> {
    let step = step(target.clone());
    let outcome = target.client.within_timeout("change the destination", Box::pin(async move { Ok(step.await) }));
    Box::pin(async move {
        match outcome.await {
            Err(error) | Ok(Err(Error::Cluster(error))) => Err(Error::Destination(error)),
            Ok(outcome) => outcome,
        }
    })
}
