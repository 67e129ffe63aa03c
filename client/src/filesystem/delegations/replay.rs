//! Sends the batches of an operation log, whether this client has written the log or replays it for a predecessor.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, ChangeEffects, Covered, LoggedOperation, Mutation, Stamp, TakenFor};
use cairn_proto::typed;
use tokio::sync::watch;

use super::operation_log::batch_length;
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
    fenced: watch::Receiver<bool>,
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
        if !*self.fenced.borrow() {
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
    let memory = Arc::new(BatchMemory { progress: progress.clone(), up_to, fenced: backend.metadata().fenced() });
    let batch = typed!(Mutation::Batch { operations });
    let response = backend.submit(RequestId::random(), batch.message, memory).await;
    let error = match response.and_then(|changed| Ok((batch.expected.of(changed.result?)?, changed.effects))) {
        Ok(((stored, refused), effects)) => return Ok(BatchOutcome { stored, refused, effects }),
        // The batch may have been applied, which the successor finds out.
        Err(error @ (ClientError::SessionFenced { .. } | ClientError::TimedOut { .. })) => return Err(error),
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
    let mut rest = unstored(progress, log);
    while !rest.is_empty() {
        let batch = &rest[..batch_length(rest.iter().map(|buffered| &buffered.operation))];
        let operations = batch.iter().map(|buffered| buffered.operation.clone()).collect();
        let refused = match send_batch(backend, progress, operations, batch[batch.len() - 1].number).await {
            Ok(outcome) => outcome.refused,
            Err(error) if backend.is_fenced() => return Err(error),
            Err(error) => return Ok(Some((acknowledged(rest), error))),
        };
        // A refused flush loses nothing, because the file's buffers are stored after the log.
        let is_acknowledged = |index: u32| batch.get(index as usize).is_some_and(|op| op.operation.is_acknowledged());
        let first_refused = refused.into_iter().find(|(index, _)| is_acknowledged(*index));
        let stored = first_refused.map_or(batch.len(), |(index, _)| index as usize);
        progress.settle(batch[..stored].last().map_or(0, |last| last.number));
        rest = &rest[stored..];
        if let Some((_, error)) = first_refused {
            return Ok(Some((acknowledged(rest), error.into())));
        }
    }
    Ok(None)
}

/// Returns the operations that are not known to be stored.
pub(crate) fn unstored<'l>(progress: &LogProgress, log: &'l [BufferedOperation]) -> &'l [BufferedOperation] {
    let stored = progress.stored();
    &log[log.partition_point(|buffered| buffered.number <= stored)..]
}

/// Returns the operations whose results applications have seen.
pub(crate) fn acknowledged(log: &[BufferedOperation]) -> Vec<BufferedOperation> {
    log.iter().filter(|buffered| buffered.operation.is_acknowledged()).cloned().collect()
}

/// Returns the inodes that an operation changes, other than the directories in which it changes entries.
pub(crate) fn subjects(operation: &LoggedOperation, touches: &[InodeId]) -> Vec<InodeId> {
    let is_directory = |inode: &InodeId| operation.mutation.entries().any(|(directory, _)| directory == *inode);
    touches.iter().copied().filter(|inode| !is_directory(inode)).collect()
}
