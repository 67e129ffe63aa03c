//! Serves `cairnctl top` and `cairnctl info`, for administrators and for clients.

mod blocks;
mod details;
mod load;
mod viewer;

use std::sync::Arc;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::inspection::{InspectReply, InspectRequest, MAX_LISTED};

pub(super) use self::viewer::Viewer;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;

pub(super) async fn handle(
    context: &Context,
    leader: &Arc<Leader>,
    viewer: Viewer,
    request: InspectRequest,
) -> Result<InspectReply, ServiceError> {
    let reply = match request {
        InspectRequest::Load { order, limit } => {
            let overview = load::overview(context, leader, viewer, order, MAX_LISTED.min(limit as usize)).await?;
            Some(InspectReply::Load(Box::new(overview)))
        }
        InspectRequest::Path(path) => {
            Some(InspectReply::Path(Box::new(details::describe(context, leader, viewer, &path).await?)))
        }
        InspectRequest::Blocks { inode, from } => {
            blocks::page(context, leader, inode, from).await?.map(InspectReply::Blocks)
        }
    };
    Ok(reply.unwrap_or(InspectReply::NotFound))
}
