//! Stops serving a mount as planned, and records the state from which a successor continues.

use std::io;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::filesystem::Filesystem;

use super::memory_files::{MemoryFiles, Suspension};
use super::pause::Pause;
use crate::fuse_adapter::caches::kernel::{CACHES_EXPIRE_WITHIN, Kernel};
use crate::fuse_adapter::mounting::mount::Mounted;

/// How long a paused client tries to store its buffered changes.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// A mount that is stopping or has stopped. The client continues to serve it when this value is dropped.
pub(super) struct Stopped<'a> {
    files: &'a MemoryFiles,
    kernel: Arc<Kernel>,
    core: Arc<Filesystem>,
    pause: Option<Pause>,
    paused_at: Instant,
}

impl<'a> Stopped<'a> {
    /// Stops the mount, and writes the suspension.
    pub(super) async fn stop(mounted: &Mounted, files: &'a MemoryFiles) -> io::Result<Self> {
        let (kernel, core) = (mounted.kernel.clone(), mounted.serving().core());
        let mut this = Self { files, kernel, core, pause: None, paused_at: Instant::now() };
        // A successor cannot invalidate cached entries that it does not know. They expire while this client still
        // serves requests, which keeps that time out of the pause.
        this.kernel.withhold_ttls(true);
        tokio::join!(this.core.prepare_handover(), tokio::time::sleep(CACHES_EXPIRE_WITHIN));
        this.paused_at = Instant::now();
        let waiting_locks = this.pause.insert(mounted.pause().await?).waiting_locks();
        let session = this.core.suspend(&mounted.snapshots, STORE_TIMEOUT).await.map_err(io::Error::other)?;
        files.suspend(&Suspension { waiting_locks, session })?;
        Ok(this)
    }

    /// Keeps the mount stopped until this process exits.
    pub(super) fn for_good(self) {
        tracing::info!(paused_ms = self.paused_at.elapsed().as_millis() as u64, "stopped serving the mount");
        // Dropping this value would continue a session that now belongs to the successor.
        let _kept = ManuallyDrop::new(self);
    }
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.files.clear_suspension() {
            tracing::error!(%error, "cannot remove the record of a handover that did not take place");
        }
        self.core.go_on();
        self.kernel.withhold_ttls(false);
        self.pause = None;
    }
}
