//! Invalidates the pages that no lease covers and no read has dropped, so that `sendfile`, `splice` and mappings catch
//! up with other clients.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::lifecycle::serving::Serving;

/// The interval at which the client looks for overdue pages.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs for as long as the mount is served. Nothing is invalidated while `is_allowed` returns false.
pub(crate) async fn drop_overdue_pages(serving: Arc<Serving>, is_allowed: impl Fn() -> bool) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if is_allowed() {
            let core = serving.core();
            // One file at a time, so that the notifying threads stay available for recalls.
            for inode in core.cache.pages().overdue() {
                core.cache.pages().drop_overdue(inode).await;
            }
        }
    }
}
