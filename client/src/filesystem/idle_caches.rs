//! Decides whether the session may become idle, and drops what the client has lost in the meantime when it wakes up.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId};

use super::cache::MetadataCache;
use super::delegations::Delegations;
use super::recalls::Recalls;
use super::router::Router;
use super::shared::Shared;
use crate::calls::release_task::as_release;
use crate::cluster::IdleCaches;

component! {
    /// Connects the idle periods of the session with the caches of the file system.
    pub(super) struct Resting {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        recalls: Arc<Recalls>,
    }
}

#[async_trait]
impl IdleCaches for Resting {
    fn idle_after(&self) -> Option<Duration> {
        self.shared.settings.idle_after
    }

    fn hits(&self) -> u64 {
        self.shared.leases.hits_and_misses().0
    }

    fn may_rest(self: Arc<Self>) -> bool {
        if *self.shared.paused.borrow() || !self.shared.files.is_empty() || self.delegations.unsent_operations() > 0 {
            return false;
        }
        if !self.delegations.holds_any() {
            // The kernel's ACLs have no TTL, and an open directory returns them without a request.
            let with_acls = self.shared.leases.lock().take_kernel_acls();
            with_acls.into_iter().for_each(|inode| self.shared.kernel().invalidate_acls(inode));
            return true;
        }
        cairn_runtime::task::spawn(as_release(async move {
            self.router.release_exclusive(RequestId::random(), self.delegations.begin_release_of_all()).await;
        }));
        false
    }

    async fn drop_lost(self: Arc<Self>, lost: Vec<InodeId>, new_epoch: Option<LeaseGeneration>) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.shared.paused.subscribe().wait_for(|is_paused| !is_paused).await;
        if let Some(epoch) = new_epoch {
            return self.recalls.enter_epoch(epoch).await;
        }
        let now = self.shared.leases.time().now;
        let cached: Vec<_> = {
            let mut leases = self.shared.leases.lock();
            lost.iter().map(|inode| (*inode, leases.lose(*inode, now))).collect()
        };
        for inode in &lost {
            self.delegations.mark_seen(*inode);
        }
        self.cache.invalidate_kernel_caches(&cached).await;
        // A call that began long before the idle period may have opened a file during it.
        let open: Vec<InodeId> = lost.into_iter().filter(|inode| self.shared.files.get(*inode).is_some()).collect();
        open.iter().for_each(|inode| self.cache.mark_capability_stale(*inode));
        self.cache.pages().recall_pages_of(&open).await;
    }
}
