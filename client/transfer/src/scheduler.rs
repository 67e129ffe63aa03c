//! Processes changes concurrently, with the same result as in their original order. A change waits for the earlier
//! changes to its inode, to its directory, and to the entries of its inode.

use std::collections::VecDeque;

use cairn_proto::ids::InodeId;
use futures::FutureExt;
use futures::future::Shared;
use tokio::sync::oneshot;

use crate::change::Change;
use crate::error::Result;
use crate::window::Window;

/// A change that may still be in progress.
struct Started {
    inode: InodeId,
    parent: Option<InodeId>,
    /// Receives a value if the change succeeds, and is closed otherwise.
    success: Shared<oneshot::Receiver<()>>,
}

/// The changes that are in progress, oldest first.
pub(crate) struct Scheduler {
    window: Window<()>,
    started: VecDeque<Started>,
}

impl Scheduler {
    pub(crate) fn new() -> Self {
        Self { window: Window::new(), started: VecDeque::new() }
    }

    /// Starts to process a change. An error belongs to an earlier change.
    pub(crate) async fn start<F: Future<Output = Result<()>> + Send + 'static>(
        &mut self,
        change: Change,
        process: impl FnOnce(Change) -> F,
    ) -> Result<()> {
        while self.window.make_room().await?.is_some() {
            self.started.pop_front();
        }
        let (inode, parent, mut earlier) = (change.inode, change.parent(), Vec::new());
        for other in self.started.iter().rev() {
            if other.inode == inode || Some(other.inode) == parent || other.parent == Some(inode) {
                earlier.push(other.success.clone());
            }
            // That change has itself waited for everything that concerns the inode.
            if other.inode == inode && parent.is_none() {
                break;
            }
        }
        let (succeeded, success) = oneshot::channel();
        self.started.push_back(Started { inode, parent, success: success.shared() });
        let (bytes, work) = (change.data_bytes(), Box::pin(process(change)));
        self.window.start(bytes, async move {
            for success in earlier {
                if success.await.is_err() {
                    // The change that failed is older, so the window reports its error first.
                    return Ok(());
                }
            }
            work.await?;
            let _ = succeeded.send(());
            Ok(())
        });
        Ok(())
    }

    /// Waits for all changes, even if some of them fail. Returns the first error.
    pub(crate) async fn drain(&mut self) -> Result<()> {
        let mut outcome = Ok(());
        while self.started.pop_front().is_some() {
            outcome = outcome.and(self.window.next().await.map(drop));
        }
        outcome
    }
}
