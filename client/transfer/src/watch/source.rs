//! Finds the snapshots that a feed follows. A query about a live inode may recall a lease, so the functions that run at
//! every poll ask only about snapshots for as long as nothing is wrong.

use async_trait::async_trait;
use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::protocol::snapshot_changes::{ChangeCursor, Comparison};
use cairn_proto::protocol::snapshots::{SnapshotStatus, VisibleSnapshot, is_for_watch};
use cairn_proto::typed;

use super::error::{Result, WatchError};
use super::position::{Point, Position};
use crate::marks::Mark;

/// An administrator's connection.
#[async_trait(?Send)]
pub trait TemporarySnapshots {
    /// Sends `SnapshotRequest::Watch`.
    async fn current(&self, directory: InodeId) -> Result<SnapshotStatus>;
}

/// Returns the nearest directory on or above `top` whose newest lasting snapshot contains `top`, and that snapshot.
pub(super) async fn nearest(client: &Client, top: InodeId) -> Result<(InodeId, Point)> {
    let own = ancestors(client, top).await?.into_iter().map(|owner| (owner, false));
    for (owner, of_ancestors) in own.chain([(InodeId::ROOT, true)]) {
        let snapshots = client.find_snapshots(owner, of_ancestors, None).await?;
        if let Some(newest) = lasting(&snapshots).pop()
            && are_comparable(client, top, &newest, &newest).await?
        {
            return Ok((owner, newest));
        }
    }
    Err(WatchError::NoSnapshots)
}

/// Returns the newest lasting snapshot that follows `last`.
pub(super) async fn successor(client: &Client, position: &Position, last: &Point) -> Result<Option<Point>> {
    let all = lasting(&client.snapshots(position.owner).await?);
    for next in all.into_iter().rev().take_while(|next| next.id > last.id) {
        if are_comparable(client, position.top, last, &next).await? {
            return Ok(Some(next));
        }
    }
    Ok(None)
}

/// Fails unless the snapshots of a position exist, and its directory still lies in their tree.
pub(super) async fn check(client: &Client, position: &Position) -> Result<()> {
    for point in position.points() {
        let is_same = |one: &VisibleSnapshot| (one.id, one.uuid) == (point.id, point.uuid);
        let name = Name::new(point.name.clone()).ok();
        if client.find_snapshots(position.top, true, name).await?.iter().any(is_same) {
            continue;
        }
        if !ancestors(client, position.top).await?.contains(&position.owner) {
            return Err(WatchError::DirectoryGone);
        }
        // A nearer directory may have a snapshot with the same name.
        if !client.snapshots(position.owner).await?.iter().any(is_same) {
            return Err(WatchError::Gap);
        }
    }
    Ok(())
}

/// Returns how many levels the watched directory now lies below the one whose snapshots are followed.
pub(super) async fn depth(client: &Client, position: &Position) -> Result<usize> {
    let all = ancestors(client, position.top).await?;
    all.iter().position(|one| *one == position.owner).ok_or(WatchError::DirectoryGone)
}

fn lasting(snapshots: &[VisibleSnapshot]) -> Vec<Point> {
    snapshots.iter().filter(|one| !Mark::Temporary.is_on(one) && !is_for_watch(one.uuid)).map(Point::of).collect()
}

/// Returns whether two snapshots contain `top` and belong to one directory. A client's root lists those of several.
async fn are_comparable(client: &Client, top: InodeId, older: &Point, newer: &Point) -> Result<bool> {
    let comparison = Comparison { older: older.id, newer: newer.id, top };
    match client.snapshot_changes(comparison, ChangeCursor::default()).await {
        Ok(_) => Ok(true),
        Err(ClientError::Fs(FsError::Invalid | FsError::Stale)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns a live directory and its ancestors, up to the client's root.
async fn ancestors(client: &Client, mut inode: InodeId) -> Result<Vec<InodeId>> {
    let mut all = vec![inode];
    while inode != InodeId::ROOT {
        inode = match client.query(None, typed!(Query::Parent { inode })).await {
            Err(ClientError::Fs(FsError::Stale | FsError::NotFound)) => return Err(WatchError::DirectoryGone),
            parent => parent?.inode,
        };
        all.push(inode);
    }
    Ok(all)
}
