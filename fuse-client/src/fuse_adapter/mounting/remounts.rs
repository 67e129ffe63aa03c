//! Detects `mount -o remount`, which the kernel does not report to a FUSE file system. The kernel enforces most mount
//! options itself. The client needs to know only the options for access times, because the client maintains those
//! times.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::mount_table;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use cairn_client::lifecycle::serving::Serving;

/// The minimum interval between two reads of the mount table. The table is large on machines that mount and unmount
/// frequently.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);

/// Applies the access-time options of the mount at this path whenever they change, until the file system is unmounted.
pub async fn follow(path: PathBuf, serving: Arc<Serving>) {
    if let Err(error) = try_to_follow(&path, &serving).await {
        tracing::warn!(%error, "cannot watch the mount table; a remount will not change how access times are updated");
    }
}

async fn try_to_follow(path: &Path, serving: &Serving) -> io::Result<()> {
    let table = File::open(mount_table::PATH)?;
    // SAFETY: The `AsyncFd` owns the file, so the file stays open until the `AsyncFd` is dropped.
    let table = unsafe { AsyncFd::register_with_interest(table, Interest::PRIORITY) }?;
    while let Some(entry) = mount_table::at(path)? {
        let core = serving.core();
        let (read_only, noatime) = (entry.is_read_only(), entry.has_option("noatime"));
        if core.settings().relatime.set(!noatime && !read_only) {
            tracing::info!(read_only, noatime, "the file system is now mounted with other options");
            // Send the access times of the reads that happened before the remount.
            core.access_times.send_accesses(Duration::ZERO).await;
        }
        drop(core);
        tokio::time::sleep(MIN_READ_INTERVAL).await;
        table.ready(Interest::PRIORITY).await?.clear_ready();
    }
    Ok(())
}
