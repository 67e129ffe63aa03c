//! The queues in which work waits for one disk. Each disk has its own, so a disk that hangs occupies only its own
//! permits and threads. A stalled queue refuses new work, because a waiting request also occupies memory and streams of
//! the transport, which all disks share.

use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::blocking;
use cairn_runtime::machine::Defaults;
use tokio::task::JoinError;

use super::activity::Activity;
use super::fair_permits::{FairPermits, Peer};

/// The maximum number of concurrent repairs of one disk.
const REPAIRS: usize = 4;

/// The reason why work has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueueError {
    #[error("the disk does not respond; check the device and the kernel's log on the chunk server")]
    Stalled,
    #[error("a worker of the chunk server failed: {0}")]
    Worker(#[from] JoinError),
}

/// The kinds of work are separate, because a disk that cannot write may still read.
pub(crate) struct DiskQueues {
    pub(crate) reads: WorkQueue,
    /// Lookups, listings and changes of the index.
    pub(crate) index: WorkQueue,
    /// The deletions that the leader orders.
    pub(crate) deletes: WorkQueue,
    /// Queries of the space and the counters.
    pub(crate) status: WorkQueue,
    /// The group commits, whose queue belongs to the writer.
    pub(crate) commits: Activity,
    /// One permit for each byte of the staged blocks that are being fetched and stored.
    pub(crate) storing: FairPermits,
    pub(crate) repairs: FairPermits,
}

impl DiskQueues {
    pub(super) fn new(limits: Defaults) -> Self {
        Self {
            reads: WorkQueue::new(limits.reads_per_disk),
            index: WorkQueue::new(limits.reads_per_disk),
            deletes: WorkQueue::new(1),
            status: WorkQueue::new(1),
            commits: Activity::new(1),
            storing: FairPermits::new(limits.storing_bytes_per_disk),
            repairs: FairPermits::new(REPAIRS),
        }
    }

    /// Returns whether reads or writes have stalled.
    pub(crate) fn is_stalled(&self) -> bool {
        self.reads.activity.is_stalled() || self.commits.is_stalled()
    }

    /// Returns the longest time for which one kind of work has made no progress. Deletions do not count, because one
    /// call can take long on a healthy disk.
    pub(crate) fn without_progress(&self) -> Duration {
        let times = [&self.reads, &self.index, &self.status].map(|queue| queue.activity.without_progress());
        times.into_iter().fold(self.commits.without_progress(), Duration::max)
    }

    /// Returns the number of threads for blocking work that one disk can occupy.
    pub(crate) fn threads(limits: Defaults) -> usize {
        2 * limits.reads_per_disk + 2
    }
}

/// Runs blocking work on a limited number of threads.
pub(crate) struct WorkQueue {
    threads: FairPermits,
    activity: Arc<Activity>,
}

impl WorkQueue {
    fn new(threads: usize) -> Self {
        Self { threads: FairPermits::new(threads), activity: Arc::new(Activity::new(threads)) }
    }

    /// Runs `work` when it is the peer's turn. Work that has begun keeps its permit even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        peer: Peer,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, QueueError> {
        if self.activity.is_stalled() {
            return Err(QueueError::Stalled);
        }
        let (permit, activity) = (self.threads.acquire(peer, 1).await, self.activity.clone());
        let counted = move || {
            let (_permit, _call) = (permit, activity.begin());
            work()
        };
        Ok(blocking::run(counted).await?)
    }

    /// Runs work of the server itself, and stops waiting for it after `timeout`.
    pub(crate) async fn run_within<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, QueueError> {
        tokio::time::timeout(timeout, self.run(Peer::Servers, work)).await.unwrap_or(Err(QueueError::Stalled))
    }
}
