//! Restores the state of a predecessor in a new `Filesystem` on the same session. The leader still knows the session's
//! shared leases, registrations and locks, so nothing has to be opened or locked again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::protocol::metadata::OpenMode;
use cairn_proto::tunables::tunables;
use futures::future::join_all;

use crate::filesystem::Filesystem;
use crate::handover::Record;
use crate::open_files::FileHandle;

/// The longest time that applications wait for the leases on their open files. Without the leases, calls are slower
/// and the kernel's pages are dropped, but nothing fails.
const LEASE_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval at which the client checks whether its leases are valid.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Restores a record in a paused `Filesystem`. Returns the files whose pages the kernel must drop.
pub(crate) async fn restore(core: &Filesystem, record: Record) -> Vec<InodeId> {
    let Record { session, files, tables, locks, lock_tickets, cache, unlinked, .. } = record;
    let shared = &core.shared;
    shared.leases.lock().restore(session.generation, cache);
    core.recalls.continue_epoch(session.generation);
    core.cache.unlinked().restore(unlinked);
    // When these references are dropped, the registrations that no handle uses become idle and are released.
    let mut references = Vec::new();
    let mut pages: BTreeMap<InodeId, Option<DataVersion>> = BTreeMap::new();
    for saved in files {
        let both = [OpenMode::Read, OpenMode::Write].map(|mode| shared.files.reference(saved.inode, mode));
        pages.insert(saved.inode, saved.pages);
        both[0].file().lock().restore(saved);
        references.push(both);
    }
    for saved in &tables.handles {
        core.handles.table().insert_as(saved.number, Arc::new(FileHandle::restore(&shared.files, saved)));
    }
    core.handles.table().continue_at(tables.next_handle);
    core.directories.restore(&tables);
    for [reference, _] in references {
        let file = reference.file();
        if let Some(version) = pages[&file.inode] {
            file.lock().inherit_pages(version);
        }
        shared.files.note_changes(file);
    }
    shared.locks.restore(locks, lock_tickets);
    core.locks.release_closed();

    pages.retain(|inode, _| shared.files.get(*inode).is_some_and(|file| file.is_open()));
    let open: Vec<InodeId> = pages.keys().copied().collect();
    let _ = tokio::time::timeout(LEASE_TIMEOUT, reclaim(core, &open)).await;
    // The pages stay valid under a lease on the same data version, because the data cannot change without a recall.
    let leased = |inode| shared.leases.lock().remembered(inode).map(|attributes| attributes.data_version);
    pages.retain(|inode, version| version.is_none() || *version != leased(*inode));
    pages.keys().for_each(|inode| core.cache.pages().fills_unleased(*inode));
    pages.into_keys().collect()
}

/// Fetches the attributes of the open files, and waits for the first keep-alive to make the leases valid.
async fn reclaim(core: &Filesystem, open: &[InodeId]) {
    let batches = open.chunks(tunables().leases_per_message);
    let batches: Vec<_> = batches.map(|batch| core.recalls.reclaim(batch.to_vec())).collect();
    if let Some(error) = join_all(batches).await.into_iter().find_map(Result::err) {
        tracing::warn!(%error, "cannot reclaim the leases on open files after a handover");
    }
    while !core.shared.leases.time().shared_valid() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
