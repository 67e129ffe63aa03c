//! Handles the events of a session, which are recalls and new lease epochs. To switch to a new epoch, the client drops
//! its cache, invalidates the kernel's caches, reclaims the leases on open files, and confirms the new epoch to the
//! leader, in that order. The leader must not apply any mutation before it has received that confirmation.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use cairn_proto::ids::{DataVersion, InodeId, LeaseGeneration, RequestId};
use cairn_proto::protocol::metadata::{LeaseGrant, Query};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::persistent;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use super::Recalls;
use crate::calls::release_task::as_release;
use crate::cluster::{ClientError, ClientEvent};
use crate::lease::Fact;
use crate::open_files::FileState;

/// The delay before a failed reclaim is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Handles events until the session ends or the file system is dropped.
pub(crate) async fn run(
    recalls: Weak<Recalls>,
    mut events: UnboundedReceiver<ClientEvent>,
    mut paused: watch::Receiver<bool>,
) {
    while let Some(event) = events.recv().await {
        // If the handover succeeds, the leader sends the recall again, and the successor handles it.
        let is_paused = *paused.borrow();
        if is_paused && paused.wait_for(|is_paused| !is_paused).await.is_err() {
            return;
        }
        let Some(recalls) = recalls.upgrade() else { return };
        match event {
            ClientEvent::ReleaseCheck(inode, ticket) => {
                cairn_runtime::task::spawn(recalls.locks.clone().handle_release_check(inode, ticket));
            }
            ClientEvent::Recall(recall) => drop(cairn_runtime::task::spawn(async move {
                let (inode, exclusive) = (recall.inode, recall.exclusive);
                as_release(recalls.clone().handle_recall(recall)).await;
                if !exclusive {
                    recalls.refresh_held_attributes(inode).await;
                }
            })),
            ClientEvent::NewGeneration(generation) => {
                recalls.newest_epoch.send_replace(generation);
                // The task is restarted after a panic, because the client gets no leases until the task completes.
                cairn_runtime::task::spawn(persistent::run("reclaiming leases in a new lease epoch", move || {
                    let recalls = recalls.clone();
                    as_release(async move { recalls.switch_epoch(generation).await })
                }));
            }
        }
    }
}

impl Recalls {
    /// Records the lease epoch that a predecessor had adopted.
    pub(crate) fn continue_epoch(&self, generation: LeaseGeneration) {
        self.newest_epoch.send_replace(generation);
    }

    /// Switches to a lease epoch that the client has learned of when it woke up.
    pub(crate) async fn enter_epoch(self: &Arc<Self>, generation: LeaseGeneration) {
        self.newest_epoch.send_replace(generation);
        as_release(self.switch_epoch(generation)).await;
    }

    /// Starts to handle events after a handover. The predecessor may have left orphaned registrations.
    pub(crate) fn begin_after_handover(self: &Arc<Self>) {
        let generation = *self.newest_epoch.borrow();
        self.shared.paused.send_replace(false);
        cairn_runtime::task::spawn(self.clone().take_over_orphaned_registrations(generation));
    }

    /// Fetches new attributes after the leader has sent a shared recall for a file whose exclusive lease this client
    /// holds. The leader sends such a recall when it has changed the file itself. This happens after a large
    /// truncation, when the allocated size decreases as the leader removes the truncated extents.
    async fn refresh_held_attributes(&self, inode: InodeId) {
        if !self.shared.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.is_held()) {
            return;
        }
        match self.router.ask(RequestId::random(), typed!(Query::Attributes { inode })).await {
            Ok(fresh) => {
                self.cache.observe(fresh);
                self.shared.kernel().invalidate_attributes(inode).await;
            }
            Err(error) => tracing::debug!(
                %inode, %error,
                "cannot refresh the attributes of a file on which the client has an exclusive lease"
            ),
        }
    }

    async fn switch_epoch(self: &Arc<Self>, generation: LeaseGeneration) {
        let _one_at_a_time = self.switching_epoch.lock().await;
        let is_newest = || *self.newest_epoch.borrow() == generation;
        if !is_newest() {
            return;
        }
        let begun = Instant::now();
        let is_first = self.shared.leases.time().generation == LeaseGeneration(0);
        let cached = self.shared.leases.lock().adopt(generation, self.shared.leases.time().now);
        self.shared.leases.clock().adopt(generation);
        self.cache.invalidate_kernel_caches(&cached).await;
        let invalidated = begun.elapsed();
        let open = self.shared.files.open_files();
        let versions: Vec<(Arc<FileState>, Option<DataVersion>)> =
            open.iter().map(|file| (file.clone(), file.lock().known.version())).collect();
        for batch in open.chunks(tunables().leases_per_message) {
            let inodes: Vec<InodeId> = batch.iter().map(|file| file.inode).collect();
            while let Err(error) = self.reclaim(inodes.clone()).await {
                tracing::warn!(%error, "the leases of open files are not reclaimed yet");
                if !is_newest() || matches!(error, ClientError::SessionEnded { .. }) {
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        let reclaimed = begun.elapsed();
        let mut changed = Vec::new();
        for (file, before) in versions {
            let leased = self.shared.leases.lock().remembered(file.inode).map(|attributes| attributes.data_version);
            let exclusive = file.lock().exclusive_lease.is_held();
            // The kernel's pages stay valid if the client holds the exclusive lease, or has reclaimed a lease on the
            // same data version. The data then cannot change until this client has acknowledged a recall.
            let is_unchanged = exclusive || (leased.is_some() && leased == before);
            if !is_unchanged && self.cache.pages().may_have_leased_pages(file.inode) {
                changed.push(file.inode);
            }
        }
        self.cache.pages().recall_pages_of(&changed).await;
        self.shared.backend.metadata().check_in(generation);
        if !is_first || self.shared.backend.metadata().is_resumed() {
            cairn_runtime::task::spawn(self.clone().take_over_orphaned_registrations(generation));
        }
        // The duration is logged because every mutation in the cluster waits until this client has confirmed the new
        // lease epoch.
        let (files, took) = (open.len(), begun.elapsed());
        tracing::info!(
            %generation, files, ?invalidated, ?reclaimed, ?took,
            "the client checks in with another leader, or for a new lease epoch"
        );
    }

    /// Requests shared leases on open files, and caches their attributes.
    pub(crate) async fn reclaim(&self, inodes: Vec<InodeId>) -> Result<(), ClientError> {
        let in_flight_query = self.shared.leases.begin_query();
        let reclaimed = self.shared.backend.metadata().reclaim(RequestId::random(), inodes).await?;
        // The attributes are merged into the state of the open files. This is needed even for an exclusively leased
        // file, because the old leader may have changed the file's allocated size without a recall.
        for fresh in &reclaimed.held {
            self.cache.observe(*fresh);
        }
        let grant = LeaseGrant { generation: reclaimed.generation, refused: Vec::new() };
        let facts = reclaimed.held.into_iter().map(Fact::Attributes).collect();
        in_flight_query.cache(Some(&grant), reclaimed.sequence, facts);
        Ok(())
    }
}
