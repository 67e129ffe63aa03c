//! Flushes the closed files that later names are waiting for, and finds out which of them are stuck.

use std::sync::{Arc, Weak};

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;
use tokio::sync::mpsc::UnboundedReceiver;

use super::{STUCK_AFTER, Writeback};
use crate::cluster::ClientError;
use crate::filesystem::delegations::{Obstacle, gathering};
use crate::open_files::{BufferedChanges, FileState};

/// Flushes the requested files until the file system is dropped.
pub(crate) async fn run(writeback: Weak<Writeback>, mut requested: UnboundedReceiver<InodeId>) {
    while let Some(inode) = requested.recv().await {
        let Some(writeback) = writeback.upgrade() else { return };
        match writeback.shared.files.get(inode) {
            Some(file) => drop(cairn_runtime::task::spawn(async move { writeback.store_closed(&file).await })),
            None => writeback.delegations.end_closes(inode),
        }
    }
}

impl Writeback {
    /// Makes one attempt, like the flush for a recall. The background flush repeats it after a failure.
    #[boxed]
    async fn store_closed(&self, file: &Arc<FileState>) {
        let flush = async {
            let file = &self.delegations.hurry(file.changing()).await;
            match self.is_done(file, BufferedChanges::is_stored) {
                true => Ok(()),
                false => gathering(true, self.flush_locked(RequestId::random(), file)).await,
            }
        };
        let mut flush = Box::pin(flush);
        let result = loop {
            // An outage of the leader delays all users alike, and must not let one overtake another.
            let reaches_leader = || self.shared.leases.time().shared_valid();
            let has_reached = reaches_leader();
            match self.shared.bound().of(STUCK_AFTER).wait(&mut flush).await {
                Some(result) => break result,
                None if has_reached && reaches_leader() => self.report_stuck(file.inode, Obstacle::Servers),
                None => {}
            }
        };
        match result {
            Err(ClientError::TimedOut { .. }) => self.report_stuck(file.inode, Obstacle::Servers),
            Err(ClientError::NoSpace { .. } | ClientError::Fs(FsError::NoSpace | FsError::QuotaExceeded)) => {
                self.report_stuck(file.inode, Obstacle::Space);
            }
            Ok(()) | Err(_) => {}
        }
    }

    fn report_stuck(&self, inode: InodeId, obstacle: Obstacle) {
        if self.delegations.set_stuck(inode, obstacle) {
            tracing::warn!(
                %inode, ?obstacle,
                "cannot store a closed file yet; the names that its user has changed since then wait for it"
            );
        }
    }
}
