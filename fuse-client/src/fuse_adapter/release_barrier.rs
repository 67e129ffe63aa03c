//! Waits for RELEASE requests that are in flight. `close` does not wait for its RELEASE. When `close` returns, the
//! RELEASE is in one of three states: a thread has already read it, it is in the kernel's queue, or read-ahead is
//! delaying it. Read-ahead can delay a RELEASE in two ways. The kernel keeps a file open during read-ahead. It also
//! holds back background requests, including RELEASE, while too many of them are in flight.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::abilities::MAX_BACKGROUND;
use super::readers::Readers;

/// The timeout for waiting for RELEASE requests. If the RELEASE of an open file has not arrived by then, the locks of
/// that open file count as held.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// The assumed maximum length of the kernel's queue. A busy queue may never become empty, so the client also stops
/// waiting after this many requests. The queue is served in order, so by then every request that was queued at the
/// start has been read. The queue is assumed to be no longer than this, because each application thread has at most one
/// request in it.
const LONGEST_QUEUE: u64 = 4096;

/// The barrier of one mount.
#[derive(Debug, Default)]
pub(super) struct ReleaseBarrier {
    /// The FUSE device and the threads that read it, once the file system is mounted.
    queue: OnceLock<(OwnedFd, Arc<Readers>)>,
    reads: Mutex<Reads>,
}

/// The READ requests that have no reply yet.
#[derive(Debug, Default)]
struct Reads {
    /// The file handle of each request, in arrival order.
    handles: BTreeMap<u64, u64>,
    next: u64,
}

/// A READ request that is in progress. This value is dropped after the reply has been written.
pub(super) struct PendingRead {
    barrier: Arc<ReleaseBarrier>,
    number: u64,
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        self.barrier.reads.lock().handles.remove(&self.number);
    }
}

impl ReleaseBarrier {
    /// Sets the queue to monitor. This is called once, before requests are served.
    pub(super) fn mounted(&self, device: OwnedFd, readers: Arc<Readers>) {
        self.queue.get_or_init(|| (device, readers));
    }

    /// Records a READ request that another thread will reply to.
    pub(super) fn begin_read(self: &Arc<Self>, handle: u64) -> PendingRead {
        let mut reads = self.reads.lock();
        let number = reads.next;
        reads.next += 1;
        reads.handles.insert(number, handle);
        PendingRead { barrier: self.clone(), number }
    }

    /// Applications may already have closed some of the given handles. Waits until the client has handled the RELEASE
    /// request for each closed handle.
    pub(super) async fn pass(&self, handles: &[u64]) {
        let Some((device, readers)) = self.queue.get() else { return };
        let passing = || async {
            // The first call of `drain` waits until the queued read-ahead requests have been dispatched. The kernel may
            // queue a RELEASE only after the replies to those requests, so a second call waits for that RELEASE.
            drain(device, readers).await;
            let arrived = self.reads.lock().next;
            while self.may_hold_back(handles, arrived) {
                tokio::time::sleep(POLL_INTERVAL).await;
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
                break;
            }
        }
        tracing::debug!(?handles, "cannot determine whether these files are closed; treating their locks as held");
    }

    /// Returns whether READ requests may prevent the kernel from queuing the RELEASE of one of these open files.
    fn may_hold_back(&self, handles: &[u64], arrived: u64) -> bool {
        let reads = self.reads.lock();
        reads.handles.len() >= usize::from(MAX_BACKGROUND)
            || reads.handles.range(..arrived).any(|(_, handle)| handles.contains(handle))
    }
}

/// Waits until every request that is in the kernel's queue now has been dispatched.
async fn drain(device: &OwnedFd, readers: &Readers) {
    let enough = readers.requests() + LONGEST_QUEUE;
    while has_requests(device) && readers.requests() < enough {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    readers.dispatched(POLL_INTERVAL).await;
}

fn has_requests(device: &OwnedFd) -> bool {
    let mut poll = libc::pollfd { fd: device.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: The single `pollfd` entry outlives the call, and the call does not block.
    let ready = unsafe { libc::poll(&raw mut poll, 1, 0) };
    ready < 0 || poll.revents & libc::POLLIN != 0
}
