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
//!
//! A keep-alive needs only the first half of a round, the confirmation by a majority ([`Need::Leadership`]). It is
//! therefore answered while a checkpoint or a slow disk delays the state machine. Other reads wait, because a change
//! whose proposal has timed out is no longer protected from new leases.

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
use crate::errors::{internal, unavailable};

/// The maximum number of concurrent rounds of heartbeats. The second round collects readers while the first is in
/// flight.
const ROUNDS_UNDER_WAY: usize = 2;
/// The maximum number of reads that are queued for a round. Further callers wait for space in the queue.
const QUEUE_LENGTH: usize = 8192;

/// What a caller waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// This server is the leader, and has applied the entries of all earlier leaders.
    Leadership,
    /// In addition, the state machine has caught up with the committed entries.
    State,
}

type Waiter = (Need, oneshot::Sender<Result<(), ServiceError>>);

/// Confirms leadership for reads.
pub(super) struct LeadershipCheck {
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
    /// The same lease, but extended only once the entries that were committed before a round have been applied.
    applied: LeaderLease,
    /// Whether a background round to renew the lease is in flight.
    renewing: AtomicBool,
    timeout: Duration,
}

impl LeadershipCheck {
    /// Starts the task that runs the rounds. The task ends when this value is dropped.
    pub(super) fn start(
        raft: RaftHandle,
        clock: Arc<dyn Clock>,
        leadership: watch::Receiver<Option<u64>>,
        timings: &GroupTimings,
    ) -> Self {
        let (waiters, queue) = mpsc::channel(QUEUE_LENGTH);
        let timeout = timings.propose_timeout;
        let (lease, renewing) = (Arc::new(LeaderLease::new(timings)), AtomicBool::new(false));
        let applied = LeaderLease::new(timings);
        let shared = Arc::new(Shared { raft, clock, leadership, lease, applied, renewing, timeout });
        cairn_runtime::task::spawn(run(shared.clone(), queue));
        Self { waiters, timeout, shared }
    }

    /// Returns the leader lease under which reads are served.
    pub(super) fn lease(&self) -> Arc<LeaderLease> {
        self.shared.lease.clone()
    }

    /// Returns immediately if the leader lease is valid. Otherwise waits, up to the timeout, for a round of heartbeats
    /// that begins after this call.
    pub(super) async fn pass(&self, need: Need) -> Result<(), ServiceError> {
        if self.passes_under_lease(need) {
            return Ok(());
        }
        let stopped = || unavailable("this server is stopping");
        let (waiter, passed) = oneshot::channel();
        let wait = async {
            self.waiters.send((need, waiter)).await.map_err(|_| stopped())?;
            passed.await.unwrap_or_else(|_| Err(stopped()))
        };
        tokio::time::timeout(self.timeout, wait).await.unwrap_or_else(|_| Err(late(self.timeout)))
    }

    fn passes_under_lease(&self, need: Need) -> bool {
        let Some(term) = *self.shared.leadership.borrow() else { return false };
        let now = self.shared.clock.monotonic();
        let Some(left) = self.shared.lease.remaining(term, now) else { return false };
        if need == Need::State && self.shared.applied.remaining(term, now).is_none() {
            return false;
        }
        if self.shared.lease.is_short(left) && !self.shared.renewing.swap(true, Ordering::AcqRel) {
            let (waiter, _nobody) = oneshot::channel();
            if self.waiters.try_send((need, waiter)).is_err() {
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
        cairn_runtime::task::spawn(round(shared.clone(), waiters, permit));
    }
}

async fn round(shared: Arc<Shared>, mut waiters: Vec<Waiter>, permit: OwnedSemaphorePermit) {
    metrics::read_round(waiters.len());
    let (raft, timeout) = (shared.raft.raft(), shared.timeout);
    let (term, begun) = (*shared.leadership.borrow(), shared.clock.monotonic());
    // If the term has changed during the round of heartbeats, the round does not renew the lease.
    let unchanged_term = || term.filter(|term| *shared.leadership.borrow() == Some(*term));
    let steps = async {
        let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
        drop(permit);
        // The majority may have confirmed a later term, in which this server has not applied an entry yet.
        if let Some(term) = unchanged_term().filter(|term| *term == linearizer.read_log_id().log_id().leader_id.term) {
            shared.lease.confirm(term, begun);
            let confirmed = waiters.extract_if(.., |(need, _)| *need == Need::Leadership);
            confirmed.for_each(|(_, waiter)| drop(waiter.send(Ok(()))));
        }
        linearizer.await_ready(raft).await?;
        if let Some(term) = unchanged_term() {
            shared.applied.confirm(term, begun);
        }
        Ok(())
    };
    let finished = tokio::time::timeout(timeout, steps).await;
    shared.renewing.store(false, Ordering::Release);
    let result = match finished {
        Ok(result) => result.map_err(|error| explain(&shared.raft, error)),
        Err(_) => Err(late(timeout)),
    };
    waiters.into_iter().for_each(|(_, waiter)| drop(waiter.send(result.clone())));
}

fn late(timeout: Duration) -> ServiceError {
    unavailable(format!("no majority of the metadata servers responded within {timeout:?}, or the leader has stalled"))
}

fn explain(raft: &RaftHandle, error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ServiceError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => raft.not_leader(),
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(error)) => {
            let (here, all) = (error.got.len(), raft.members().len());
            unavailable(format!("only {here} of {all} metadata servers respond, which is not a majority"))
        }
        RaftError::Fatal(error) => internal(error),
    }
}
