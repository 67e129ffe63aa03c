//! Waits for the requests that Linux sends in the background, after the system call that has caused them has returned.
//!
//! `close` does not wait for its RELEASE. When `close` returns, a thread has already read the RELEASE, it is in the
//! kernel's queue, or other requests are delaying it. The kernel keeps a file open during read-ahead. It also holds
//! back background requests while too many of them are in flight. Before Linux 6.16, `munmap` does not wait for the
//! WRITE requests of its modified pages either.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use crate::fuse_adapter::mounting::abilities::MAX_BACKGROUND;
use crate::fuse_adapter::mounting::readers::{Polls, Readers};

/// The timeout for waiting for RELEASE requests. If the RELEASE of an open file has not arrived by then, the locks of
/// that open file count as held.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The assumed maximum length of the kernel's queue. A busy queue may never become empty, so the client also stops
/// waiting after this many requests. The queue is served in order, so by then every request that was queued at the
/// start has been read. The queue is assumed to be no longer than this, because each application thread has at most one
/// request in it.
const LONGEST_QUEUE: u64 = 4096;

/// The background requests of one mount.
#[derive(Debug, Default)]
pub(crate) struct BackgroundRequests {
    /// The FUSE device and the threads that read it, once the file system is mounted.
    queue: OnceLock<(OwnedFd, Arc<Readers>)>,
    /// The requests that have no reply yet by their order of arrival, and the number of the next one.
    pending: Mutex<(BTreeMap<u64, Background>, u64)>,
}

/// A request that may be one of the kernel's background requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Background {
    Read { handle: u64 },
    Writeback(InodeId),
}

/// A request that is in progress until this value is dropped.
pub(crate) struct Pending(Arc<BackgroundRequests>, u64);

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.pending.lock().0.remove(&self.1);
    }
}

impl BackgroundRequests {
    /// Sets the queue to monitor. This is called once, before requests are served.
    pub(crate) fn mounted(&self, device: OwnedFd, readers: Arc<Readers>) {
        self.queue.get_or_init(|| (device, readers));
    }

    /// Records a request that another thread will reply to.
    pub(crate) fn begin(self: &Arc<Self>, request: Background) -> Pending {
        let (requests, next) = &mut *self.pending.lock();
        *next += 1;
        requests.insert(*next, request);
        Pending(self.clone(), *next)
    }

    /// Applications may already have closed some of the given handles. Waits until the client has handled the RELEASE
    /// request for each closed handle.
    pub(crate) async fn pass(&self, handles: &[u64]) {
        let Some((device, readers)) = self.queue.get() else { return };
        let passing = || async {
            // The first call of `drain` waits until the queued read-ahead requests have been dispatched. The kernel may
            // queue a RELEASE only after the replies to those requests, so a second call waits for that RELEASE.
            drain(device, readers).await;
            self.finish(|request| matches!(request, Background::Read { handle } if handles.contains(&handle))).await;
            let mut polls = Polls::default();
            while self.is_full() {
                polls.pause().await;
            }
            drain(device, readers).await;
        };
        loop {
            let pauses = readers.pauses();
            if tokio::time::timeout(TIMEOUT, passing()).await.is_ok() {
                return;
            }
            // The queue is not read during a pause, so a timeout that overlaps with a pause does not count.
            if readers.pauses() == pauses && !readers.is_paused() {
                return KernelWait::Releases.timed_out(None);
            }
        }
    }

    /// Waits until the client has handled the writebacks that the kernel has begun: those of a file whose pages have been
    /// invalidated, or all that it has sent before the request that the caller is serving.
    pub(crate) async fn pass_writebacks(&self, of: Option<InodeId>) {
        let Some((device, readers)) = self.queue.get() else { return };
        let matters = |request| matches!(request, Background::Writeback(inode) if of.is_none_or(|of| of == inode));
        match of {
            Some(_) => drain(device, readers).await,
            None => readers.dispatched().await,
        }
        // A reply lets the kernel send the writebacks that it has held back: the next one of the same page, and those for
        // which it had no room.
        let mut is_first = true;
        loop {
            let may_hold_back = self.is_full() || std::mem::take(&mut is_first);
            if !self.finish(matters).await || !may_hold_back {
                return;
            }
            drain(device, readers).await;
        }
    }

    /// Returns whether the kernel may be holding background requests back.
    fn is_full(&self) -> bool {
        self.pending.lock().0.len() >= usize::from(MAX_BACKGROUND)
    }

    /// Waits for those pending requests that matter. Returns whether there were any.
    async fn finish(&self, matters: impl Fn(Background) -> bool) -> bool {
        let (arrived, mut has_waited, mut polls) = (self.pending.lock().1, false, Polls::default());
        while self.pending.lock().0.range(..=arrived).any(|(_, request)| matters(*request)) {
            has_waited = true;
            polls.pause().await;
        }
        has_waited
    }
}

/// Waits until every request that is in the kernel's queue now has been dispatched.
async fn drain(device: &OwnedFd, readers: &Readers) {
    let (enough, mut polls) = (readers.requests() + LONGEST_QUEUE, Polls::default());
    while has_requests(device) && readers.requests() < enough {
        polls.pause().await;
    }
    readers.dispatched().await;
}

fn has_requests(device: &OwnedFd) -> bool {
    let mut poll = libc::pollfd { fd: device.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: The single `pollfd` entry outlives the call, and the call does not block.
    let ready = unsafe { libc::poll(&raw mut poll, 1, 0) };
    ready < 0 || poll.revents & libc::POLLIN != 0
}
