//! The snapshots of volumes. They are the controller's own snapshots in the cluster, and they outlive their volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::protocol::snapshots::SnapshotStatus;
use cairn_proto::typed;
use futures::{StreamExt, TryStreamExt};
use tonic::Status;

use super::mark::Mark;
use super::parameters;
use super::state::{CREATING, Controller};
use crate::cluster::{Files, status_of};
use crate::handles::{SnapshotHandle, VolumeHandle, file_name, require};
use crate::messages::{
    CreateSnapshotRequest, Empty, ListSnapshotsRequest, ListSnapshotsResponse, Reference, Snapshot, SnapshotEntry,
    Timestamp,
};

/// The number of snapshots whose sizes a listing reads at the same time.
const SIZES_AT_ONCE: usize = 16;

/// A snapshot with its directory.
pub(super) type Found = (InodeId, SnapshotStatus);

pub(super) async fn create_snapshot(
    controller: Arc<Controller>,
    request: CreateSnapshotRequest,
) -> Result<SnapshotEntry, Status> {
    let (name, volume) = (file_name(&request.name)?, &request.source_volume_id);
    require("source_volume_id", volume)?;
    if let Some((key, _)) = parameters::own(&request.parameters).next() {
        return Err(Status::invalid_argument(format!("a snapshot has no parameters; remove {key:?}")));
    }
    let _operation = controller.pending.begin(format!("the snapshot name {name}"))?;
    let files = controller.session.files().await?;
    // The cluster keeps names unique only within a directory.
    if let Some(found) = all(&files).await?.into_iter().find(|(_, snapshot)| snapshot.name == name) {
        return match handle_of(&files, &found).volume.to_string() {
            source if source == *volume => entry_of(&files, found).await,
            source => Err(Status::already_exists(format!("{name} is a snapshot of {source}; choose another name"))),
        };
    }
    let directory = files.volume(volume, &BTreeMap::new()).await?;
    record_quota(&files, directory).await?;
    let snapshot = take(&files, directory, &name).await?;
    tracing::info!(volume, name, "created a snapshot");
    entry_of(&files, (directory, snapshot)).await
}

/// Puts a volume's present quota into its mark, so that the next snapshot contains it.
async fn record_quota(files: &Files, directory: InodeId) -> Result<(), Status> {
    let quota = Some(files.usage(directory).await?.quota);
    match Mark::read(files, directory).await? {
        Some(mark) if mark.quota != quota => Mark { quota, ..mark }.write(files).await,
        _ => Ok(()),
    }
}

/// Returns the quota that a volume had in a snapshot, if the snapshot contains it.
pub(super) async fn recorded_quota(files: &Files, (directory, snapshot): &Found) -> Result<Option<Quota>, Status> {
    Ok(Mark::read_in(files, Some(snapshot.id), *directory).await?.and_then(|mark| mark.quota))
}

pub(super) async fn delete_snapshot(controller: Arc<Controller>, Reference { id }: Reference) -> Result<Empty, Status> {
    require("snapshot_id", &id)?;
    let files = controller.session.files().await?;
    if SnapshotHandle::parse(&id).is_some_and(|handle| handle.volume.cluster != files.cluster) {
        let reason = "belongs to another Cairn cluster; delete it with that cluster's driver";
        return Err(Status::failed_precondition(format!("the snapshot {id} {reason}")));
    }
    if let Some((_, snapshot)) = find(&files, &id).await? {
        remove(&files, snapshot.id).await?;
        tracing::info!(snapshot = id, "deleted a snapshot");
    }
    Ok(Empty {})
}

/// Lists snapshots, oldest first. A token is the handle of the last snapshot of the previous page.
pub(super) async fn list_snapshots(
    controller: Arc<Controller>,
    request: ListSnapshotsRequest,
) -> Result<ListSnapshotsResponse, Status> {
    let limit = match usize::try_from(request.max_entries) {
        Ok(0) => usize::MAX,
        Ok(limit) => limit,
        Err(_) => return Err(Status::invalid_argument("max_entries cannot be negative")),
    };
    let after = match (request.starting_token.as_str(), SnapshotHandle::parse(&request.starting_token)) {
        ("", _) => SnapshotId(0),
        (_, Some(last)) => last.snapshot,
        (_, None) => return Err(Status::aborted("the starting token is not valid; start again without a token")),
    };
    let files = controller.session.files().await?;
    let mut found = match request.snapshot_id.as_str() {
        "" => all(&files).await?,
        id => Vec::from_iter(find(&files, id).await?),
    };
    let volume = request.source_volume_id;
    found.retain(|one| {
        let is_selected = volume.is_empty() || handle_of(&files, one).volume.to_string() == volume;
        is_selected && one.1.id > after && !one.1.name.starts_with(CREATING)
    });
    let next_token = if found.len() > limit { handle_of(&files, &found[limit - 1]).to_string() } else { String::new() };
    let entries = Vec::from_iter(found.into_iter().take(limit).map(|one| entry_of(&files, one)));
    let entries = futures::stream::iter(entries).buffered(SIZES_AT_ONCE).try_collect().await?;
    Ok(ListSnapshotsResponse { entries, next_token })
}

/// Creates a snapshot that includes everything that pods have written.
pub(super) async fn take(files: &Files, directory: InodeId, name: &str) -> Result<SnapshotStatus, Status> {
    let (name, uuid) = (name.to_owned(), SnapshotUuid::random());
    files.manage(typed!(ManageRequest::CreateSnapshot { directory, name, uuid })).await.map_err(|error| match error {
        ClientError::Fs(FsError::Exists) => {
            Status::already_exists("an administrator's snapshot has this name; choose another")
        }
        ClientError::Fs(FsError::NoSpace) => {
            Status::resource_exhausted("the volume has too many snapshots; delete some")
        }
        error => status_of(error),
    })
}

/// Deletes a snapshot that the caller has just listed. The right to manage has thus been checked, so a refusal means
/// that the snapshot is held. The specification calls such a snapshot "in use".
pub(super) async fn remove(files: &Files, snapshot: SnapshotId) -> Result<(), Status> {
    files.manage(typed!(ManageRequest::DeleteSnapshot(snapshot))).await.map_err(|error| match error {
        ClientError::Refused { reason } => Status::failed_precondition(reason),
        error => status_of(error),
    })
}

/// Returns the snapshot with a handle.
pub(super) async fn find(files: &Files, id: &str) -> Result<Option<Found>, Status> {
    let Some(handle) = SnapshotHandle::parse(id) else { return Ok(None) };
    let page = page(files, SnapshotId(handle.snapshot.0.saturating_sub(1))).await?;
    Ok(page.into_iter().find(|found| handle_of(files, found) == handle))
}

/// Returns all snapshots that managers of the granted directory have created.
pub(super) async fn all(files: &Files) -> Result<Vec<Found>, Status> {
    let mut all: Vec<Found> = Vec::new();
    loop {
        let after = all.last().map_or(SnapshotId(0), |(_, last)| last.id);
        match page(files, after).await? {
            page if page.is_empty() => return Ok(all),
            page => all.extend(page),
        }
    }
}

async fn page(files: &Files, after: SnapshotId) -> Result<Vec<Found>, Status> {
    files.manage(typed!(ManageRequest::Snapshots { after })).await.map_err(status_of)
}

fn handle_of(files: &Files, (directory, snapshot): &Found) -> SnapshotHandle {
    SnapshotHandle { volume: VolumeHandle { cluster: files.cluster, inode: *directory }, snapshot: snapshot.id }
}

async fn entry_of(files: &Files, found: Found) -> Result<SnapshotEntry, Status> {
    let (handle, created) = (handle_of(files, &found), found.1.created);
    let bytes = recorded_quota(files, &found).await?.and_then(|quota| quota.bytes);
    let snapshot = Snapshot {
        size_bytes: bytes.unwrap_or(0).try_into().unwrap_or(i64::MAX),
        snapshot_id: handle.to_string(),
        source_volume_id: handle.volume.to_string(),
        creation_time: Some(Timestamp { seconds: created.seconds, nanos: created.nanos as i32 }),
        ready_to_use: true,
    };
    Ok(SnapshotEntry { snapshot: Some(snapshot) })
}
