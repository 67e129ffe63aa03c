//! Serves the reads of clients in the trash, and the requests with which administrators configure and purge it.

use std::sync::Arc;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::protocol::trash::{
    MAX_KEEP_S, TrashAdminReply, TrashAdminRequest, TrashKey, TrashReply, TrashRequest,
};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::AuditedOperation;

use super::access_report::resolve_directory;
use super::snapshot_reads::read_for;
use super::{checks, scope};
use crate::errors::invalid;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::batch_paths::BatchPaths;
use crate::namespace::command::{Action, Outcome, RestoreChange, TrashChange};
use crate::namespace::trash;
use crate::storage::ReadView;

/// Handles the request of a client.
pub(super) async fn serve(
    context: &Context,
    leader: Arc<Leader>,
    (peer, grant): (&PeerIdentity, Grant),
    request: RequestId,
    session: SessionId,
    message: TrashRequest,
) -> Result<Result<TrashReply, FsError>, ServiceError> {
    let (granted, now) = (grant.folder, context.group.clock().now());
    let viewer = move |view: &dyn ReadView| trash::Viewer::of(view, session, grant).map_err(broken);
    match message {
        TrashRequest::CopySettings { original, copy } => {
            let read = move |view: &dyn ReadView| trash::settings(view, viewer(view)?, &original).map_err(broken);
            let Some(settings) = read_for(context, session, read).await? else { return Ok(Err(FsError::Stale)) };
            tracing::info!(request = request.0, by = peer.name, directory = %copy, ?settings, "restoring settings");
            let change = RestoreChange::AddSettings { directory: copy, granted, settings };
            let outcome = context.group.propose(request, Action::ChangeRestore(change)).await?;
            Ok(if outcome == Outcome::Done { Ok(TrashReply::Done) } else { Err(FsError::NotFound) })
        }
        read => {
            read_for(context, session, move |view| {
                let answer = trash::answer(view, viewer(view)?, now, &read).map_err(broken)?;
                if let Some(mut query) = as_query(read)
                    && !matches!(answer, Err(FsError::Stale | FsError::NotSupported | FsError::Invalid))
                {
                    scope::admit_in_past(&trash::WithRemoved(view), &leader, (session, grant), &mut query)?;
                }
                Ok(answer)
            })
            .await
        }
    }
}

/// Returns the ordinary query that needs the same permissions as a read in `.cairn-trash`.
fn as_query(read: TrashRequest) -> Option<Query> {
    match read {
        TrashRequest::Query(query) => Some(query),
        TrashRequest::Shown { directory, name: Some(name), .. } => Some(Query::Lookup { parent: directory, name }),
        TrashRequest::Shown { directory, name: None, .. } => {
            Some(Query::ReadDirectory { inode: directory, after: 0, up_to: u64::MAX, limit: 1, attributes: true })
        }
        _ => None,
    }
}

/// Handles the request of an administrator.
pub(super) async fn administer(
    context: &Context,
    leader: &Arc<Leader>,
    peer: &PeerIdentity,
    incoming: &Incoming,
    message: TrashAdminRequest,
) -> Result<TrashAdminReply, ServiceError> {
    let (change, path, setting) = match message {
        TrashAdminRequest::Summary => {
            // Like the rest of the status, the summary must be available without a quorum.
            let (view, now) = (context.group.view(), context.group.clock().now());
            return read_state(move || trash::summary(&*view, now).map(TrashAdminReply::Summary)).await;
        }
        TrashAdminRequest::Older { keep_s, after } => {
            let (view, now) = (context.fresh_view().await?, context.group.clock().now());
            return read_state(move || trash::older(&*view, now, keep_s, after.as_ref())).await;
        }
        TrashAdminRequest::Exclusions { after } => {
            let view = context.fresh_view().await?;
            return read_state(move || trash::exclusions(&*view, after).map(TrashAdminReply::Exclusions)).await;
        }
        TrashAdminRequest::Browsable => {
            let view = context.group.view();
            return read_state(move || trash::is_browsable(&*view).map(TrashAdminReply::Browsable)).await;
        }
        TrashAdminRequest::Browse { on } => {
            let setting = if on { "a trash that users can browse" } else { "a trash that users cannot browse" };
            (TrashChange::Browse { on }, b"/".to_vec(), setting.to_owned())
        }
        TrashAdminRequest::Purge(keys) => return purge(context, peer, incoming, keys).await,
        TrashAdminRequest::Set { keep_s } if keep_s > MAX_KEEP_S => {
            let days = MAX_KEEP_S / 86_400;
            return Err(invalid(format!("the trash can keep files for at most {days} days; choose a shorter time")));
        }
        TrashAdminRequest::Set { keep_s } => {
            (TrashChange::Set { keep_s }, b"/".to_vec(), format!("a trash of {keep_s} s"))
        }
        TrashAdminRequest::Exclude { path, excluded } => {
            let directory = resolve_directory(context, leader, &path).await?;
            let setting = if excluded { "an exclusion from the trash" } else { "no exclusion from the trash" };
            (TrashChange::Exclude { directory, excluded }, path, setting.to_owned())
        }
    };
    tracing::info!(request = incoming.request.0, by = peer.name, ?change, "configuring the trash");
    let outcome = context.group.propose(incoming.request, Action::ChangeTrash(change)).await;
    if outcome.as_ref().is_ok_and(|outcome| *outcome != Outcome::Done) {
        return Err(invalid("the directory has been removed in the meantime"));
    }
    if let Some(trail) = context.audit.get() {
        let to = Some(setting.into_bytes());
        trail.log.note(&AuditedOperation { to, ..audited(peer, incoming, "gave", path, outcome.is_ok()) });
    }
    outcome.map(|_| TrashAdminReply::Done)
}

/// Destroys entries in bounded steps. If the request times out, its repetition continues the work.
async fn purge(
    context: &Context,
    peer: &PeerIdentity,
    incoming: &Incoming,
    keys: Vec<TrashKey>,
) -> Result<TrashAdminReply, ServiceError> {
    checks::at_most("entries of the trash", keys.len(), tunables().leases_per_message)?;
    tracing::warn!(request = incoming.request.0, by = peer.name, entries = keys.len(), "purging the trash");
    let note = |keys: &[TrashKey], is_confirmed: bool| {
        let Some(trail) = context.audit.get() else { return };
        let view = context.group.view();
        let mut paths = BatchPaths::new(&*view, 1);
        for key in keys {
            trail.log.note(&audited(peer, incoming, "purged", paths.of_name(key.parent, &key.name), is_confirmed));
        }
    };
    context.group.linearize().await?;
    let (mut left, _) = by_existence(context, keys).await?;
    while !left.is_empty() {
        let change = TrashChange::Purge { entries: left.clone(), limit: tunables().garbage_batch };
        context
            .group
            .propose(incoming.request, Action::ChangeTrash(change))
            .await
            .inspect_err(|_| note(&left, false))?;
        let (existing, gone) = by_existence(context, left).await?;
        note(&gone, true);
        left = existing;
    }
    Ok(TrashAdminReply::Done)
}

/// Returns the keys whose entries exist, and the others.
async fn by_existence(context: &Context, keys: Vec<TrashKey>) -> Result<(Vec<TrashKey>, Vec<TrashKey>), ServiceError> {
    let view = context.group.view();
    read_state(move || {
        let (mut existing, mut gone) = (Vec::new(), Vec::new());
        for key in keys {
            if trash::exists(&*view, &key)? { existing.push(key) } else { gone.push(key) }
        }
        Ok((existing, gone))
    })
    .await
}

fn audited(
    peer: &PeerIdentity,
    sent: &Incoming,
    did: &'static str,
    what: Vec<u8>,
    is_confirmed: bool,
) -> AuditedOperation {
    AuditedOperation { did, what, to: None, certificate: peer.name.clone(), from: sent.from, user: None, is_confirmed }
}
