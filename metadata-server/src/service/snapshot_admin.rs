//! Handles the requests of administrators about snapshots.

use std::sync::Arc;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest, SnapshotsOf, check_name, check_new_name};
use cairn_proto::tunables::tunables;
use tokio::time::Instant;

use super::access_report::resolve_directory;
use super::holds;
use crate::errors::invalid;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::recall_all;
use crate::leader::snapshots::{creation, watch};
use crate::namespace::cluster;
use crate::namespace::command::{Action, NewSnapshot};
use crate::namespace::snapshots::catalog;

/// A page of directories ends once its paths have this many bytes, so that it fits into a message.
pub(super) const PAGE_PATH_BYTES: usize = 1 << 20;

pub(super) async fn handle(
    context: &Context,
    leader: &Arc<Leader>,
    peer: &PeerIdentity,
    incoming: &Incoming,
    message: SnapshotRequest,
) -> Result<SnapshotReply, ServiceError> {
    let request = incoming.request;
    match message {
        SnapshotRequest::Create { path, name, uuid } => {
            let deadline = Instant::now() + incoming.timeout;
            check_new_name(&name, uuid).map_err(invalid)?;
            let directory = resolve_directory(context, leader, &path).await?;
            flush(context, leader, deadline, directory).await?;
            let id = creation::create(
                context,
                request,
                NewSnapshot { directory, name, uuid, is_scheduled: false, manager: None },
            )
            .await?;
            tracing::info!(request = request.0, by = peer.name, %directory, snapshot = %id, "created a snapshot");
            let created = catalog::status(&*context.group.view(), id).map_err(broken)?.map(SnapshotReply::Created);
            created.ok_or_else(|| invalid("the snapshot was deleted right after its creation"))
        }
        SnapshotRequest::Delete(snapshot) => {
            holds::delete_snapshot(context, request, peer, snapshot).await?.map_err(invalid)?;
            Ok(SnapshotReply::Done)
        }
        SnapshotRequest::Rename { snapshot, name, uuid } => {
            check_name(&name).map_err(invalid)?;
            tracing::info!(request = request.0, by = peer.name, %snapshot, name, "renaming a snapshot");
            creation::rename(context, request, snapshot, name, uuid).await.map(|()| SnapshotReply::Done)
        }
        SnapshotRequest::SetSchedule { path, schedule } => {
            schedule.iter().try_for_each(|schedule| schedule.check()).map_err(invalid)?;
            let directory = resolve_directory(context, leader, &path).await?;
            tracing::info!(request = request.0, by = peer.name, %directory, ?schedule, "setting a snapshot schedule");
            context.group.propose(request, Action::SetSnapshotSchedule { directory, schedule }).await?;
            Ok(SnapshotReply::Done)
        }
        SnapshotRequest::List(of) => {
            let directory = match of {
                SnapshotsOf::Path(path) => resolve_directory(context, leader, &path).await?,
                SnapshotsOf::Number(InodeId(0)) => return Err(invalid("no directory has the number 0")),
                SnapshotsOf::Number(directory) => directory,
            };
            let view = context.fresh_view().await?;
            read_state(move || {
                let snapshots = catalog::snapshots_of(&*view, directory)?;
                Ok(SnapshotReply::Snapshots(catalog::describe(&*view, directory)?, snapshots))
            })
            .await
        }
        SnapshotRequest::Directories(after) => {
            let (view, limit) = (context.fresh_view().await?, tunables().server_page_entries as usize);
            read_state(move || catalog::page(&*view, after, limit, PAGE_PATH_BYTES).map(SnapshotReply::Directories))
                .await
        }
        SnapshotRequest::Summary => {
            // Like the rest of the status, the summary must be available without a quorum.
            let view = context.group.view();
            read_state(move || catalog::summary(&*view).map(SnapshotReply::Summary)).await
        }
        SnapshotRequest::Holds(message) => {
            holds::administer(context, request, peer, message).await.map(SnapshotReply::Holds)
        }
        SnapshotRequest::Watch { directory, client } => {
            watch::current(context, request, directory, &client).await.map(SnapshotReply::Created)
        }
    }
}

/// Makes clients store the changes in a directory that they have acknowledged so far, by recalling their exclusive
/// leases. The first round makes clients send their operation logs. These logs create further leased files, which the
/// second round recalls. Any lease after that covers only newer changes, so a busy writer cannot delay the snapshot.
pub(super) async fn flush(
    context: &Context,
    leader: &Arc<Leader>,
    deadline: Instant,
    directory: InodeId,
) -> Result<(), ServiceError> {
    for _ in 0..2 {
        let view = context.fresh_view().await?;
        let held = read_state(move || cluster::held_within(&*view, directory)).await?;
        if held.is_empty() {
            break;
        }
        recall_all(context, leader, deadline, held).await?;
    }
    Ok(())
}
