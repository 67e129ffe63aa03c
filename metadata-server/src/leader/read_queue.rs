//! Runs the long reads of clients outside the threads that handle requests. A read first waits among those of its own
//! session, and then among all. A session with thousands of reads thus has only a few ahead of any other session's.

use std::sync::Arc;

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::ServiceError;
use cairn_runtime::weak_map::WeakMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::errors::{internal, unavailable};

/// The maximum number of reads that one session runs at once.
const READS_PER_SESSION: usize = 4;

/// The permits for one kind of read.
pub(crate) struct ReadQueue {
    all: Arc<Semaphore>,
    /// A session's semaphore exists while one of its reads waits or runs.
    sessions: WeakMap<SessionId, Semaphore>,
}

/// The permission to run one read. Its holder must not wait for a client.
pub(crate) struct ReadPermit {
    _permits: [OwnedSemaphorePermit; 2],
}

impl ReadQueue {
    /// Creates a queue that runs at most `reads` at once, but always leaves room for two sessions.
    pub(crate) fn new(reads: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(reads.max(2 * READS_PER_SESSION))), sessions: WeakMap::default() }
    }

    /// Creates a queue that runs two reads for each thread of the caller's runtime. Many more would take the processors
    /// away from those threads.
    pub(crate) fn for_this_runtime() -> Self {
        Self::new(2 * tokio::runtime::Handle::current().metrics().num_workers())
    }

    /// Waits until the session may run another read. Fails at the deadline, when the client no longer waits.
    pub(crate) async fn enter(&self, session: SessionId, deadline: Instant) -> Result<ReadPermit, ServiceError> {
        let (own, all) = (self.sessions.get_or_create(session, || Semaphore::new(READS_PER_SESSION)), self.all.clone());
        let wait =
            async { Some(ReadPermit { _permits: [own.acquire_owned().await.ok()?, all.acquire_owned().await.ok()?] }) };
        // A read must start in time to finish. Otherwise an overloaded queue would produce only late responses.
        let longest = deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        if let Ok(Some(permit)) = tokio::time::timeout(longest, wait).await {
            return Ok(permit);
        }
        // An earlier error would make the client search for another leader.
        tokio::time::sleep_until(deadline).await;
        Err(unavailable("the leader is busy with other large reads; try again"))
    }
}

impl ReadPermit {
    /// Runs the read on a thread that may block. The permit lasts as long as the read, even if the caller is canceled.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        read: impl FnOnce() -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let running = cairn_runtime::blocking::run(move || {
            let _permit = self;
            read()
        });
        running.await.map_err(|error| internal(format!("cannot read the metadata: {error}")))?
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    async fn enter(queue: &ReadQueue, session: u64) -> Option<ReadPermit> {
        queue.enter(SessionId(session), Instant::now() + Duration::from_secs(1)).await.ok()
    }

    /// Takes all permits that a session can get.
    async fn fill(queue: &ReadQueue, session: u64) -> Vec<ReadPermit> {
        let mut permits = Vec::new();
        while let Some(permit) = enter(queue, session).await {
            permits.push(permit);
        }
        permits
    }

    #[tokio::test(start_paused = true)]
    async fn each_session_and_all_together_have_a_limit() {
        for (reads, expected) in [(2, [4, 4, 0]), (9, [4, 4, 1]), (64, [4, 4, 4])] {
            let queue = ReadQueue::new(reads);
            let permits = [fill(&queue, 1).await, fill(&queue, 2).await, fill(&queue, 3).await];
            assert_eq!(permits.map(|permits| permits.len()), expected);
            assert_eq!(fill(&queue, 4).await.len(), 4);
            assert_eq!(queue.sessions.key_count(), 1, "sessions without reads are forgotten");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_overtakes_the_backlog_of_another_session() {
        let queue = ReadQueue::new(8);
        let (mut first, _second) = (fill(&queue, 1).await, fill(&queue, 2).await);
        let mut backlog = pin!(enter(&queue, 1));
        let mut other = pin!(enter(&queue, 3));
        assert!(backlog.as_mut().now_or_never().is_none() && other.as_mut().now_or_never().is_none());
        first.pop();
        assert!(backlog.as_mut().now_or_never().is_none());
        other.await.unwrap().run(|| Ok(())).await.unwrap();
        assert!(backlog.await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn no_read_starts_shortly_before_its_deadline() {
        for (free_after_ms, starts) in [(740, true), (760, false)] {
            let queue = ReadQueue::new(8);
            let permits = fill(&queue, 1).await;
            let finish = async move {
                tokio::time::sleep(Duration::from_millis(free_after_ms)).await;
                drop(permits);
            };
            assert_eq!(tokio::join!(enter(&queue, 1), finish).0.is_some(), starts);
        }
    }

    #[test]
    fn the_total_follows_the_threads_of_the_runtime() {
        for (threads, reads) in [(2, 8), (4, 8), (5, 10)] {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).build().unwrap();
            let _entered = runtime.enter();
            assert_eq!(ReadQueue::for_this_runtime().all.available_permits(), reads);
        }
    }

    #[tokio::test]
    async fn a_canceled_read_counts_while_it_runs() {
        let (queue, (_finish, finished)) = (ReadQueue::new(8), std::sync::mpsc::channel::<()>());
        let read = enter(&queue, 1).await.unwrap().run(move || Ok(finished.recv().is_ok()));
        assert!(read.now_or_never().is_none());
        assert_eq!(queue.all.available_permits(), 7);
    }
}
