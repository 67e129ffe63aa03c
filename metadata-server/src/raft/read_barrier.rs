//! Linearizable reads. While the leader lease is valid (see [`super::leader_lease`]), a read proceeds immediately. No
//! other server can have changed anything, and this leader has applied everything that it acknowledged. Otherwise the
//! read uses ReadIndex (Raft dissertation, section 6.4). The leader notes its commit index, sends a round of heartbeats
//! to confirm with a majority that it is still the leader, and waits until that index is applied. The round also starts
//! a new lease. A view taken afterwards shows everything that was committed before the call.
//!
//! Calls that arrive during a round of heartbeats share the next round, so many reads need only one round. A lease that
//! is in use is renewed shortly before it expires, so that readers do not have to wait. The read is linearizable even
//! if the process is paused between the leadership check and the read. The view still shows a state that was current at
//! some point during the call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_proto::clock::Clock;
use cairn_proto::protocol::ServiceError;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::handle::RaftHandle;
use super::leader_lease::LeaderLease;
use super::metrics;
use super::options::GroupTimings;
use super::types::TypeConfig;

/// The maximum number of concurrent rounds of heartbeats. The second round collects readers while the first is in
/// flight.
const ROUNDS_UNDER_WAY: usize = 2;
/// The maximum number of reads that are queued for a round. Further callers wait for space in the queue.
const QUEUE_LENGTH: usize = 8192;

type Waiter = oneshot::Sender<Result<(), ServiceError>>;

/// Confirms leadership for reads.
pub(super) struct ReadBarrier {
    waiters: mpsc::Sender<Waiter>,
    timeout: Duration,
    shared: Arc<Shared>,
}

/// The state shared by the callers and the rounds.
struct Shared {
    raft: RaftHandle,
    clock: Arc<dyn Clock>,
    /// The term, while this server is the leader and is ready to serve.
    leadership: watch::Receiver<Option<u64>>,
    lease: Arc<LeaderLease>,
    /// Whether a background round to renew the lease is in flight.
    renewing: AtomicBool,
    timeout: Duration,
}

impl ReadBarrier {
    /// Starts the task that runs the rounds. The task ends when the barrier is dropped.
    pub(super) fn start(
        raft: RaftHandle,
        clock: Arc<dyn Clock>,
        leadership: watch::Receiver<Option<u64>>,
        timings: &GroupTimings,
    ) -> Self {
        let (waiters, queue) = mpsc::channel(QUEUE_LENGTH);
        let timeout = timings.propose_timeout;
        let (lease, renewing) = (Arc::new(LeaderLease::new(timings)), AtomicBool::new(false));
        let shared = Arc::new(Shared { raft, clock, leadership, lease, renewing, timeout });
        tokio::spawn(run(shared.clone(), queue));
        Self { waiters, timeout, shared }
    }

    /// Returns the leader lease under which reads are served.
    pub(super) fn lease(&self) -> Arc<LeaderLease> {
        self.shared.lease.clone()
    }

    /// Returns immediately if the leader lease is valid. Otherwise waits, up to the timeout, for a round of heartbeats
    /// that begins after this call.
    pub(super) async fn pass(&self) -> Result<(), ServiceError> {
        if self.passes_under_lease() {
            return Ok(());
        }
        let stopped = || ServiceError::Unavailable { reason: "this server is stopping".into() };
        let late = || ServiceError::Unavailable {
            reason: format!("no majority of the metadata servers responded within {:?}", self.timeout),
        };
        let (waiter, passed) = oneshot::channel();
        let wait = async {
            self.waiters.send(waiter).await.map_err(|_| stopped())?;
            passed.await.unwrap_or_else(|_| Err(stopped()))
        };
        tokio::time::timeout(self.timeout, wait).await.unwrap_or_else(|_| Err(late()))
    }

    fn passes_under_lease(&self) -> bool {
        let Some(term) = *self.shared.leadership.borrow() else { return false };
        let Some(left) = self.shared.lease.remaining(term, self.shared.clock.monotonic()) else { return false };
        if self.shared.lease.is_short(left) && !self.shared.renewing.swap(true, Ordering::AcqRel) {
            let (waiter, _nobody) = oneshot::channel();
            if self.waiters.try_send(waiter).is_err() {
                // The request to renew the lease could not be queued because the queue is full of readers. The rounds
                // of heartbeats for these readers will renew the lease anyway.
                self.shared.renewing.store(false, Ordering::Release);
            }
        }
        metrics::lease_read();
        true
    }
}

async fn run(shared: Arc<Shared>, mut queue: mpsc::Receiver<Waiter>) {
    let under_way = Arc::new(Semaphore::new(ROUNDS_UNDER_WAY));
    while let Some(first) = queue.recv().await {
        let Ok(permit) = under_way.clone().acquire_owned().await else { return };
        let mut waiters = vec![first];
        while let Ok(waiter) = queue.try_recv() {
            waiters.push(waiter);
        }
        tokio::spawn(round(shared.clone(), waiters, permit));
    }
}

async fn round(shared: Arc<Shared>, waiters: Vec<Waiter>, permit: OwnedSemaphorePermit) {
    metrics::read_round(waiters.len());
    let timeout = shared.timeout;
    let (term, begun) = (*shared.leadership.borrow(), shared.clock.monotonic());
    let asked = shared.raft.raft().ensure_linearizable(ReadPolicy::ReadIndex);
    let confirmed = tokio::time::timeout(timeout, asked).await;
    drop(permit);
    // If the term has changed during the round of heartbeats, the round does not renew the lease.
    if let (Ok(Ok(_)), Some(term)) = (&confirmed, term)
        && *shared.leadership.borrow() == Some(term)
    {
        shared.lease.confirm(term, begun);
    }
    shared.renewing.store(false, Ordering::Release);
    let result = match confirmed {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(explain(&shared.raft, error)),
        Err(_) => Err(ServiceError::Unavailable {
            reason: format!("no majority of the metadata servers responded within {timeout:?}"),
        }),
    };
    waiters.into_iter().for_each(|waiter| drop(waiter.send(result.clone())));
}

fn explain(raft: &RaftHandle, error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ServiceError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => raft.not_leader(),
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(error)) => {
            let (here, all) = (error.got.len(), raft.members().len());
            ServiceError::Unavailable {
                reason: format!("only {here} of {all} metadata servers respond, which is not a majority"),
            }
        }
        RaftError::Fatal(error) => ServiceError::Internal { reason: error.to_string() },
    }
}
