//! Invalidates the pages that no lease covers and no read has dropped, so that `sendfile`, `splice` and mappings catch
//! up with other clients.
//!
//! An invalidation makes the kernel discard the attributes for which a read is waiting, including their instruction to
//! drop the pages. No invalidation therefore starts during such a request, and a request that arrives during an
//! invalidation is answered only afterwards. The size that `fstat` fetches for a following `sendfile` would be
//! discarded too. The client sees a request only after the kernel has prepared it, so it also leaves a file alone while
//! such requests keep arriving. Their replies make the kernel drop the pages of a changed file.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The interval at which the client looks for overdue pages.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The files that have had an invalidation of overdue pages, or a request for attributes, since the last check.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverduePages(Arc<Mutex<HashMap<InodeId, Activity>>>);

#[derive(Debug, Default)]
struct Activity {
    /// The number of [`InProgress`] values.
    count: u32,
    /// A channel that is closed when the invalidation ends.
    invalidation: Option<watch::Receiver<()>>,
}

/// A request or an invalidation, which lasts until this value is dropped.
pub(crate) struct InProgress {
    files: OverduePages,
    inode: InodeId,
}

impl Drop for InProgress {
    fn drop(&mut self) {
        match self.files.0.lock().get_mut(&self.inode) {
            Some(activity) if activity.count > 1 => activity.count -= 1,
            Some(activity) => *activity = Activity::default(),
            None => {}
        }
    }
}

impl OverduePages {
    /// Begins a request for attributes. If the result has a channel, the reply to a read must wait until that channel
    /// is closed.
    pub(crate) fn begin_request(&self, inode: InodeId) -> (InProgress, Option<watch::Receiver<()>>) {
        let mut files = self.0.lock();
        let activity = files.entry(inode).or_default();
        activity.count += 1;
        (InProgress { files: self.clone(), inode }, activity.invalidation.clone())
    }

    /// Forgets the requests and invalidations that have ended.
    fn end_check(&self) {
        self.0.lock().retain(|_, activity| activity.count > 0);
    }

    /// Begins an invalidation, unless a request or another invalidation has been in progress since the last check.
    fn begin_invalidation(&self, inode: InodeId) -> Option<(InProgress, watch::Sender<()>)> {
        let mut files = self.0.lock();
        if files.contains_key(&inode) {
            return None;
        }
        let (running, invalidation) = watch::channel(());
        files.insert(inode, Activity { count: 1, invalidation: Some(invalidation) });
        Some((InProgress { files: self.clone(), inode }, running))
    }

    /// Runs for as long as the mount is served. Nothing is invalidated while `is_allowed` returns false.
    pub(crate) async fn run(self, serving: Arc<Serving>, is_allowed: impl Fn() -> bool) {
        loop {
            self.end_check();
            tokio::time::sleep(CHECK_INTERVAL).await;
            if !is_allowed() {
                continue;
            }
            let core = serving.core();
            // One file at a time, so that the notifying threads stay available for recalls.
            for inode in core.cache.pages().overdue() {
                if let Some(_running) = self.begin_invalidation(inode) {
                    core.cache.pages().drop_overdue(inode).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(7);

    #[test]
    fn an_invalidation_and_the_reply_to_a_read_never_overlap() {
        let files = OverduePages::default();
        let (request, wait) = files.begin_request(FILE);
        assert!(wait.is_none() && files.begin_invalidation(FILE).is_none());
        assert!(files.begin_invalidation(InodeId(8)).is_some());
        files.end_check();
        drop(request);
        assert!(files.begin_invalidation(FILE).is_none(), "the next request may be on its way");
        files.end_check();

        let invalidation = files.begin_invalidation(FILE).unwrap();
        let (request, wait) = files.begin_request(FILE);
        let wait = wait.unwrap();
        assert!(wait.has_changed().is_ok());
        drop(invalidation);
        assert!(wait.has_changed().is_err() && files.begin_invalidation(FILE).is_none());
        drop(request);
        files.end_check();
        assert!(files.0.lock().is_empty());
    }
}
