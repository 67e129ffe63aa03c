//! Stores the changes that locks carry, and decides how long anybody waits for that. A flush cannot be canceled, and may
//! take as long as an outage, so it runs in a task of its own. Only one runs at a time, however often other clients ask.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_runtime::boxed;
use tokio::sync::{Mutex, oneshot, watch};

use super::delegations::Delegations;
use super::shared::Shared;
use super::writeback::{STUCK_AFTER, Writeback};

/// A flush that ends within this time saves the two mutations that retain a lock and release it.
const BRIEF_WAIT: Duration = Duration::from_millis(200);
/// The pause between a flush that has failed and the next one.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// How long a caller waits for the changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushWait {
    /// The other client may not want the lock at all.
    Brief,
    /// The caller waits while the flush makes progress, and otherwise only briefly.
    UntilStuck,
}

component! {
    /// The flushes for all locks of a client.
    pub(super) struct CarriedFlush {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        writeback: Arc<Writeback>,
    } with {
        running: Arc<Mutex<()>> = Arc::default(),
        /// Whether a flush has failed or has been stuck since the last one that succeeded.
        is_stuck: watch::Sender<bool> = watch::Sender::new(false),
    }
}

impl CarriedFlush {
    /// Stores what applications have written so far, and returns whether that has succeeded. The caller may stop waiting.
    pub(super) async fn store_files(&self, request: RequestId) -> bool {
        let mut files = self.shared.files.dirty_files();
        files.retain(|file| !file.lock().buffer.is_stored());
        if files.is_empty() {
            self.is_stuck.send_replace(false);
            return true;
        }
        let running = self.running.clone().lock_owned().await;
        let (writeback, is_stuck) = (self.writeback.clone(), self.is_stuck.clone());
        let (report, result) = oneshot::channel();
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            let _running = running;
            let is_stored = writeback.store_for_lock(request, files).await;
            is_stuck.send_replace(!is_stored);
            let _ = report.send(is_stored);
            if !is_stored {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        result.await.unwrap_or(false)
    }

    /// Stores the namespace operations, which need only the leader. This fails only if the session has ended, and the
    /// locks then stay until a successor has stored the log.
    pub(super) async fn store_names(&self) {
        let _ = self.delegations.store_local_changes(&[], None).await;
    }

    /// Stores all changes that applications have made so far. Returns false if the flush is stuck.
    #[boxed]
    pub(super) async fn store_unless_stuck(&self, request: RequestId) -> bool {
        let is_stored = tokio::select! {
            biased;
            is_stored = self.store_files(request) => is_stored,
            () = self.runs_out(FlushWait::UntilStuck) => false,
        };
        if is_stored {
            self.store_names().await;
        }
        is_stored
    }

    /// Completes when a caller should stop waiting for [`Self::store_files`].
    pub(super) async fn runs_out(&self, wait: FlushWait) {
        let mut is_stuck = self.is_stuck.subscribe();
        loop {
            if wait == FlushWait::UntilStuck {
                let failed = async { is_stuck.wait_for(|is_stuck| *is_stuck).await.is_ok() };
                if self.shared.bound().of(STUCK_AFTER).wait(failed).await.is_none() {
                    self.is_stuck.send_replace(true);
                }
            }
            // The obstacle may be gone. This wait also slows down a leader that repeats its question at once.
            tokio::time::sleep(BRIEF_WAIT).await;
            if wait == FlushWait::Brief || *is_stuck.borrow() {
                return;
            }
        }
    }
}
