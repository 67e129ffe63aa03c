//! A `flock` or OFD lock must be released when its open file is closed. However, the kernel notifies the client only
//! after the application's `close` has returned, so the lock can briefly outlive the file. The leader therefore does
//! not report such a lock as a conflict immediately. It first asks the lock's client to finish any unlocking that is in
//! progress. A lock whose client has been silent for long is not reported either, because that session then expires.
//! The same question makes a client store the changes for which it retains a lock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::SHARED_LEASE;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRequest};
use futures::future::join_all;

use super::queries::recall_exclusive;
use crate::errors::unavailable;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::leader::sessions::session_end;
use crate::namespace::{cluster, locks};

/// A lock holder that does not respond within this time keeps its lock. The value is shorter than a client's timeout
/// for one attempt of a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Lets the sessions expire that hold a conflicting lock and have been silent for the lock timeout. Returns the locks
/// that the file had before.
pub(super) async fn expire_silent_holders(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    lock: &LockRequest,
) -> Result<Vec<HeldLock>, ServiceError> {
    let held = locks::in_effect(&*context.group.view(), lock.inode, Some(session)).map_err(broken)?;
    let conflicting = held.iter().filter(|held| held.session != session && held.blocks(session, lock));
    let holders: BTreeSet<SessionId> = conflicting.map(|held| held.session).collect();
    for holder in holders {
        session_end::expire_if_silent(context, leader, holder, context.options.timings.lock_timeout()).await?;
    }
    Ok(held)
}

/// Waits for other sessions to release locks that conflict with `lock` and belong to files that are already closed. The
/// wait covers every file that was closed before this call.
pub(super) async fn await_releases(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    lock: &LockRequest,
) -> Result<(), ServiceError> {
    let exclusive = cluster::exclusive_holder(&*context.group.view(), lock.inode).map_err(broken)?;
    if let Some(holder) = exclusive.filter(|holder| *holder != session) {
        // The client that holds the exclusive lease may have granted locks locally. The recall makes the client report
        // these locks.
        recall_exclusive(context, leader, wait_limit, session, lock.inode, holder).await?;
    }
    let held = expire_silent_holders(context, leader, session, lock).await?;
    // Clients cannot tell the OFD locks among the `fcntl` locks, so a lock of any kind may belong to an open file.
    let blocks = |held: &&HeldLock| held.session != session && held.blocks(session, lock);
    let is_only_retained = |held: &[HeldLock]| held.iter().filter(blocks).all(|held| held.owner == LockOwner::RETAINED);
    let mut holders: BTreeSet<SessionId> = held.iter().filter(blocks).map(|held| held.session).collect();
    if !is_only_retained(&held) {
        // A client that has stopped sending keep-alives is not asked, because it would not respond.
        let now = context.clock.monotonic();
        holders.retain(|holder| leader.leases.with(|table| table.is_live(*holder)));
        holders.retain(|holder| leader.sessions.silence(*holder, now).is_none_or(|silence| silence < SHARED_LEASE));
    }
    if holders.is_empty() {
        return Ok(());
    }
    let waiting = || unavailable("the holder of a lock has not responded yet; try again");
    tokio::select! {
        biased;
        asked = tokio::time::timeout(RESPONSE_TIMEOUT, ask(context, leader, holders, lock.inode)) => {
            // No application holds a retained lock, so it is no reason to refuse the request.
            let held = || locks::in_effect(&*context.group.view(), lock.inode, Some(session)).map_err(broken);
            if asked.is_err() && is_only_retained(&held()?) { Err(waiting()) } else { Ok(()) }
        }
        () = leader.ended() => Err(ServiceError::NotLeader { leader: None }),
        () = tokio::time::sleep_until(wait_limit.deadline) => Err(waiting()),
    }
}

/// Asks the sessions whose retained locks are among `held` and block a waiting request to store their changes. Completes
/// when they have responded, and never if there are none.
pub(super) async fn await_retained(
    context: &Context,
    leader: &Leader,
    held: &[HeldLock],
    session: SessionId,
    lock: &LockRequest,
) {
    let retained = held.iter().filter(|held| held.owner == LockOwner::RETAINED && held.blocks(session, lock));
    let holders: BTreeSet<SessionId> = retained.map(|held| held.session).collect();
    if holders.is_empty() {
        return std::future::pending().await;
    }
    ask(context, leader, holders, lock.inode).await;
}

async fn ask(context: &Context, leader: &Leader, holders: BTreeSet<SessionId>, inode: InodeId) {
    let redeliver = context.options.timings.leases.redeliver;
    join_all(holders.into_iter().map(|holder| leader.release_checks.ask(&leader.leases, holder, inode, redeliver)))
        .await;
}
