//! Lets a page fault outlast an outage. A system call can fail with ETIMEDOUT, but a failed fault raises SIGBUS.
//!
//! Linux first reads a window of pages in the background. If that fails, it reads the faulting page alone, and raises
//! SIGBUS if that fails too. Only this second READ keeps waiting, because a READ locks its pages against other processes,
//! and the kernel allows few requests in the background.
//!
//! It waits only if the metadata servers have been silent for 10 s. If they respond, a `stat` of the file can make the
//! kernel drop its pages. That call would wait for the locked page without a timeout, and could not be killed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_runtime::page_cache::page_bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::Call;

/// The latest time at which a request has seen an outage.
#[derive(Default)]
struct Outage(Mutex<Option<Instant>>);

impl Outage {
    /// Returns whether the outage continues, or did so at the previous timeout. It may then have ended just now.
    fn is_recent(&self, continues: bool, now: Instant, timeout: Duration) -> bool {
        let mut seen = self.0.lock();
        *seen = continues.then_some(now).or(*seen);
        seen.is_some_and(|seen| now < seen + timeout * 3 / 2)
    }
}

impl FuseAdapter {
    /// Makes a READ of `size` bytes outlast an outage if its caller waits in a page fault.
    pub(crate) fn wait_through_page_faults(&self, call: &mut Call, size: u32) {
        // If the kernel has a timeout for requests, a longer wait would make it abort the mount.
        if size as usize > page_bytes() || self.has_request_timeout {
            return;
        }
        let (serving, task, outage) = (self.serving.clone(), call.task(), Outage::default());
        let has_outage = move || {
            let core = serving.core();
            outage.is_recent(core.may_have_lost_its_session(), Instant::now(), core.settings().call_timeout)
        };
        // The outage may end before the first timeout.
        has_outage();
        call.request.timeout_extension = Some(Arc::new(move || {
            let has_outage = has_outage();
            async move { has_outage && task.waits_for_page().await }.boxed()
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_counts_for_one_more_timeout() {
        let (outage, begun, timeout) = (Outage::default(), Instant::now(), Duration::from_secs(30));
        let looks = [(0, false), (30, true), (60, true), (90, false), (104, false), (105, false), (120, false)];
        let found = looks.map(|(at, continues)| outage.is_recent(continues, begun + Duration::from_secs(at), timeout));
        assert_eq!(found, [false, true, true, true, true, false, false]);
    }
}
