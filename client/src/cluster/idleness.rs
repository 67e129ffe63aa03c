//! Lets the session of an unused client rest. An idle client lets its leases run out, stops polling for events, and
//! renews only its session. Its cache stays in memory. When it is used again, it learns in one round trip which leases
//! have ended, and drops those before any lease becomes valid again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, LeaseGeneration};
use tokio::sync::{Notify, watch};

/// What the session needs to know about the caches that depend on its leases.
#[async_trait]
pub(crate) trait IdleCaches: Send + Sync {
    /// Returns how long the client must be unused before it becomes idle, or `None` if it never does.
    fn idle_after(&self) -> Option<Duration>;

    /// Returns a number that changes whenever a request is served from memory.
    fn hits(&self) -> u64;

    /// Returns whether nothing but cached data depends on the leases. If only delegations do, starts to release them.
    fn may_rest(self: Arc<Self>) -> bool;

    /// Drops the leases that have ended, and switches to `new_epoch` if there is one.
    async fn drop_lost(self: Arc<Self>, lost: Vec<InodeId>, new_epoch: Option<LeaseGeneration>);
}

/// The stages of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// The session renews its leases.
    #[default]
    Awake,
    /// The leader may regard the session as idle, and end its leases without a recall.
    Idle,
    /// The session is asking which leases have ended.
    Waking,
}

/// The stage of a session, and whether it is being used.
#[derive(Default)]
pub(super) struct Idleness {
    pub(super) caches: OnceLock<Weak<dyn IdleCaches>>,
    pub(super) stage: watch::Sender<Stage>,
    is_used: AtomicBool,
    became_used: Notify,
}

impl Idleness {
    pub(super) fn caches(&self) -> Option<Arc<dyn IdleCaches>> {
        self.caches.get()?.upgrade()
    }

    /// Records a use of the session, which wakes it or keeps it awake.
    pub(super) fn mark_used(&self) {
        if !self.is_used.load(Ordering::SeqCst) {
            self.is_used.store(true, Ordering::SeqCst);
            self.became_used.notify_one();
        }
    }

    /// Returns whether the session was used since the last call.
    pub(super) fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::SeqCst)
    }

    /// Waits until the session has been used since the last call of [`Self::take_use`].
    pub(super) async fn until_used(&self) {
        while !self.is_used.load(Ordering::SeqCst) {
            self.became_used.notified().await;
        }
    }

    pub(super) fn is_awake(&self) -> bool {
        *self.stage.borrow() == Stage::Awake
    }

    /// Waits until `is_reached` accepts the stage.
    pub(super) async fn until(&self, is_reached: impl Fn(Stage) -> bool) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.stage.subscribe().wait_for(|stage| is_reached(*stage)).await;
    }
}
