//! Creates, renames and deletes the snapshots that a rollback or a transfer needs. An ordinary client may not do that.

use async_trait::async_trait;
use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::snapshots::SnapshotStatus;
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::typed;

use crate::error::{Error, Result};

/// A connection that may create and delete snapshots. Inode numbers are those that the client sees.
#[async_trait]
pub trait SnapshotAdmin: Send + Sync {
    /// Creates a snapshot with this UUID, or fails.
    async fn create(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId>;
    /// Gives a snapshot a new name and UUID in one step.
    async fn rename(&self, snapshot: SnapshotId, name: &str, uuid: SnapshotUuid) -> Result<()>;
    /// Deletes a snapshot, if it exists.
    async fn delete(&self, snapshot: SnapshotId) -> Result<()>;
}

/// A client whose grant makes it a manager.
pub struct Manager(pub Client);

impl Manager {
    /// Returns the directory of a snapshot that the manager has created. The directory may have been removed.
    pub async fn directory_of(&self, snapshot: SnapshotId) -> Result<Option<(InodeId, SnapshotStatus)>> {
        let after = SnapshotId(snapshot.0.saturating_sub(1));
        let page = self.ask("list snapshots", typed!(ManageRequest::Snapshots { after })).await?;
        Ok(page.into_iter().find(|(_, found)| found.id == snapshot))
    }

    async fn ask<T: 'static>(&self, what: &'static str, request: Typed<ManageRequest, T>) -> Result<T> {
        let error = match self.0.pinned().manage(what, request).await {
            Err(ClientError::Fs(error)) => error,
            result => return Ok(result?),
        };
        let reason = match error {
            FsError::NotFound => "a manager can do that only below its granted directory; choose a subdirectory",
            FsError::Exists => "its name is in use; delete the other snapshot",
            FsError::NoSpace => "the directory has too many; delete some",
            FsError::Stale => "it has been deleted; run the command again",
            error => &error.to_string(),
        };
        Err(Error::Admin { reason: format!("cannot {what}: {reason}") })
    }
}

#[async_trait]
impl SnapshotAdmin for Manager {
    async fn create(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId> {
        let request = typed!(ManageRequest::CreateSnapshot { directory, name: name.to_owned(), uuid });
        let created = self.ask("create a snapshot", request).await?;
        if created.uuid == uuid { Ok(created.id) } else { Err(Error::NameTaken { name: name.to_owned() }) }
    }

    async fn rename(&self, snapshot: SnapshotId, name: &str, uuid: SnapshotUuid) -> Result<()> {
        let request = typed!(ManageRequest::RenameSnapshot { snapshot, name: name.to_owned(), uuid });
        self.ask("name the received snapshot", request).await
    }

    async fn delete(&self, snapshot: SnapshotId) -> Result<()> {
        self.ask("delete a snapshot", typed!(ManageRequest::DeleteSnapshot(snapshot))).await
    }
}
