//! Reports uploaded blocks that will never be committed, so that the cluster can reclaim their space promptly.

use std::sync::Weak;
use std::time::Duration;

use cairn_proto::protocol::block_gc::MAX_DELETES;

use super::Writeback;

/// The interval at which the client checks for discarded blocks.
const INTERVAL: Duration = Duration::from_millis(500);

/// Reports discarded blocks until the file system is dropped.
pub(crate) async fn run(writeback: Weak<Writeback>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(writeback) = writeback.upgrade() else { return };
        loop {
            let blocks = writeback.discards.take(MAX_DELETES);
            if blocks.is_empty() {
                break;
            }
            if let Err(error) = writeback.shared.backend.discard(blocks).await {
                tracing::debug!(%error, "cannot report discarded blocks; garbage collection will find them");
                break;
            }
        }
    }
}
