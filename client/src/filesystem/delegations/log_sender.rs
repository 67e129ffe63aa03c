//! Sends the operation log to the cluster. The log is stored after one second, or earlier if an application or another
//! client could notice the delay. A request to the cluster first waits until the logged operations that could affect
//! the request's result are stored. An fsync of a file waits in the same way. A recall of an exclusive lease and an
//! fsync of a directory wait for all logged operations.

use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{ChangeEffects, LoggedOperation, Mutation, MutationResult, Query, QueryResult};
use cairn_runtime::boxed;
use cairn_runtime::telemetry::metric_names::MOUNT_REFUSED_OPERATIONS;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Delegations;
use super::operation_log::{LogState, Next, Sending, Waiting};
use super::replay::{BatchOutcome, is_only_copy, send_batch, subjects};
use crate::calls::context::user;
use crate::cluster::{Changed, ClientError};
use crate::loss_reports::Loss;

tokio::task_local! {
    /// Notified when the current flush has put a file's data into the operation log.
    static LOGGED: Mutex<Option<oneshot::Sender<()>>>;
    /// Whether no application waits for the current flush.
    static MAY_GATHER: bool;
}

/// Runs a background flush. With `may_gather`, its operations wait briefly for others that can share their batch.
pub(crate) fn gathering<F: Future>(may_gather: bool, flush: F) -> impl Future<Output = F::Output> {
    MAY_GATHER.scope(may_gather, flush)
}

/// Runs a flush, and signals `logged` as soon as the flush has put the file's data into the operation log.
pub(crate) fn signal_when_logged<F: Future>(logged: oneshot::Sender<()>, flush: F) -> impl Future<Output = F::Output> {
    LOGGED.scope(Mutex::new(Some(logged)), flush)
}

/// Cancels the signal of [`signal_when_logged`], because the current flush has failed to store its data.
pub(crate) fn cancel_signal() {
    let _ = LOGGED.try_with(|logged| logged.lock().take());
}

impl Delegations {
    /// Appends a mutation to the end of the operation log, and waits for the mutation's result.
    #[boxed]
    pub(crate) async fn send_with_log(&self, inode: InodeId, mutation: Mutation) -> Result<Changed, ClientError> {
        let (answer_to, answer) = oneshot::channel();
        let is_certain = !refers_to_blocks(&mutation);
        let number = {
            let (mut cache, mut log) = (self.shared.leases.lock(), self.log.lock());
            let time = self.shared.leases.clock().time_of(&mutation);
            let user = user().filter(|_| mutation.is_audited());
            let operation = LoggedOperation { time, inode: None, user, mutation };
            let (number, first) = log.append(Waiting { operation, touches: vec![inode], answer_to: Some(answer_to) });
            first.into_iter().for_each(|inode| cache.pin(inode));
            number
        };
        let nobody_waits =
            is_certain && LOGGED.try_with(|logged| logged.lock().take().map(|logged| logged.send(()))).is_ok();
        if nobody_waits || MAY_GATHER.try_with(|may| *may) == Ok(true) {
            self.log.gather(number).await;
        }
        self.store_log(number).await?;
        answer.await.unwrap_or_else(|_| Err(self.shared.session_is_over()))
    }

    /// Waits until the cluster has stored all operations up to this number.
    #[boxed]
    pub(crate) async fn store_log(&self, number: u64) -> Result<(), ClientError> {
        loop {
            let mut progress = self.log.progress();
            if self.log.lock().would_send(number) {
                self.new_files().finish();
            }
            match self.log.next(number) {
                Next::Stored => return Ok(()),
                Next::Lost => return Err(self.shared.session_is_over()),
                Next::Wait => drop(progress.changed().await),
                Next::Send(sending) => {
                    if let Err(error) = self.send(sending).await {
                        return Err(self.log_has_stopped(&error));
                    }
                }
            }
        }
    }

    /// Works like [`Self::store_log`] for the operation that `choose` returns, if any.
    async fn store_log_up_to(&self, choose: impl FnOnce(&LogState) -> Option<u64>) -> Result<(), ClientError> {
        let Some(number) = choose(&self.log.lock()) else { return Ok(()) };
        self.store_log(number).await
    }

    /// Waits until the operation log has room for another operation.
    pub(crate) async fn store_log_if_full(&self) -> Result<(), ClientError> {
        self.store_log_up_to(|log| (log.is_on() && log.is_full()).then_some(log.newest())).await
    }

    /// Stores the operation log if it has many operations or if the oldest operation has waited for the flush interval.
    pub(crate) async fn store_log_if_due(&self) -> Result<(), ClientError> {
        self.store_log_up_to(|log| log.is_due(self.shared.settings.flush_interval).then_some(log.newest())).await
    }

    /// Waits until the cluster has stored the changes that this client has made locally for applications. All later
    /// operations are flushes and releases, which need no ordering relative to namespace operations on other files.
    pub(crate) async fn store_local_changes(&self) -> Result<(), ClientError> {
        self.store_log(self.log_position().made).await
    }

    /// Waits until the cluster has stored all operations.
    pub(crate) async fn store_whole_log(&self) -> Result<(), ClientError> {
        self.store_log_up_to(|log| Some(log.newest())).await
    }

    /// Waits until the cluster has stored the operations that affect an inode.
    pub(crate) async fn store_log_of(&self, inode: InodeId) -> Result<(), ClientError> {
        self.store_log_up_to(|log| log.newest_of(inode)).await
    }

    /// Waits until the cluster has stored the operations that could affect the result of a query.
    pub(crate) async fn store_log_for(&self, query: &Query) -> Result<(), ClientError> {
        self.store_log_up_to(|log| log.newest_of(query.inode()?)).await
    }

    /// Returns whether the log has operations that affect an inode.
    pub(crate) fn has_unsent(&self, inode: InodeId) -> bool {
        self.log.lock().newest_of(inode).is_some()
    }

    /// If the queried inode has unsent changes, ensures that the response is not cached for that inode. Such changes
    /// were logged while the query waited for earlier operations, so the response may not include them.
    pub(crate) fn outdate_if_unsent(&self, query: &Query) {
        if let Some(inode) = query.inode().filter(|inode| self.has_unsent(*inode)) {
            self.shared.leases.lock().outdate_queries(inode);
        }
    }

    /// Removes from a listing the attributes of inodes that have unsent changes, because those attributes are outdated.
    /// If the response consists only of the attributes of one inode, and that inode has unsent changes, the caller must
    /// repeat the query. In that case, this function returns the number of the last logged operation that must be
    /// stored before the query is repeated.
    pub(crate) fn strip_unsent(&self, answer: &mut Result<QueryResult, FsError>) -> Option<u64> {
        let log = self.log.lock();
        match answer {
            Ok(QueryResult::Attributes(attributes)) => log.newest_of(attributes.inode),
            Ok(QueryResult::Entries { entries, .. }) if log.unsent() > 0 => {
                for entry in entries.iter_mut().filter(|entry| log.newest_of(entry.inode).is_some()) {
                    entry.attributes = None;
                }
                None
            }
            Ok(QueryResult::Files(files)) => {
                files.retain(|(file, _)| log.newest_of(file.inode).is_none());
                None
            }
            _ => None,
        }
    }

    async fn send(&self, mut sending: Sending<'_>) -> Result<(), ClientError> {
        let operations = sending.batch.iter().map(|waiting| waiting.operation.clone()).collect();
        let (before, progress) = (sending.begins_after(), &self.log.replay_progress);
        let up_to = before + sending.batch.len() as u64;
        let BatchOutcome { stored, refused, effects } =
            send_batch(&*self.shared.backend, progress, operations, up_to).await?;
        let is_acknowledged = |index: u32| sending.batch[index as usize].operation.is_acknowledged();
        if let Some((index, _)) = refused.iter().find(|(at, error)| *error == FsError::Conflict && is_acknowledged(*at))
        {
            progress.settle(before + u64::from(*index));
            return Err(FsError::Conflict.into());
        }
        let mut results: Vec<Result<MutationResult, FsError>> = vec![Ok(MutationResult::Done); sending.batch.len()];
        for (number, attributes) in stored {
            results[number as usize] = Ok(MutationResult::Attributes(attributes));
        }
        for (number, error) in refused {
            results[number as usize] = Err(error);
        }
        let mut cache = self.shared.leases.lock();
        cache.told(&effects);
        let (mut newest, mut lost) = (sending.newest().into_iter(), Vec::new());
        for inode in sending.stored() {
            cache.unpin(inode);
            cache.outdate_queries(inode);
        }
        for (Waiting { operation, touches, answer_to }, result) in
            std::mem::take(&mut sending.batch).into_iter().zip(results)
        {
            let is_newest = newest.next().unwrap_or_default();
            let Some(answer_to) = answer_to else {
                if let Err(error) = result {
                    metrics::counter!(MOUNT_REFUSED_OPERATIONS).increment(1);
                    tracing::error!(
                        %error, ?operation,
                        "the cluster refused an operation that this client had already performed locally; this is a bug"
                    );
                    lost.push((operation, touches, error));
                }
                continue;
            };
            let mut held = Vec::new();
            let result = result.map(|result| {
                let MutationResult::Attributes(mut attributes) = result else { return result };
                let shown = cache.remembered(attributes.inode);
                if let Some(shown) = shown.filter(|_| !is_newest) {
                    // Later operations in the operation log may have added or removed hard links, which the response
                    // does not reflect. The client therefore keeps its cached link count, and the later of the two
                    // ctimes.
                    (attributes.links, attributes.ctime) = (shown.links, shown.ctime.max(attributes.ctime));
                }
                if !effects.changed.contains(&attributes.inode) && (is_newest || shown.is_some()) {
                    held.push(attributes);
                }
                match &operation.mutation {
                    Mutation::CommitStored { .. } => MutationResult::Committed { attributes, appended_at: 0 },
                    _ => MutationResult::Attributes(attributes),
                }
            });
            let own = ChangeEffects { changed: touches.clone(), held, ..effects.clone() };
            self.log.lock().answered(&touches);
            if answer_to.send(Ok(Changed { result, effects: own })).is_err() {
                self.log.lock().settled(&touches);
            }
        }
        drop(cache);
        self.report_refused(lost);
        Ok(())
    }

    /// Reports operations that the cluster has refused although no other client has interfered.
    fn report_refused(&self, refused: Vec<(LoggedOperation, Vec<InodeId>, FsError)>) {
        let refused: Vec<_> = refused.into_iter().filter(|(operation, ..)| is_only_copy(operation)).collect();
        let Some(error) = refused.first().map(|(.., error)| ClientError::from(*error)) else { return };
        let inodes = refused.iter().flat_map(|(operation, touches, _)| subjects(operation, touches));
        self.shared.files.losses.record_operations(refused.iter().map(|(operation, ..)| operation));
        self.shared.files.record_loss(inodes, &error);
        let losses = vec![Loss::Operations(refused.into_iter().map(|lost| lost.0).collect())];
        cairn_runtime::task::spawn_on(&self.shared.runtime, self.shared.report_losses(error.to_string(), losses));
    }

    /// Abandons the session because the state that applications have seen differs from the state in the cluster. Only a
    /// new `Filesystem` can remove that difference. It stores what it can, and reports the rest as lost.
    fn log_has_stopped(&self, error: &ClientError) -> ClientError {
        if !matches!(error, ClientError::SessionEnded { .. }) {
            tracing::error!(%error, "the cluster refused operations that this client had already performed locally");
            self.shared.backend.metadata().abandon();
        }
        self.shared.session_is_over()
    }
}

/// Returns whether the mutation is a commit that refers to blocks. The server may reject such a commit until the client
/// has uploaded the blocks again. No namespace operation may be logged after such a commit until the commit has
/// succeeded.
fn refers_to_blocks(mutation: &Mutation) -> bool {
    let Mutation::CommitStored { extents, .. } = mutation else { return false };
    extents.iter().any(|new| matches!(new.extent.content, ExtentContent::Block(_)))
}
