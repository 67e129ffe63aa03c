//! Stops the former holders of the exclusive locks that a recovery cannot restore. A database locks one file at its start
//! and never uses it again, so an error on that file would reach nobody. A lock that has ended with its deleted file
//! stops nobody if the cluster knows that no other client has used it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::stops::{FileFate, MAX_FATES, MAX_STOP_PROCESSES, StopKind};
use cairn_proto::shared_memory::LMDB_TABLE;

use crate::cluster::ClientError;
use crate::filesystem::Filesystem;
use crate::filesystem::stops::{self, Found};
use crate::handover::{Barrier, LostLock, Remains, Subject};
use crate::loss_reports::Loss;

const ENDED: &str =
    "the client's session has ended for good, as after an eviction, so another client can lock the file";
const TAKEN: &str = "the client was unresponsive, and another client may have taken a conflicting lock";
const GONE: &str = "the file was removed or became inaccessible, and another client may have locked it, or a file that \
                    took its name, while this client was unresponsive";

/// The lost locks of one user that have a common cause.
#[derive(Default)]
struct Report {
    files: BTreeSet<InodeId>,
    stops: BTreeSet<Found>,
}

/// Raises the barriers of the exclusive locks on the files in `unusable`, and reports those locks. Also reports the
/// files in `taken`, whose locks may all have been shared. Fails if the session has ended again.
pub(crate) async fn record(
    core: &Filesystem,
    remains: &Remains,
    unusable: &BTreeSet<InodeId>,
    taken: BTreeSet<InodeId>,
) -> Result<(), ClientError> {
    let (barriers, is_resumed) = (&core.shared.files.losses.barriers, core.shared.backend.metadata().is_resumed());
    let lost = Vec::from_iter(remains.buffered.locks.values().filter(|locks| unusable.contains(&locks.inode)));
    let files = BTreeSet::from_iter(lost.iter().map(|locks| locks.inode).chain(taken.iter().copied()));
    let fates = if is_resumed { fates(core, &files).await? } else { BTreeMap::new() };
    let cause_of = |inode: InodeId| match fates.get(&inode) {
        _ if !is_resumed => Some(ENDED),
        Some(fate) if fate.are_locks_unused => None,
        Some(fate) if fate.kind.is_none() => Some(GONE),
        None if !taken.contains(&inode) => Some(GONE),
        _ => Some(TAKEN),
    };
    let users: BTreeMap<u64, _> = remains.tables.handles.iter().map(|it| (it.number, barriers.user(it.user))).collect();
    let (mut reports, mut holders) = (BTreeMap::<_, Report>::new(), BTreeMap::<InodeId, BTreeSet<Option<u32>>>::new());
    for locks in lost {
        let (inode, owner) = (locks.inode, locks.owner);
        let Some(cause) = cause_of(inode) else {
            tracing::info!(%inode, "a lock has ended with its deleted file, and no other client has used it");
            continue;
        };
        for (&handle, &user) in locks.handles.iter().filter_map(|number| users.get_key_value(number)) {
            holders.entry(inode).or_default().insert(user);
            // A writer of LMDB holds only a read lock, which stands for the mutex in the lock table.
            for &(range, _, pid) in locks.spans.iter().filter(|(range, write, _)| *write || *range == LMDB_TABLE) {
                let subject = Subject::Lock(LostLock { inode, owner, handle, range, pid });
                barriers.raise([Barrier { subject, user }]);
                let report = reports.entry((true, user, cause)).or_default();
                report.files.insert(inode);
                report.stops.insert(Found { kind: StopKind::Lock, user, inode, pid });
            }
        }
    }
    for &inode in &taken {
        let Some(cause) = cause_of(inode) else { continue };
        // The holder of a lock that was only being requested is unknown.
        for user in holders.remove(&inode).unwrap_or_else(|| [None].into()) {
            if reports.get(&(true, user, cause)).is_none_or(|stopping| !stopping.files.contains(&inode)) {
                reports.entry((false, user, cause)).or_default().files.insert(inode);
            }
        }
    }
    let all = Vec::from_iter(reports.values().flat_map(|report| report.stops.iter().copied()));
    let openers = stops::openers(&core.shared, &all).await;
    for ((_, user, cause), report) in reports {
        // The manifest of all users is that of the client's own user.
        let viewer = user.or(Some(0));
        let processes: BTreeSet<_> =
            report.stops.iter().flat_map(|it| stops::described(*it, None, &openers, viewer).processes).collect();
        let reason = if report.stops.is_empty() { cause.to_owned() } else { stopping_reason(cause, user, &processes) };
        let losses = report.files.into_iter().map(|inode| Loss::Locks { inode, owner: user }).collect();
        core.shared.report_losses(reason, losses).await;
    }
    Ok(())
}

/// Returns a reason that is still true after the stop has ended, because the manifest and the leader keep it.
fn stopping_reason(cause: &str, user: Option<u32>, processes: &BTreeSet<(u32, String)>) -> String {
    let users = user.map_or("all users".to_owned(), |user| format!("user {user}"));
    let processes = Vec::from_iter(processes.iter().take(MAX_STOP_PROCESSES).map(stops::process_text));
    let processes =
        if processes.is_empty() { String::new() } else { format!(", and concerned {}", processes.join(", ")) };
    format!(
        "{cause}; this stopped the changes of {users} on this mount{processes}. `cairn-mount --list-stops MOUNT_POINT` \
         shows whether the stop lasts. `--clear-losses` would let a stopped program continue without its lock"
    )
}

/// Returns the fates that the leader knows.
async fn fates(core: &Filesystem, files: &BTreeSet<InodeId>) -> Result<BTreeMap<InodeId, FileFate>, ClientError> {
    let (files, mut all) = (Vec::from_iter(files.iter().copied()), BTreeMap::new());
    for page in files.chunks(MAX_FATES) {
        loop {
            match stops::fates(&core.shared, page.to_vec()).await {
                Ok(fates) => break all.extend(fates),
                Err(error) if core.has_lost_its_session() => return Err(error),
                Err(error @ ClientError::TimedOut { .. }) => {
                    tracing::warn!(%error, "the recovery waits for the leader")
                }
                Err(_) => return Ok(all),
            }
        }
    }
    Ok(all)
}
