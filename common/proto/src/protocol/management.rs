//! The requests of a manager: a client whose grant lets it set quotas and create snapshots on the directories that lie
//! strictly below its granted directory.

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SnapshotId, SnapshotUuid};
use crate::protocol::quotas::Quota;
use crate::protocol::snapshots::SnapshotStatus;

/// A request from a manager. A directory that is not strictly below the granted directory gives `NotFound`. A snapshot
/// is the manager's own if a manager of the same granted directory has created it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManageRequest {
    /// Makes clients store their buffered changes in a directory, and then creates a snapshot of it. If the directory
    /// has an own snapshot with this name, returns that snapshot. The error is `Exists` if another snapshot has the
    /// name, and `NoSpace` if the directory has too many snapshots.
    CreateSnapshot {
        /// The directory.
        directory: InodeId,
        /// The name of the snapshot.
        name: String,
        /// A random ID.
        uuid: SnapshotUuid,
    },
    /// Deletes an own snapshot. Any other snapshot is treated as if it did not exist. A held snapshot gives
    /// `ServiceError::Forbidden`.
    DeleteSnapshot(SnapshotId),
    /// Gives an own snapshot a new name and UUID. The error is `Exists` if another snapshot has the name, and `Stale`
    /// if there is no such own snapshot.
    RenameSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The new name.
        name: String,
        /// The new ID.
        uuid: SnapshotUuid,
    },
    /// Lists a page of the own snapshots, including those of removed directories. Response: `Snapshots`, which is empty
    /// after the last page.
    Snapshots {
        /// 0, or the last snapshot of the previous page.
        after: SnapshotId,
    },
    /// Replaces the quota of a directory.
    SetQuota {
        /// The directory.
        directory: InodeId,
        /// The quota.
        quota: Quota,
    },
}

crate::requests! {
    ManageRequest => ManageReply;
    CreateSnapshot -> SnapshotStatus: { Snapshot(snapshot) => snapshot }
    DeleteSnapshot | RenameSnapshot | SetQuota -> (): { Done => () }
    Snapshots -> Vec<(InodeId, SnapshotStatus)>: { Snapshots(page) => page }
}

/// The response to a [`ManageRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManageReply {
    /// The request succeeded and has no result.
    Done,
    /// A snapshot.
    Snapshot(SnapshotStatus),
    /// Snapshots with their directories, oldest first.
    Snapshots(Vec<(InodeId, SnapshotStatus)>),
}
