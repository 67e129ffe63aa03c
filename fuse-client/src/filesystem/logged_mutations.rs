//! Changes that this mount makes by itself in directories that it holds exclusively, and how the cluster learns of them:
//! after a second, or before anybody could notice that it has not. A request that the cluster answers waits for those
//! operations that it could show; a recall and fsync for all.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_common::client::{Changed, ClientError, NoCache};
use cairn_common::extent::ExtentContent;
use cairn_common::ids::{InodeId, RequestId};
use cairn_common::persistent;
use cairn_common::protocol::FsError;
use cairn_common::protocol::metadata::{
    ChangeEffects, LoggedOperation, Mutation, MutationResult, OpenMode, Query, QueryResult, TakenFor,
};
use cairn_common::telemetry::metric_names::MOUNT_REFUSED_OPERATIONS;
use cairn_common::tunables::tunables;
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
    /// Hears of it when the running flush has put a file's bytes into the log.
    static LOGGED: Mutex<Option<oneshot::Sender<()>>>;
}

/// How often the age of the log is looked at.
const TICK: Duration = Duration::from_millis(20);
/// Longest wait for the end of a session that is of no use any more.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);
/// Pause after the cluster has refused to reserve inode numbers: an upgrade may bring it.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// Runs until the file system is gone.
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
            tracing::debug!(%error, "the operation log is over");
            return;
        }
    }
}

/// Reserves inode numbers whenever few are left, from the first directory or lock on that this mount could keep.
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
                tracing::debug!(%error, "every change of a name goes to the cluster by itself");
                drop(filesystem);
                tokio::time::sleep(ASK_AGAIN).await;
            }
        }
    }
}

/// The answer to a flush of a file that a change concerns is being learned from: it is over in a moment.
struct Unsettled;

impl Filesystem {
    /// Makes a change in memory if this mount may. None: the cluster has to make it.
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
        // An answer of before may be on its way to the kernel: notified, it discards that.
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
            // It cannot fail, and nobody else can tell when it is made.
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
        // What the cluster does not have is not forgotten.
        first.into_iter().for_each(|inode| cache.pin(inode));
        Ok(Some((result, effects)))
    }

    /// What is known of files in use that a change may concern. None: only the cluster can do it right.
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
            // The cluster has to learn that the file is open, or that other attributes go first.
            let has_unregistered_reader = is_read && !inner.registration(OpenMode::Read).registered;
            let waits = matches!(mutation, Mutation::SetAttributes { .. }) && !inner.is_clean();
            if (removed == Some(inode) && has_unregistered_reader) || waits {
                return None;
            }
            in_use.extend(inner.certain().map(|attributes| InUse { attributes, is_registered }));
        }
        Some(in_use)
    }

    /// Flushes a file before something that is made by this mount and must not be stored earlier: a name that stands for
    /// these bytes. A few are put into the log, and that is enough; blocks may have to be put again.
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
            // It had nothing to tell, or could not.
            Err(_) => flushing.await.unwrap_or_else(|_| Err(self.session_is_over())),
        }
    }

    /// Whether a change that the cluster decides on goes there with the log: bytes and attributes of a file that this
    /// mount holds exclusively. Many then share a message.
    pub(super) fn goes_with_log(&self, mutation: &Mutation) -> bool {
        let inode = match mutation {
            Mutation::CommitStored { inode, append: false, .. } => *inode,
            Mutation::SetAttributes { inode, changes } if changes.was_kept_in_memory() => *inode,
            _ => return false,
        };
        self.log.lock().is_on() && self.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.owns_memory())
    }

    /// Sends such a change, behind all that waits.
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

    /// Waits until the cluster has all operations up to this number.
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

    /// Waits until the cluster has all operations.
    pub(crate) async fn store_whole_log(&self) -> Result<(), ClientError> {
        let newest = self.log.lock().newest();
        self.store_log(newest).await
    }

    /// Waits until the cluster has the operations that a query could show.
    pub(super) async fn store_log_for(&self, query: &Query) -> Result<(), ClientError> {
        match query.inode() {
            Some(shown) => self.store_log_of(shown).await,
            None => Ok(()),
        }
    }

    /// Takes attributes out of a listing that the cluster has otherwise than this mount. If an answer is about nothing else,
    /// it is worth nothing: answers up to which operation the log is to be stored before the question is repeated.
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

    /// The same for a change that the cluster makes: what survives a crash is a prefix of what programs did.
    pub(super) async fn store_log_before(&self, mutation: &Mutation) -> Result<(), ClientError> {
        let inode = match mutation {
            Mutation::ReserveInodes { .. } | Mutation::Hold { .. } => return Ok(()),
            // In a directory that mounts share there is nearly always a flush or a release of an earlier file to wait for.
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

    /// Waits until the cluster has the operations that touch an inode.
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
                    tracing::error!(%error, ?operation, "the cluster has refused what this mount had made: a defect");
                }
                continue;
            };
            let mut held = Vec::new();
            let result = result.map(|result| {
                let MutationResult::Attributes(mut attributes) = result else { return result };
                let shown = cache.remembered(attributes.inode);
                if let Some(shown) = shown.filter(|_| !is_newest) {
                    // Names that it was given or has lost since, the answer does not show.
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

    /// What this mount has shown to programs is not what the cluster has. Only another session can mend that: it begins
    /// when the cluster has ended this one.
    async fn log_is_lost(&self, error: ClientError) -> ClientError {
        if !matches!(error, ClientError::SessionFenced { .. }) {
            tracing::error!(%error, "the cluster refuses what this mount had made: it begins anew");
            if let Err(error) = self.backend.close(CLOSE_WITHIN).await {
                tracing::warn!(%error, "the session could not be closed");
            }
        }
        self.session_is_over()
    }

    pub(super) fn session_is_over(&self) -> ClientError {
        ClientError::SessionFenced { session: self.backend.session() }
    }
}

/// Whether the server may refuse a commit until its blocks are uploaded again. No name may be logged behind it before then.
fn refers_to_blocks(mutation: &Mutation) -> bool {
    let Mutation::CommitStored { extents, .. } = mutation else { return false };
    extents.iter().any(|new| matches!(new.extent.content, ExtentContent::Block(_)))
}

/// Changes that a mount may make by itself.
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
