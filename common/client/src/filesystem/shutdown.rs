//! Shuts the client down. It flushes its changes, releases its files and closes its session, each within a timeout.
//! Changes that could not be stored are logged for each file.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::RequestId;
use tokio::time::Instant;

use super::Filesystem;
use super::registrations::release_idle::release_idle;
use super::writeback::lost::Lost;
use crate::cluster::ClientError;
use crate::detached_call::{Bound, keep, run_detached};

/// The time for which an unmount with unstored changes waits for a cluster that makes no progress. It is longer than an
/// election.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The client has shut down without storing everything that it had acknowledged to applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the last changes, with {bytes} written bytes, could not be stored: see the client's log")]
pub struct Unstored {
    /// The number of written bytes that were lost. It is 0 if only namespace operations or attributes were lost.
    pub bytes: u64,
}

impl Filesystem {
    /// Returns whether the cluster lacks namespace operations, data or attributes that were acknowledged to
    /// applications.
    pub fn has_unstored(&self) -> bool {
        self.has_unstored_names()
            || self.shared.files.dirty_files().iter().any(|file| Lost::of(&file.lock()) != Lost::Nothing)
    }

    /// Returns true whenever [`Self::has_unstored`] does, and possibly in other cases. It runs in constant time.
    pub fn may_have_unstored(&self) -> bool {
        self.shared.files.any_dirty() || self.has_unstored_names()
    }

    fn has_unstored_names(&self) -> bool {
        let position = self.delegations.log_position();
        position.made > position.stored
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
    pub async fn shut_down(self: &Arc<Self>) -> Result<(), Unstored> {
        let stored = if self.has_unstored() { self.store_within(STORE_TIMEOUT).await } else { Ok(()) };
        if let Err(error) = &stored {
            tracing::error!(%error, "the last flush failed");
        }
        let bound = self.shared.settings.shutdown_timeout;
        let deadline = Instant::now() + bound;
        let filesystem = self.clone();
        let release = async move {
            // This flush converts the data that fsync stored inline in the metadata into blocks.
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
        // After any other error the file's changes were discarded.
        let is_kept = matches!(stored, Ok(()) | Err(ClientError::TimedOut { .. } | ClientError::NoSpace { .. }));
        let is_complete = is_kept && !self.has_unstored();
        let bytes = self.report_losses();
        let left = deadline.saturating_duration_since(Instant::now()).max(bound.mul_f64(0.2));
        if let Ok(Err(error)) = tokio::time::timeout(left, self.shared.backend.close(left)).await {
            tracing::warn!(%error, "cannot close the session; it will expire automatically");
        }
        if is_complete { Ok(()) } else { Err(Unstored { bytes }) }
    }

    /// Logs the changes that are not stored, and returns the number of written bytes among them.
    fn report_losses(&self) -> u64 {
        if self.has_unstored_names() {
            tracing::error!("the last namespace operations could not be stored and are lost");
        }
        let mut bytes = 0;
        for file in self.shared.files.dirty_files() {
            let lost = Lost::of(&file.lock());
            lost.report(file.inode, &"the client is shutting down");
            if let Lost::Bytes(lost) = lost {
                bytes += lost;
            }
        }
        bytes
    }
}
