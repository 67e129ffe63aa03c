//! Sends requests about snapshots to the leader. All these requests are idempotent, so they are repeated unchanged if
//! the leader fails or is not ready.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::snapshots::{
    SnapshotDirectory, SnapshotReply, SnapshotRequest, SnapshotStatus, SnapshotsOf,
};
use tokio::time::Instant;

use crate::admin_client::{AdminClient, POLL_INTERVAL};
use crate::error::ControlError;

/// How long a request is repeated after its first failure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const LIST: &str = "list snapshots";

/// The leader to which a command sends its requests.
pub(super) struct Leader<'a> {
    client: &'a AdminClient,
    address: SocketAddr,
}

impl<'a> Leader<'a> {
    /// Finds the leader.
    pub(super) async fn find(client: &'a AdminClient) -> Result<Self, ControlError> {
        Ok(Self { client, address: client.leader().await? })
    }

    /// Sends a request, and follows a change of the leader.
    pub(super) async fn request(
        &mut self,
        what: &'static str,
        request: SnapshotRequest,
    ) -> Result<SnapshotReply, ControlError> {
        let (message, mut first_failure) = (AdminRequest::Snapshot(request), None);
        loop {
            let error = match self.client.request_if_supported(self.address, what, &message).await {
                Ok(AdminReply::Snapshot(reply)) => return Ok(reply),
                Ok(_) => return Err(ControlError::WrongResponse { address: self.address, what }),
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

    /// Sends a request whose only response is an acknowledgment.
    pub(super) async fn execute(&mut self, what: &'static str, request: SnapshotRequest) -> Result<(), ControlError> {
        match self.request(what, request).await? {
            SnapshotReply::Done => Ok(()),
            _ => Err(ControlError::UnexpectedResponse { what }),
        }
    }

    /// Returns a directory and its snapshots, oldest first.
    pub(super) async fn snapshots(
        &mut self,
        of: SnapshotsOf,
    ) -> Result<(SnapshotDirectory, Vec<SnapshotStatus>), ControlError> {
        match self.request(LIST, SnapshotRequest::List(of)).await? {
            SnapshotReply::Snapshots(directory, snapshots) => Ok((directory, snapshots)),
            _ => Err(ControlError::UnexpectedResponse { what: LIST }),
        }
    }

    /// Returns all directories that have snapshots, a schedule or old versions, each with its snapshots.
    pub(super) async fn all(&mut self) -> Result<Vec<(SnapshotDirectory, Vec<SnapshotStatus>)>, ControlError> {
        let (mut all, mut after) = (Vec::new(), InodeId(0));
        loop {
            let SnapshotReply::Directories(page) = self.request(LIST, SnapshotRequest::Directories(after)).await?
            else {
                return Err(ControlError::UnexpectedResponse { what: LIST });
            };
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

fn is_temporary(error: &ControlError) -> bool {
    matches!(
        error,
        ControlError::NoResponse { .. }
            | ControlError::Refused { error: ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. }, .. }
    )
}

/// Returns the number of snapshots in the cluster. A cluster whose leader predates snapshots has none.
pub(crate) async fn count(client: &AdminClient) -> Result<u64, ControlError> {
    let what = "count the snapshots";
    match Leader::find(client).await?.request(what, SnapshotRequest::Summary).await {
        Ok(SnapshotReply::Summary(summary)) => Ok(summary.snapshots),
        Ok(_) => Err(ControlError::UnexpectedResponse { what }),
        Err(ControlError::OldLeader { .. }) => Ok(0),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use cairn_net::transport::{Answer, Call, Transport, TransportError};
    use cairn_proto::codec;
    use cairn_proto::ids::SnapshotUuid;
    use cairn_proto::protocol::snapshots::HistorySize;

    use super::*;
    use crate::admin_client::{client_of_old_leader, empty_status};

    /// A leader that fails with the given errors first. It has three directories, and a page holds two of them.
    struct Mock {
        errors: Mutex<Vec<ServiceError>>,
        received: Mutex<Vec<SnapshotRequest>>,
    }

    #[async_trait::async_trait]
    impl Transport for Mock {
        async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            let AdminRequest::Snapshot(request) = codec::decode(&call.header).unwrap() else {
                return Ok(Answer::message(&AdminReply::Status(Box::new(empty_status()))).unwrap());
            };
            self.received.lock().unwrap().push(request.clone());
            if let Some(error) = self.errors.lock().unwrap().pop() {
                return Err(TransportError::Refused { address, error });
            }
            let history = HistorySize::default();
            let describe =
                |directory| SnapshotDirectory { directory, path: None, snapshots: 0, history, schedule: None };
            let reply = match request {
                SnapshotRequest::Directories(after) => {
                    SnapshotReply::Directories((after.0 + 1..=3).take(2).map(InodeId).map(describe).collect())
                }
                SnapshotRequest::List(SnapshotsOf::Number(of)) => SnapshotReply::Snapshots(describe(of), Vec::new()),
                _ => SnapshotReply::Done,
            };
            Ok(Answer::message(&AdminReply::Snapshot(reply)).unwrap())
        }
    }

    fn client(errors: Vec<ServiceError>) -> (AdminClient, Arc<Mock>) {
        let mock = Arc::new(Mock { errors: Mutex::new(errors), received: Mutex::default() });
        (AdminClient::new(mock.clone(), vec![SocketAddr::from(([127, 0, 0, 1], 1))].into()), mock)
    }

    #[tokio::test(start_paused = true)]
    async fn only_temporary_failures_are_retried_and_the_request_stays_the_same() {
        let busy = ServiceError::Unavailable { reason: "busy".into() };
        let request = SnapshotRequest::Create { path: b"/a".to_vec(), name: "b".into(), uuid: SnapshotUuid(7) };
        for (errors, attempts, succeeds) in [
            (vec![busy.clone(), ServiceError::NotLeader { leader: None }], 3, true),
            (vec![ServiceError::Invalid { reason: "it exists".into() }], 1, false),
            (vec![busy; 100], 31, false),
        ] {
            let (client, mock) = client(errors);
            let outcome = Leader::find(&client).await.unwrap().execute("test", request.clone()).await;
            assert_eq!(outcome.is_ok(), succeeds);
            assert_eq!(*mock.received.lock().unwrap(), vec![request.clone(); attempts]);
        }
    }

    #[tokio::test]
    async fn all_pages_of_directories_are_listed() {
        let (client, _) = client(Vec::new());
        let all = Leader::find(&client).await.unwrap().all().await.unwrap();
        assert_eq!(Vec::from_iter(all.iter().map(|(found, _)| found.directory.0)), [1, 2, 3]);
    }

    #[tokio::test]
    async fn an_older_leader_has_no_snapshots_and_is_named_with_the_remedy() {
        let client = client_of_old_leader();
        assert_eq!(count(&client).await.unwrap(), 0);
        let error = Leader::find(&client).await.unwrap().all().await.unwrap_err().to_string();
        assert!(error.contains("cannot list snapshots: update the metadata servers"), "{error}");
    }
}
