//! Proposes a new snapshot, and explains why the state machine has refused it.

use cairn_proto::ids::SnapshotId;
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;

use crate::leader::context::{Context, unexpected};
use crate::namespace::command::{Action, NewSnapshot, Outcome};

/// Creates a snapshot of what the cluster has stored.
pub(crate) async fn create(context: &Context, new: NewSnapshot) -> Result<SnapshotId, ServiceError> {
    let name = new.name.clone();
    let reason = match context.propose(Action::CreateSnapshot(new)).await? {
        Outcome::Snapshot(Ok(id)) => return Ok(id),
        Outcome::Snapshot(Err(FsError::Exists)) => {
            format!("the directory already has a snapshot named {name:?}; choose another name or delete that snapshot")
        }
        Outcome::Snapshot(Err(FsError::NoSpace)) => format!(
            "the directory has reached the limit of {} snapshots; delete some with `cairnctl snapshot delete`",
            tunables().snapshots_per_directory
        ),
        Outcome::Snapshot(Err(FsError::NotFound)) => "the directory has been removed in the meantime".to_owned(),
        other => return Err(unexpected(&other)),
    };
    Err(ServiceError::Invalid { reason })
}
