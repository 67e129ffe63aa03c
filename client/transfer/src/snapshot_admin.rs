//! Creates, renames and deletes the snapshots that a rollback or a transfer needs. An ordinary client may not do that.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::management::{ManageReply, ManageRequest};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest};
use cairn_proto::protocol::snapshots::SnapshotStatus;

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
pub struct Manager(pub Arc<Filesystem>);

impl Manager {
    /// Returns the directory of a snapshot that the manager has created. The directory may have been removed.
    pub async fn directory_of(&self, snapshot: SnapshotId) -> Result<Option<(InodeId, SnapshotStatus)>> {
        let after = SnapshotId(snapshot.0.saturating_sub(1));
        match self.ask("list snapshots", ManageRequest::Snapshots { after }).await? {
            ManageReply::Snapshots(page) => Ok(page.into_iter().find(|(_, found)| found.id == snapshot)),
            _ => Err(Error::unexpected("a listing of snapshots")),
        }
    }

    async fn ask(&self, what: &'static str, request: ManageRequest) -> Result<ManageReply> {
        let backend = self.0.backend();
        let message = MetadataRequest::Manage { session: backend.session(), request };
        let reason = match backend.ask(RequestId::random(), what, message).await? {
            MetadataReply::Managed(Ok(reply)) => return Ok(reply),
            MetadataReply::Managed(Err(FsError::NotFound)) => {
                "a manager can do that only below its granted directory; choose a subdirectory".to_owned()
            }
            MetadataReply::Managed(Err(FsError::Exists)) => "its name is in use; delete the other snapshot".to_owned(),
            MetadataReply::Managed(Err(FsError::NoSpace)) => "the directory has too many; delete some".to_owned(),
            MetadataReply::Managed(Err(FsError::Stale)) => "it has been deleted; run the command again".to_owned(),
            MetadataReply::Managed(Err(error)) => error.to_string(),
            _ => return Err(Error::unexpected("a manager's request")),
        };
        Err(Error::Admin { reason: format!("cannot {what}: {reason}") })
    }
}

#[async_trait]
impl SnapshotAdmin for Manager {
    async fn create(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId> {
        let request = ManageRequest::CreateSnapshot { directory, name: name.to_owned(), uuid };
        match self.ask("create a snapshot", request).await? {
            ManageReply::Snapshot(created) if created.uuid == uuid => Ok(created.id),
            ManageReply::Snapshot(_) => Err(Error::NameTaken { name: name.to_owned() }),
            _ => Err(Error::unexpected("the creation of a snapshot")),
        }
    }

    async fn rename(&self, snapshot: SnapshotId, name: &str, uuid: SnapshotUuid) -> Result<()> {
        let request = ManageRequest::RenameSnapshot { snapshot, name: name.to_owned(), uuid };
        self.ask("name the received snapshot", request).await.map(drop)
    }

    async fn delete(&self, snapshot: SnapshotId) -> Result<()> {
        self.ask("delete a snapshot", ManageRequest::DeleteSnapshot(snapshot)).await.map(drop)
    }
}
