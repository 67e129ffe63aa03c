//! Supports the programs of version 0.3.0, which use the protocol `cairn/3`.

use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::metadata::{MetadataReply, MutationResult};
use cairn_proto::protocol::{FsError, Role, ServiceError, WireVersion};

use crate::errors::{forbidden, invalid, unavailable};
use crate::leader::cluster::members;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::session_end;
use crate::namespace::cluster;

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
    Err(ServiceError::SessionEnded { session })
}

/// Checks that no process runs an older version, which cannot find blocks in a pool with a label or a code.
pub(in crate::service) async fn check_absent(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    if cluster::has_class_pools(&*context.group.view()).map_err(broken)? {
        return Ok(());
    }
    let older = [WireVersion::V1, WireVersion::V2, WireVersion::V3].map(|version| version.to_string());
    for member in members::list(context, leader).await? {
        let name = member.name;
        match member.program {
            Some(program) if older.contains(&program.wire) => {
                return Err(invalid(format!(
                    "{name} runs release {}, which does not support erasure codes and disk labels; update it",
                    program.release
                )));
            }
            None if member.role == Role::Mount => {
                return Err(unavailable(format!(
                    "the client {name} has not reported that it supports storage classes; update it if it runs \
                     release 0.1.0, evict its session if it no longer runs, or otherwise try again"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Rejects a program of an older version if the cluster has a pool that the program does not understand.
pub(in crate::service) fn check_pools(context: &Context, version: WireVersion) -> Result<(), ServiceError> {
    if version < WireVersion::V4 && cluster::has_class_pools(&*context.group.view()).map_err(broken)? {
        return Err(forbidden(
            "the cluster uses storage classes with erasure codes or disk labels, which this release of Cairn does not \
             support; update it",
        ));
    }
    Ok(())
}
