//! Stores the buffered changes of a predecessor, or reports them as lost (`docs/design/acknowledged-changes.md`). The
//! `Filesystem` serves no requests and handles no recalls yet, so the session still has the exclusive leases or claims
//! under which the changes were buffered. Every step can be repeated if this client dies too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::OpenMode;
use cairn_runtime::telemetry::metric_names::MOUNT_REPLAYED_CHANGES;
use futures::{StreamExt, TryStreamExt, stream};

use crate::cluster::{Charge, ClientError};
use crate::filesystem::Filesystem;
use crate::filesystem::delegations::replay;
use crate::handover::{BufferedFile, BufferedOperation, Remains};
use crate::loss_reports::{self, Loss};
use crate::open_files::dirty_map::DirtyMap;

/// The number of files that are stored concurrently.
const FILES_AT_ONCE: usize = 64;

/// Stores the operation log and then the files. What the cluster refuses is reported as lost.
///
/// # Errors
/// Fails if the session has ended again.
pub(crate) async fn store(core: &Filesystem, remains: &Remains) -> Result<(), ClientError> {
    let (buffered, progress) = (&remains.buffered, &remains.progress);
    let mut replayed = replay::unstored(progress, &buffered.operations).len();
    let mut files: BTreeMap<InodeId, &BufferedFile> = buffered.files.iter().map(|(id, file)| (*id, file)).collect();
    if let Some((refused, error)) = replay::replay(&*core.shared.backend, progress, &buffered.operations).await? {
        let created = refused.iter().filter_map(|refused| refused.operation.inode);
        let never_created = created.filter_map(|inode| files.remove_entry(&inode)).collect();
        replayed -= refused.len();
        report(core, refused, never_created, &error).await;
    }
    let stores: Vec<_> = files.into_iter().map(|(inode, file)| store_file(core, inode, file)).collect();
    let stored: Vec<bool> = stream::iter(stores).buffer_unordered(FILES_AT_ONCE).try_collect().await?;
    replayed += stored.into_iter().filter(|is_stored| *is_stored).count();
    metrics::counter!(MOUNT_REPLAYED_CHANGES).increment(replayed as u64);
    Ok(())
}

/// Reports all buffered changes as lost, because their session cannot be continued.
pub(crate) async fn give_up(core: &Filesystem, remains: &Remains) {
    let operations = replay::acknowledged(replay::unstored(&remains.progress, &remains.buffered.operations));
    let files = remains.buffered.files.iter().map(|(inode, file)| (*inode, file)).collect();
    report(core, operations, files, &ClientError::SessionFenced { session: remains.session.id }).await;
}

/// Passes a file's changes through the ordinary flush. Returns whether they are stored.
async fn store_file(core: &Filesystem, inode: InodeId, buffered: &BufferedFile) -> Result<bool, ClientError> {
    let reference = core.shared.files.reference(inode, OpenMode::Read);
    let (file, reservation) = (reference.file(), core.shared.backend.space_reservation());
    let mut writes = buffered.writes.iter().peekable();
    loop {
        let is_last = {
            let mut inner = file.lock();
            while let Some((offset, data)) = writes.next_if(|(_, data)| inner.has_room(data.len())) {
                inner.dirty.write(
                    *offset,
                    data,
                    reservation.try_charge(DirtyMap::cost(data.len())).unwrap_or_default(),
                );
            }
            let is_last = writes.peek().is_none();
            inner.restore_attributes(buffered.attributes, is_last);
            is_last
        };
        match core.writeback.flush_replayed(RequestId::random(), file).await {
            Ok(()) if is_last => return Ok(true),
            Ok(()) => {}
            Err(error) if core.has_lost_its_session() => return Err(error),
            Err(error) => {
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
    core.shared.files.record_loss(inodes, error);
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
    loss_reports::report(&*core.shared.backend, &core.shared.settings, &error.to_string(), losses).await;
}

/// Returns the result of a file's writes, in ascending order of offsets.
fn merged(file: &BufferedFile) -> Vec<(u64, Bytes)> {
    let mut map = DirtyMap::default();
    file.writes.iter().for_each(|(offset, data)| map.write(*offset, data, Charge::default()));
    map.owed()
}
