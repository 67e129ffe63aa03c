//! Orphaned open registrations: the cluster keeps a file for this mount, and the mount does not know it. They arise
//! when another mount removes a file's last name and this one does not answer whether it has the file open: the leader
//! then registers it as a reader, because nobody may lose what is open. Once the mount answers again it takes these
//! registrations over, and gives back what no program uses. Else such files would stay until the session ends.

use std::sync::Arc;
use std::time::Duration;

use cairn_common::client::ClientError;
use cairn_common::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_common::protocol::metadata::{OpenMode, Query, QueryResult};
use cairn_common::tunables::tunables;
use tokio::sync::OwnedMutexGuard;

use super::Filesystem;
use crate::backend::unexpected;
use crate::open_files::OpenReference;

/// Pause between looks whether the leader has heard from this mount.
const PAUSE: Duration = Duration::from_millis(50);

/// Some of the files that the cluster keeps open for this client's readers. The server may return fewer than were requested,
/// so only an empty response shows that there are no more.
struct RegistrationPage {
    inodes: Vec<InodeId>,
    /// The page says nothing about inodes with a larger number.
    complete_to: InodeId,
}

impl Filesystem {
    /// Takes over what was registered before the leader heard from this mount again.
    pub(super) async fn take_over_orphaned_registrations(self: Arc<Self>, generation: LeaseGeneration) {
        // With its leases the leader says that it has: from then on it recalls, and registers nothing by itself.
        while !self.leases.time().shared_valid() {
            if *self.newest_epoch.borrow() != generation || self.backend.is_fenced() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
        match self.find_orphaned_registrations().await {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "files were kept for this mount while it did not answer"),
            Err(error) => tracing::warn!(%error, "files that are kept for this mount may stay until it is unmounted"),
        }
    }

    /// Answers how many there were.
    async fn find_orphaned_registrations(self: &Arc<Self>) -> Result<usize, ClientError> {
        let (mut after, mut count) = (InodeId(0), 0);
        loop {
            let Some(page) = self.open_registrations(after).await? else { return Ok(count) };
            let unknown: Vec<_> = page.inodes.iter().filter_map(|inode| self.hold_if_unregistered(*inode)).collect();
            let mut complete_to = page.complete_to;
            if !unknown.is_empty() {
                // Now that nobody here registers or releases them: some may have been released since the first query.
                let Some(still) = self.open_registrations(after).await? else { return Ok(count) };
                for (reference, _registering) in
                    unknown.iter().filter(|(reference, _)| still.inodes.contains(&reference.file().inode))
                {
                    reference.file().lock().registration(OpenMode::Read).registered = true;
                    count += 1;
                }
                // New registrations may have pushed some of them to the next page.
                complete_to = complete_to.min(still.complete_to);
            }
            after = complete_to;
        }
    }

    /// Keeps a file as it is if the cluster should not know of its readers. Where an open is in flight, it does.
    fn hold_if_unregistered(self: &Arc<Self>, inode: InodeId) -> Option<(OpenReference, OwnedMutexGuard<()>)> {
        let reference = self.files.reference(inode, OpenMode::Read);
        let registering = reference.file().registering.clone().try_lock_owned().ok()?;
        let is_known = reference.file().lock().registration(OpenMode::Read).registered;
        (!is_known).then_some((reference, registering))
    }

    /// The page behind `after`, or `None` if there are no more.
    async fn open_registrations(&self, after: InodeId) -> Result<Option<RegistrationPage>, ClientError> {
        let query =
            Query::KeptForReaders { session: self.backend.session(), after, limit: tunables().registrations_page };
        match self.query(RequestId::random(), query).await? {
            QueryResult::Inodes(inodes) => {
                Ok(inodes.last().copied().map(|complete_to| RegistrationPage { inodes, complete_to }))
            }
            _ => Err(unexpected("a query for open registrations")),
        }
    }
}
