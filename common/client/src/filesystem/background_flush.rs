//! Commits data that no application flushes: data that is older than the flush interval, and newer data when the space
//! reservation runs low. Also starts to upload full blocks while the application is still writing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::cluster::ClientError;
use cairn_proto::ids::RequestId;
use cairn_runtime::persistent;
use tokio::time::Instant;

use crate::blocks::upload::Upload;
use crate::filesystem::Filesystem;
use crate::open_files::FileState;

/// The interval at which the age of dirty data is checked.
const TICK: Duration = Duration::from_millis(100);
/// The minimum interval between two scans of the dirty files.
const PAUSE: Duration = Duration::from_millis(2);
/// The ratio of the interval between scans to the duration of a scan. It limits the CPU time when thousands of files
/// are dirty.
const PAUSE_FOR_LOOK: u32 = 30;

/// Runs the background flush until the file system is dropped.
pub(super) async fn run(filesystem: Weak<Filesystem>) {
    persistent::run("the flusher", || look_at_ages(filesystem.clone())).await;
}

async fn look_at_ages(filesystem: Weak<Filesystem>) {
    loop {
        let began = {
            let Some(filesystem) = filesystem.upgrade() else { return };
            let pressed = tokio::time::timeout(TICK, filesystem.grant.pressure()).await.is_ok();
            let began = Instant::now();
            let interval = filesystem.settings.flush_interval;
            for file in filesystem.files.dirty_files() {
                let (old, stored) = {
                    let inner = file.lock();
                    if inner.flushing {
                        continue;
                    }
                    let old = inner.dirty_since.is_some_and(|since| since.elapsed() >= interval);
                    (old, inner.dirty.stored_prefix_bytes())
                };
                if old {
                    filesystem.flush_in_background(file, Scope::Old);
                } else if stored >= filesystem.settings.commit_batch_bytes || (pressed && stored > 0) {
                    filesystem.flush_in_background(file, Scope::Stored);
                } else if pressed && filesystem.grant.is_pressed() && no_upload_under_way(&file) {
                    filesystem.flush_in_background(file, Scope::All);
                }
            }
            began
        };
        tokio::time::sleep((began.elapsed() * PAUSE_FOR_LOOK).clamp(PAUSE, TICK)).await;
    }
}

fn no_upload_under_way(file: &FileState) -> bool {
    file.lock().dirty.uploads().iter().all(|upload| upload.is_stored())
}

pub(super) enum Scope {
    /// All dirty data.
    All,
    /// All dirty data, except for a last block that is younger than the flush interval.
    Old,
    /// The data that is already durable on chunk servers.
    Stored,
}

/// Marks a file as having a background flush. Once this guard is dropped, even by a panic, another flush may start.
struct Flushing(Arc<FileState>);

impl Drop for Flushing {
    fn drop(&mut self) {
        self.0.lock().flushing = false;
    }
}

impl Filesystem {
    /// Starts a background flush of a file, unless one is already running.
    pub(super) fn flush_in_background(self: &Arc<Self>, file: Arc<FileState>, scope: Scope) {
        if std::mem::replace(&mut file.lock().flushing, true) {
            return;
        }
        let filesystem = self.clone();
        let flushing = Flushing(file);
        self.runtime.spawn(async move {
            let (file, request) = (&flushing.0, RequestId::random());
            let result = {
                let _ordering = file.ordering.lock().await;
                let _changing = file.changing.lock().await;
                match scope {
                    Scope::All => filesystem.flush_locked(request, file).await,
                    Scope::Old => filesystem.flush_sparing(request, file, filesystem.settings.flush_interval).await,
                    Scope::Stored => filesystem.commit_stored(request, file).await,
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
        let filesystem = self.clone();
        self.runtime.spawn(async move {
            if let Err(error) = filesystem.store(request, &file, &upload).await {
                // The next flush of the file retries the upload and reports any error.
                tracing::debug!(%request, inode = %file.inode, %error, "early upload failed");
                return;
            }
            let stored = file.lock().dirty.stored_prefix_bytes();
            if stored >= filesystem.settings.commit_batch_bytes || (stored > 0 && filesystem.grant.is_pressed()) {
                filesystem.flush_in_background(file, Scope::Stored);
            }
        });
    }
}
