//! Brings a `Filesystem` to a state that another process can continue, and saves that state. The client stores all
//! changes, releases its exclusive leases, and then freezes the session at a moment when no mutation is in flight. The
//! kernel's requests are not served during a suspension, so nothing here may wait for the kernel.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{DataVersion, InodeId, RequestId};
use cairn_runtime::boxed;
use futures::future::join_all;
use parking_lot::Mutex;

use super::inventory;
use crate::calls::detached_call::{keep, run_detached};
use crate::cluster::ClientError;
use crate::filesystem::Filesystem;
use crate::handover::{HandoverError, Journal, Record, SavedFile, SavedSession};
use crate::snapshots::SnapshotTree;

/// The maximum number of bytes that are buffered shortly before a handover. Applications wait while they are stored.
const BUFFERED_BYTES: u64 = 8 << 20;
/// The longest time that the preparation waits for buffered data to be stored.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before the client checks again whether its background tasks are idle.
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// The data version of the kernel's pages, for the files whose pages are known to be current.
type PageVersions = BTreeMap<InodeId, DataVersion>;

/// Records whether the session is frozen.
#[derive(Debug, Default)]
pub(crate) struct Suspension(Mutex<Option<Frozen>>);

#[derive(Debug)]
struct Frozen {
    /// The journal, which the successor may be changing now.
    journal: Option<Arc<Journal>>,
}

/// Stores most of the buffered changes while applications are still served.
#[boxed]
pub(crate) async fn prepare(core: &Arc<Filesystem>) {
    core.shared.backend.space_reservation().throttle(Some(BUFFERED_BYTES));
    let unstored = core.unstored.clone();
    let flush = async move { unstored.store().await };
    if let Err(error) = run_detached(PREPARATION_TIMEOUT, "the flush before a handover", flush, keep).await {
        tracing::warn!(%error, "cannot store the buffered changes ahead of a handover");
    }
}

/// Freezes the session and returns its record. After an error, the `Filesystem` continues.
#[boxed]
pub(crate) async fn suspend(
    core: &Arc<Filesystem>,
    snapshots: &SnapshotTree,
    within: Duration,
) -> Result<Vec<u8>, HandoverError> {
    let reason = format!("its changes were not stored within {within:?}");
    let settled = tokio::time::timeout(within, settle(core, snapshots)).await;
    let record = settled.unwrap_or(Err(HandoverError::Unsettled { reason }));
    record.and_then(|record| record.encode()).inspect_err(|_| cancel(core))
}

/// Undoes a preparation or a suspension.
pub(crate) fn cancel(core: &Filesystem) {
    if let Some(frozen) = core.suspension.0.lock().take() {
        if let Some(journal) = frozen.journal {
            inventory::keep_journal(core, &journal);
        }
        core.shared.backend.metadata().thaw();
    }
    core.shared.backend.space_reservation().throttle(None);
    core.shared.paused.send_replace(false);
}

async fn settle(core: &Arc<Filesystem>, snapshots: &SnapshotTree) -> Result<Record, HandoverError> {
    // A successor would accept the writeback of such pages, although they may be stale.
    if !core.cache.pages().inherited().is_empty() {
        return Err(HandoverError::Unsettled { reason: "the kernel still has pages from an earlier session".into() });
    }
    // A registration can wait for another client that is being suspended, so recalls are still answered.
    detached(register_writers(core.clone())).await?;
    core.shared.paused.send_replace(true);
    detached(store(core.clone())).await?;
    let pages = page_versions(core);
    loop {
        detached(release(core.clone())).await?;
        if let Some(session) = core.shared.backend.metadata().freeze() {
            if let Some(record) = save(core, session, &pages, snapshots) {
                *core.suspension.0.lock() = Some(Frozen { journal: core.shared.journal.detach() });
                return Ok(record);
            }
            core.shared.backend.metadata().thaw();
        }
        tokio::time::sleep(RETRY_DELAY).await;
        detached(store(core.clone())).await?;
    }
}

/// Runs a step in its own task, because a step must finish even if the suspension times out.
async fn detached(step: impl Future<Output = Result<(), ClientError>> + Send + 'static) -> Result<(), HandoverError> {
    let reason = match cairn_runtime::task::spawn(step).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(panic) => panic.to_string(),
    };
    Err(HandoverError::Unsettled { reason })
}

/// Registers the files that were opened for a lone write, because a successor expects that of every writer.
async fn register_writers(core: Arc<Filesystem>) -> Result<(), ClientError> {
    let mut writers = core.handles.table().all();
    writers.retain(|(_, handle)| handle.writable && handle.file().lock().registration(handle.mode()).is_missing());
    let register =
        Vec::from_iter(writers.iter().map(|(_, it)| core.registrations.register(RequestId::random(), it.reference())));
    // The cluster refuses a file that has become immutable, and then refuses its writes and its removal too.
    join_all(register).await.into_iter().filter(|result| !matches!(result, Err(ClientError::Fs(_)))).collect()
}

/// Stores all changes. A flush that discards data is not an error here, because the successor reports the loss.
async fn store(core: Arc<Filesystem>) -> Result<(), ClientError> {
    let (flushed, ()) = tokio::join!(core.unstored.store(), core.access_times.send_accesses(Duration::ZERO));
    if core.unstored.has_any() { flushed } else { Ok(()) }
}

/// Releases the exclusive leases and the places among the lock waiters, so that other clients never wait long for a successor.
async fn release(core: Arc<Filesystem>) -> Result<(), ClientError> {
    core.locks.pass_all_on(RequestId::random()).await;
    tokio::join!(core.recalls.release_all_exclusive(RequestId::random()), core.locks.left_queue());
    if core.has_lost_its_session() { Err(core.shared.session_is_over()) } else { Ok(()) }
}

fn page_versions(core: &Filesystem) -> PageVersions {
    let files = core.shared.files.open_files();
    files.iter().filter_map(|file| Some((file.inode, core.cache.pages().version(file)?))).collect()
}

/// Returns the record of a frozen session, or `None` if a background task is in the middle of a change.
fn save(core: &Filesystem, session: SavedSession, pages: &PageVersions, snapshots: &SnapshotTree) -> Option<Record> {
    let mut files = Vec::new();
    for file in core.shared.files.all() {
        let _registering = file.try_lock_registrations()?;
        let inner = file.lock();
        if inner.exclusive_lease.owns_memory() || inner.exclusive_lease.is_ending() {
            return None;
        }
        let late = inner.pages.oldest_version().filter(|oldest| Some(*oldest) < inner.known.version());
        files.push(SavedFile { pages: pages.get(&file.inode).copied().or(late), ..inner.save(file.inode) });
    }
    files.sort_unstable_by_key(|file| file.inode);
    let (locks, lock_tickets) = core.shared.locks.save()?;
    // The operation log is checked last. It still contains any release that has changed a file during the loop above,
    // because a frozen session stores nothing.
    if core.unstored.has_any() || core.delegations.unsent_operations() > 0 || !core.shared.unlocks.files().is_empty() {
        return None;
    }
    let cache = core.shared.leases.lock().save();
    Some(Record {
        session,
        grant: core.shared.settings.grant,
        files,
        tables: inventory::open_tables(core),
        locks,
        lock_tickets,
        cache,
        unlinked: core.cache.unlinked().all(),
        snapshots: snapshots.save(),
    })
}
