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
use crate::filesystem::delegations::replay;
use crate::handover::{Barrier, Buffered, BufferedFile, BufferedOperation, LostName, Remains, Subject};
use crate::loss_reports::{self, Loss};
use crate::open_files::dirty_map::DirtyMap;
use crate::settings::MountSettings;

/// The number of files that are stored concurrently.
const FILES_AT_ONCE: usize = 64;
/// The delays before a lookup that has failed is repeated.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// How long a replay waits for space. It ends well before a supervisor gives its successor up.
const SPACE_TIMEOUT: Duration = Duration::from_secs(20);

/// Stores the operation log and then the files. What the cluster refuses is reported as lost. Returns the namespace
/// operations that are lost.
///
/// # Errors
/// Fails if the session has ended again.
pub(crate) async fn store(core: &Filesystem, remains: &Remains) -> Result<Vec<LoggedOperation>, ClientError> {
    let (buffered, progress) = (&remains.buffered, &remains.progress);
    let mut replayed = replay::unstored(progress, &buffered.operations).len();
    let mut files: BTreeMap<InodeId, &BufferedFile> = buffered.files.iter().map(|(id, file)| (*id, file)).collect();
    let mut lost = Vec::new();
    if let Some((refused, error)) = replay::replay(&*core.shared.backend, progress, &buffered.operations).await? {
        let created = refused.iter().filter_map(|refused| refused.operation.inode);
        let never_created = created.filter_map(|inode| files.remove_entry(&inode)).collect();
        replayed -= refused.len();
        lost = logged(&refused);
        report(core, refused, never_created, &error).await;
    }
    let open: BTreeSet<InodeId> = remains.tables.handles.iter().map(|handle| handle.inode).collect();
    let deadline = Instant::now() + SPACE_TIMEOUT;
    let stores: Vec<_> =
        files.into_iter().map(|(inode, file)| store_file(core, inode, file, open.contains(&inode), deadline)).collect();
    let stored: Vec<bool> = stream::iter(stores).buffer_unordered(FILES_AT_ONCE).try_collect().await?;
    replayed += stored.into_iter().filter(|is_stored| *is_stored).count();
    metrics::counter!(MOUNT_REPLAYED_CHANGES).increment(replayed as u64);
    Ok(lost)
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
    let operations = replay::acknowledged(&replay::unstored(&remains.progress, &remains.buffered.operations));
    (operations, remains.buffered.files.iter().map(|(inode, file)| (*inode, file)).collect())
}

fn logged(operations: &[BufferedOperation]) -> Vec<LoggedOperation> {
    operations.iter().map(|buffered| buffered.operation.clone()).collect()
}

/// Passes a file's changes through the ordinary flush. Returns whether they are stored.
async fn store_file(
    core: &Filesystem,
    inode: InodeId,
    buffered: &BufferedFile,
    is_open: bool,
    deadline: Instant,
) -> Result<bool, ClientError> {
    let reference = core.shared.files.reference(inode, OpenMode::Read);
    let (file, reservation) = (reference.file(), core.shared.backend.space_reservation());
    let mut next = 0;
    loop {
        // The charge lets the data use the write reserve, as it could before the crash.
        next = file.lock().buffer.restore(buffered, next, |cost| reservation.charge_acknowledged(cost));
        match core.writeback.flush_replayed(RequestId::random(), file, deadline).await {
            Ok(()) if next == buffered.writes.len() => return Ok(true),
            Ok(()) => {}
            Err(error) if core.has_lost_its_session() => return Err(error),
            // The session itself had removed the file's last name, and no application can read the data.
            Err(ClientError::Fs(FsError::NotFound)) if !is_open => return Ok(false),
            Err(error) => {
                let error = if error == FsError::NotFound.into() { FsError::Stale.into() } else { error };
                report(core, Vec::new(), vec![(inode, buffered)], &error).await;
                return Ok(false);
            }
        }
    }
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
        let users = Vec::from_iter(file.writers.iter().map(|user| Barrier { subject: Subject::Mount, user: *user }));
        match never_created.contains(inode) {
            true => core.shared.files.losses.barriers.raise(users),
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
