//! Commits dirty data that no application flushes. Data is committed when it is older than the flush interval, or
//! earlier if the space reservation runs low. When one closed inline file is due, all others join its batch. This module
//! also starts to upload full blocks while the application is still writing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::tunables::tunables;
use tokio::time::Instant;

use super::Writeback;
use super::flush_queue::FlushPermits;
use crate::blocks::upload::Upload;
use crate::cluster::ClientError;
use crate::filesystem::delegations::gathering;
use crate::open_files::{FileState, at_end};

/// The interval at which the age of dirty data is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum interval between two scans of the dirty files.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(2);
/// The ratio of the interval between scans to the duration of a scan. It limits the CPU time when thousands of files
/// are dirty.
const SCAN_INTERVAL_RATIO: u32 = 30;

/// Runs the background flush until the file system is dropped.
pub(crate) async fn run(writeback: Weak<Writeback>) {
    loop {
        let began = {
            let Some(writeback) = writeback.upgrade() else { return };
            let pressed = tokio::time::timeout(CHECK_INTERVAL, writeback.reservation.pressure()).await.is_ok();
            let began = Instant::now();
            if !pressed {
                writeback.shared.journal.trim();
            }
            let interval = writeback.shared.settings.flush_interval;
            let files = writeback.shared.files.dirty_files();
            let is_old = |file: &FileState| file.lock().buffer.due(interval).is_some_and(|(old, _)| old);
            let has_batch = files.iter().any(|file| is_old(file) && is_closed_and_inline(file));
            for file in files {
                let Some((old, stored)) = file.lock().buffer.due(interval) else { continue };
                if old {
                    writeback.flush_in_background(file, Scope::Old);
                } else if has_batch && is_closed_and_inline(&file) {
                    // A file whose create is unsent is stored more cheaply together with it.
                    writeback.delegations.new_files().log_contents_of(&file);
                    writeback.flush_in_background(file, Scope::All);
                } else if writeback.is_worth_commit(&file, stored) || (pressed && stored > 0) {
                    writeback.flush_in_background(file, Scope::Stored);
                } else if pressed
                    && writeback.reservation.is_pressed()
                    && no_upload_under_way(&file)
                    && !is_short_rewrite(&file)
                {
                    writeback.flush_in_background(file, Scope::All);
                }
            }
            began
        };
        tokio::time::sleep((began.elapsed() * SCAN_INTERVAL_RATIO).clamp(MIN_SCAN_INTERVAL, CHECK_INTERVAL)).await;
    }
}

fn is_closed_and_inline(file: &FileState) -> bool {
    let inner = file.lock();
    !inner.is_open() && inner.fits_inline()
}

/// Returns whether a flush would free little space, and could store a rewrite that has only begun.
fn is_short_rewrite(file: &FileState) -> bool {
    let inner = file.lock();
    inner.buffer.replaces() && inner.is_open() && inner.buffer.dirty().bytes() < tunables().block_bytes
}

fn no_upload_under_way(file: &FileState) -> bool {
    file.lock().buffer.dirty().uploads().iter().all(|upload| upload.is_stored())
}

/// Saves the rewrite of a removed and closed file whose data is all stored inline. Returns whether that was the case.
fn drop_synced_if_removed(file: &FileState) -> bool {
    let mut inner = file.lock();
    let is_removed = inner.known.newest().is_some_and(|known| known.links == 0) && !inner.is_open();
    is_removed && !inner.buffer.owes_bytes() && inner.buffer.drop_synced_start()
}

/// The data that a background flush commits.
pub(crate) enum Scope {
    /// All dirty data.
    All,
    /// All dirty data, except for a last block that is younger than the flush interval.
    Old,
    /// The data that is already durable on chunk servers.
    Stored,
}

impl Writeback {
    /// Returns whether this many uploaded bytes should be committed ahead of the others. A rewrite is stored as a whole.
    fn is_worth_commit(&self, file: &FileState, stored: u64) -> bool {
        stored >= self.shared.settings.commit_batch_bytes && !file.lock().buffer.replaces()
    }

    /// Starts a background flush of a file, unless one is already waiting or running.
    pub(crate) fn flush_in_background(self: &Arc<Self>, file: Arc<FileState>, scope: Scope) {
        if file.lock().buffer.flushes_in_background(true) {
            return;
        }
        let writeback = self.clone();
        let flushing = at_end(file.clone(), |inner| _ = inner.buffer.flushes_in_background(false));
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            let (_flushing, request) = (flushing, RequestId::random());
            let result = {
                let (_ordering, permits) = match scope {
                    Scope::All | Scope::Old => writeback.flush_queue.admit(&file).await,
                    // The blocks are already stored, and a writer may be waiting for the space that they occupy.
                    Scope::Stored => (file.ordering().lock().await, FlushPermits::default()),
                };
                let file = &file.changing().lock().await;
                if drop_synced_if_removed(file) {
                    writeback.shared.files.unmark_if_clean(file);
                }
                match scope {
                    Scope::All => writeback.flush_sparing(request, file, Duration::ZERO, permits).await,
                    Scope::Old => {
                        // Uploads end one by one, so each commit would otherwise take a Raft entry of its own.
                        let may_gather = permits.uploading.is_some() && !file.is_open();
                        let spared = writeback.shared.settings.flush_interval;
                        gathering(may_gather, writeback.flush_sparing(request, file, spared, permits)).await
                    }
                    Scope::Stored => writeback.commit_stored(request, file).await,
                }
            };
            if let Err(error @ (ClientError::TimedOut { .. } | ClientError::NoSpace { .. })) = result {
                tracing::warn!(
                    %request, inode = %file.inode, %error,
                    "cannot commit written data yet; keeping it and retrying"
                );
            }
        });
    }

    /// Starts to upload a full block while the application continues.
    pub(crate) fn upload_in_background(
        self: &Arc<Self>,
        request: RequestId,
        file: Arc<FileState>,
        upload: Arc<Upload>,
    ) {
        let writeback = self.clone();
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            if let Err(error) = writeback.store(request, &file, &upload).await {
                // The next flush of the file retries the upload and reports any error.
                tracing::debug!(%request, inode = %file.inode, %error, "early upload failed");
                return;
            }
            let stored = file.lock().buffer.dirty().stored_prefix_bytes();
            if writeback.is_worth_commit(&file, stored) || (stored > 0 && writeback.reservation.is_pressed()) {
                writeback.flush_in_background(file, Scope::Stored);
            }
        });
    }
}
