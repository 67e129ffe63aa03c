//! Stores the buffered changes of a predecessor, or reports them as lost (`docs/design/acknowledged-changes.md`). The
//! `Filesystem` serves no requests and handles no recalls yet, so the session still has the exclusive leases or claims
//! under which the changes were buffered. Every step can be repeated if this client dies too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, OpenMode, Query, QueryResult};
use cairn_runtime::backoff::Backoff;
use cairn_runtime::telemetry::metric_names::MOUNT_REPLAYED_CHANGES;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::cluster::{Charge, ClientError};
use crate::filesystem::Filesystem;
use crate::filesystem::commits::Uploaded;
use crate::filesystem::delegations::replay::{self, Replayed, Step};
use crate::handover::{Buffered, BufferedFile, BufferedOperation, LostName, Remains};
use crate::loss_reports::{self, Loss};
use crate::open_files::FileState;
use crate::open_files::dirty_map::DirtyMap;
use crate::settings::MountSettings;

/// The number of files that are stored concurrently.
const FILES_AT_ONCE: usize = 64;
/// The delays before a lookup that has failed is repeated.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// How long a replay waits for space. It ends well before a supervisor gives its successor up.
const SPACE_TIMEOUT: Duration = Duration::from_secs(20);

/// Stores the operation log with the files that were closed in between, and then the other files. What the cluster
/// refuses is reported as lost, and so are all operations after it. Returns those operations.
///
/// # Errors
/// Fails if the session has ended again.
pub(crate) async fn store(core: &Filesystem, remains: &Remains) -> Result<Vec<LoggedOperation>, ClientError> {
    let (buffered, progress) = (&remains.buffered, &remains.progress);
    let open = BTreeSet::from_iter(remains.tables.handles.iter().map(|handle| handle.inode));
    let files = buffered.files.iter().map(|(id, file)| (*id, file)).collect();
    let stored = replay::unstored(progress, &buffered.operations).len();
    let mut replay = Replay { core, open, deadline: Instant::now() + SPACE_TIMEOUT, files, stored };
    let mut lost = Vec::new();
    if let Some(error) = replay.store_log(remains).await? {
        let refused = replay::unstored(progress, &buffered.operations).to_vec();
        let created = refused.iter().filter_map(|refused| refused.operation.inode);
        let never_created = created.filter_map(|inode| replay.files.remove_entry(&inode)).collect();
        replay.stored -= refused.len();
        lost = logged(&refused);
        report(core, refused, never_created, &error).await;
    }
    let stores = Vec::from_iter(replay.files.iter().map(|(inode, file)| replay.store_file(*inode, file)));
    let losses: Vec<_> = stream::iter(stores).buffer_unordered(FILES_AT_ONCE).try_collect().await?;
    let stored = replay.stored + losses.iter().filter(|loss| loss.is_none()).count();
    metrics::counter!(MOUNT_REPLAYED_CHANGES).increment(stored as u64);
    Ok(lost)
}

/// A replay in progress.
struct Replay<'r> {
    core: &'r Filesystem,
    /// The files that applications have open.
    open: BTreeSet<InodeId>,
    /// The end of the wait for space.
    deadline: Instant,
    /// The files that are neither stored nor reported yet.
    files: BTreeMap<InodeId, &'r BufferedFile>,
    /// The number of operations and files for the metric.
    stored: usize,
}

impl Replay<'_> {
    /// Stores the log up to the first loss, and returns the cause of that. The closed files are uploaded together, and are
    /// committed in the batches. One that fails takes the ordinary flush at its place.
    async fn store_log(&mut self, remains: &Remains) -> Result<Option<ClientError>, ClientError> {
        let (steps, backend) = (replay::steps(&remains.progress, &remains.buffered), &*self.core.shared.backend);
        let closed = steps.iter().filter_map(|step| if let Step::Flush(file) = step { Some(*file) } else { None });
        let uploads = Vec::from_iter(closed.map(|file| self.upload(file)));
        let uploaded: Vec<_> = stream::iter(uploads).buffer_unordered(FILES_AT_ONCE).collect().await;
        let (mut uploaded, mut rest) = (BTreeMap::from_iter(uploaded.into_iter().flatten()), &steps[..]);
        while let Some(step) = rest.first() {
            if let Step::Flush(inode) = *step
                && !uploaded.contains_key(&inode)
            {
                if let Some(file) = self.files.remove(&inode)
                    && let Some(error) = self.store_file(inode, file).await?
                {
                    return Ok(Some(error));
                }
                (rest, self.stored) = (&rest[1..], self.stored + 1);
                continue;
            }
            let flush_of = |file| uploaded.get(&file).map(|flush: &Uploaded| flush.operation.clone());
            match replay::replay_batch(backend, &remains.progress, rest, &flush_of).await? {
                Replayed::Stored(count) => {
                    for step in rest.split_off(..count).unwrap_or_default() {
                        let Step::Flush(file) = step else { continue };
                        uploaded.remove(file).into_iter().for_each(Uploaded::committed);
                        self.stored += usize::from(self.files.remove(file).is_some());
                    }
                }
                Replayed::Undone(files) => files.iter().for_each(|file| drop(uploaded.remove(file))),
                Replayed::Refused(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    /// Uploads a file whose changes fit into one flush. Appends may need a recall, for which a batch must not wait.
    async fn upload(&self, inode: InodeId) -> Option<(InodeId, Uploaded)> {
        let buffered = self.files.get(&inode).filter(|file| !file.attributes.appends())?;
        let reference = self.core.shared.files.reference(inode, OpenMode::Read);
        let is_whole = self.restore(reference.file(), buffered, 0) == buffered.writes.len();
        let mut uploaded = None;
        if is_whole {
            uploaded = self.core.writeback.upload_replayed(RequestId::random(), reference.file()).await;
        }
        reference.file().lock().buffer.discard();
        Some((inode, uploaded?))
    }

    /// Buffers as many writes as fit into one flush, from the one at `next`. Returns the index of the first that remains.
    fn restore(&self, file: &FileState, buffered: &BufferedFile, next: usize) -> usize {
        // The charge lets the data use the write reserve, as it could before the crash.
        let reservation = self.core.shared.backend.space_reservation();
        file.lock().buffer.restore(buffered, next, |cost| reservation.charge_acknowledged(cost))
    }

    /// Passes a file's changes through the ordinary flush. If they are lost, reports that and returns the cause.
    async fn store_file(&self, inode: InodeId, buffered: &BufferedFile) -> Result<Option<ClientError>, ClientError> {
        let (core, mut next) = (self.core, 0);
        let reference = core.shared.files.reference(inode, OpenMode::Read);
        loop {
            next = self.restore(reference.file(), buffered, next);
            match core.writeback.flush_replayed(RequestId::random(), reference.file(), self.deadline).await {
                Ok(()) if next == buffered.writes.len() => return Ok(None),
                Ok(()) => {}
                Err(error) if core.has_lost_its_session() => return Err(error),
                // The session itself had removed the file's last name, and no application can read the data.
                Err(ClientError::Fs(FsError::NotFound)) if !self.open.contains(&inode) => return Ok(None),
                Err(error) => {
                    let error = if error == FsError::NotFound.into() { FsError::Stale.into() } else { error };
                    report(core, Vec::new(), vec![(inode, buffered)], &error).await;
                    return Ok(Some(error));
                }
            }
        }
    }
}

/// Reports all buffered changes as lost, because their session cannot be continued. Returns the namespace operations
/// among them.
pub(crate) async fn give_up(core: &Filesystem, remains: &Remains) -> Vec<LoggedOperation> {
    let (operations, files) = unstored(remains);
    let lost = logged(&operations);
    report(core, operations, files, &ClientError::SessionEnded { session: remains.session.id }).await;
    lost
}

/// Saves all buffered changes in the recovery directory and logs them as lost, because no client will serve their mount
/// again.
pub async fn save_abandoned_changes(remains: &Remains, settings: &MountSettings) {
    let (operations, _) = unstored(remains);
    let reason = "the client has died, and no other client has taken its mount over";
    let losses = all_losses(&remains.buffered, operations);
    loss_reports::report_without_session(remains.session.id, settings, reason, losses).await;
}

/// Returns whether a client has left changes that are not stored, or losses that no fsync has reported.
pub fn has_abandoned_changes(remains: &Remains) -> bool {
    let (operations, files) = unstored(remains);
    let is_marked = remains.changes.iter().any(|(_, changes)| changes.is_unstored);
    is_marked
        || !(operations.is_empty()
            && files.is_empty()
            && remains.losses.is_empty()
            && remains.buffered.refused.is_empty())
}

/// Returns the name that a namespace operation assigns.
pub(crate) fn assigned_name(mutation: Mutation) -> Option<LostName> {
    match mutation {
        Mutation::Create { parent, name, .. }
        | Mutation::Link { parent, name, .. }
        | Mutation::Rename { new_parent: parent, new_name: name, .. } => Some((parent, name)),
        _ => None,
    }
}

/// Extends the loss of namespace operations to the files and directories that now have the names which those
/// operations would have assigned. An application would otherwise take such a file for its own. The lookups can wait for other clients, so
/// the session must have released its exclusive leases. If the session ends, the remaining names stay recorded for its
/// successor.
pub(crate) async fn mark_files_in_their_place(core: &Filesystem) {
    let names = stream::iter(core.shared.files.losses.names());
    names.for_each_concurrent(FILES_AT_ONCE, |name| mark_file_at(core, name)).await;
}

async fn mark_file_at(core: &Filesystem, name: LostName) {
    let mut delays = RETRY_DELAYS;
    while !core.has_lost_its_session() {
        let query = Query::Lookup { parent: name.0, name: name.1.clone() };
        let found = match core.shared.backend.query(RequestId::random(), query, false).await.map(|answer| answer.result)
        {
            Ok(Ok(QueryResult::Attributes(found))) => Some(found),
            // Applications cannot reach a file through a name that the cluster refuses to look up.
            Ok(_) | Err(ClientError::Fs(_) | ClientError::Refused { .. }) => None,
            Err(error) => {
                tracing::warn!(%error, "cannot look up the name of a lost operation yet; retrying");
                tokio::time::sleep(delays.next_delay()).await;
                continue;
            }
        };
        return core.shared.files.losses.resolve_name(&name, found);
    }
}

fn unstored(remains: &Remains) -> (Vec<BufferedOperation>, Vec<(InodeId, &BufferedFile)>) {
    let operations = replay::unstored(&remains.progress, &remains.buffered.operations).to_vec();
    (operations, remains.buffered.files.iter().map(|(inode, file)| (*inode, file)).collect())
}

fn logged(operations: &[BufferedOperation]) -> Vec<LoggedOperation> {
    operations.iter().map(|buffered| buffered.operation.clone()).collect()
}

/// Saves lost changes in the recovery directory, and makes the applications' next calls fail.
async fn report(
    core: &Filesystem,
    operations: Vec<BufferedOperation>,
    files: Vec<(InodeId, &BufferedFile)>,
    error: &ClientError,
) {
    if operations.is_empty() && files.is_empty() {
        return;
    }
    let subjects = operations.iter().flat_map(|lost| replay::subjects(&lost.operation, &lost.touches));
    let inodes: BTreeSet<InodeId> = subjects.chain(files.iter().map(|(inode, _)| *inode)).collect();
    // No user could acknowledge the loss of a file that does not exist.
    let never_created: BTreeSet<InodeId> = operations.iter().filter_map(|lost| lost.operation.inode).collect();
    for (inode, file) in &files {
        match never_created.contains(inode) {
            true => core.shared.files.losses.stop_names(*inode, &file.writers),
            false => core.shared.files.losses.record_writers(*inode, &file.writers),
        }
    }
    core.shared.files.record_loss(inodes, error);
    core.shared.report_losses(error.to_string(), losses(operations, files)).await;
}

/// Returns the loss of these operations, and of all data that is buffered or not saved yet.
pub(crate) fn all_losses(buffered: &Buffered, operations: Vec<BufferedOperation>) -> Vec<Loss> {
    let mut all = loss_reports::refused_losses(buffered.refused.clone());
    all.extend(losses(operations, buffered.files.iter().map(|(inode, file)| (*inode, file)).collect()));
    all
}

fn losses(operations: Vec<BufferedOperation>, files: Vec<(InodeId, &BufferedFile)>) -> Vec<Loss> {
    let mut losses = Vec::new();
    if !operations.is_empty() {
        losses.push(Loss::Operations(operations.into_iter().map(|lost| lost.operation).collect()));
    }
    let lost_file = |(inode, file): (InodeId, &BufferedFile)| Loss::File {
        inode,
        owner: file.attributes.owner,
        data: merged(file),
    };
    losses.extend(files.into_iter().map(lost_file));
    losses
}

/// Returns the result of a file's writes, in ascending order of offsets.
fn merged(file: &BufferedFile) -> Vec<(u64, Bytes)> {
    let mut map = DirtyMap::default();
    file.writes.iter().for_each(|(offset, data)| map.write(*offset, data, Charge::default()));
    map.owed()
}
