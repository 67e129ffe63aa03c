//! Reports uploaded blocks that will never be committed, so that the cluster can reclaim their space promptly.

use std::sync::Weak;
use std::time::Duration;

use cairn_proto::protocol::block_gc::MAX_DELETES;

use crate::filesystem::Filesystem;

/// The interval at which the client checks for discarded blocks.
const INTERVAL: Duration = Duration::from_millis(500);

/// Reports discarded blocks until the file system is dropped.
pub(super) async fn run(filesystem: Weak<Filesystem>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(filesystem) = filesystem.upgrade() else { return };
        loop {
            let blocks = filesystem.discards.take(MAX_DELETES);
            if blocks.is_empty() {
                break;
            }
            if let Err(error) = filesystem.backend.discard(blocks).await {
                tracing::debug!(%error, "cannot report discarded blocks; garbage collection will find them");
                break;
            }
        }
    }
}
