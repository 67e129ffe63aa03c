//! Handles the requests of managers. The state machine checks that a directory lies below the manager's directory, so
//! a concurrent rename cannot defeat the check.

use std::sync::Arc;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::management::{ManageReply, ManageRequest};
use cairn_proto::protocol::snapshots::{check_name, check_new_name};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;
use tokio::time::Instant;

use super::{holds, snapshot_admin};
use crate::errors::{forbidden, invalid};
use crate::leader::access::access_lists;
use crate::leader::context::{Context, broken, read_state, unexpected};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, NewSnapshot, Outcome};
use crate::namespace::snapshots::catalog;
use crate::namespace::{access, ancestry};

pub(super) async fn handle(
    context: &Context,
    leader: &Arc<Leader>,
    peer: &PeerIdentity,
    incoming: &Incoming,
    message: ManageRequest,
) -> Result<Result<ManageReply, FsError>, ServiceError> {
    let (request, view) = (incoming.request, context.fresh_view().await?);
    let Some(granted) = access::managed_directory(&*view, &peer.name).map_err(broken)? else {
        return Err(forbidden("this certificate may not manage quotas and snapshots; grant it with `--manage`"));
    };
    let manager = Some(granted);
    match message {
        ManageRequest::CreateSnapshot { directory, name, uuid } => {
            check_new_name(&name, uuid).map_err(invalid)?;
            // A manager must not recall leases outside its directory.
            if read_state(move || ancestry::is_managed_by(&*view, directory, manager)).await? {
                snapshot_admin::flush(context, leader, Instant::now() + incoming.timeout, directory).await?;
            }
            let new = NewSnapshot { directory, name, uuid, is_scheduled: false, manager };
            create_snapshot(context, request, peer, new).await
        }
        ManageRequest::DeleteSnapshot(snapshot) => {
            if catalog::manager_of(&*view, snapshot).map_err(broken)? == manager {
                // Every release of the client passes the text of this error on.
                holds::delete_snapshot(context, request, peer, snapshot).await?.map_err(forbidden)?;
            }
            Ok(Ok(ManageReply::Done))
        }
        ManageRequest::RenameSnapshot { snapshot, name, uuid } => {
            check_name(&name).map_err(invalid)?;
            if catalog::manager_of(&*view, snapshot).map_err(broken)? != manager {
                return Ok(Err(FsError::Stale));
            }
            tracing::info!(request = request.0, by = peer.name, %snapshot, name, "renaming a snapshot");
            match context.group.propose(request, Action::RenameSnapshot { snapshot, name, uuid }).await? {
                Outcome::Snapshot(result) => Ok(result.map(|_| ManageReply::Done)),
                other => Err(unexpected(&other)),
            }
        }
        ManageRequest::Snapshots { after } => {
            let limit = tunables().server_page_entries as usize;
            let own = read_state(move || catalog::managed_by(&*view, granted, after, limit)).await?;
            Ok(Ok(ManageReply::Snapshots(own)))
        }
        ManageRequest::SetQuota { directory, quota } => {
            tracing::info!(request = request.0, by = peer.name, %directory, ?quota, "setting a quota");
            let outcome = context.group.propose(request, Action::SetQuota { directory, quota, manager }).await?;
            Ok(if outcome == Outcome::Done { Ok(ManageReply::Done) } else { Err(FsError::NotFound) })
        }
    }
}

async fn create_snapshot(
    context: &Context,
    request: RequestId,
    peer: &PeerIdentity,
    new: NewSnapshot,
) -> Result<Result<ManageReply, FsError>, ServiceError> {
    let directory = new.directory;
    let id = match context.group.propose(request, Action::CreateSnapshot(new)).await? {
        Outcome::Snapshot(Ok(id)) => id,
        Outcome::Snapshot(Err(error)) => return Ok(Err(error)),
        other => return Err(unexpected(&other)),
    };
    tracing::info!(request = request.0, by = peer.name, %directory, snapshot = %id, "created a snapshot");
    let status = catalog::status(&*context.group.view(), id).map_err(broken)?;
    Ok(status.map(ManageReply::Snapshot).ok_or(FsError::Stale))
}

/// Makes a certificate the manager of its granted directory.
pub(super) async fn appoint(
    context: &Context,
    request: RequestId,
    by: &PeerIdentity,
    certificate: String,
) -> Result<(), ServiceError> {
    tracing::warn!(request = request.0, by = by.name, certificate, "making a certificate a manager");
    match context.group.propose(request, Action::AppointManager { certificate }).await? {
        Outcome::Done => access_lists::refresh(context, true).await.map(drop),
        _ => Err(invalid("a manager needs a grant that is not read-only and includes the user root")),
    }
}
