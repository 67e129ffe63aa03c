//! Decides which mutations wait for a turn with a file's exclusive lease. These are the requests for that lease, and the
//! writes and lock requests of clients that do not hold it.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::LockRequest;
use cairn_proto::protocol::metadata::{Mutation, NodeKind, Query, QueryResult};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::namespace::{self, claims, cluster};
use crate::storage::{ReadView, StorageError};

/// Waits until a mutation is the first in its file's queue, if it has to queue. Returns whether the mutation lets the
/// holder of the lease finish its turn. A request that calls this function again keeps its place.
pub(super) async fn wait(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    mutation: &Mutation,
) -> Result<bool, ServiceError> {
    let (inode, wants_lease) = match *mutation {
        Mutation::AcquireExclusive { inode } => (inode, true),
        Mutation::CommitStored { inode, .. } | Mutation::SetLock { lock: LockRequest { inode, .. }, .. } => {
            (inode, false)
        }
        _ => return Ok(false),
    };
    let holder = cluster::exclusive_holder(&*context.group.view(), inode).map_err(broken)?;
    // The writes and lock requests on a contended file skip the queue, so that they are committed concurrently.
    if holder.is_none() && !wants_lease {
        return Ok(true);
    }
    if holder == Some(session) || !may_queue(&*context.group.view(), session, inode).map_err(broken)? {
        return Ok(false);
    }
    wait_limit.queue(context, leader, session, inode).await
}

/// Turns on a directory would delay every path lookup through it. A session with claims stores what it has buffered,
/// which must not wait for another client.
fn may_queue(view: &dyn ReadView, session: SessionId, inode: InodeId) -> Result<bool, StorageError> {
    let found = namespace::answer(view, &Query::Attributes { inode })?;
    let is_file = matches!(found, Ok(QueryResult::Attributes(found)) if found.kind == NodeKind::File);
    Ok(is_file && !claims::has_any(view, session)?)
}
