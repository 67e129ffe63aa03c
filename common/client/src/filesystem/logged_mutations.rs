//! Performs mutations locally in delegated directories, and sends the operation log to the cluster. The log is stored
//! after one second, or earlier if the delay would otherwise be observable. A request to the cluster, or an fsync of a
//! file, waits for the logged operations that could affect its result. A recall of an exclusive lease and an fsync of a
//! directory wait for all of them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::cluster::{Changed, ClientError, NoCache};
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    ChangeEffects, LoggedOperation, Mutation, MutationResult, OpenMode, Query, QueryResult, TakenFor,
};
use cairn_proto::tunables::tunables;
use cairn_runtime::persistent;
use cairn_runtime::telemetry::metric_names::MOUNT_REFUSED_OPERATIONS;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Filesystem;
use super::cluster_calls::update_open_files;
use super::synced_writes::SyncScope;
use crate::lease::{Circumstances, InUse, MutationScope};
use crate::on_behalf_of::user;
use crate::open_files::FileState;
use crate::operation_log::{Next, Sending, Waiting};

tokio::task_local! {
    /// Notified when the current flush has put a file's data into the log.
    static LOGGED: Mutex<Option<oneshot::Sender<()>>>;
}

/// The interval at which the age of the log is checked.
const TICK: Duration = Duration::from_millis(20);
/// The timeout for closing a session that has become unusable.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);
/// The delay before a retry after the cluster has refused to reserve inode numbers. An upgrade may add that feature.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// Stores the log in the background until the file system is dropped.
pub(super) async fn run(filesystem: Weak<Filesystem>) {
    persistent::run("the operation log", || keep_up(filesystem.clone())).await;
}

async fn keep_up(filesystem: Weak<Filesystem>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(filesystem) = filesystem.upgrade() else { return };
        filesystem.give_surplus_up().await;
        let (is_due, newest) = {
            let log = filesystem.log.lock();
            (log.is_due(filesystem.settings.flush_interval), log.newest())
        };
        if is_due && let Err(error) = filesystem.store_log(newest).await {
            tracing::debug!(%error, "the operation log can no longer be stored; stopping its background task");
            return;
        }
    }
}

/// Reserves inode numbers whenever few are left. This starts when the client could first use a delegation or grant a
/// lock locally.
pub(super) async fn reserve_numbers(filesystem: Weak<Filesystem>) {
    persistent::run("reserving inode numbers", || keep_numbers(filesystem.clone())).await;
}

async fn keep_numbers(filesystem: Weak<Filesystem>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(filesystem) = filesystem.upgrade() else { return };
        if !filesystem.log.lock().needs_numbers(u64::from(tunables().inodes_reserved) / 2) {
            continue;
        }
        let reserved =
            filesystem.submit(RequestId::random(), Mutation::ReserveInodes { count: tunables().inodes_reserved });
        match reserved.await {
            Ok(MutationResult::InodeNumbers { first, count }) => {
                filesystem.log.lock().add_numbers(first, count);
            }
            Ok(_) | Err(ClientError::SessionFenced { .. }) => return,
            Err(error) => {
                tracing::debug!(
                    %error,
                    "cannot reserve inode numbers; sending namespace operations to the cluster individually"
                );
                drop(filesystem);
                tokio::time::sleep(ASK_AGAIN).await;
            }
        }
    }
}

/// The response to a flush of an affected file is being applied. The caller can retry shortly.
struct Unsettled;

impl Filesystem {
    /// Performs a mutation locally if this client is allowed to. Returns `None` if the cluster must perform it.
    pub(super) async fn make_here(
        &self,
        mutation: &Mutation,
        expected: &[TakenFor],
    ) -> Result<Option<MutationResult>, ClientError> {
        let (is_on, is_full, newest) = {
            let log = self.log.lock();
            (log.is_on(), log.is_full(), log.newest())
        };
        if !is_on || !can_be_own(mutation) {
            return Ok(None);
        }
        if is_full {
            self.store_log(newest).await?;
        }
        let made = loop {
            match self.try_make_here(mutation, expected) {
                Ok(made) => break made,
                Err(Unsettled) => tokio::task::yield_now().await,
            }
        };
        let Some((result, effects)) = made else { return Ok(None) };
        update_open_files(&self.files, &effects);
        // An older reply may still be on its way to the kernel. The notification makes the kernel discard it.
        let cached = self.leases.lock().kernel_cached_among(&effects.changed, self.leases.time().now);
        let kernel = self.kernel();
        for inode in cached {
            kernel.invalidate_attributes(inode).await;
        }
        Ok(Some(result))
    }

    fn try_make_here(
        &self,
        mutation: &Mutation,
        expected: &[TakenFor],
    ) -> Result<Option<(MutationResult, ChangeEffects)>, Unsettled> {
        let settlements = self.log.lock().settlements();
        let Some(in_use) = self.files_concerned(mutation) else { return Ok(None) };
        let mut cache = self.leases.lock();
        let time = self.leases.time();
        let mut log = self.log.lock();
        // The files were read without these locks, so a flush may have completed since.
        let is_outdated = !in_use.is_empty() && log.settlements() != settlements;
        if is_outdated || log.is_unsettled(|| MutationScope::of(mutation, &cache).inodes) {
            return Err(Unsettled);
        }
        let now = self.leases.clock().time_of_day();
        let (touches, result, effects, made) = match mutation {
            // A release cannot fail, and other clients cannot observe when it happens.
            Mutation::Release { opens } => {
                let touches = opens.iter().map(|(inode, _)| *inode).collect();
                (touches, MutationResult::Done, ChangeEffects::default(), None)
            }
            _ => {
                let number = log.next_number();
                let given = Circumstances { now, leases: &time, number, in_use: &in_use, expected };
                let Some(change) = cache.make(&mut log.held, mutation, &given) else { return Ok(None) };
                (change.effects.changed.clone(), change.result, change.effects, change.made)
            }
        };
        if made.is_some() {
            log.take_number();
        }
        let user = user().filter(|_| mutation.is_audited());
        let operation = LoggedOperation { time: now, inode: made, user, mutation: mutation.clone() };
        let (_, first) = log.append(Waiting { operation, touches, answer_to: None });
        // Pin the inodes, so that changes that the cluster does not have yet are not evicted.
        first.into_iter().for_each(|inode| cache.pin(inode));
        Ok(Some((result, effects)))
    }

    /// Returns the state of the files in use that a mutation may affect. Returns `None` if only the cluster can perform
    /// the mutation correctly.
    fn files_concerned(&self, mutation: &Mutation) -> Option<Vec<InUse>> {
        let (inodes, removed) = {
            let cache = self.leases.lock();
            match mutation {
                Mutation::Link { inode, .. } | Mutation::SetAttributes { inode, .. } => (vec![*inode], None),
                Mutation::Unlink { parent, name } => {
                    let unlinked = cache.guess(*parent, name);
                    (unlinked.into_iter().collect(), unlinked)
                }
                Mutation::Rename { parent, name, new_parent, new_name, .. } => {
                    let replaced = cache.guess(*new_parent, new_name);
                    (cache.guess(*parent, name).into_iter().chain(replaced).collect(), replaced)
                }
                _ => (Vec::new(), None),
            }
        };
        let mut in_use = Vec::new();
        for inode in inodes {
            let Some(file) = self.files.get(inode) else { continue };
            let mut inner = file.lock();
            let is_registered = [OpenMode::Read, OpenMode::Write].map(|mode| inner.registration(mode).registered);
            let is_registered = is_registered.contains(&true);
            let is_read = inner.registration(OpenMode::Read).references > 0;
            // The cluster must learn that the file is open, or buffered changes must be stored first.
            let has_unregistered_reader = is_read && !inner.registration(OpenMode::Read).registered;
            let waits = matches!(mutation, Mutation::SetAttributes { .. }) && !inner.is_clean();
            if (removed == Some(inode) && has_unregistered_reader) || waits {
                return None;
            }
            in_use.extend(inner.certain().map(|attributes| InUse { attributes, is_registered }));
        }
        Some(in_use)
    }

    /// Flushes a file before a rename or link, so that the new name is never stored ahead of the data. A small amount
    /// of data only has to be in the log. Blocks must be committed first, because they may have to be uploaded again.
    pub(super) async fn flush_ahead(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<(), ClientError> {
        let is_small = {
            let inner = file.lock();
            inner.dirty.owed_bytes() <= tunables().synced_inline_bytes && inner.exclusive_lease.owns_memory()
        };
        if !file.is_dirty() || !is_small || !self.log.lock().is_on() {
            return self.flush_file(request, file).await;
        }
        let (logged_to, logged) = oneshot::channel();
        let (filesystem, file) = (self.clone(), file.clone());
        let flush = async move { filesystem.sync_file(request, &file, SyncScope::Everything).await };
        let flushing = tokio::spawn(LOGGED.scope(Mutex::new(Some(logged_to)), flush));
        match logged.await {
            Ok(()) => Ok(()),
            // The flush had nothing to log, or it failed.
            Err(_) => flushing.await.unwrap_or_else(|_| Err(self.session_is_over())),
        }
    }

    /// Returns whether a mutation is sent through the log although the cluster decides its outcome. This applies to the
    /// data and attributes of a file that this client holds exclusively, so that many such mutations share one message.
    pub(super) fn goes_with_log(&self, mutation: &Mutation) -> bool {
        let inode = match mutation {
            Mutation::CommitStored { inode, append: false, .. } => *inode,
            Mutation::SetAttributes { inode, changes } if changes.was_kept_in_memory() => *inode,
            _ => return false,
        };
        self.log.lock().is_on() && self.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.owns_memory())
    }

    /// Appends a mutation to the log, after all waiting operations, and waits for its result.
    pub(super) async fn send_with_log(&self, inode: InodeId, mutation: Mutation) -> Result<Changed, ClientError> {
        let (answer_to, answer) = oneshot::channel();
        let is_certain = !refers_to_blocks(&mutation);
        let number = {
            let (mut cache, mut log) = (self.leases.lock(), self.log.lock());
            let time = self.leases.clock().time_of_day();
            let user = user().filter(|_| mutation.is_audited());
            let operation = LoggedOperation { time, inode: None, user, mutation };
            let (number, first) = log.append(Waiting { operation, touches: vec![inode], answer_to: Some(answer_to) });
            first.into_iter().for_each(|inode| cache.pin(inode));
            number
        };
        let nobody_waits =
            is_certain && LOGGED.try_with(|logged| logged.lock().take().map(|logged| logged.send(()))).is_ok();
        if nobody_waits {
            self.log.gather(number).await;
        }
        self.store_log(number).await?;
        answer.await.unwrap_or_else(|_| Err(self.session_is_over()))
    }

    /// Waits until the cluster has stored all operations up to this number.
    pub(crate) async fn store_log(&self, number: u64) -> Result<(), ClientError> {
        loop {
            let mut progress = self.log.progress();
            match self.log.next(number) {
                Next::Stored => return Ok(()),
                Next::Lost => return Err(self.session_is_over()),
                Next::Wait => drop(progress.changed().await),
                Next::Send(sending) => {
                    if let Err(error) = self.send(sending).await {
                        return Err(self.log_is_lost(error).await);
                    }
                }
            }
        }
    }

    /// Waits until the cluster has stored all operations.
    pub(crate) async fn store_whole_log(&self) -> Result<(), ClientError> {
        let newest = self.log.lock().newest();
        self.store_log(newest).await
    }

    /// Waits until the cluster has stored the operations that could affect the result of a query.
    pub(super) async fn store_log_for(&self, query: &Query) -> Result<(), ClientError> {
        match query.inode() {
            Some(shown) => self.store_log_of(shown).await,
            None => Ok(()),
        }
    }

    /// Removes from a listing the attributes of inodes that have unsent changes. A response that consists only of such
    /// attributes is useless. In that case this returns the operation up to which the log must be stored before the
    /// query is repeated.
    pub(super) fn take_out_unsent(&self, answer: &mut Result<QueryResult, FsError>) -> Option<u64> {
        let log = self.log.lock();
        match answer {
            Ok(QueryResult::Attributes(attributes)) => log.newest_of(attributes.inode),
            Ok(QueryResult::Entries { entries, .. }) if log.unsent() > 0 => {
                for entry in entries.iter_mut().filter(|entry| log.newest_of(entry.inode).is_some()) {
                    entry.attributes = None;
                }
                None
            }
            _ => None,
        }
    }

    /// Waits until the cluster has stored the operations that must precede a mutation. This ensures that the changes
    /// that survive a crash are a prefix of those that applications made.
    pub(super) async fn store_log_before(&self, mutation: &Mutation) -> Result<(), ClientError> {
        let inode = match mutation {
            Mutation::ReserveInodes { .. } | Mutation::Hold { .. } => return Ok(()),
            // A create does not wait for flushes and releases, because a shared directory almost always has one pending
            // for an earlier file.
            Mutation::Create { .. } => {
                let newest = self.log.lock().newest_made();
                return self.store_log(newest).await;
            }
            Mutation::SetLock { lock, .. } => lock.inode,
            Mutation::Open { inode, .. } | Mutation::AcquireExclusive { inode } | Mutation::Unlock { inode, .. } => {
                *inode
            }
            _ => return self.store_whole_log().await,
        };
        self.store_log_of(inode).await
    }

    /// Waits until the cluster has stored the operations that affect an inode.
    pub(super) async fn store_log_of(&self, inode: InodeId) -> Result<(), ClientError> {
        let newest = self.log.lock().newest_of(inode);
        match newest {
            Some(newest) => self.store_log(newest).await,
            None => Ok(()),
        }
    }

    async fn send(&self, mut sending: Sending<'_>) -> Result<(), ClientError> {
        let operations = sending.batch.iter().map(|waiting| waiting.operation.clone()).collect();
        let batch = Mutation::Batch { operations };
        let Changed { result, effects } = self.backend.submit(RequestId::random(), batch, Arc::new(NoCache)).await?;
        let MutationResult::Batch { stored, refused } = result? else {
            return Err(crate::backend::unexpected("a batch"));
        };
        let mut results: Vec<Result<MutationResult, FsError>> = vec![Ok(MutationResult::Done); sending.batch.len()];
        for (number, attributes) in stored {
            results[number as usize] = Ok(MutationResult::Attributes(attributes));
        }
        for (number, error) in refused {
            results[number as usize] = Err(error);
        }
        let mut cache = self.leases.lock();
        cache.told(&effects);
        let mut newest = sending.newest().into_iter();
        let untouched = sending.stored();
        untouched.iter().for_each(|inode| cache.unpin(*inode));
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
                }
                continue;
            };
            let mut held = Vec::new();
            let result = result.map(|result| {
                let MutationResult::Attributes(mut attributes) = result else { return result };
                let shown = cache.remembered(attributes.inode);
                if let Some(shown) = shown.filter(|_| !is_newest) {
                    // The response does not reflect links that were added or removed later in the log.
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
        Ok(())
    }

    /// Closes the session because the state that applications have seen differs from the cluster's. Only a new session
    /// can repair that, and the client opens one when the cluster has ended this one.
    async fn log_is_lost(&self, error: ClientError) -> ClientError {
        if !matches!(error, ClientError::SessionFenced { .. }) {
            tracing::error!(
                %error,
                "the cluster refused operations that this client had already performed locally; the client closes its \
                 session and opens a new one"
            );
            if let Err(error) = self.backend.close(CLOSE_WITHIN).await {
                tracing::warn!(%error, "cannot close the session");
            }
        }
        self.session_is_over()
    }

    pub(super) fn session_is_over(&self) -> ClientError {
        ClientError::SessionFenced { session: self.backend.session() }
    }
}

/// Returns whether the server may reject a commit until its blocks are uploaded again. No namespace operation may be
/// logged after such a commit until it has succeeded.
fn refers_to_blocks(mutation: &Mutation) -> bool {
    let Mutation::CommitStored { extents, .. } = mutation else { return false };
    extents.iter().any(|new| matches!(new.extent.content, ExtentContent::Block(_)))
}

/// Returns whether a mutation is of a kind that the client can perform locally.
fn can_be_own(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::Create { .. }
        | Mutation::Link { .. }
        | Mutation::Unlink { .. }
        | Mutation::RemoveDirectory { .. }
        | Mutation::Rename { .. }
        | Mutation::Release { .. } => true,
        Mutation::SetAttributes { changes, .. } => !changes.was_kept_in_memory(),
        _ => false,
    }
}
