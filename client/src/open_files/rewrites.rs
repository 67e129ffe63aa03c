//! Keeps a rewrite and a recall of its file apart. A program rewrites a file by opening it with O_TRUNC, writing it and
//! closing it. A recall in between would store the truncation without the data.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::metadata::OpenMode;
use tokio::time::{Instant, sleep};

use super::{FileInner, FileState, at_end};
use crate::cluster::LeaseTime;

/// The longest wait here. A truncation is not buffered for longer either.
const WAIT_MAX: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The rewrites and the recalls of one file that are in progress.
#[derive(Debug, Default)]
pub(crate) struct Rewrites {
    /// The number of truncations that are about to be buffered.
    beginning: u32,
    recalls: u32,
}

impl FileState {
    /// Waits for the recalls in progress. Later ones wait while the result exists, and then for the close.
    pub(crate) async fn begin_rewrite(&self) -> impl Send {
        self.wait_until(|inner| inner.rewrites.recalls == 0).await;
        self.lock().rewrites.beginning += 1;
        at_end(self, |inner| inner.rewrites.beginning -= 1)
    }

    /// Waits until a rewrite in progress is closed or stored. The next one waits while the result exists.
    pub(crate) async fn finish_rewrite(self: Arc<Self>) -> impl Send {
        self.lock().rewrites.recalls += 1;
        let recall = at_end(self.clone(), |inner| inner.rewrites.recalls -= 1);
        let is_open = |inner: &mut FileInner| inner.buffer.replaces() && inner.registration(OpenMode::Write).is_used();
        self.wait_until(|inner| inner.rewrites.beginning == 0 && !is_open(inner)).await;
        recall
    }

    /// Waits while a truncation is buffered, until `is_ready` returns true.
    pub(crate) async fn wait_for_rewrite(&self, mut is_ready: impl FnMut(&FileInner) -> bool) {
        self.wait_until(|inner| !inner.buffer.replaces() || is_ready(inner)).await;
    }

    /// Waits while the client holds the exclusive lease, but may not use it until a keep-alive has renewed it.
    pub(crate) async fn wait_for_renewal(&self, time: impl Fn() -> LeaseTime) {
        self.wait_until(|inner| !inner.exclusive_lease.is_held() || time().exclusive_valid()).await;
    }

    async fn wait_until(&self, mut is_over: impl FnMut(&mut FileInner) -> bool) {
        let end = Instant::now() + WAIT_MAX;
        while !is_over(&mut self.lock()) && Instant::now() < end {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
