//! Pauses a mount for a handover. During a pause, the client reads no requests, and has responded to every request that
//! it has read, except for those that wait for a lock. New requests wait in the kernel's queue.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::in_flight::InFlight;
use crate::fuse_adapter::caches::lock_waiters::LockWaiters;
use crate::fuse_adapter::locking::lock_queue::{LockQueue, WaitingLock};
use crate::fuse_adapter::mounting::readers::{Readers, thread_count};

/// The time limits of successive attempts to pause. A request in progress can depend on a request that is still in the
/// kernel's queue, for example if it waits for a page that the other request has locked. The client therefore serves
/// requests again between two attempts. The later attempts are for a slow cluster.
const ATTEMPTS: [Duration; 7] = [ms(400), ms(400), ms(400), ms(800), ms(1600), ms(3200), ms(6400)];
/// The time for which the client serves requests between two attempts.
const BETWEEN_ATTEMPTS: Duration = ms(100);
/// The interval between checks of whether the pause is complete.
const POLL_INTERVAL: Duration = ms(1);

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The parts of a mount that a pause affects.
#[derive(Clone)]
pub(crate) struct Traffic {
    pub(crate) readers: Arc<Readers>,
    pub(crate) in_flight: InFlight,
    pub(crate) lock_queue: Arc<LockQueue>,
}

/// A paused mount, which continues when this value is dropped.
pub(crate) struct Pause(Traffic);

impl Traffic {
    /// Pauses the mount at `path`, whose connection is `device`.
    pub(crate) async fn pause(&self, path: PathBuf, device: BorrowedFd<'_>) -> io::Result<Pause> {
        // These threads wait for responses from this client, so they must not share its descriptors.
        let callers = LockWaiters::start("wake-readers", thread_count(), device)?;
        for limit in ATTEMPTS {
            self.readers.pause();
            self.lock_queue.suspend();
            let (pause, begun) = (Pause(self.clone()), Instant::now());
            while begun.elapsed() < limit {
                if self.readers.parked() < thread_count() {
                    self.wake_a_reader(&callers, path.clone());
                } else if self.in_flight.is_empty() {
                    return Ok(pause);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            drop(pause);
            tracing::info!(?limit, "cannot pause the mount yet, because calls are still in progress");
            tokio::time::sleep(BETWEEN_ATTEMPTS).await;
        }
        Err(io::Error::other("the calls in progress do not finish; try again when the cluster responds faster"))
    }

    /// Sends a request through the mount. A thread that waits for a request in the kernel can stop only after it has
    /// received one.
    fn wake_a_reader(&self, callers: &LockWaiters, path: PathBuf) {
        let readers = self.readers.clone();
        callers.run(move |_, _| {
            if readers.is_paused() && readers.parked() < thread_count() {
                // Only the request matters, not its result.
                let _ = rustix::fs::statfs(&path);
            }
        });
    }
}

impl Pause {
    /// Returns the requests that have no response yet.
    pub(crate) fn waiting_locks(&self) -> Vec<WaitingLock> {
        self.0.lock_queue.suspended()
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.lock_queue.resume();
        self.0.readers.resume();
    }
}
