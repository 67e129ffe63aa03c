//! Ensures that the release of an exclusive lease never waits for another release. When a release is applied, all
//! recalls of that lease are complete for the requests that wait for them. The changes that a holder stores therefore
//! never wait for an exclusive recall.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::Mutation;
use cairn_runtime::telemetry::metric_names as names;

use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::namespace::{claims, cluster};
use crate::storage::StorageError;

/// Returns the inodes whose exclusive lease a mutation may release.
pub(super) fn candidates(mutation: &Mutation) -> Vec<InodeId> {
    match mutation {
        Mutation::GiveUpExclusive { inodes } => inodes.clone(),
        Mutation::Release { opens } => opens.iter().map(|(inode, _)| *inode).collect(),
        Mutation::Batch { operations } => operations.iter().flat_map(|logged| candidates(&logged.mutation)).collect(),
        _ => Vec::new(),
    }
}

/// Completes the recalls of those of the session's exclusive leases on `inodes` that have ended.
pub(super) fn complete_recalls(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    inodes: &[InodeId],
) -> Result<(), StorageError> {
    let mut result = Ok(());
    leader.leases.in_pieces(inodes, |table, inodes| {
        for inode in inodes {
            // The state is read under the table's lock. Otherwise the session could acquire the lease again, and a
            // recall of the new lease would be taken for complete.
            if result.is_ok() && table.is_recalling(session, *inode) {
                match cluster::exclusive_holder(&*context.group.view(), *inode) {
                    Ok(holder) if holder == Some(session) => {}
                    Ok(_) => table.released(session, *inode, context.clock.monotonic()),
                    Err(error) => result = Err(error),
                }
            }
        }
    });
    result
}

/// Reports a mutation that waits for an exclusive recall although it stores what its sender has buffered under leases.
/// Such a wait can be part of a deadlock. A session that replays changes under claims holds no lease on them.
pub(super) fn assert_may_wait(context: &Context, session: SessionId, mutation: &Mutation) -> Result<(), StorageError> {
    let view = context.group.view();
    let is_holder = match mutation {
        Mutation::Batch { .. } => !claims::has_any(&*view, session)?,
        Mutation::CommitStored { inode, .. } | Mutation::Flush { inode, .. } => {
            cluster::exclusive_holder(&*view, *inode)? == Some(session)
        }
        _ => false,
    };
    if is_holder {
        tracing::error!(
            %session,
            "forbidden wait: a lease holder's commit waits for an exclusive recall, which is a bug"
        );
        metrics::counter!(names::LEASE_FORBIDDEN_WAITS).increment(1);
    }
    Ok(())
}
