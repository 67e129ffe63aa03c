//! Shuts down the client. The client flushes its changes, releases its files and closes its session, and each step has
//! a timeout. Changes that could not be stored go to the recovery directory.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::limits::ATTEMPT_TIMEOUT;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::Filesystem;
use super::handover::replay::all_losses;
use super::registrations::release_idle::release_idle;
use crate::calls::detached_call::{keep, run_detached};
use crate::cluster::ClientError;
use crate::loss_reports::{self, LAST_SAVE_TIMEOUT};
use crate::open_files::WHOLE_MOUNT;

/// How long an unmount waits to store pending changes while the cluster makes no progress. This timeout is longer than
/// a leader election takes.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time that an unmount takes to release files and close the session, after everything is stored.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The client has shut down without storing everything that it had acknowledged to applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the last changes, with {bytes} written bytes, could not be stored: see the client's log")]
pub struct Unstored {
    /// The number of written bytes that were lost. It is 0 if only namespace operations or attributes were lost.
    pub bytes: u64,
}

impl Filesystem {
    /// Returns whether changes were lost since the last fsync of a directory.
    pub fn has_unreported_losses(&self) -> bool {
        self.shared.files.losses.has(WHOLE_MOUNT)
    }

    /// Stores everything that was acknowledged to applications. Time in which data is being transferred does not count
    /// towards `timeout`.
    pub async fn store_within(self: &Arc<Self>, timeout: Duration) -> Result<(), ClientError> {
        let unstored = self.unstored.clone();
        let flush = async move { unstored.store().await };
        run_detached(self.shared.bound().of(timeout), "the flush before an unmount", flush, keep).await
    }

    /// Stores all pending changes, and then shuts the file system down within [`CLOSE_TIMEOUT`]. Time in which
    /// data is being transferred does not count towards the timeout.
    pub fn shut_down(self: &Arc<Self>) -> BoxFuture<'_, Result<(), Unstored>> {
        Box::pin(async {
            self.close(if self.unstored.has_any() { self.store_within(STORE_TIMEOUT).await } else { Ok(()) }).await
        })
    }

    /// Shuts the file system down after the last flush, whose result is `stored`.
    pub(crate) async fn close(self: &Arc<Self>, stored: Result<(), ClientError>) -> Result<(), Unstored> {
        if let Err(error) = &stored {
            tracing::error!(%error, "the last flush failed");
        }
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let filesystem = self.clone();
        let release = async move {
            // Data that fsync stored inline in the metadata is converted into blocks by this flush.
            let flushed = filesystem.unstored.store().await;
            release_idle(&filesystem.registrations, true).await;
            filesystem.access_times.send_accesses(Duration::ZERO).await;
            flushed
        };
        let bound = self.shared.bound().of(CLOSE_TIMEOUT.mul_f64(0.8));
        if let Err(error) = run_detached(bound, "the release of open files", release, keep).await {
            tracing::warn!(%error, "cannot release files; the cluster releases them when the session ends");
        }
        // A timeout or a lack of space leaves the changes buffered, where the inventory finds them. Any other error
        // means that changes were discarded.
        let is_kept = matches!(stored, Ok(()) | Err(ClientError::TimedOut { .. } | ClientError::NoSpace { .. }));
        let is_complete = is_kept && !self.unstored.has_any();
        let bytes = self.report_losses().await;
        let left = deadline.saturating_duration_since(Instant::now()).max(CLOSE_TIMEOUT.mul_f64(0.2));
        if let Ok(Err(error)) = tokio::time::timeout(left, self.shared.backend.metadata().close(left)).await {
            tracing::warn!(%error, "cannot close the session; it will expire automatically");
        }
        if is_complete { Ok(()) } else { Err(Unstored { bytes }) }
    }

    /// Reports the changes that are not stored as lost, and returns the number of written bytes in those changes.
    async fn report_losses(&self) -> u64 {
        let mut log = Vec::new();
        if self.delegations.has_unstored_names() {
            // A batch that is in flight returns to the log when the session is no longer used.
            self.shared.backend.metadata().abandon();
            log =
                tokio::time::timeout(ATTEMPT_TIMEOUT, self.delegations.stop_log()).await.unwrap_or_default().operations;
            tracing::error!("the last namespace operations could not be stored and are lost");
        }
        let (left, bytes) = self.unstored.give_up();
        let losses = all_losses(&left, log);
        if !losses.is_empty() {
            let reason = "the client is shutting down";
            loss_reports::report(self.backend(), self.settings(), reason, losses, LAST_SAVE_TIMEOUT).await;
        }
        bytes
    }
}
