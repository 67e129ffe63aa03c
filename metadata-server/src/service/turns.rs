//! Decides which mutations wait for a turn. For a file's exclusive lease, these are the requests for that lease, and the
//! writes and lock requests of clients that do not hold it. Mutations that name a directory entry take turns with it.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::LockRequest;
use cairn_proto::protocol::metadata::{Mutation, NodeKind, Query, QueryResult};
use tokio::time::Instant;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::leader::sessions::turn_queues::Subject;
use crate::lease::{LeaseTable, MutationId};
use crate::namespace::plan::AffectedInode;
use crate::namespace::{self, claims, cluster};
use crate::storage::{ReadView, StorageError};

/// The longest time for which a rewrite lets other requests go first. A parked request has this long to be repeated.
const REWRITE_WAIT: Duration = Duration::from_millis(500);
/// The interval at which a waiting rewrite looks at the lease table.
const REWRITE_INTERVAL: Duration = Duration::from_millis(1);

/// The turn that a mutation lets the holder of the lease finish.
#[derive(Clone, Copy)]
pub(super) enum Turn {
    None,
    Short,
    Long,
}

impl Turn {
    /// Records the turn before the mutation recalls any lease.
    pub(super) fn allow(self, table: &mut LeaseTable, id: MutationId) {
        match self {
            Self::None => {}
            Self::Short => table.wait_for_turn(id),
            Self::Long => table.wait_alone_for_turn(id),
        }
    }
}

/// Waits until a mutation is the first in its queue, if it has to queue. A request that calls this function again
/// keeps its place.
pub(super) async fn wait(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    mutation: &Mutation,
) -> Result<Turn, ServiceError> {
    let (inode, wants_lease) = match *mutation {
        Mutation::AcquireExclusive { inode } | Mutation::AcquireToRewrite { inode } => (inode, true),
        Mutation::CommitStored { inode, .. }
        | Mutation::CommitMerged { inode, .. }
        | Mutation::Flush { inode, .. }
        | Mutation::SetLock { lock: LockRequest { inode, .. }, .. } => (inode, false),
        _ => return wait_for_entries(context, leader, wait_limit, session, mutation).await.map(|()| Turn::None),
    };
    let holder = || cluster::exclusive_holder(&*context.group.view(), inode).map_err(broken);
    let mut held_by = holder()?;
    if wants_lease || held_by.is_some() {
        let may_queue =
            held_by != Some(session) && may_queue(&*context.group.view(), session, inode).map_err(broken)?;
        if !may_queue || !wait_limit.queue(context, leader, session, vec![Subject::File(inode)]).await? {
            return Ok(Turn::None);
        }
        held_by = holder()?;
    }
    // While nobody holds the lease, writes and lock requests need no order, and are committed concurrently.
    if !wants_lease && held_by.is_none() {
        wait_limit.leave_queue();
        return Ok(Turn::Short);
    }
    let is_alone = !leader.turns.has_several(&Subject::File(inode)) && !leader.locks.has_several(inode);
    Ok(if is_alone { Turn::Long } else { Turn::Short })
}

/// Waits briefly until nothing keeps a rewrite from the exclusive lease. On a file that others poll, the session's
/// previous lease has just been recalled, so its acknowledgment or a parked reader is often still on its way.
pub(super) async fn wait_to_rewrite(
    context: &Context,
    leader: &Leader,
    deadline: Instant,
    session: SessionId,
    inode: InodeId,
) -> Result<(), ServiceError> {
    let until = deadline.min(Instant::now() + REWRITE_WAIT);
    while Instant::now() < until {
        let holder = cluster::exclusive_holder(&*context.group.view(), inode).map_err(broken)?;
        if holder == Some(session) || leader.leases.with(|table| table.is_next(session, None, inode, holder)) {
            break;
        }
        tokio::time::sleep(REWRITE_INTERVAL).await;
    }
    Ok(())
}

/// Waits for the earlier mutations of the same directory entries. If this one overtook them, they would have recalled
/// the leases on the wrong inode, and a client that keeps replacing a name could make them start again for ever. No
/// release of a lease waits for such a mutation, unless its session has claims.
async fn wait_for_entries(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    mutation: &Mutation,
) -> Result<(), ServiceError> {
    let entries = Vec::from_iter(mutation.entries().map(|(directory, name)| Subject::Entry(directory, name.clone())));
    if !entries.is_empty() && !claims::has_any(&*context.group.view(), session).map_err(broken)? {
        wait_limit.queue(context, leader, session, entries).await?;
    }
    Ok(())
}

/// Ends the turn of a mutation that will leave its directory entries as they are. When many clients create the same
/// name, all but the first can then share a commit.
pub(super) fn end_unless_needed(wait_limit: &WaitLimit, mutation: &Mutation, affected: &[AffectedInode]) {
    if mutation.entries().next().is_some() && !affected.iter().any(|known| known.change) {
        wait_limit.leave_queue();
    }
}

/// Turns on a directory would delay every path lookup through it. A session with claims stores what it has buffered,
/// which must not wait for another client.
fn may_queue(view: &dyn ReadView, session: SessionId, inode: InodeId) -> Result<bool, StorageError> {
    let found = namespace::answer(view, &Query::Attributes { inode })?;
    let is_file = matches!(found, Ok(QueryResult::Attributes(found)) if found.kind == NodeKind::File);
    Ok(is_file && !claims::has_any(view, session)?)
}
