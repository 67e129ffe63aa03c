//! Shuts down the client. The client flushes its changes, releases its files and closes its session, and each step has
//! a timeout. Changes that could not be stored go to the recovery directory.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::Filesystem;
use super::delegations::replay;
use super::registrations::release_idle::release_idle;
use super::writeback::loss_of;
use crate::calls::detached_call::{Bound, keep, run_detached};
use crate::cluster::ClientError;
use crate::loss_reports::{self, LAST_SAVE_TIMEOUT, Loss, refused_losses};
use crate::open_files::WHOLE_MOUNT;

/// How long an unmount waits to store pending changes while the cluster makes no progress. This timeout is longer than
/// a leader election takes.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The client has shut down without storing everything that it had acknowledged to applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the last changes, with {bytes} written bytes, could not be stored: see the client's log")]
pub struct Unstored {
    /// The number of written bytes that were lost. It is 0 if only namespace operations or attributes were lost.
    pub bytes: u64,
}

impl Filesystem {
    /// Returns whether any namespace operations, data or attributes were acknowledged to applications but are not
    /// stored in the cluster yet.
    pub fn has_unstored(&self) -> bool {
        self.delegations.has_unstored_names()
            || self.shared.files.dirty_files().iter().any(|file| file.lock().changes().is_unstored)
    }

    /// Returns true whenever [`Self::has_unstored`] does, and possibly in other cases. It runs in constant time.
    pub fn may_have_unstored(&self) -> bool {
        self.shared.files.any_dirty() || self.delegations.has_unstored_names()
    }

    /// Returns whether changes were lost since the last fsync of a directory.
    pub fn has_unreported_losses(&self) -> bool {
        self.shared.files.losses.has(WHOLE_MOUNT)
    }

    /// Stores everything that was acknowledged to applications. Time in which data is being transferred does not count
    /// towards `timeout`.
    pub async fn store_within(self: &Arc<Self>, timeout: Duration) -> Result<(), ClientError> {
        let filesystem = self.clone();
        let flush = async move {
            filesystem.writeback.flush_all(RequestId::random()).await?;
            // Calls that were in progress may have added more changes.
            if filesystem.has_unstored() { filesystem.writeback.flush_all(RequestId::random()).await } else { Ok(()) }
        };
        run_detached(self.shared.bound().of(timeout), "the flush before an unmount", flush, keep).await
    }

    /// Stores all pending changes, and then shuts the file system down within `settings.shutdown_timeout`. Time in
    /// which data is being transferred does not count towards the timeout.
    pub fn shut_down(self: &Arc<Self>) -> BoxFuture<'_, Result<(), Unstored>> {
        Box::pin(async {
            self.close(if self.has_unstored() { self.store_within(STORE_TIMEOUT).await } else { Ok(()) }).await
        })
    }

    /// Shuts the file system down after the last flush, whose result is `stored`.
    pub(crate) async fn close(self: &Arc<Self>, stored: Result<(), ClientError>) -> Result<(), Unstored> {
        if let Err(error) = &stored {
            tracing::error!(%error, "the last flush failed");
        }
        let bound = self.shared.settings.shutdown_timeout;
        let deadline = Instant::now() + bound;
        let filesystem = self.clone();
        let release = async move {
            // Data that fsync stored inline in the metadata is converted into blocks by this flush.
            let flushed = filesystem.writeback.flush_all(RequestId::random()).await;
            release_idle(&filesystem.registrations, true).await;
            filesystem.access_times.send_accesses(Duration::ZERO).await;
            flushed
        };
        let released = run_detached(
            Bound::new(bound.mul_f64(0.8), self.shared.backend.transport()),
            "the release of open files",
            release,
            keep,
        );
        if let Err(error) = released.await {
            tracing::warn!(%error, "cannot release files; the cluster releases them when the session ends");
        }
        // A timeout or a lack of space leaves the changes buffered, where `has_unstored` finds them. Any other error
        // means that changes were discarded.
        let is_kept = matches!(stored, Ok(()) | Err(ClientError::TimedOut { .. } | ClientError::NoSpace { .. }));
        let is_complete = is_kept && !self.has_unstored();
        let bytes = self.report_losses().await;
        let left = deadline.saturating_duration_since(Instant::now()).max(bound.mul_f64(0.2));
        if let Ok(Err(error)) = tokio::time::timeout(left, self.shared.backend.metadata().close(left)).await {
            tracing::warn!(%error, "cannot close the session; it will expire automatically");
        }
        if is_complete { Ok(()) } else { Err(Unstored { bytes }) }
    }

    /// Reports the changes that are not stored as lost, and returns the number of written bytes in those changes.
    async fn report_losses(&self) -> u64 {
        let (mut losses, mut bytes) = (refused_losses(self.shared.unsaved.all()), 0);
        if self.delegations.has_unstored_names() {
            // A batch that is in flight returns to the log when the session is no longer used.
            self.shared.backend.metadata().abandon();
            let log = tokio::time::timeout(ATTEMPT_TIMEOUT, self.delegations.stop_log()).await.unwrap_or_default();
            tracing::error!("the last namespace operations could not be stored and are lost");
            losses.push(Loss::Operations(replay::acknowledged(&log).into_iter().map(|lost| lost.operation).collect()));
        }
        for file in self.shared.files.dirty_files() {
            let inner = file.lock();
            bytes += inner.dirty.owed_bytes();
            losses.extend(loss_of(file.inode, &inner));
        }
        if !losses.is_empty() {
            loss_reports::report(
                self.backend(),
                self.settings(),
                "the client is shutting down",
                losses,
                LAST_SAVE_TIMEOUT,
            )
            .await;
        }
        bytes
    }
}
