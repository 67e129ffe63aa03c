//! Sends requests about snapshots to the leader. All these requests are idempotent, so they are repeated unchanged if
//! the leader fails or is not ready.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshots::{SnapshotDirectory, SnapshotRequest, SnapshotStatus, SnapshotsOf};
use cairn_proto::typed;
use tokio::time::Instant;

use crate::admin::{AdminClient, POLL_INTERVAL, Request};
use crate::error::ControlError;

/// How long a request is repeated after its first failure. A snapshot must be able to wait for a silent client's leases.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const LIST: &str = "list snapshots";

/// The leader to which a command sends its requests.
pub(crate) struct Leader<'a> {
    pub(super) client: &'a AdminClient,
    address: SocketAddr,
}

impl<'a> Leader<'a> {
    /// Finds the leader.
    pub(crate) async fn find(client: &'a AdminClient) -> Result<Self, ControlError> {
        Ok(Self { client, address: client.leader().await? })
    }

    /// Sends a request, and follows a change of the leader.
    pub(crate) async fn request<T>(&mut self, what: &'static str, request: &Request<T>) -> Result<T, ControlError> {
        let mut first_failure = None;
        loop {
            let error = match self.client.request_at(self.address, what, request).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            if !is_temporary(&error) || first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Ok(address) = self.client.leader().await {
                self.address = address;
            }
        }
    }

    /// Returns a directory and its snapshots, oldest first.
    pub(super) async fn snapshots(
        &mut self,
        of: SnapshotsOf,
    ) -> Result<(SnapshotDirectory, Vec<SnapshotStatus>), ControlError> {
        self.request(LIST, &typed!(SnapshotRequest::List(of))).await
    }

    /// Returns all directories that have snapshots, a schedule or old versions, each with its snapshots.
    pub(crate) async fn all(&mut self) -> Result<Vec<(SnapshotDirectory, Vec<SnapshotStatus>)>, ControlError> {
        let (mut all, mut after) = (Vec::new(), InodeId(0));
        loop {
            let page = self.request(LIST, &typed!(SnapshotRequest::Directories(after))).await?;
            if page.is_empty() {
                return Ok(all);
            }
            for SnapshotDirectory { directory, .. } in page {
                all.push(self.snapshots(SnapshotsOf::Number(directory)).await?);
                after = directory;
            }
        }
    }
}

pub(super) fn is_temporary(error: &ControlError) -> bool {
    matches!(
        error,
        ControlError::NoResponse { .. }
            | ControlError::Refused { error: ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. }, .. }
    )
}

/// Returns the number of snapshots in the cluster.
pub(crate) async fn count(client: &AdminClient) -> Result<u64, ControlError> {
    let summary = Leader::find(client).await?.request("count the snapshots", &typed!(SnapshotRequest::Summary)).await?;
    Ok(summary.snapshots)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::ids::{SnapshotId, SnapshotUuid};
    use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
    use cairn_proto::protocol::snapshots::{HistorySize, SnapshotReply};

    use super::*;
    use crate::admin::tests::{client_of, status_reply};

    /// Returns a leader that fails with the given errors first. It has three directories, and a page holds two of them.
    fn leader(errors: Vec<ServiceError>) -> Arc<FakeTransport> {
        let errors = Mutex::new(errors);
        FakeTransport::answering(move |_, request: AdminRequest| {
            let AdminRequest::Snapshot(request) = request else { return Ok(status_reply()) };
            if let Some(error) = errors.lock().unwrap().pop() {
                return Err(error);
            }
            let history = HistorySize::default();
            let describe =
                |directory| SnapshotDirectory { directory, path: None, snapshots: 0, history, schedule: None };
            let reply = match request {
                SnapshotRequest::Directories(after) => {
                    SnapshotReply::Directories((after.0 + 1..=3).take(2).map(InodeId).map(describe).collect())
                }
                SnapshotRequest::List(SnapshotsOf::Number(of)) => SnapshotReply::Snapshots(describe(of), Vec::new()),
                SnapshotRequest::Create { name, uuid, .. } => {
                    let (id, created) = (SnapshotId(1), Default::default());
                    SnapshotReply::Created(SnapshotStatus { id, uuid, name, created, is_scheduled: false })
                }
                _ => SnapshotReply::Done,
            };
            Ok(AdminReply::Snapshot(reply))
        })
    }

    #[tokio::test(start_paused = true)]
    async fn only_temporary_failures_are_retried_and_the_request_stays_the_same() {
        let busy = ServiceError::Unavailable { reason: "busy".into() };
        let request = typed!(SnapshotRequest::Create { path: b"/a".to_vec(), name: "b".into(), uuid: SnapshotUuid(7) });
        for (errors, attempts, succeeds) in [
            (vec![busy.clone(), ServiceError::NotLeader { leader: None }], 3, true),
            (vec![ServiceError::Invalid { reason: "it exists".into() }], 1, false),
            (vec![busy; 100], 61, false),
        ] {
            let leader = leader(errors);
            let outcome = Leader::find(&client_of(1, leader.clone())).await.unwrap().request("test", &request).await;
            assert_eq!(outcome.is_ok(), succeeds);
            let mut received = leader.requests::<AdminRequest>();
            received.retain(|message| matches!(message, AdminRequest::Snapshot(_)));
            assert_eq!(received, vec![request.message.clone(); attempts]);
        }
    }

    #[tokio::test]
    async fn all_pages_of_directories_are_listed() {
        let client = client_of(1, leader(Vec::new()));
        let all = Leader::find(&client).await.unwrap().all().await.unwrap();
        assert_eq!(Vec::from_iter(all.iter().map(|(found, _)| found.directory.0)), [1, 2, 3]);
    }
}
