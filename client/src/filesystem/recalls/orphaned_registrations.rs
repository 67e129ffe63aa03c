//! Releases orphaned registrations. A registration is the cluster's record that a client has a file open. A
//! registration is orphaned if the client does not know that the record exists. Orphaned registrations arise when
//! another client removes a file's last name while this client is unresponsive. The leader cannot ask whether the file
//! is open here, so the leader registers this client as a reader to protect the file. When this client is reachable
//! again, it adopts these registrations and releases those that no application uses. Otherwise the files would remain
//! until the session ends.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId};
use cairn_proto::protocol::metadata::{OpenMode, Query};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use super::Recalls;
use crate::cluster::ClientError;
use crate::open_files::OpenReference;
use crate::open_files::lease_guards::Registering;

/// The interval at which the client checks whether the leader has renewed its leases.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Recalls {
    /// Adopts the registrations that the leader made while this client was unresponsive.
    pub(super) async fn take_over_orphaned_registrations(self: Arc<Self>, generation: LeaseGeneration) {
        // The client first waits for valid leases, which show that the leader is in contact with this client again.
        // From then on, the leader sends recalls and creates no further orphaned registrations.
        while !self.shared.leases.time().shared_valid() {
            if *self.newest_epoch.borrow() != generation || self.shared.backend.has_session_ended() {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        match self.find_orphaned_registrations().await {
            Ok(0) => {}
            Ok(count) => tracing::info!(
                count,
                "took over files that the cluster kept open for this client while it was unresponsive"
            ),
            Err(error) => tracing::warn!(
                %error,
                "cannot take over the files that the cluster kept open for this client; they may remain until the \
                 unmount"
            ),
        }
    }

    /// Adopts the orphaned registrations and returns their number.
    async fn find_orphaned_registrations(&self) -> Result<usize, ClientError> {
        let (mut after, mut count) = (InodeId(0), 0);
        loop {
            let page = self.open_registrations(after).await?;
            let Some(mut complete_to) = page.last().copied() else { return Ok(count) };
            let unknown: Vec<_> = page.iter().filter_map(|inode| self.lock_if_unregistered(*inode)).collect();
            if !unknown.is_empty() {
                // Query again now that the registrations are locked, because some may have been released since the
                // first query.
                let still = self.open_registrations(after).await?;
                let Some(&last) = still.last() else { return Ok(count) };
                for (_, locked) in unknown.iter().filter(|(_, locked)| still.contains(&locked.file.inode)) {
                    locked.file.lock().registration(OpenMode::Read).confirm();
                    count += 1;
                }
                // The second query may cover fewer inodes than the first, if new registrations have pushed some entries
                // to the next page. The next iteration must not skip those entries.
                complete_to = complete_to.min(last);
            }
            after = complete_to;
        }
    }

    /// Locks a file's registration if the client believes that the file is not registered for reading. Returns `None`
    /// while an open is in flight, because that open registers the file.
    fn lock_if_unregistered(&self, inode: InodeId) -> Option<(OpenReference, Registering)> {
        let reference = self.shared.files.reference(inode, OpenMode::Read);
        let registering = reference.file().try_lock_registrations()?;
        let is_known = reference.file().lock().registration(OpenMode::Read).is_registered();
        (!is_known).then_some((reference, registering))
    }

    /// Returns the next page of the files that this client is registered as reading. The server may return fewer files
    /// than were requested, so only an empty page marks the end of the list.
    async fn open_registrations(&self, after: InodeId) -> Result<Vec<InodeId>, ClientError> {
        let query = typed!(Query::KeptForReaders {
            session: self.shared.backend.session(),
            after,
            limit: tunables().registrations_page,
        });
        self.router.ask(RequestId::random(), query).await
    }
}
