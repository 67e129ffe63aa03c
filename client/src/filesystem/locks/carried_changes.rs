//! Makes a lock carry the changes that were made under it. An unlock does not wait for them. Instead the client keeps the
//! lock from other clients until they are stored: a local lock through the file's exclusive lease, and any other one as
//! a retained lock. If another client asks for the lock, the changes are stored at once. While they cannot be stored,
//! the client keeps both them and the lock. `cluster-tests/models/tests/carried_changes.rs` checks these steps.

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
use crate::filesystem::carried_flush::FlushWait;
use crate::lock_table::Unlocks;
use crate::open_files::FileState;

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
        self.shared.files.any_dirty_besides(inode)
            || self.delegations.has_unstored_names()
            || self.shared.files.get(inode).is_some_and(|file| file.lock().buffer.outlasts_lease())
    }

    /// Must precede an unlock or a weaker lock. Returns `None` if the lock may pass to another client at once. The unlock
    /// of a closed file is not `in_call`. It must not be delayed, because its application has already moved on.
    pub(super) async fn carry_changes(
        self: &Arc<Self>,
        request: RequestId,
        inode: InodeId,
        in_call: bool,
    ) -> Option<Carrying> {
        if let Some(file) = self.shared.files.get(inode) {
            file.lock().buffer.note_unlock();
        }
        if !self.has_other_changes(inode) {
            return None;
        }
        if in_call
            && self.shared.unlocks.is_wanted(inode)
            && !self.shared.locks.keeps_any(inode)
            && self.flush.store_unless_stuck(request).await
        {
            return None;
        }
        loop {
            let unlocks = self.unlocks_of(inode);
            let is_over = unlocks.is_over.clone().read_owned().await;
            if !*is_over {
                unlocks.count.fetch_add(1, Ordering::AcqRel);
                return Some(Carrying { unlocks, _in_progress: is_over });
            }
        }
    }

    /// Returns the record of a file's unlocks. A new one gets the task that passes the lock on later.
    fn unlocks_of(self: &Arc<Self>, inode: InodeId) -> Arc<Unlocks> {
        let (unlocks, is_new) = self.shared.unlocks.enter(inode);
        if is_new {
            let passing = pass_on_later(Arc::downgrade(self), inode, unlocks.clone());
            cairn_runtime::task::spawn_on(&self.shared.runtime, passing);
        }
        unlocks
    }

    /// Must follow the flush of a file and the report of its locks, and precede the release of its exclusive lease. Stores
    /// the changes that the file's locks carry if that is quick, and otherwise retains the locks in place of the lease.
    pub(crate) async fn pass_on_or_retain(self: &Arc<Self>, request: RequestId, file: &FileState) {
        let inode = file.inode;
        let has_own_changes = file.lock().buffer.note_release();
        if !has_own_changes && self.pass_on(request, inode, FlushWait::Brief).await {
            return;
        }
        // The lease has to stay while the cluster refuses to retain the locks.
        while !Box::pin(self.retain_file(request, inode, has_own_changes)).await
            && !self.pass_on(request, inode, FlushWait::UntilStuck).await
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the cluster has retained all locks on a file. `adds_changes` means that they carry changes which
    /// no unlock has counted.
    async fn retain_file(self: &Arc<Self>, request: RequestId, inode: InodeId, adds_changes: bool) -> bool {
        loop {
            let unlocks = self.unlocks_of(inode);
            let has_ended = unlocks.has_ended.lock().await;
            if !*has_ended {
                unlocks.count.fetch_add(adds_changes.into(), Ordering::AcqRel);
                let is_retained = self.router.submit(request, Mutation::RetainFile { inode }).await.is_ok();
                unlocks.is_retained.fetch_or(is_retained, Ordering::AcqRel);
                return is_retained;
            }
        }
    }

    /// Stores the changes that preceded the unlocks of a file, and lets other clients have its locks. Returns false if the
    /// changes are not stored in time. The client then still keeps the locks.
    #[boxed]
    pub(super) async fn pass_on(&self, request: RequestId, inode: InodeId, wait: FlushWait) -> bool {
        let Some(unlocks) = self.shared.unlocks.get(inode) else { return true };
        self.shared.unlocks.want(inode);
        let storing = async {
            // Further unlocks wait, because an application could otherwise keep adding changes.
            let is_over = unlocks.is_over.write().await;
            let count = unlocks.count.load(Ordering::Acquire);
            (*is_over || self.flush.store_files(request).await).then_some((is_over, count))
        };
        let stored = tokio::select! {
            biased;
            stored = storing => stored,
            () = self.flush.runs_out(wait) => None,
        };
        let Some((mut is_over, count)) = stored else { return false };
        if !*is_over {
            self.flush.store_names().await;
            *is_over = self.stop_retaining(request, inode, &unlocks, count).await;
        }
        *is_over
    }

    /// Calls [`Self::pass_on`] for all files.
    pub(crate) async fn pass_all_on(&self, request: RequestId) {
        let files = self.shared.unlocks.files().into_iter();
        join_all(Vec::from_iter(files.map(|inode| self.pass_on(request, inode, FlushWait::UntilStuck)))).await;
    }

    /// Passes on a lock that nobody has asked for. Returns false if a change cannot be stored now, or if another unlock
    /// has come in between.
    async fn try_to_pass_on(&self, request: RequestId, inode: InodeId, unlocks: &Unlocks) -> bool {
        let count = unlocks.count.load(Ordering::Acquire);
        if !self.flush.store_files(request).await {
            return false;
        }
        self.flush.store_names().await;
        let mut is_over = unlocks.is_over.write().await;
        *is_over = *is_over || self.stop_retaining(request, inode, unlocks, count).await;
        *is_over
    }

    /// Ends the record of a file's unlocks, unless it has grown since it had `count` unlocks, whose changes are stored.
    #[boxed]
    async fn stop_retaining(&self, request: RequestId, inode: InodeId, unlocks: &Unlocks, count: u64) -> bool {
        let mut has_ended = unlocks.has_ended.lock().await;
        if unlocks.count.load(Ordering::Acquire) != count {
            return false;
        }
        if unlocks.is_retained.load(Ordering::Acquire) {
            let unlock = Mutation::Unlock { inode, owners: vec![LockOwner::RETAINED], range: LockRange::WHOLE };
            // This fails only if the session has ended. The recovery then releases the lock.
            drop(self.router.submit(request, unlock).await);
        }
        *has_ended = true;
        self.shared.unlocks.remove(inode);
        true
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
