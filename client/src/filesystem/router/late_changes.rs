//! Orders calls after the changes that have timed out. The kernel orders the calls on an inode only until they return,
//! but a change that was sent can take effect after its call has failed. A late removal or rename could then destroy
//! what the application has stored since.

use std::collections::HashMap;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::calls::detached_call::Deadline;
use crate::cluster::ClientError;

/// The changes that applications' calls have in flight, by the inodes that they affect.
#[derive(Default)]
pub(super) struct LateChanges(Mutex<HashMap<InodeId, Vec<watch::Receiver<Deadline>>>>);

/// A change in flight. Dropping it lets the calls that wait for it continue.
pub(super) struct SentChange<'c> {
    changes: &'c LateChanges,
    inodes: Vec<InodeId>,
    sender: watch::Sender<Deadline>,
}

impl LateChanges {
    /// Records a change of these inodes that is about to be sent. It is late once `deadline` has passed.
    pub(super) fn begin(&self, inodes: Vec<InodeId>, deadline: Deadline) -> SentChange<'_> {
        let (sender, mut sent) = (watch::Sender::new(deadline), self.0.lock());
        for inode in &inodes {
            sent.entry(*inode).or_default().push(sender.subscribe());
        }
        SentChange { changes: self, inodes, sender }
    }

    pub(super) fn has_any(&self, inode: InodeId) -> bool {
        !self.of(inode).is_empty()
    }

    /// Waits until the changes of an inode that are late now have an outcome, but at most for `limit` each.
    pub(super) async fn wait_for(&self, inode: InodeId, limit: Duration) -> Result<(), ClientError> {
        for mut change in self.of(inode) {
            if tokio::time::timeout(limit, change.changed()).await.is_err() {
                let tried = "an earlier change, which has timed out and has no outcome yet".to_owned();
                return Err(ClientError::TimedOut { what: "wait for a change", waited: limit, tried });
            }
        }
        Ok(())
    }

    fn of(&self, inode: InodeId) -> Vec<watch::Receiver<Deadline>> {
        self.0.lock().get(&inode).into_iter().flatten().filter(|change| change.borrow().has_passed()).cloned().collect()
    }
}

impl Drop for SentChange<'_> {
    fn drop(&mut self) {
        let (own, mut sent) = (self.sender.subscribe(), self.changes.0.lock());
        for inode in &self.inodes {
            let Some(mut others) = sent.remove(inode) else { continue };
            others.retain(|change| !change.same_channel(&own));
            if !others.is_empty() {
                sent.insert(*inode, others);
            }
        }
    }
}
