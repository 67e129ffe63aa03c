//! Proposes a new snapshot or a new name for one, and explains why the state machine has refused it.

use cairn_proto::ids::{RequestId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;

use crate::errors::invalid;
use crate::leader::context::{Context, unexpected};
use crate::namespace::command::{Action, NewSnapshot, Outcome};

/// Creates a snapshot of what the cluster has stored.
pub(crate) async fn create(
    context: &Context,
    request: RequestId,
    new: NewSnapshot,
) -> Result<SnapshotId, ServiceError> {
    propose(context, request, new.name.clone(), Action::CreateSnapshot(new)).await
}

/// Gives a snapshot a new name and UUID.
pub(crate) async fn rename(
    context: &Context,
    request: RequestId,
    snapshot: SnapshotId,
    name: String,
    uuid: SnapshotUuid,
) -> Result<(), ServiceError> {
    propose(context, request, name.clone(), Action::RenameSnapshot { snapshot, name, uuid }).await.map(drop)
}

async fn propose(
    context: &Context,
    request: RequestId,
    name: String,
    action: Action,
) -> Result<SnapshotId, ServiceError> {
    let reason = match context.group.propose(request, action).await? {
        Outcome::Snapshot(Ok(id)) => return Ok(id),
        Outcome::Snapshot(Err(FsError::Exists)) => {
            format!("the directory already has a snapshot named {name:?}; choose another name or delete that snapshot")
        }
        Outcome::Snapshot(Err(FsError::NoSpace)) => format!(
            "the directory has reached the limit of {} snapshots; delete some with `cairnctl snapshot delete`",
            tunables().snapshots_per_directory
        ),
        Outcome::Snapshot(Err(FsError::NotFound)) => "the directory has been removed in the meantime".to_owned(),
        Outcome::Snapshot(Err(FsError::Stale)) => "the snapshot has been deleted in the meantime".to_owned(),
        other => return Err(unexpected(&other)),
    };
    Err(invalid(reason))
}
