//! Sends the batches of an operation log, whether this client has written the log or replays it for a predecessor.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, ChangeEffects, Covered, LoggedOperation, Mutation, Stamp, TakenFor};
use cairn_proto::typed;
use tokio::sync::watch;

use super::batches::batch_length;
use crate::backend::Backend;
use crate::cluster::{ClientError, SenderMemory};
use crate::handover::{BufferedOperation, LogProgress, SentBatch};

/// The response to a batch. Operations are identified by their index.
pub(super) struct BatchOutcome {
    pub(super) stored: Vec<(u32, Attributes)>,
    pub(super) refused: Vec<(u32, FsError)>,
    pub(super) effects: ChangeEffects,
}

/// Records the stamp of a batch. The client has already applied the batch, so no cache entry needs to be suspended.
struct BatchMemory {
    progress: Arc<LogProgress>,
    up_to: u64,
    ended: watch::Receiver<bool>,
}

#[async_trait]
impl SenderMemory for BatchMemory {
    fn suspended(&self) -> Vec<Covered> {
        Vec::new()
    }

    async fn suspend(&self, _inodes: Vec<InodeId>) {}

    fn expected_dentries(&self) -> Vec<TakenFor> {
        Vec::new()
    }

    fn is_write_back(&self) -> bool {
        true
    }

    fn is_stamped(&self, stamp: Stamp) {
        // A session that has ended sends nothing, and hands out the stamps of mutations that may have been applied.
        if !*self.ended.borrow() {
            self.progress.sends(SentBatch { up_to: self.up_to, slot: stamp.slot.0, sequence: stamp.sequence });
        }
    }
}

/// Sends a batch whose last operation has the number `up_to`. After a response, the caller settles `progress`.
pub(super) async fn send_batch(
    backend: &dyn Backend,
    progress: &Arc<LogProgress>,
    operations: Vec<LoggedOperation>,
    up_to: u64,
) -> Result<BatchOutcome, ClientError> {
    let memory = Arc::new(BatchMemory { progress: progress.clone(), up_to, ended: backend.metadata().session_ended() });
    let batch = typed!(Mutation::Batch { operations });
    let response = backend.submit(RequestId::random(), batch.message, memory).await;
    let error = match response.and_then(|changed| Ok((batch.expected.of(changed.result?)?, changed.effects))) {
        Ok(((stored, refused), effects)) => return Ok(BatchOutcome { stored, refused, effects }),
        // The batch may have been applied, which the successor finds out.
        Err(error @ (ClientError::SessionEnded { .. } | ClientError::TimedOut { .. })) => return Err(error),
        Err(error) => error,
    };
    progress.settle(0);
    Err(error)
}

/// Stores the operations that a predecessor has left in the session that the backend has resumed. Returns the
/// acknowledged operations that the cluster has refused, with the first error.
///
/// # Errors
/// Fails if the session has ended again.
pub(crate) async fn replay(
    backend: &dyn Backend,
    progress: &Arc<LogProgress>,
    log: &[BufferedOperation],
) -> Result<Option<(Vec<BufferedOperation>, ClientError)>, ClientError> {
    let all = unstored(progress, log);
    let mut rest = &all[..];
    while !rest.is_empty() {
        let batch = &rest[..batch_length(rest.iter().map(|buffered| &buffered.operation))];
        // After a conflict, the cluster refuses every create, even one that it has already applied with its contents.
        // Those must not be written again, because no lease protects them.
        let sent = Vec::from_iter(batch.iter().filter(|it| !(it.operation.is_contents() && progress.has_conflict())));
        let operations = sent.iter().map(|buffered| buffered.operation.clone()).collect();
        let refused = match send_batch(backend, progress, operations, batch[batch.len() - 1].number).await {
            Ok(outcome) => outcome.refused,
            Err(error) if backend.has_session_ended() => return Err(error),
            Err(error) => return Ok(Some((acknowledged(rest), error))),
        };
        // A refused flush loses nothing, because the file's buffers are stored after the log.
        let mut refused = refused.into_iter().filter_map(|(index, error)| Some((*sent.get(index as usize)?, error)));
        if let Some((first, error)) = refused.find(|(refused, _)| is_only_copy(&refused.operation)) {
            let create =
                batch.iter().find(|it| first.operation.is_contents() && it.operation.inode == first.operation.inode);
            progress.settle(create.unwrap_or(first).number.saturating_sub(1));
            return Ok(Some((acknowledged(&unstored(progress, rest)), error.into())));
        }
        progress.settle(batch[batch.len() - 1].number);
        rest = &rest[batch.len()..];
    }
    Ok(None)
}

/// Returns the operations that are not known to be stored. The contents of a new file are stored with its create, even
/// if an operation between them was refused.
pub(crate) fn unstored(progress: &LogProgress, log: &[BufferedOperation]) -> Vec<BufferedOperation> {
    let stored = progress.stored();
    let rest = log.iter().filter(|buffered| buffered.number > stored);
    let created =
        BTreeSet::from_iter(rest.clone().filter(|it| !it.operation.is_contents()).map(|it| it.operation.inode));
    rest.filter(|it| created.contains(&it.operation.inode)).cloned().collect()
}

/// Returns whether the refusal of an operation loses a change that an application has seen.
pub(super) fn is_only_copy(operation: &LoggedOperation) -> bool {
    operation.is_acknowledged() || operation.is_contents()
}

/// Returns the operations whose results applications have seen.
pub(crate) fn acknowledged(log: &[BufferedOperation]) -> Vec<BufferedOperation> {
    log.iter().filter(|buffered| is_only_copy(&buffered.operation)).cloned().collect()
}

/// Returns the inodes that an operation changes, other than the directories in which it changes entries.
pub(crate) fn subjects(operation: &LoggedOperation, touches: &[InodeId]) -> Vec<InodeId> {
    let is_directory = |inode: &InodeId| operation.mutation.entries().any(|(directory, _)| directory == *inode);
    touches.iter().copied().filter(|inode| !is_directory(inode)).collect()
}
