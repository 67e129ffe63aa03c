//! Processes the steps of a sequence of changes concurrently, with the same result as in their original order. A step
//! waits for the earlier changes to its inode, to its directory, and to the entries of its inode.

use std::collections::VecDeque;

use cairn_proto::ids::InodeId;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::sync::oneshot;

use crate::change::Change;
use crate::error::Result;
use crate::step::{Pager, Step};
use crate::window::Window;

/// A step that may still be in progress.
struct Started {
    inode: InodeId,
    parent: Option<InodeId>,
    /// Receives a value if the step succeeds, and is closed otherwise.
    success: Shared<oneshot::Receiver<()>>,
}

/// The steps that are in progress, oldest first.
pub(crate) struct Scheduler {
    process: Box<dyn Fn(Step) -> BoxFuture<'static, Result<()>> + Send + Sync>,
    pager: Pager,
    window: Window<()>,
    started: VecDeque<Started>,
}

impl Scheduler {
    pub(crate) fn new(process: impl Fn(Step) -> BoxFuture<'static, Result<()>> + Send + Sync + 'static) -> Self {
        Self { process: Box::new(process), pager: Pager::default(), window: Window::new(), started: VecDeque::new() }
    }

    /// Takes the next change. An error belongs to an earlier change.
    pub(crate) async fn push(&mut self, change: Change) -> Result<()> {
        for step in self.pager.push(change) {
            self.start(step).await?;
        }
        Ok(())
    }

    async fn start(&mut self, step: Step) -> Result<()> {
        while self.window.make_room().await?.is_some() {
            self.started.pop_front();
        }
        let (inode, parent, mut earlier) = (step.inode, step.parent(), Vec::new());
        for other in self.started.iter().rev() {
            if other.inode == inode || Some(other.inode) == parent || other.parent == Some(inode) {
                earlier.push(other.success.clone());
            }
            // That step has itself waited for everything that concerns the inode.
            if other.inode == inode && parent.is_none() {
                break;
            }
        }
        let (succeeded, success) = oneshot::channel();
        self.started.push_back(Started { inode, parent, success: success.shared() });
        let (bytes, work) = (step.data_bytes(), (self.process)(step));
        self.window.start(bytes, async move {
            for success in earlier {
                if success.await.is_err() {
                    // The step that failed is older, so the window reports its error first.
                    return Ok(());
                }
            }
            work.await?;
            let _ = succeeded.send(());
            Ok(())
        });
        Ok(())
    }

    /// Waits for all steps, even if some of them fail. Returns the first error, which may be that of `pushed`. After
    /// such an error, the incomplete page is dropped.
    pub(crate) async fn drain(&mut self, pushed: Result<()>) -> Result<()> {
        let mut outcome = match self.pager.take() {
            Some(step) if pushed.is_ok() => self.start(step).await,
            _ => pushed,
        };
        while self.started.pop_front().is_some() {
            outcome = outcome.and(self.window.next().await.map(drop));
        }
        outcome
    }
}
