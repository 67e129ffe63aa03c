//! Handles the requests of administrators about the usage and the quotas of directories.

use std::sync::Arc;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::quotas::{QuotaReply, QuotaRequest};

use super::access_report::resolve_directory;
use super::snapshot_admin::PAGE_PATH_BYTES;
use crate::errors::invalid;
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::usage::{owners, reports};

pub(super) async fn handle(
    context: &Context,
    leader: &Arc<Leader>,
    peer: &PeerIdentity,
    incoming: &Incoming,
    message: QuotaRequest,
) -> Result<QuotaReply, ServiceError> {
    match message {
        QuotaRequest::Set { path, quota } => {
            let (request, directory) = (incoming.request, resolve_directory(context, leader, &path).await?);
            tracing::info!(request = request.0, by = peer.name, %directory, ?quota, "setting a quota");
            match context.group.propose(request, Action::SetQuota { directory, quota, manager: None }).await? {
                Outcome::Done => Ok(QuotaReply::Done),
                _ => Err(invalid("the directory has been removed in the meantime")),
            }
        }
        QuotaRequest::Usage(path) => {
            let directory = resolve_directory(context, leader, &path).await?;
            let view = context.group.view();
            read_state(move || reports::describe(&*view, directory).map(QuotaReply::Usage)).await
        }
        QuotaRequest::Subdirectories { directory, after } => {
            let view = context.fresh_view().await?;
            read_state(move || reports::subdirectories(&*view, directory, after, PAGE_PATH_BYTES)).await
        }
        QuotaRequest::List { after } => {
            let view = context.fresh_view().await?;
            read_state(move || reports::quotas(&*view, after, PAGE_PATH_BYTES)).await
        }
        QuotaRequest::Owners { directory, by, after } => {
            let view = context.fresh_view().await?;
            let page = read_state(move || owners::page(&*view, directory, by, after)).await?;
            page.map(QuotaReply::Owners).ok_or_else(|| invalid("the directory has been removed in the meantime"))
        }
        QuotaRequest::Summary => {
            // Like the rest of the status, the summary must be available without a quorum.
            let view = context.group.view();
            read_state(move || reports::summary(&*view).map(QuotaReply::Summary)).await
        }
    }
}
