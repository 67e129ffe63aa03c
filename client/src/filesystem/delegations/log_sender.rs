//! Sends the operation log to the cluster. The log is stored after one second, or earlier if an application or another
//! client could notice the delay. A request to the cluster first waits until the logged operations that could affect
//! the request's result are stored. An fsync of a file waits in the same way. A recall of an exclusive lease and an
//! fsync of a directory wait for all logged operations, except for those that wait for another, stuck file.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{ChangeEffects, LoggedOperation, Mutation, MutationResult, Query, QueryResult};
use cairn_runtime::boxed;
use cairn_runtime::telemetry::metric_names::MOUNT_REFUSED_OPERATIONS;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Delegations;
use super::operation_log::{Ended, LogState, Sending};
use super::order::{Goal, NextName, Order, Waiting};
use super::replay::{BatchOutcome, is_only_copy, send_batch, subjects};
use crate::blocks::upload::Refusal;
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

/// Sends the batches that tasks wait for, until the session ends or the file system is dropped.
pub(crate) async fn send_batches(delegations: Weak<Delegations>) {
    let subscribe = |it: Arc<Delegations>| (it.log.work.subscribe(), it.shared.backend.metadata().session_ended());
    let Some((mut work, mut ended)) = delegations.upgrade().map(subscribe) else { return };
    loop {
        work.mark_unchanged();
        let Some(strong) = delegations.upgrade() else { return };
        if *ended.borrow_and_update() {
            return strong.log.stop().await;
        }
        let has_sent = strong.send_next().await;
        drop(strong);
        if !has_sent {
            let changed = tokio::select! {
                biased;
                changed = work.changed() => changed,
                changed = ended.changed() => changed,
            };
            let Ok(()) = changed else { return };
        }
    }
}

impl Delegations {
    /// Adds a flush to the operation log, and waits for its result.
    #[boxed]
    pub(crate) async fn send_with_log(&self, inode: InodeId, mutation: Mutation) -> Result<Changed, ClientError> {
        let (answer_to, mut answer) = oneshot::channel();
        let is_certain = !refers_to_blocks(&mutation);
        let (number, is_last_awaited) = {
            let (mut cache, mut log) = (self.shared.leases.lock(), self.log.lock());
            let (time, awaited) = (self.shared.leases.clock().time_of(&mutation), log.order.awaits_flush());
            let user = user().filter(|_| mutation.is_audited());
            let waiting = Waiting::new(LoggedOperation { time, inode: None, user, mutation }, vec![inode]);
            let (number, first) = log.append(Waiting { answer_to: Some(answer_to), ..waiting });
            first.into_iter().for_each(|inode| cache.pin(inode));
            (number, awaited && !log.order.awaits_flush())
        };
        let nobody_waits =
            is_certain && LOGGED.try_with(|logged| logged.lock().take().map(|logged| logged.send(()))).is_ok();
        let ended = |_| Err(self.shared.session_is_over());
        if !is_last_awaited && (nobody_waits || MAY_GATHER.try_with(|may| *may) == Ok(true)) {
            tokio::select! {
                biased;
                answer = &mut answer => return answer.unwrap_or_else(ended),
                () = self.log.gather() => {}
            }
        }
        self.log.lock().order.need(number);
        self.log.work.send_replace(());
        answer.await.unwrap_or_else(ended)
    }

    /// Has the operations up to a number stored, and waits until `is_done` returns true.
    async fn store_until(&self, up_to: u64, is_done: impl Fn(&LogState) -> bool) -> Result<(), ClientError> {
        let mut progress = self.log.progress.subscribe();
        loop {
            // The response to a batch is applied under the lock of the cache, after its operations have left the log.
            let (is_done, is_lost, is_new) = {
                let (_applied, mut log) = (self.shared.leases.lock(), self.log.lock());
                let is_done = is_done(&log);
                (is_done, log.is_lost(), !is_done && log.order.need(up_to))
            };
            if is_done || is_lost {
                return if is_done { Ok(()) } else { Err(self.shared.session_is_over()) };
            }
            if is_new {
                self.log.work.send_replace(());
            }
            drop(progress.changed().await);
        }
    }

    /// Waits until the cluster has stored the operation with this number.
    #[boxed]
    pub(crate) async fn store_log(&self, number: u64) -> Result<(), ClientError> {
        self.store_until(number, |log| !log.order.operations().contains_key(&number)).await
    }

    /// Waits until the cluster has stored the operations of the goal that `choose` returns, if any.
    async fn store_goal<'g>(&self, choose: impl FnOnce(&LogState) -> Option<Goal<'g>>) -> Result<(), ClientError> {
        let Some(goal) = choose(&self.log.lock()) else { return Ok(()) };
        Box::pin(self.store_until(goal.up_to, |log| log.order.is_reached(goal))).await
    }

    /// Waits until the operation log has room for another operation, unless stuck files keep it full.
    pub(crate) async fn store_log_if_full(&self) -> Result<(), ClientError> {
        self.store_goal(|log| (log.is_on() && log.is_full()).then(|| everything(log))).await
    }

    /// Stores the operation log if it has many operations or if the oldest operation has waited for the flush interval.
    pub(crate) async fn store_log_if_due(&self) -> Result<(), ClientError> {
        self.store_goal(|log| log.is_due(self.shared.settings.flush_interval).then(|| everything(log))).await
    }

    /// Waits until the cluster has stored the changes that this client has made locally for applications. All later
    /// operations are flushes and releases, which need no ordering relative to namespace operations on other files.
    /// `inodes` and `name` are as in [`Self::store_log_before`].
    pub(crate) async fn store_local_changes(
        &self,
        inodes: &[InodeId],
        name: Option<NextName>,
    ) -> Result<(), ClientError> {
        self.store_goal(|log| Some(Goal { up_to: log.order.newest_name(), inodes, name })).await
    }

    /// Waits until the cluster has stored all operations, except for those that wait for a stuck file.
    pub(crate) async fn store_whole_log(&self) -> Result<(), ClientError> {
        self.store_log_before(&[], None).await
    }

    /// Works like [`Self::store_whole_log`] before a mutation that affects these inodes, and that may be a name. It also
    /// waits for the stuck operations that the mutation must follow.
    pub(crate) async fn store_log_before(&self, inodes: &[InodeId], name: Option<NextName>) -> Result<(), ClientError> {
        self.store_goal(|log| Some(Goal { inodes, name, ..everything(log) })).await
    }

    /// Waits for the operations that precede a flush which is sent by itself. Those after the file's close wait for it.
    pub(crate) async fn store_log_before_flush(&self, file: InodeId) -> Result<(), ClientError> {
        let inodes = &[file];
        let up_to = |log: &LogState| log.order.first_close(file).unwrap_or(log.order.newest());
        self.store_goal(|log| Some(Goal { up_to: up_to(log), inodes, name: None })).await
    }

    /// Waits until the cluster has stored the operations that affect an inode.
    pub(crate) async fn store_log_of(&self, inode: InodeId) -> Result<(), ClientError> {
        let Some(number) = self.log.lock().newest_of(inode) else { return Ok(()) };
        self.store_log(number).await
    }

    /// Waits until the cluster has stored the operations that could affect the result of a query.
    pub(crate) async fn store_log_for(&self, query: &Query) -> Result<(), ClientError> {
        let Some(inode) = query.inode() else { return Ok(()) };
        self.store_log_of(inode).await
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

    /// Sends a batch if a task waits for one that can be sent, and returns whether it has.
    #[boxed]
    async fn send_next(&self) -> bool {
        if !self.log.lock().order.is_needed() {
            return false;
        }
        self.new_files().finish();
        self.log.request_flushes(Order::request_needed_flushes);
        let Some((sending, operations)) = self.log.next_batch() else { return false };
        match send_batch(&*self.shared.backend, &self.log.replay_progress, operations, sending.up_to).await {
            Ok(outcome) if self.loses_names(&sending, &outcome) => {
                self.log.replay_progress.settle(0);
                self.shared.backend.metadata().abandon();
            }
            Ok(outcome) => self.apply(sending, outcome),
            Err(ClientError::SessionEnded { .. }) => {}
            // The state that applications have seen differs from the state in the cluster. Only a new `Filesystem` can
            // remove that difference. It stores what it can, and reports the rest as lost.
            Err(error) => {
                tracing::error!(%error, "the cluster refused operations that this client had already performed locally");
                self.shared.backend.metadata().abandon();
            }
        }
        true
    }

    /// Returns whether the cluster has refused a flush for good, and names depend on it. Only a successor can drop those.
    fn loses_names(&self, sending: &Sending<'_>, outcome: &BatchOutcome) -> bool {
        let log = self.log.lock();
        outcome.refused.iter().any(|&(index, error)| {
            let (error, number) = (ClientError::from(error), sending.numbers.get(index as usize));
            let file = number.and_then(|number| log.order.operations().get(number)?.flushed());
            let is_final = Refusal::of(&error).is_none() && !error.is_temporary();
            is_final && file.is_some_and(|file| log.order.precedes_name(file))
        })
    }

    /// Applies the response to a batch, and passes their results to the flushes.
    fn apply(&self, sending: Sending<'_>, BatchOutcome { is_stored, stored, refused, effects }: BatchOutcome) {
        let number_of = |index: u32| sending.numbers.get(index as usize).copied();
        let stored = BTreeMap::from_iter(stored.into_iter().filter_map(|(at, it)| Some((number_of(at)?, it))));
        let refused = BTreeMap::from_iter(refused.into_iter().filter_map(|(at, it)| Some((number_of(at)?, it))));
        let numbers = if is_stored { sending.numbers.clone() } else { refused.keys().copied().collect() };
        let mut cache = self.shared.leases.lock();
        cache.told(&effects);
        let ((ended, untouched), mut lost) = (sending.end(is_stored, &numbers), Vec::new());
        for inode in untouched {
            cache.unpin(inode);
            cache.outdate_queries(inode);
        }
        for Ended { number, waiting, is_newest } in ended {
            let Waiting { operation, contents, touches, answer_to, .. } = waiting;
            let Some(answer_to) = answer_to else {
                if let Some(&error) = refused.get(&number) {
                    metrics::counter!(MOUNT_REFUSED_OPERATIONS).increment(1);
                    tracing::error!(
                        %error, ?operation,
                        "the cluster refused an operation that this client had already performed locally; this is a bug"
                    );
                    lost.extend([operation].into_iter().chain(contents).map(|it| (it, touches.clone(), error)));
                }
                continue;
            };
            let mut held = Vec::new();
            let result =
                stored.get(&number).copied().ok_or_else(|| refused.get(&number).copied().unwrap_or(FsError::Io));
            let result = result.map(|mut attributes| {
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
                MutationResult::Attributes(attributes)
            });
            let own = ChangeEffects { changed: touches.clone(), held, ..effects };
            self.log.lock().answered(&touches);
            if answer_to.send(Ok(Changed { result, effects: own })).is_err() {
                self.log.lock().settled(&touches);
            }
        }
        drop(cache);
        self.report_refused(lost);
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
}

fn everything(log: &LogState) -> Goal<'static> {
    Goal { up_to: log.order.newest(), ..Goal::default() }
}

/// Returns whether a flush refers to blocks. The server may reject it until the client has uploaded the blocks again, so
/// a rename of the file must not be logged before it has succeeded.
fn refers_to_blocks(mutation: &Mutation) -> bool {
    let Mutation::Flush { extents, .. } = mutation else { return false };
    extents.iter().any(|new| matches!(new.extent.content, ExtentContent::Block(_)))
}
