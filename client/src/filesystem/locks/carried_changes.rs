//! Makes a lock carry the changes that were made under it. An unlock does not wait for them. Instead the client keeps the
//! lock from other clients until they are stored: a local lock through the file's exclusive lease, and any other one as
//! a retained lock. If another client asks for the lock, the changes are stored at once.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::locks::{LockOwner, LockRange};
use cairn_proto::protocol::metadata::Mutation;
use cairn_runtime::boxed;
use futures::future::join_all;
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::Instant;

use super::Locks;
use crate::lock_table::Unlocks;

/// The interval at which the client checks whether it can pass on a lock that nobody has asked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// An unlock in progress that must not let the lock pass to another client.
pub(super) struct Carrying {
    unlocks: Arc<Unlocks>,
    _in_progress: OwnedRwLockReadGuard<bool>,
}

impl Carrying {
    /// Returns the mutation that retains an owner's locks in the cluster.
    pub(super) fn retain(&self, inode: InodeId, owner: LockOwner, range: LockRange, unlock: bool) -> Mutation {
        self.unlocks.is_retained.store(true, Ordering::Release);
        Mutation::RetainLocks { inode, owner, range, unlock }
    }
}

impl Locks {
    /// Returns whether the client has unstored changes that the recall of this file's lease would not store.
    fn has_other_changes(&self, inode: InodeId) -> bool {
        self.shared.files.any_dirty_besides(inode) || self.delegations.has_unstored_names()
    }

    /// Must precede an unlock or a weaker lock. Returns `None` if the lock may pass to another client at once. The unlock
    /// of a closed file is not `in_call`. It must not be delayed, because its application has already moved on.
    pub(super) async fn carry_changes(
        self: &Arc<Self>,
        request: RequestId,
        inode: InodeId,
        in_call: bool,
    ) -> Option<Carrying> {
        if !self.has_other_changes(inode) {
            return None;
        }
        if in_call && self.shared.unlocks.is_wanted(inode) && !self.shared.locks.keeps_any(inode) {
            self.writeback.store_for_lock(request, true).await;
            return None;
        }
        loop {
            let (unlocks, is_new) = self.shared.unlocks.enter(inode);
            if is_new {
                let (locks, unlocks) = (Arc::downgrade(self), unlocks.clone());
                cairn_runtime::task::spawn_on(&self.shared.runtime, pass_on_later(locks, inode, unlocks));
            }
            let is_over = unlocks.is_over.clone().read_owned().await;
            if !*is_over {
                unlocks.count.fetch_add(1, Ordering::AcqRel);
                return Some(Carrying { unlocks, _in_progress: is_over });
            }
        }
    }

    /// Stores the changes that preceded the unlocks of a file, and lets other clients have its locks. This waits only for
    /// servers, so the release of a lease may call it.
    pub(crate) async fn pass_on(&self, request: RequestId, inode: InodeId) {
        let Some(unlocks) = self.shared.unlocks.get(inode) else { return };
        self.shared.unlocks.want(inode);
        // Further unlocks wait, because an application could otherwise keep adding changes.
        let mut is_over = unlocks.is_over.write().await;
        if !*is_over {
            self.writeback.store_for_lock(request, true).await;
            self.stop_retaining(request, inode, &unlocks, &mut is_over).await;
        }
    }

    /// Calls [`Self::pass_on`] for all files.
    pub(crate) async fn pass_all_on(&self, request: RequestId) {
        let files = self.shared.unlocks.files();
        join_all(Vec::from_iter(files.into_iter().map(|inode| self.pass_on(request, inode)))).await;
    }

    /// Passes on a lock that nobody has asked for. Returns false if a change cannot be stored now, or if another unlock
    /// has come in between.
    async fn try_to_pass_on(&self, request: RequestId, inode: InodeId, unlocks: &Unlocks) -> bool {
        let count = unlocks.count.load(Ordering::Acquire);
        let is_stored = self.writeback.store_for_lock(request, false).await;
        let mut is_over = unlocks.is_over.write().await;
        if is_stored && !*is_over && unlocks.count.load(Ordering::Acquire) == count {
            self.stop_retaining(request, inode, unlocks, &mut is_over).await;
        }
        *is_over
    }

    #[boxed]
    async fn stop_retaining(&self, request: RequestId, inode: InodeId, unlocks: &Unlocks, is_over: &mut bool) {
        if unlocks.is_retained.load(Ordering::Acquire) {
            let unlock = Mutation::Unlock { inode, owners: vec![LockOwner::RETAINED], range: LockRange::WHOLE };
            // This fails only if the session has ended. The recovery then releases the lock.
            drop(self.router.submit(request, unlock).await);
        }
        *is_over = true;
        self.shared.unlocks.remove(inode);
    }
}

/// Passes a lock on once the background flush has stored the changes, or would have stored them. While the application
/// keeps locking and unlocking the file, the client keeps the lock and sends nothing.
async fn pass_on_later(locks: Weak<Locks>, inode: InodeId, unlocks: Arc<Unlocks>) {
    let (mut count, mut since) = (0, Instant::now());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(locks) = locks.upgrade() else { return };
        if *unlocks.is_over.read().await {
            return;
        }
        let newest = unlocks.count.load(Ordering::Acquire);
        if std::mem::replace(&mut count, newest) != newest {
            since = Instant::now();
        } else if !locks.has_other_changes(inode) || since.elapsed() > 2 * locks.shared.settings.flush_interval {
            if locks.try_to_pass_on(RequestId::random(), inode, &unlocks).await {
                return;
            }
            since = Instant::now();
        }
    }
}
