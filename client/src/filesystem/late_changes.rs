//! Orders calls after the changes that have timed out. The kernel orders the requests for an inode only until their
//! responses, but a change can take effect after its request has failed. A late removal, rename or page could then
//! destroy what the application has stored since.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::calls::detached_call::Deadline;
use crate::cluster::ClientError;

/// Changes in progress, by the inodes that they affect.
#[derive(Default)]
pub(super) struct LateChanges(Mutex<HashMap<InodeId, Vec<watch::Receiver<Deadline>>>>);

/// A change in progress. Dropping it lets the calls that wait for it continue.
pub(super) struct Change {
    changes: Arc<LateChanges>,
    inodes: Vec<InodeId>,
    sender: watch::Sender<Deadline>,
}

/// The changes of an inode that were late at one moment.
pub(super) struct Late(Vec<watch::Receiver<Deadline>>);

impl LateChanges {
    /// Records that a change of these inodes begins. It is late once `deadline` has passed.
    pub(super) fn begin(self: &Arc<Self>, inodes: Vec<InodeId>, deadline: Deadline) -> Change {
        let (sender, mut changes) = (watch::Sender::new(deadline), self.0.lock());
        for inode in &inodes {
            changes.entry(*inode).or_default().push(sender.subscribe());
        }
        Change { changes: self.clone(), inodes, sender }
    }

    pub(super) fn of(&self, inode: InodeId) -> Late {
        let changes = self.0.lock();
        Late(changes.get(&inode).into_iter().flatten().filter(|it| it.borrow().has_passed()).cloned().collect())
    }

    pub(super) fn has_any(&self, inode: InodeId) -> bool {
        !self.of(inode).0.is_empty()
    }

    /// Waits until the changes of an inode that are late now have an outcome, but at most for `limit`.
    pub(super) async fn wait_for(&self, inode: InodeId, limit: Duration) -> Result<(), ClientError> {
        let mut late = self.of(inode);
        if late.0.is_empty() || tokio::time::timeout(limit, late.ended()).await.is_ok() {
            return Ok(());
        }
        let tried = "an earlier change, which has timed out and has no outcome yet".to_owned();
        Err(ClientError::TimedOut { what: "wait for a change", waited: limit, tried })
    }
}

impl Late {
    /// Waits until all of these changes have an outcome.
    pub(super) async fn ended(&mut self) {
        for change in &mut self.0 {
            // Nothing is ever sent, so this ends when the sender is dropped.
            let _ = change.changed().await;
        }
    }
}

impl Change {
    pub(super) fn is_among(&self, changes: &Arc<LateChanges>) -> bool {
        Arc::ptr_eq(&self.changes, changes)
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        let (own, mut changes) = (self.sender.subscribe(), self.changes.0.lock());
        for inode in &self.inodes {
            let Some(mut others) = changes.remove(inode) else { continue };
            others.retain(|change| !change.same_channel(&own));
            if !others.is_empty() {
                changes.insert(*inode, others);
            }
        }
    }
}
