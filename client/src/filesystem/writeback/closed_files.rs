//! Flushes the closed files that later names are waiting for, and finds out which of them are stuck.

use std::sync::{Arc, Weak};

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;

use super::{STUCK_AFTER, Writeback};
use crate::cluster::ClientError;
use crate::filesystem::delegations::{Obstacle, gathering};
use crate::open_files::{BufferedChanges, FileState};

/// Flushes the requested files until the file system is dropped.
pub(crate) async fn run(writeback: Weak<Writeback>) {
    let Some(mut requests) = writeback.upgrade().map(|strong| strong.delegations.closes().requests()) else { return };
    requests.mark_changed();
    while requests.changed().await.is_ok() {
        let Some(writeback) = writeback.upgrade() else { return };
        for inode in writeback.delegations.closes().take_requested() {
            match writeback.shared.files.get(inode) {
                Some(file) => drop(cairn_runtime::task::spawn(store(writeback.clone(), file))),
                None => writeback.delegations.closes().end_closes(inode),
            }
        }
    }
}

/// Makes one attempt, like the flush for a recall. The background flush repeats it after a failure.
#[boxed]
async fn store(writeback: Arc<Writeback>, file: Arc<FileState>) {
    let Writeback { shared, delegations, .. } = &*writeback;
    let mut flush = Box::pin(async {
        let file = &delegations.hurry(file.changing()).await;
        match writeback.is_done(file, BufferedChanges::is_stored) {
            true => Ok(()),
            false => gathering(true, writeback.flush_locked(RequestId::random(), file)).await,
        }
    });
    let report_stuck = |obstacle: Obstacle| {
        if delegations.closes().set_stuck(file.inode, obstacle) {
            tracing::warn!(
                inode = %file.inode, ?obstacle,
                "cannot store a closed file yet; the names that its user has changed since then wait for it"
            );
        }
    };
    let result = loop {
        // An outage of the leader delays all users alike, and must not let one overtake another.
        let reaches_leader = || shared.leases.time().shared_valid();
        let has_reached = reaches_leader();
        match shared.bound().of(STUCK_AFTER).wait(&mut flush).await {
            Some(result) => break result,
            None if has_reached && reaches_leader() => report_stuck(Obstacle::Servers),
            None => {}
        }
    };
    match result {
        Err(ClientError::TimedOut { .. }) => report_stuck(Obstacle::Servers),
        Err(ClientError::NoSpace { .. } | ClientError::Fs(FsError::NoSpace | FsError::QuotaExceeded)) => {
            report_stuck(Obstacle::Space);
        }
        Ok(()) | Err(_) => {}
    }
}
