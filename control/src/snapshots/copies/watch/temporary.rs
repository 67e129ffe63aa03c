//! Asks the leader for temporary snapshots through the administrator's connection.

use async_trait::async_trait;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::snapshots::{SnapshotRequest, SnapshotStatus};
use cairn_proto::typed;
use cairn_transfer::Error;
use cairn_transfer::watch::{TemporarySnapshots, WatchError};

use crate::admin::AdminClient;
use crate::snapshots::requests::{Leader, is_temporary};

/// An administrator who takes snapshots for a client.
pub(super) struct Administrator {
    pub(super) connection: AdminClient,
    /// The name in the client's certificate.
    pub(super) client: String,
}

#[async_trait(?Send)]
impl TemporarySnapshots for Administrator {
    async fn current(&self, directory: InodeId) -> Result<SnapshotStatus, WatchError> {
        let request = typed!(SnapshotRequest::Watch { directory, client: self.client.clone() });
        let reply =
            async { Leader::find(&self.connection).await?.request("take a temporary snapshot", &request).await };
        reply.await.map_err(|error| match is_temporary(&error) {
            true => WatchError::Unavailable(error.to_string()),
            false => WatchError::Other(Error::Admin { reason: error.to_string() }),
        })
    }
}
