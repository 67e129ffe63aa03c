//! Sends the batches of an operation log, whether this client has written the log or replays it for a predecessor.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    Attributes, ChangeEffects, Covered, LoggedOperation, Mutation, MutationResult, Stamp, TakenFor,
};
use tokio::sync::watch;

use super::batches::BatchSize;
use crate::backend::{Backend, unexpected};
use crate::cluster::{Changed, ClientError, SenderMemory};
use crate::handover::{Buffered, BufferedOperation, LogProgress, SentBatch};

/// The response to a batch. Operations are identified by their index.
pub(super) struct BatchOutcome {
    /// Whether the batch has taken effect. Otherwise `refused` lists the flushes that have prevented that.
    pub(super) is_stored: bool,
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
    let error = match backend.submit(RequestId::random(), Mutation::Batch { operations }, memory).await {
        Ok(Changed { result: Ok(MutationResult::Batch { stored, refused }), effects }) => {
            return Ok(BatchOutcome { is_stored: true, stored, refused, effects });
        }
        Ok(Changed { result: Ok(MutationResult::BatchUndone { refused }), effects }) if !refused.is_empty() => {
            return Ok(BatchOutcome { is_stored: false, stored: Vec::new(), refused, effects });
        }
        Ok(Changed { result, .. }) => result.map_or_else(ClientError::from, |_| unexpected("a batch")),
        // The batch may have been applied, which the successor finds out.
        Err(error @ (ClientError::SessionEnded { .. } | ClientError::TimedOut { .. })) => return Err(error),
        Err(error) => error,
    };
    progress.settle(0);
    Err(error)
}

/// What a successor stores next.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step<'l> {
    /// An operation of the log, followed by its contents.
    Operation(&'l [BufferedOperation]),
    /// A file that must be stored before the following operations.
    Flush(InodeId),
}

/// The outcome of a replayed batch.
pub(crate) enum Replayed {
    /// This many steps are stored.
    Stored(usize),
    /// Nothing is stored, because the flushes of these files were refused.
    Undone(Vec<InodeId>),
    /// An operation was refused, so it is lost with all later ones.
    Refused(ClientError),
}

/// Returns the steps up to the last operation that is not known to be stored. A file is stored at its first place.
pub(crate) fn steps<'l>(progress: &LogProgress, buffered: &'l Buffered) -> Vec<Step<'l>> {
    let (mut steps, mut seen, mut flushes) = (Vec::new(), BTreeSet::new(), buffered.flushes.iter().peekable());
    for operation in unstored(progress, &buffered.operations).chunk_by(|one, next| one.number == next.number) {
        while let Some(&(_, file)) = flushes.next_if(|(after, _)| *after < operation[0].number) {
            steps.extend((buffered.files.contains_key(&file) && seen.insert(file)).then_some(Step::Flush(file)));
        }
        steps.push(Step::Operation(operation));
    }
    steps
}

/// Stores the first steps as one batch, in the session that the backend has resumed. The batch ends before a file for
/// which `flush_of` has no operation.
///
/// # Errors
/// Fails if the session has ended again.
pub(crate) async fn replay_batch(
    backend: &dyn Backend,
    progress: &Arc<LogProgress>,
    steps: &[Step<'_>],
    flush_of: &(dyn Fn(InodeId) -> Option<LoggedOperation> + Sync),
) -> Result<Replayed, ClientError> {
    // For each operation of the batch, `owners` has its step.
    let (mut operations, mut owners, mut size) = (Vec::new(), Vec::new(), BatchSize::default());
    let (mut up_to, mut count) = (progress.stored(), 0);
    for step in steps {
        let (more, position) = match *step {
            Step::Operation(all) => (Vec::from_iter(all.iter().map(|it| it.operation.clone())), all[0].number),
            Step::Flush(file) => (Vec::from_iter(flush_of(file)), up_to),
        };
        if more.is_empty() || (!size.add(&more) && count > 0) {
            break;
        }
        owners.extend(more.iter().map(|_| *step));
        operations.extend(more);
        (up_to, count) = (position, count + 1);
    }
    let BatchOutcome { is_stored, refused, .. } = match send_batch(backend, progress, operations, up_to).await {
        Ok(outcome) => outcome,
        Err(error) if backend.has_session_ended() => return Err(error),
        Err(error) => return Ok(Replayed::Refused(error)),
    };
    let mut files = Vec::new();
    for (index, error) in refused {
        match owners.get(index as usize) {
            Some(Step::Flush(file)) => files.push(*file),
            Some(Step::Operation(all)) if is_stored => {
                progress.settle(all[0].number.saturating_sub(1));
                return Ok(Replayed::Refused(error.into()));
            }
            _ => {}
        }
    }
    progress.settle(if is_stored { up_to } else { 0 });
    Ok(if is_stored { Replayed::Stored(count) } else { Replayed::Undone(files) })
}

/// Returns the operations that are not known to be stored.
pub(crate) fn unstored<'l>(progress: &LogProgress, log: &'l [BufferedOperation]) -> &'l [BufferedOperation] {
    let stored = progress.stored();
    &log[log.partition_point(|buffered| buffered.number <= stored)..]
}

/// Returns whether the refusal of an operation loses a change that an application has seen.
pub(super) fn is_only_copy(operation: &LoggedOperation) -> bool {
    operation.is_acknowledged() || operation.is_contents()
}

/// Returns the inodes that an operation changes, other than the directories in which it changes entries.
pub(crate) fn subjects(operation: &LoggedOperation, touches: &[InodeId]) -> Vec<InodeId> {
    let is_directory = |inode: &InodeId| operation.mutation.entries().any(|(directory, _)| directory == *inode);
    touches.iter().copied().filter(|inode| !is_directory(inode)).collect()
}
