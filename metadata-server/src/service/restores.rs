//! Handles the requests of a client that rolls a directory back or receives a snapshot. The state machine checks where
//! a directory lies, so a concurrent rename cannot defeat the check.

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::restores::{RestoreReply, RestoreRequest};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;

use super::snapshot_reads::read_for;
use super::{checks, claim_uses};
use crate::leader::context::{Context, broken};
use crate::namespace::command::{Action, Outcome, RestoreChange, Use};
use crate::namespace::{claims, restores};
use crate::storage::ReadView;

pub(super) async fn handle(
    context: &Context,
    (peer, grant): (&PeerIdentity, Grant),
    request: RequestId,
    session: SessionId,
    message: RestoreRequest,
) -> Result<Result<RestoreReply, FsError>, ServiceError> {
    let granted = grant.folder;
    let change = match message {
        RestoreRequest::Survey(directory) => {
            let read = move |view: &dyn ReadView| restores::survey(view, directory).map_err(broken);
            return Ok(Ok(RestoreReply::Survey(read_for(context, session, read).await?)));
        }
        RestoreRequest::Attachments { snapshot, directories } => {
            checks::at_most("directories", directories.len(), tunables().leases_per_message)?;
            let read =
                move |view: &dyn ReadView| restores::attachments(view, granted, snapshot, &directories).map_err(broken);
            return Ok(read_for(context, session, read).await?.map(RestoreReply::Attachments).ok_or(FsError::Stale));
        }
        RestoreRequest::Begin { directory, growth } => {
            tracing::info!(request = request.0, by = peer.name, %directory, ?growth, "exempting a restore from quotas");
            RestoreChange::Begin { session, directory, granted, growth }
        }
        RestoreRequest::End => RestoreChange::End { session },
        RestoreRequest::CopySettings { snapshot, original, copy } => {
            let read =
                move |view: &dyn ReadView| restores::last_settings(view, granted, snapshot, original).map_err(broken);
            let Some(settings) = read_for(context, session, read).await? else { return Ok(Err(FsError::Stale)) };
            tracing::info!(request = request.0, by = peer.name, directory = %copy, ?settings, "restoring settings");
            RestoreChange::AddSettings { directory: copy, granted, settings }
        }
    };
    let begun = if let RestoreChange::Begin { directory, .. } = change { Some(directory) } else { None };
    let outcome = context.group.propose(request, Action::ChangeRestore(change)).await?;
    if let Some(directory) = begun.filter(|_| outcome == Outcome::Done) {
        // A restore sets all contents of the directory, although it writes only what differs from the stored state.
        let read = move |view: &dyn ReadView| claims::within(view, directory).map_err(broken);
        let uses = read_for(context, session, read).await?.into_iter().map(|inode| (inode, Use::Overwrite));
        claim_uses::record(context, &*context.group.view(), session, uses.collect()).await?;
    }
    Ok(if outcome == Outcome::Done { Ok(RestoreReply::Done) } else { Err(FsError::NotFound) })
}
