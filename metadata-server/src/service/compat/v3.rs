//! Supports the clients of version 0.3.0, which use the protocol `cairn/3`.

use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::metadata::{MetadataReply, MutationResult};
use cairn_proto::protocol::{FsError, ServiceError};

use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::sessions::session_end;

/// Ends the session if the response reports a conflict, which an older client can neither decode nor recover from. The
/// client then discards its buffers, as it does after an eviction.
pub(in crate::service) async fn end_session_on_conflict(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
    reply: &MetadataReply,
) -> Result<(), ServiceError> {
    let has_conflict = match reply {
        MetadataReply::Mutated { result: Err(error), .. } => *error == FsError::Conflict,
        MetadataReply::Mutated { result: Ok(MutationResult::Batch { refused, .. }), .. } => {
            refused.iter().any(|(_, error)| *error == FsError::Conflict)
        }
        _ => false,
    };
    if !has_conflict {
        return Ok(());
    }
    tracing::warn!(
        %session,
        "the buffered changes of an older client conflict with another client's; ending its session"
    );
    session_end::evict(context, leader, request, session).await?;
    Err(ServiceError::SessionFenced { session })
}
