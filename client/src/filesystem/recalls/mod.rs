//! Handles recalls, by which the leader takes back a lease that another client is waiting for. The steps are:
//!
//! 1. The client stops caching new data about the inode, both in its own cache and in the kernel.
//! 2. It invalidates the kernel's caches, while it continues to accept writes and serve reads. It waits for the
//!    kernel's pages only for a fixed time.
//! 3. It flushes the dirty data, reports its locks to the cluster, and releases the exclusive lease.
//! 4. It acknowledges the recall.
//!
//! If the waiting mutation cannot change the data, an open file keeps its pages under a page lease. If it changes only
//! some entries of a directory, the client may keep the others. If it changes a file from an offset on, the client keeps
//! the prefix.
//!
//! Clients that write or lock one file take turns with the lease. If only such clients are waiting, this client finishes
//! its turn before the first step. It also lets an application finish a rewrite of the file.
//!
//! Each recall runs in its own task, and no recall waits for another recall. The recall of a shared lease depends on no
//! other request. The recall of an exclusive lease depends only on commits, which do not wait for other clients
//! ([`crate::calls::release_task`]). Two recalls of one lease may overlap. Each then performs all steps, because the
//! client cannot tell whether the second recall concerns a newer lease.

mod invalidations;
mod orphaned_registrations;
pub(super) mod session_events;

use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{LeaseRecall, OpenMode, RecallScope};
use cairn_runtime::telemetry::metric_names::{MOUNT_RECALL_SECONDS, MOUNT_RECALLS};
use futures::future::{OptionFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::invalidations::Invalidations;
use super::cache::MetadataCache;
use super::delegations::Delegations;
use super::locks::Locks;
use super::registrations::Registrations;
use super::router::Router;
use super::shared::Shared;
use super::turns;
use super::writeback::Writeback;
use crate::calls::release_task::as_release;
use crate::cluster::ClientError;
use crate::lease::{KernelCached, LeaseEvent, ReleasePhase};
use crate::lease_manager::LeaseRelease;
use crate::open_files::FileState;

/// Why exclusive leases are released.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// A mutation is waiting.
    Recall,
    /// The session is being suspended, so the delegations are released in the same round trip.
    Handover,
}

/// Marks a recall as being handled until the result is dropped, or returns `None` if it is marked already. If the
/// handler stops halfway, it runs again when the leader resends the recall.
fn begin_handling(recalls: &Mutex<BTreeSet<u64>>, ticket: u64) -> Option<impl Send> {
    let is_new = recalls.lock().insert(ticket);
    // With `then_some`, a duplicate recall would drop a guard, and so remove the mark of the running handler.
    is_new.then(|| DropGuard::new(ticket, move |ticket| _ = recalls.lock().remove(&ticket)))
}

component! {
    /// Handles the leader's recall of a single lease, and the start of a new lease epoch, which invalidates all shared
    /// leases.
    pub(crate) struct Recalls {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        registrations: Arc<Registrations>,
        writeback: Arc<Writeback>,
        locks: Arc<Locks>,
    } with {
        /// The IDs (tickets) of the recalls that are being handled.
        tickets: Mutex<BTreeSet<u64>> = Mutex::default(),
        invalidations: Invalidations = Invalidations::default(),
        /// Held while the client switches to a new lease epoch.
        switching_epoch: tokio::sync::Mutex<()> = tokio::sync::Mutex::default(),
        newest_epoch: watch::Sender<LeaseGeneration> = watch::Sender::new(LeaseGeneration(0)),
    }
}

impl Recalls {
    /// Handles a recall and ignores duplicates. The leader resends a recall until it is acknowledged.
    async fn handle_recall(self: Arc<Self>, recall: LeaseRecall) {
        let LeaseRecall { inode, ticket, exclusive, last_name, scope, options } = recall;
        let Some(_handling) = begin_handling(&self.tickets, ticket) else { return };
        self.shared.kernel().recalled(inode);
        let rewritten = self.shared.files.get(inode).filter(|_| exclusive);
        let _rewrites_wait = OptionFuture::from(rewritten.map(FileState::finish_rewrite)).await;
        let turn_over = if exclusive { turns::finish(&self.shared, inode, options).await } else { None };
        let begun = Instant::now();
        let request = RequestId::random();
        // From now on, responses to earlier requests are not cached, and replies to the kernel have no TTL.
        let now = self.shared.leases.time().now;
        self.cache.recent_recalls().note(inode, now);
        if let (RecallScope::Entries(names), false) = (&scope, exclusive)
            && self.keep_other_entries(inode, names, now).await
        {
            return self.acknowledge(request, (inode, ticket), exclusive, true, begun).await;
        }
        let lease = exclusive.then(|| self.shared.leases.begin_lease_release(|| vec![inode]));
        let same_data = options.same_data;
        let (invalidation, keeps_part) = {
            let mut cache = self.shared.leases.lock();
            let kept = match scope {
                _ if same_data => cache.recall_metadata(inode, now),
                RecallScope::DataFrom(offset) if !exclusive => cache.recall_data(inode, offset, now),
                _ => None,
            };
            let cached = kept.unwrap_or_else(|| cache.recall(inode, exclusive, now));
            (self.invalidations.begin(inode, cached), kept.is_some())
        };
        let delegations = lease.as_ref().map(|lease| self.announce(inode, lease));
        self.delegations.mark_seen(inode);
        self.cache.mark_capability_stale(inode);
        // Linux would drop the pages of a prefix as soon as it saw the new attributes.
        match keeps_part && same_data {
            true => self.cache.invalidate_attributes(inode, invalidation.cached).await,
            false => self.cache.invalidate_kernel(inode, invalidation.cached, exclusive).await,
        }
        drop(invalidation);
        let _writes_wait = turn_over.as_ref().map(|turn_over| turn_over.file.begin_phase(ReleasePhase::WritesWait));
        if let Some((lease, delegations)) = lease.zip(delegations) {
            match delegations.inodes().is_empty() {
                true => self.release(request, lease, Reason::Recall).await,
                false => self.router.release_exclusive(request, delegations).await,
            }
        }
        let mut open = self.is_open(inode, last_name);
        if keeps_part && !open {
            // The leader will not recall the pages. The file may be open for writing, or may be opened just now.
            self.shared.leases.lock().end_partial_lease(inode);
            self.cache.invalidate_kernel(inode, KernelCached::default(), false).await;
            open = self.is_open(inode, last_name);
        }
        self.acknowledge(request, (inode, ticket), exclusive, open, begun).await;
    }

    /// Drops the attributes, the listing and these entries of a directory, if the other entries are worth keeping.
    /// Otherwise returns false, and the caller must drop everything.
    async fn keep_other_entries(&self, directory: InodeId, names: &[Name], now: Duration) -> bool {
        // Under a delegation, the cache can have entries that the cluster lacks.
        if self.delegations.inspect(|held| held.holds(directory)) {
            return false;
        }
        let invalidation = {
            let mut cache = self.shared.leases.lock();
            let Some(cached) = cache.recall_entries(directory, names, now) else { return false };
            self.invalidations.begin(directory, cached)
        };
        self.delegations.mark_seen(directory);
        if invalidation.cached.names {
            self.shared.kernel().invalidate_entries(directory, names).await;
        }
        self.cache.invalidate_attributes(directory, invalidation.cached).await;
        true
    }

    /// Tells the leader that a recall is complete.
    async fn acknowledge(
        &self,
        request: RequestId,
        (inode, ticket): (InodeId, u64),
        exclusive: bool,
        open: bool,
        begun: Instant,
    ) {
        if let Err(error) = self.shared.backend.recall_done(ticket, open).await {
            tracing::warn!(%request, %inode, %error, "cannot respond to a recall");
        }
        let kind = if exclusive { "exclusive" } else { "shared" };
        metrics::counter!(MOUNT_RECALLS, "kind" => kind).increment(1);
        metrics::histogram!(MOUNT_RECALL_SECONDS, "kind" => kind).record(begun.elapsed());
    }

    /// Stores the buffered changes of an inode and releases its exclusive lease, although no other client needs it.
    /// The cached entries of a directory stay valid. The kernel could not drop them while it waits for the caller.
    pub(super) async fn stop_buffering(&self, request: RequestId, inode: InodeId, is_file: bool) {
        let lease = self.shared.leases.begin_lease_release(|| vec![inode]);
        let now = self.shared.leases.time().now;
        let cached = is_file.then(|| self.shared.leases.lock().recall(inode, true, now));
        let delegations = self.announce(inode, &lease);
        self.delegations.mark_seen(inode);
        if let Some(cached) = cached {
            self.cache.invalidate_kernel(inode, cached, true).await;
        }
        self.router.release_exclusive(request, delegations).await;
        as_release(self.release(request, lease, Reason::Recall)).await;
    }

    /// Releases all exclusive leases before a handover. This works like a recall of each lease, but does not wait for
    /// the kernel to drop its pages, and needs only a few messages.
    pub(super) async fn release_all_exclusive(&self, request: RequestId) {
        let mut files = self.shared.files.all();
        files.retain(|file| file.lock().exclusive_lease.is_held());
        files.sort_unstable_by_key(|file| file.inode);
        let leases = self.shared.leases.begin_lease_release(|| files.iter().map(|file| file.inode).collect());
        for file in files {
            file.lock().exclusive_lease.apply(LeaseEvent::Announced);
            // This client needs the record if the handover is canceled.
            if file.is_open() {
                self.cache.pages().fills_unleased(file.inode);
            }
        }
        as_release(self.release(request, leases, Reason::Handover)).await;
    }

    /// Announces the release of an inode's exclusive lease, and returns the delegations that end with it. The release
    /// has begun in the lease cache before, because a delegation that arrived in between would not be released.
    fn announce(&self, inode: InodeId, _begun: &LeaseRelease<'_>) -> LeaseRelease<'_> {
        if let Some(file) = self.shared.files.get(inode) {
            file.lock().exclusive_lease.apply(LeaseEvent::Announced);
        }
        self.delegations.stop_logged_mutations(inode)
    }

    /// Stores what the exclusive leases on files cover, and releases them. New writes wait until that is complete.
    async fn release(&self, request: RequestId, leases: LeaseRelease<'_>, reason: Reason) {
        // The client sends a release even if it has no record of the lease. The response that grants the lease may
        // still be in flight.
        //
        // Taking a reference creates the file's state if necessary, so that the state can record that the lease is
        // ending. A concurrent open needs that record. Otherwise the open could obtain a new lease. The release that is
        // sent here would then end the new lease while the client is still using it.
        let reference = |inode: &InodeId| self.shared.files.reference(*inode, OpenMode::Read);
        let references = Vec::from_iter(leases.inodes().iter().map(reference));
        let files = Vec::from_iter(references.iter().map(|reference| reference.file()));
        files.iter().for_each(|file| file.lock().exclusive_lease.apply(LeaseEvent::StopBuffering));
        join_all(Vec::from_iter(files.iter().map(|file| self.store_for_release(request, file)))).await;
        let sending = files.iter().map(|file| file.begin_phase(ReleasePhase::Sending)).collect();
        let sent = self.registrations.send_release(request, leases, sending);
        match reason {
            Reason::Recall => sent.await,
            Reason::Handover => {
                tokio::join!(sent, self.router.release_exclusive(request, self.delegations.begin_release_of_all()));
            }
        }
    }

    /// Stores the data and the locks that a file's exclusive lease covers, and settles the changes that its locks carry.
    async fn store_for_release(&self, request: RequestId, file: &Arc<FileState>) {
        // After a timeout, the data is still buffered and the other client is still waiting for it. Data that lacks
        // space outlasts the lease. After any other error, the flush has reported the lost data.
        while file.is_dirty() {
            match self.writeback.flush_for_other(request, file).await {
                Ok(()) => {}
                Err(error @ ClientError::TimedOut { .. }) => tracing::warn!(
                    %request, inode = %file.inode, %error,
                    "another client is waiting for data that cannot be committed yet"
                ),
                Err(_) => break,
            }
        }
        self.locks.report_locks_until_done(request, file.inode).await;
        self.locks.pass_on_or_retain(request, file).await;
    }

    /// Returns whether applications have the file open. `last_name` means that another client is removing the file's
    /// last name. If this function then returns true and the removal succeeds, the leader registers this client as a
    /// reader. The client does not learn whether the removal has succeeded, so it always sends a release when the file
    /// is closed. With `last_name`, only readers count, because a file that is open for writing is always registered
    /// already.
    fn is_open(&self, inode: InodeId, last_name: bool) -> bool {
        let Some(file) = self.shared.files.get(inode) else { return false };
        let mut inner = file.lock();
        if !last_name {
            return inner.is_open();
        }
        let reading = inner.registration(OpenMode::Read);
        if reading.is_used() {
            reading.suspect();
        }
        reading.is_used()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reminder_of_a_recall_that_is_being_handled_changes_nothing() {
        let recalls = Mutex::default();
        let first = begin_handling(&recalls, 7);
        assert!(first.is_some());
        assert!(begin_handling(&recalls, 7).is_none());
        assert!(begin_handling(&recalls, 7).is_none(), "the first goes on");
        drop(first);
        assert!(begin_handling(&recalls, 7).is_some(), "it ended, perhaps halfway");
    }
}
