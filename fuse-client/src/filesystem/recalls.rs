//! Recalls: leases go back to the cluster, because another mount waits for them. The order is:
//!
//! 1. Nothing new is cached, here or in the kernel.
//! 2. The kernel's caches are invalidated; meanwhile this mount goes on taking in writes and answering reads.
//! 3. What is dirty is flushed, the cluster told of locks, and the exclusive lease given up.
//! 4. The recall is answered.
//!
//! Each recall is a task of its own, and none waits for another: shared ones need nobody else, exclusive ones need
//! commits that pass.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_common::client::ClientError;
use cairn_common::ids::{InodeId, RequestId};
use cairn_common::protocol::metadata::{Mutation, OpenMode, SessionEvent};
use cairn_common::telemetry::metric_names::{MOUNT_RECALL_SECONDS, MOUNT_RECALLS};
use parking_lot::Mutex;

use super::Filesystem;
use crate::lease::KernelCached;
use crate::open_files::FileState;

/// The leader hears this often that file data is on its way, if another mount waits for it.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A recall that is being handled. If that ends halfway, the cluster's next reminder begins anew.
struct HandlingRecall<'a> {
    recalls: &'a Mutex<BTreeSet<u64>>,
    ticket: u64,
}

impl<'a> HandlingRecall<'a> {
    /// None: it is being handled already.
    fn begin(recalls: &'a Mutex<BTreeSet<u64>>, ticket: u64) -> Option<Self> {
        let is_new = recalls.lock().insert(ticket);
        // Not `then_some`: what that drops would end the other one.
        is_new.then(|| Self { recalls, ticket })
    }
}

impl Drop for HandlingRecall<'_> {
    fn drop(&mut self) {
        self.recalls.lock().remove(&self.ticket);
    }
}

impl Filesystem {
    /// Handles a recall once: the leader sends it again until it is answered.
    pub(super) async fn handle_recall(self: Arc<Self>, event: SessionEvent) {
        let SessionEvent::Recall { inode, ticket, exclusive, last_name } = event;
        let Some(_handling) = HandlingRecall::begin(&self.recalls, ticket) else { return };
        let begun = Instant::now();
        let request = RequestId::random();
        // From here on no answer to an earlier request counts, and nothing goes out with a TTL.
        let now = self.leases.time().now;
        self.recent_recalls.note(inode, now);
        let giving_up = exclusive.then(|| self.leases.begin_giving_up(|| vec![inode]));
        let (before, cached) = {
            let mut leases = self.leases.lock();
            (leases.remembered(inode), leases.recall(inode, exclusive, now))
        };
        // After that: what was answered meanwhile is among them.
        let held = exclusive.then(|| self.stop_logged_mutations(inode)).filter(|held| !held.inodes().is_empty());
        self.log.lock().held.seen(inode);
        if let Some(before) = before {
            self.remember_recalled(before);
        }
        self.mark_capability_stale(inode);
        if let Some(file) = self.files.get(inode).filter(|_| exclusive) {
            file.lock().exclusive_lease.announce_recall();
        }
        self.invalidate_kernel(inode, cached, exclusive).await;
        if let Some(held) = held {
            self.give_exclusive_up(request, held).await;
        } else if exclusive {
            self.give_lease_up(request, inode).await;
        }
        drop(giving_up);
        let open = self.is_open(inode, last_name);
        if let Err(error) = self.backend.recall_done(ticket, open).await {
            tracing::warn!(%request, %inode, %error, "a recall could not be answered");
        }
        let kind = if exclusive { "exclusive" } else { "shared" };
        metrics::counter!(MOUNT_RECALLS, "kind" => kind).increment(1);
        metrics::histogram!(MOUNT_RECALL_SECONDS, "kind" => kind).record(begun.elapsed());
    }

    async fn invalidate_kernel(&self, inode: InodeId, cached: KernelCached, exclusive: bool) {
        let kernel = self.kernel();
        if cached.names {
            kernel.invalidate_names(inode).await;
        }
        let has_pages = self.files.get(inode).is_some_and(|file| file.is_open());
        if has_pages || exclusive {
            self.recall_pages(inode).await;
        } else if cached.attributes {
            kernel.invalidate_attributes(inode).await;
        } else if cached.acls {
            kernel.invalidate_acls(inode);
        }
    }

    /// Flushes a file and gives the exclusive lease on it up. New writes wait for the end of it.
    async fn give_lease_up(self: &Arc<Self>, request: RequestId, inode: InodeId) {
        // Also when nothing is known of the lease here: the answer that brings it may be on its way. And with
        // a state where there was none: who opens the file meanwhile must find there that the lease ends,
        // because the cluster may end it after it has granted that open another.
        let reference = self.files.reference(inode, OpenMode::Read);
        let file = reference.file();
        file.lock().exclusive_lease.recalled();
        let store = async {
            self.flush_for_good(request, file).await;
            self.tell_locks_for_good(request, inode).await;
        };
        tokio::select! {
            () = store => {}
            never = self.tell_of_progress() => match never {},
        }
        file.lock().exclusive_lease.leave();
        self.report_given_up(request, file).await;
    }

    /// Tells the leader while file data moves: a slow mount is not a dead one.
    async fn tell_of_progress(&self) -> Infallible {
        let Some(transport) = self.backend.transport() else { return std::future::pending().await };
        let mut moved = transport.moving(None);
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let now = transport.moving(None);
            if std::mem::replace(&mut moved, now) < now
                && let Err(error) = self.backend.still_sending().await
            {
                tracing::debug!(%error, "the leader was not told that data is on its way");
            }
        }
    }

    /// Gives the exclusive lease on a file back to the cluster; here it has ended already.
    pub(super) async fn report_given_up(&self, request: RequestId, file: &FileState) {
        let inode = file.inode;
        let giving_up = self.leases.begin_giving_up(|| vec![inode]);
        let given_up = self.submit(request, Mutation::GiveUpExclusive { inodes: vec![inode] }).await;
        if let Err(error) = given_up {
            tracing::warn!(%request, %inode, %error, "an exclusive lease could not be given up");
        }
        drop(giving_up);
        file.lock().exclusive_lease.ended();
        file.exclusive_ended.notify_waiters();
    }

    /// Until nothing is dirty any more, or is lost, which is reported where it belongs.
    async fn flush_for_good(self: &Arc<Self>, request: RequestId, file: &Arc<FileState>) {
        while file.is_dirty() {
            match self.flush_for_other(request, file).await {
                Ok(()) => {}
                // The bytes are still here and still owed to the other mount.
                Err(error @ ClientError::TimedOut { .. }) => {
                    let inode = file.inode;
                    tracing::warn!(%request, %inode, %error, "another mount waits for data that cannot be committed yet");
                }
                Err(_) => return,
            }
        }
    }

    /// Whether programs have the file open. If the recall is for the removal of the last name, the leader registers
    /// this mount for reading by that answer, so it has to release the file when they close it; for writing it is
    /// registered anyway.
    fn is_open(&self, inode: InodeId, last_name: bool) -> bool {
        let Some(file) = self.files.get(inode) else { return false };
        let mut inner = file.lock();
        if !last_name {
            return inner.is_open();
        }
        let reading = inner.registration(OpenMode::Read);
        let is_read = reading.references > 0;
        reading.registered |= is_read;
        is_read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reminder_of_a_recall_that_is_being_handled_changes_nothing() {
        let recalls = Mutex::default();
        let first = HandlingRecall::begin(&recalls, 7);
        assert!(first.is_some());
        assert!(HandlingRecall::begin(&recalls, 7).is_none());
        assert!(HandlingRecall::begin(&recalls, 7).is_none(), "the first goes on");
        drop(first);
        assert!(HandlingRecall::begin(&recalls, 7).is_some(), "it ended, perhaps halfway");
    }
}
