//! The queue of proposals. Proposals accumulate while Raft entries are in flight. The next entry takes the waiting
//! proposals, up to 1 MiB and a limit on their work, and each proposal receives the next timestamp of the hybrid clock.
//! One entry and one log sync therefore serve many callers.
//!
//! A session's proposal may overtake others, but only while their callers wait. Once a call has ended, even by a timeout
//! or a cancellation, its command is applied before all later proposals or not at all.
//!
//! Timestamps increase along the Raft log. A leader proposes only after it has applied an entry of its own term. By
//! then, the leader's clock has advanced past all timestamps in earlier entries. A proposal is valid only in the term
//! in which it was made, because the leases and fences that it relies on end with that term.

mod fair_queue;
mod shared_files;
mod window;
mod work;

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::HybridClock;
use cairn_proto::codec::{self, CodecError};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::limits::MAX_ENTRY_BYTES;
use cairn_proto::protocol::ServiceError;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::clock_watch::Compared;
use super::handle::RaftHandle;
use super::metrics;
use super::types::{CommandBatch, OutcomeBatch, TypeConfig};
use crate::errors::{internal, invalid, unavailable};
use cairn_meta_namespace::command::{Action, Command, Outcome};
use fair_queue::{FairQueue, Queued};
use shared_files::{SharedFiles, committed_by};
use window::Window;
use work::{Lane, Size, UnitTimes};

/// The maximum number of proposals on their way to the fair queue. Further callers wait.
const QUEUE_LENGTH: usize = 8192;
/// The maximum overhead of a command in an entry: the bytes that the command needs in addition to its action.
const COMMAND_OVERHEAD_BYTES: usize = 32;

type Answer = oneshot::Sender<Result<Outcome, ServiceError>>;

struct Proposal {
    request: RequestId,
    action: Action,
    term: Option<u64>,
    bytes: usize,
    size: Size,
    answer: Answer,
}

/// What remains of a proposal while its entry is in flight.
struct Submitted {
    lane: Lane,
    charged: Duration,
    size: Size,
    answer: Answer,
}

/// An entry that is no longer in flight.
struct Finished {
    proposals: Vec<Submitted>,
    /// The files whose data the entry has committed.
    files: Vec<InodeId>,
    work: Duration,
    /// The time until the entry was committed.
    commit: Option<Duration>,
    result: Option<ClientWriteResult<TypeConfig>>,
}

/// Accepts proposals.
pub(super) struct Proposer {
    queue: mpsc::Sender<Proposal>,
    leadership: watch::Receiver<Option<u64>>,
    timeout: Duration,
}

impl Proposer {
    /// Starts the task that builds entries. The task ends when the proposer is dropped.
    pub(super) fn start(
        raft: RaftHandle,
        clock: Arc<HybridClock>,
        compared: Compared,
        leadership: watch::Receiver<Option<u64>>,
        timeout: Duration,
    ) -> Self {
        let (queue, proposals) = mpsc::channel(QUEUE_LENGTH);
        let batcher = Batcher {
            raft,
            clock,
            compared,
            leadership: leadership.clone(),
            waiting: FairQueue::new(),
            unit_times: UnitTimes::default(),
            window: Window::default(),
            shared_files: SharedFiles::default(),
            in_flight: FuturesUnordered::new(),
        };
        cairn_runtime::task::spawn(batcher.run(proposals));
        Self { queue, leadership, timeout }
    }

    /// Proposes the action and waits until it is applied or the timeout expires.
    pub(super) async fn propose(&self, request: RequestId, action: Action) -> Result<Outcome, ServiceError> {
        let bytes = entry_cost(&action).map_err(invalid)?;
        if bytes > MAX_ENTRY_BYTES {
            return Err(invalid(format!(
                "the command has {bytes} bytes, but a log entry can hold at most {MAX_ENTRY_BYTES}"
            )));
        }
        let (answer, outcome) = oneshot::channel();
        let (term, size) = (*self.leadership.borrow(), Size::of(&action));
        let proposal = Proposal { request, action, term, bytes, size, answer };
        let wait = async {
            self.queue.send(proposal).await.map_err(|_| stopped())?;
            outcome.await.unwrap_or_else(|_| Err(stopped()))
        };
        let late = || unavailable(format!("no majority confirmed the change within {:?}", self.timeout));
        tokio::time::timeout(self.timeout, wait).await.unwrap_or_else(|_| Err(late()))
    }
}

/// Returns how much of [`MAX_ENTRY_BYTES`] a command uses.
fn entry_cost(action: &Action) -> Result<usize, CodecError> {
    Ok(codec::encode(action)?.len() + COMMAND_OVERHEAD_BYTES)
}

struct Batcher {
    raft: RaftHandle,
    clock: Arc<HybridClock>,
    compared: Compared,
    leadership: watch::Receiver<Option<u64>>,
    waiting: FairQueue<Lane, Proposal>,
    unit_times: UnitTimes,
    window: Window,
    shared_files: SharedFiles,
    in_flight: FuturesUnordered<BoxFuture<'static, Finished>>,
}

impl Batcher {
    async fn run(mut self, mut proposals: mpsc::Receiver<Proposal>) {
        loop {
            // Proposals time out in order of arrival, so this bounds the queue while no entry finishes.
            self.waiting.drop_oldest(|proposal| proposal.answer.is_closed());
            let may_submit = !self.waiting.is_empty() && self.shared_files.is_due() && !self.window.room().is_zero();
            tokio::select! {
                biased;
                Some(finished) = self.in_flight.next() => self.finish(finished),
                received = proposals.recv() => {
                    let Some(item) = received else { return };
                    self.shared_files.arrived(committed_by(&item.action));
                    let (lane, may_overtake) = work::lane_of(&item.action);
                    self.waiting.push(Queued { lane, may_overtake, work: self.unit_times.estimate(item.size), item });
                }
                () = std::future::ready(()), if may_submit => self.submit().await,
            }
        }
    }

    /// Collects the proposals for the next entry, and returns them with their work. Skips a proposal if its caller has
    /// stopped waiting, and refuses it unless this server has been the leader since it was made.
    fn gather(&mut self, term: Option<u64>) -> (Vec<Queued<Lane, Proposal>>, Duration) {
        let (mut batch, mut bytes, mut work, room) = (Vec::new(), 0, Duration::ZERO, self.window.room());
        self.waiting.age();
        while work < room
            && let Some(next) = self.waiting.pop_if(|proposal| bytes + proposal.bytes <= MAX_ENTRY_BYTES)
        {
            if next.item.answer.is_closed() || term.is_none() || next.item.term != term {
                self.waiting.correct(next.lane, next.work, Duration::ZERO);
                drop(next.item.answer.send(Err(self.raft.not_leader())));
                continue;
            }
            bytes += next.item.bytes;
            // The estimate may have improved while the proposal was waiting.
            work += self.unit_times.estimate(next.item.size);
            batch.push(next);
        }
        (batch, work)
    }

    async fn submit(&mut self) {
        let term = *self.leadership.borrow();
        let (batch, work) = self.gather(term);
        let Some(term) = term.filter(|_| !batch.is_empty()) else { return };
        self.compared.wait().await;
        let mut proposals = Vec::with_capacity(batch.len());
        let mut commands = Vec::with_capacity(batch.len());
        for Queued { lane, work: charged, item: Proposal { request, action, size, answer, .. }, .. } in batch {
            commands.push(Command { time: self.clock.now(), request, action });
            proposals.push(Submitted { lane, charged, size, answer });
        }
        metrics::proposed(commands.len());
        let files = Vec::from_iter(commands.iter().filter_map(|command| committed_by(&command.action)));
        let entry = match CommandBatch::new(commands) {
            Ok(entry) => entry,
            Err(error) => return answer_all(proposals, &internal(error)),
        };
        let ((responder, committed, result), begun) = (ProgressResponder::new(), Instant::now());
        if let Err(fatal) = self.raft.raft().write(entry).with_leader(term).responder(responder).await {
            return answer_all(proposals, &internal(fatal));
        }
        self.window.begin(work);
        self.shared_files.submitted(files.iter().copied(), !self.waiting.is_empty());
        self.in_flight.push(Box::pin(async move {
            let commit = committed.await.is_ok().then(|| begun.elapsed());
            Finished { proposals, files, work, commit, result: result.await.ok() }
        }));
    }

    fn finish(&mut self, Finished { proposals, files, work, commit, result }: Finished) {
        self.shared_files.finished(files, !self.waiting.is_empty());
        self.window.end(work, commit);
        let error = match result {
            Some(Ok(response)) => return self.deliver(proposals, response.data),
            Some(Err(ClientWriteError::ForwardToLeader(_))) => self.raft.not_leader(),
            Some(Err(ClientWriteError::LogEntryDiscarded(_))) => {
                unavailable("the leader changed; the operation may or may not have been applied")
            }
            Some(Err(error)) => internal(error),
            None => stopped(),
        };
        answer_all(proposals, &error);
    }

    fn deliver(&mut self, proposals: Vec<Submitted>, OutcomeBatch(outcomes): OutcomeBatch) {
        let (results, commands) = (outcomes.len(), proposals.len());
        if results != commands {
            let error = internal(format!("the state machine returned {results} results for {commands} commands"));
            return answer_all(proposals, &error);
        }
        for (Submitted { lane, charged, size, answer }, (outcome, took)) in proposals.into_iter().zip(outcomes) {
            // The paused clock of a simulation measures nothing.
            if !took.is_zero() {
                self.waiting.correct(lane, charged, took);
                // A mutation that was not executed says nothing about others of its size.
                if !matches!(
                    outcome,
                    Outcome::Mutated { remembered: true, .. } | Outcome::NotApplicable | Outcome::BadSequence
                ) {
                    self.unit_times.record(size, took);
                }
            }
            drop(answer.send(Ok(outcome)));
        }
    }
}

fn answer_all(proposals: Vec<Submitted>, error: &ServiceError) {
    proposals.into_iter().for_each(|proposal| drop(proposal.answer.send(Err(error.clone()))));
}

fn stopped() -> ServiceError {
    unavailable("this server is stopping; the operation may or may not have been applied")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::extent::{Extent, ExtentContent, NewExtent};
    use cairn_proto::ids::{Generation, InodeId, TableEpoch};
    use cairn_proto::limits::MAX_EXTENTS_PER_MESSAGE;
    use cairn_proto::protocol::metadata::Mutation;

    use super::*;
    use cairn_meta_namespace::test_kit::builders::STAMP;

    /// Returns an entry filled with commits of one-byte writes.
    fn full_entry() -> CommandBatch {
        let extent = |number: usize| NewExtent {
            extent: Extent {
                offset: 2 * number as u64,
                length: 1,
                content: ExtentContent::Inline(Bytes::from_static(b"x")),
            },
            table: TableEpoch(1),
            missed: Vec::new(),
        };
        let mutation = Mutation::CommitStored {
            inode: InodeId(2),
            extents: (0..MAX_EXTENTS_PER_MESSAGE).map(extent).collect(),
            generations: vec![Generation(0); MAX_EXTENTS_PER_MESSAGE],
            append: false,
            minimum_size: 0,
            mtime: None,
            clear_suid_sgid: false,
        };
        let action =
            Action::Mutate { stamp: STAMP, mutation, pinned: Vec::new(), keep_open: None, taken_for: Vec::new() };
        let count = MAX_ENTRY_BYTES / entry_cost(&action).unwrap();
        CommandBatch::new(vec![Command { time: Timestamp::default(), request: RequestId(1), action }; count]).unwrap()
    }

    #[test]
    fn a_full_entry_of_small_integers_can_be_applied() {
        let entry = full_entry();
        assert!(codec::decode::<Vec<Command>>(entry.encoded()).is_err(), "it is beyond the limit for messages");
        assert_eq!(CommandBatch::encoded_as(entry.encoded().clone()).commands().unwrap(), entry.commands().unwrap());
    }
}
