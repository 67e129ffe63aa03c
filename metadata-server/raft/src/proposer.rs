//! The queue of proposals. Proposals accumulate while Raft entries are in flight. The next entry takes all waiting
//! proposals, up to 1 MiB, and each proposal receives the next timestamp of the hybrid clock. One entry and one log
//! sync therefore serve many callers.
//!
//! Timestamps increase along the Raft log. A leader proposes only after it has applied an entry of its own term. By
//! then, the leader's clock has advanced past all timestamps in earlier entries. A proposal is valid only in the term
//! in which the leader timestamped it.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::HybridClock;
use cairn_proto::codec::{self, CodecError};
use cairn_proto::ids::RequestId;
use cairn_proto::limits::{MAX_ENTRY_BYTES, MAX_HEADER_BYTES};
use cairn_proto::protocol::ServiceError;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::clock_watch::Compared;
use super::handle::RaftHandle;
use super::metrics;
use super::types::{CommandBatch, TypeConfig};
use crate::errors::{internal, invalid, unavailable};
use cairn_meta_namespace::command::{Action, Command, Outcome};

/// The maximum number of entries that are proposed but not yet applied. A higher limit would put fewer commands into
/// each entry. A lower limit would leave the disk idle while an entry is being replicated.
const ENTRIES_UNDER_WAY: usize = 4;
/// The maximum number of queued proposals. Further callers wait for space in the queue.
const QUEUE_LENGTH: usize = 8192;
/// The maximum overhead of a command in an entry: the bytes that the command needs in addition to its action.
const COMMAND_OVERHEAD_BYTES: usize = 32;

type Answer = oneshot::Sender<Result<Outcome, ServiceError>>;

struct Proposal {
    request: RequestId,
    action: Action,
    bytes: usize,
    answer: Answer,
}

/// Accepts proposals.
pub(super) struct Proposer {
    queue: mpsc::Sender<Proposal>,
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
        let batcher = Batcher { raft, clock, compared, leadership, proposals, left_over: None };
        cairn_runtime::task::spawn(batcher.run());
        Self { queue, timeout }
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
        let proposal = Proposal { request, action, bytes, answer };
        let wait = async {
            self.queue.send(proposal).await.map_err(|_| stopped())?;
            outcome.await.unwrap_or_else(|_| Err(stopped()))
        };
        let late = || unavailable(format!("no majority confirmed the change within {:?}", self.timeout));
        tokio::time::timeout(self.timeout, wait).await.unwrap_or_else(|_| Err(late()))
    }
}

/// Returns how much of [`MAX_ENTRY_BYTES`] a command uses. An entry has a second limit: its decoded size must be within
/// [`MAX_HEADER_BYTES`], because members that run version 0.2.0 or older cannot apply a larger entry. The function
/// therefore scales the command's decoded size by the ratio of the two limits. It then uses the scaled size or the
/// encoded size, whichever is larger. A command with many small integers reaches the limit on the decoded size first.
fn entry_cost(action: &Action) -> Result<usize, CodecError> {
    let decoded = codec::decoded_size(action)?.div_ceil(MAX_HEADER_BYTES / MAX_ENTRY_BYTES);
    Ok(codec::encode(action)?.len().max(decoded) + COMMAND_OVERHEAD_BYTES)
}

struct Batcher {
    raft: RaftHandle,
    clock: Arc<HybridClock>,
    compared: Compared,
    leadership: watch::Receiver<Option<u64>>,
    proposals: mpsc::Receiver<Proposal>,
    left_over: Option<Proposal>,
}

impl Batcher {
    async fn run(mut self) {
        let under_way = Arc::new(Semaphore::new(ENTRIES_UNDER_WAY));
        loop {
            let first = match self.left_over.take() {
                Some(proposal) => proposal,
                None => match self.proposals.recv().await {
                    Some(proposal) => proposal,
                    None => return,
                },
            };
            let Ok(permit) = under_way.clone().acquire_owned().await else { return };
            let batch = self.gather(first);
            if !batch.is_empty() {
                self.submit(batch, permit).await;
            }
        }
    }

    /// Collects the waiting proposals, up to the maximum size of an entry. Skips a proposal if its caller has stopped
    /// waiting.
    fn gather(&mut self, first: Proposal) -> Vec<Proposal> {
        let mut bytes = 0;
        let mut batch = Vec::new();
        let mut next = Some(first);
        while let Some(proposal) = next {
            if bytes + proposal.bytes > MAX_ENTRY_BYTES {
                self.left_over = Some(proposal);
                break;
            }
            if !proposal.answer.is_closed() {
                bytes += proposal.bytes;
                batch.push(proposal);
            }
            next = self.proposals.try_recv().ok();
        }
        batch
    }

    async fn submit(&mut self, batch: Vec<Proposal>, permit: OwnedSemaphorePermit) {
        let Some(term) = *self.leadership.borrow() else {
            let error = self.raft.not_leader();
            batch.into_iter().for_each(|proposal| drop(proposal.answer.send(Err(error.clone()))));
            return;
        };
        self.compared.wait().await;
        let mut answers = Vec::with_capacity(batch.len());
        let mut commands = Vec::with_capacity(batch.len());
        for Proposal { request, action, answer, .. } in batch {
            commands.push(Command { time: self.clock.now(), request, action });
            answers.push(answer);
        }
        metrics::proposed(commands.len());
        let entry = match CommandBatch::new(commands) {
            Ok(entry) => entry,
            Err(error) => return answer_all(answers, &internal(error)),
        };
        let (responder, result) = ProgressResponder::complete_only();
        if let Err(fatal) = self.raft.raft().write(entry).with_leader(term).responder(responder).await {
            return answer_all(answers, &internal(fatal));
        }
        let raft = self.raft.clone();
        cairn_runtime::task::spawn(async move {
            match result.await {
                Ok(result) => deliver(&raft, answers, result),
                Err(_) => answer_all(answers, &stopped()),
            }
            drop(permit);
        });
    }
}

fn deliver(raft: &RaftHandle, answers: Vec<Answer>, result: ClientWriteResult<TypeConfig>) {
    let error = match result {
        Ok(response) => {
            let outcomes = response.data.0;
            if outcomes.len() == answers.len() {
                answers.into_iter().zip(outcomes).for_each(|(answer, outcome)| drop(answer.send(Ok(outcome))));
                return;
            }
            internal(format!("the state machine returned {} results for {} commands", outcomes.len(), answers.len()))
        }
        Err(ClientWriteError::ForwardToLeader(_)) => raft.not_leader(),
        Err(ClientWriteError::LogEntryDiscarded(_)) => {
            unavailable("the leader changed; the operation may or may not have been applied")
        }
        Err(error) => internal(error),
    };
    answer_all(answers, &error);
}

fn answer_all(answers: Vec<Answer>, error: &ServiceError) {
    answers.into_iter().for_each(|answer| drop(answer.send(Err(error.clone()))));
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

    /// Returns an entry filled with commits of one-byte writes, assuming that each commit takes `room` bytes.
    fn full_entry(room: impl Fn(&Action) -> usize) -> CommandBatch {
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
        let count = MAX_ENTRY_BYTES / room(&action);
        CommandBatch::new(vec![Command { time: Timestamp::default(), request: RequestId(1), action }; count]).unwrap()
    }

    #[test]
    fn a_full_entry_of_small_integers_decodes_within_the_limit_of_every_release() {
        let entry = full_entry(|action| entry_cost(action).unwrap());
        assert_eq!(codec::decode::<Vec<Command>>(entry.encoded()).unwrap(), entry.commands().unwrap());
    }

    #[test]
    fn an_entry_that_was_filled_by_its_encoded_length_alone_can_be_applied() {
        let entry = full_entry(|action| codec::encode(action).unwrap().len() + COMMAND_OVERHEAD_BYTES);
        assert!(codec::decode::<Vec<Command>>(entry.encoded()).is_err(), "it is beyond the limit for messages");
        assert_eq!(CommandBatch::encoded_as(entry.encoded().clone()).commands().unwrap(), entry.commands().unwrap());
    }
}
