//! Opens the disks when a server starts. To rebuild an index, the server reads the whole disk, which can take hours.
//! The other disks serve requests in the meantime. Until the first disk is open, the server extends the service
//! manager's start timeout each time recovery makes progress. A start that hangs therefore still times out.

use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::{blocking, service_notify};
use tokio::task::JoinError;
use tokio::time::Instant;

use crate::block_store::{Progress, StoreOptions};
use crate::disk_set::{DiskSet, DiskSlot};
use crate::identity::KnownDisk;

/// How long the server waits for all disks to open before it starts serving requests from the disks that are open. In a
/// normal start, all disks open within this time.
const GRACE: Duration = Duration::from_secs(10);
/// The interval at which the server checks whether enough disks are open.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which progress is reported to the service manager.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// How long the service manager waits for further progress after each report.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(300);

/// A set of disks, some of which may still be opening.
pub struct Opening {
    disks: Arc<DiskSet>,
    progress: Arc<Progress>,
    task: blocking::Running<()>,
    is_over: bool,
}

impl Opening {
    /// Starts opening the disks. It must be called inside a tokio runtime.
    pub async fn begin(known: Vec<KnownDisk>, options: StoreOptions) -> Result<Self, JoinError> {
        let (disks, found) = blocking::run(move || DiskSet::unopened(known, options)).await?;
        let (disks, progress) = (Arc::new(disks), Arc::new(Progress::default()));
        let (set, reported) = (disks.clone(), progress.clone());
        let task = blocking::run(move || set.open_all(found, options, &reported));
        Ok(Self { disks, progress, task, is_over: false })
    }

    /// Waits until enough disks are open to serve requests. Returns `None` if `stop` completes first, in which case the
    /// recovery progress is kept for the next start.
    pub async fn serving(&mut self, stop: impl Future<Output = ()>) -> Result<Option<Arc<DiskSet>>, JoinError> {
        let (begun, mut notice) = (Instant::now(), Notice::default());
        let (mut look, mut notify) = (tokio::time::interval(POLL_INTERVAL), tokio::time::interval(NOTIFY_INTERVAL));
        let (disks, progress) = (self.disks.clone(), self.progress.clone());
        tokio::pin!(stop);
        loop {
            tokio::select! {
                ended = self.ended() => {
                    ended?;
                    if notice.reported_bytes > 0 {
                        service_notify::starting("Disks are open", PROGRESS_TIMEOUT);
                    }
                    return Ok((!progress.is_stopped()).then_some(disks));
                }
                () = &mut stop, if !progress.is_stopped() => progress.stop(),
                _ = look.tick() => {
                    if !progress.is_stopped() && suffice(disks.slots(), begun.elapsed()) {
                        tracing::warn!(
                            "not all disks are open yet; serving requests from the open disks in the meantime"
                        );
                        return Ok(Some(disks));
                    }
                }
                _ = notify.tick() => {
                    if let Some(status) = notice.next(&progress) {
                        service_notify::starting(&status, PROGRESS_TIMEOUT);
                    }
                }
            }
        }
    }

    /// Waits until every disk has been opened or has failed.
    pub async fn ended(&mut self) -> Result<(), JoinError> {
        if !self.is_over {
            let ended = (&mut self.task).await;
            self.is_over = true;
            ended?;
        }
        Ok(())
    }

    /// Stops opening the disks. Disks that are still in recovery keep their progress for the next start.
    pub async fn stop(mut self) -> Result<(), JoinError> {
        self.progress.stop();
        self.ended().await
    }
}

/// Returns whether the server can start serving although some disks are not open yet.
fn suffice(disks: &[DiskSlot], waited: Duration) -> bool {
    waited >= GRACE && disks.iter().any(|disk| disk.store().is_some())
}

/// The progress that was last reported to the service manager.
#[derive(Default)]
struct Notice {
    reported_bytes: u64,
}

impl Notice {
    /// Returns the next status message, or `None` if recovery has read nothing since the previous message.
    fn next(&mut self, progress: &Progress) -> Option<String> {
        let (done, total) = (progress.done_bytes(), progress.total_bytes());
        if std::mem::replace(&mut self.reported_bytes, done) == done {
            return None;
        }
        let percent = (done * 100).checked_div(total).unwrap_or(0).min(100);
        Some(format!("Opening disks: scanned {percent} % of {} MiB of unindexed data", total >> 20))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_prolongs_the_start() {
        let (progress, mut notice) = (Progress::default(), Notice::default());
        progress.expect(400 << 20);
        assert_eq!(notice.next(&progress), None);
        progress.advance(100 << 20);
        let status = notice.next(&progress).unwrap();
        assert!(status.contains("25 % of 400 MiB"), "{status}");
        assert_eq!(notice.next(&progress), None, "a disk that hangs does not");
    }
}
