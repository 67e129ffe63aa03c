//! Creates and deletes the snapshots of a rollback or a transfer through the administrator's connection.

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::snapshots::{SnapshotRequest, SnapshotsOf};
use cairn_proto::typed;
use cairn_transfer::{Error, SnapshotAdmin};

use crate::admin::AdminClient;
use crate::error::ControlError;
use crate::snapshots::requests::Leader;

/// The administrator of the cluster to which a client belongs.
pub(super) struct Administrator {
    pub(super) client: AdminClient,
    /// Whether the client's root is a subdirectory. The client does not know the inode number of such a root.
    pub(super) is_client_confined: bool,
}

impl Administrator {
    /// Returns the directory of a snapshot. The directory may have been removed.
    pub(super) async fn directory_of(&self, snapshot: SnapshotId) -> Result<Option<InodeId>, ControlError> {
        let mut all = Leader::find(&self.client).await?.all().await?.into_iter();
        let found = all.find(|(_, snapshots)| snapshots.iter().any(|one| one.id == snapshot));
        Ok(found.map(|(directory, _)| directory.directory))
    }

    async fn create_in(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId, ControlError> {
        let what = "create a snapshot";
        if directory == InodeId::ROOT && self.is_client_confined {
            return Err(ControlError::unusable("/", "it is the client's granted directory: choose a subdirectory"));
        }
        let mut leader = Leader::find(&self.client).await?;
        let Some(path) = leader.snapshots(SnapshotsOf::Number(directory)).await?.0.path else {
            return Err(ControlError::unusable("the destination", "it has been removed: run the command again"));
        };
        Ok(leader.request(what, &typed!(SnapshotRequest::Create { path, name: name.to_owned(), uuid })).await?.id)
    }
}

#[async_trait]
impl SnapshotAdmin for Administrator {
    async fn create(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId, Error> {
        self.create_in(directory, name, uuid).await.map_err(failed)
    }

    async fn rename(&self, snapshot: SnapshotId, name: &str, uuid: SnapshotUuid) -> Result<(), Error> {
        let mut leader = Leader::find(&self.client).await.map_err(failed)?;
        let request = typed!(SnapshotRequest::Rename { snapshot, name: name.to_owned(), uuid });
        leader.request("name the received snapshot", &request).await.map_err(failed)
    }

    async fn delete(&self, snapshot: SnapshotId) -> Result<(), Error> {
        let mut leader = Leader::find(&self.client).await.map_err(failed)?;
        leader.request("delete a temporary snapshot", &typed!(SnapshotRequest::Delete(snapshot))).await.map_err(failed)
    }
}

fn failed(error: ControlError) -> Error {
    Error::Admin { reason: error.to_string() }
}
