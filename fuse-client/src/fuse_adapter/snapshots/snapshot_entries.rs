//! Makes the kernel drop idle `.snapshots` directories from its cache when the tags of snapshots run low. The kernel
//! would otherwise keep their inodes, and thus their tags, until it needs the memory.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::snapshots::SnapshotTree;

use crate::fuse_adapter::caches::kernel::Kernel;

/// The time in which the kernel's FORGET requests arrive. Without this pause, a shortage would seem to continue.
const FORGOTTEN_WITHIN: Duration = Duration::from_millis(100);

/// Runs for as long as the mount is served. It occupies at most one of the threads that may block on a directory's
/// lock, and no request waits for it without a limit.
pub(crate) async fn drop_when_tags_run_low(tree: Arc<SnapshotTree>, kernel: Arc<Kernel>) {
    let Some(notifier) = kernel.notifier() else { return };
    loop {
        let directories = tree.until_tags_run_low().await;
        tracing::debug!(directories = directories.len(), "the kernel caches too many snapshots; dropping idle ones");
        if let Err(error) = notifier.drop_snapshots(directories).await {
            tracing::warn!(%error, "cannot make the kernel drop idle snapshots from its cache");
        }
        tokio::time::sleep(FORGOTTEN_WITHIN).await;
    }
}
