//! The extended attribute that marks a directory as a volume that the driver has created.

use cairn_proto::charge::VOLUME_XATTR as ATTRIBUTE;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::metadata::Query;
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::typed;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::parameters::Parameters;
use crate::cluster::{Files, status_of};

/// The request that created a volume. It is stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The directory's own number. A copy of the directory has another number, so its mark is not valid.
    pub(super) inode: u64,
    /// The name that the directory was given.
    pub(super) name: String,
    /// The handle of the volume or snapshot of which the volume is a copy.
    pub(super) source: Option<String>,
    pub(super) parameters: Parameters,
    /// The volume's quota at its creation or its last snapshot. Snapshots contain the mark, but no quotas. The marks of
    /// release 0.3.0 lack this field.
    pub(super) quota: Option<Quota>,
}

impl Mark {
    /// Returns the mark of an inode, if it has a valid one.
    pub(super) async fn read(files: &Files, inode: InodeId) -> Result<Option<Self>, Status> {
        Self::read_in(files, None, inode).await
    }

    /// Works like [`Self::read`], but in a snapshot if one is given.
    pub(super) async fn read_in(
        files: &Files,
        snapshot: Option<SnapshotId>,
        inode: InodeId,
    ) -> Result<Option<Self>, Status> {
        let value = files.query_in(snapshot, typed!(Query::Xattr { inode, name: ATTRIBUTE.into() })).await?;
        let mark = value.and_then(|value| serde_json::from_slice::<Self>(&value).ok());
        Ok(mark.filter(|mark| mark.inode == inode.0))
    }

    pub(super) async fn write(&self, files: &Files) -> Result<(), Status> {
        let (inode, value) = (InodeId(self.inode), serde_json::to_vec(self).expect("a mark has only plain fields"));
        let client = files.client.for_purpose("mark a volume");
        client.set_xattr(inode, ATTRIBUTE.as_bytes(), Some(value.into())).await.map_err(status_of)
    }
}
