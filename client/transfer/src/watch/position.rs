//! The position of a feed, and the holds that keep it valid. These types are part of the format of a cursor file.

use cairn_client::api::Client;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::holds::{HoldMode, MAX_HOLD_TEXT, NewHolds};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use serde::{Deserialize, Serialize};

use super::error::{Result, WatchError};
use crate::directory::name_of;
use crate::holds::{place, shortened};

/// A snapshot at which a batch begins or ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The snapshot.
    pub id: SnapshotId,
    /// Tells the snapshot from one that gets the same ID after a restore of the metadata.
    pub uuid: SnapshotUuid,
    /// The name of the snapshot.
    pub name: String,
    /// The time at which the snapshot was created.
    pub created: Timestamp,
}

impl Point {
    pub(super) fn of(snapshot: &VisibleSnapshot) -> Self {
        Self { id: snapshot.id, uuid: snapshot.uuid, name: name_of(snapshot), created: snapshot.created }
    }
}

/// Everything that a feed needs in order to continue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The tag of the holds.
    pub(super) tag: String,
    /// The watched directory.
    pub(super) top: InodeId,
    /// The directory on or above `top` whose snapshots are followed.
    pub(super) owner: InodeId,
    /// The state that the consumer knows.
    pub(super) done: Option<Point>,
    /// The end of the batch that the consumer may have received, but has not acknowledged.
    pub(super) pending: Option<Point>,
}

/// Keeps a position across crashes.
pub trait Store {
    /// Replaces the position atomically and durably.
    fn save(&self, position: &Position) -> std::io::Result<()>;
}

impl Position {
    /// Returns the newest snapshot that the feed has reached.
    pub fn newest(&self) -> Option<&Point> {
        self.pending.as_ref().or(self.done.as_ref())
    }

    /// Returns the watched directory, once the feed has begun.
    pub fn directory(&self) -> Option<InodeId> {
        self.newest().map(|_| self.top)
    }

    /// Releases the holds of a stored position. Its directory and its snapshots need not exist.
    pub async fn forget(self, client: &Client) -> Result<()> {
        Self { done: None, pending: None, ..self }.hold(client, HoldMode::Replace, "").await
    }

    pub(super) fn points(&self) -> impl Iterator<Item = &Point> {
        self.done.iter().chain(&self.pending)
    }

    /// Holds exactly the snapshots of this position.
    pub(super) async fn hold(&self, client: &Client, mode: HoldMode, description: &str) -> Result<()> {
        let snapshots = self.points().map(|point| point.id).collect();
        let new =
            NewHolds { snapshots, tag: self.tag.clone(), description: shortened(description, MAX_HOLD_TEXT), mode };
        place(client, self.top, new).await?.map_or(Ok(()), |refusal| Err(WatchError::Hold(refusal)))
    }
}
