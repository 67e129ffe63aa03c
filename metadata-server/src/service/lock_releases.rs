//! A `flock` or OFD lock must be released when its open file is closed. However, the kernel notifies the client only
//! after the application's `close` has returned, so the lock can briefly outlive the file. The leader therefore does
//! not report such a lock as a conflict immediately. It first asks the lock's client to finish any unlocking that is in
//! progress. A lock whose client has been silent for long is not reported either, because it then expires.
//! The same question makes a client store the changes for which it retains a lock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::SHARED_LEASE;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRequest};
use cairn_proto::protocol::metadata::{MetadataReply, Mutation, QueryResult};
use futures::future::join_all;
use tokio::time::Instant;

use super::queries::{self, QueryRequest, recall_exclusive};
use crate::errors::unavailable;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::leader::sessions::session_end;
use crate::namespace::{cluster, locks};

/// A lock holder that does not respond within this time keeps its lock. The value is shorter than a client's timeout
/// for one attempt of a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Lets the locks of the sessions expire that hold a conflicting lock and have been silent for the lease timeout.
/// Returns the conflicting locks that remain.
pub(super) async fn expire_silent_holders(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    lock: &LockRequest,
) -> Result<Vec<HeldLock>, ServiceError> {
    for holder in holders(&conflicting(context, session, lock)?) {
        let is_waiting = leader.sessions.is_settled(session, &context.options.timings, context.clock.monotonic());
        session_end::expire_if_silent(context, leader, holder, is_waiting).await?;
    }
    conflicting(context, session, lock)
}

/// Lets a non-blocking lock request wait for the releases in progress, and has it refused if a retained lock stays. A
/// blocking request waits in the lock queue instead.
pub(super) async fn before_request(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    mutation: &mut Mutation,
) -> Result<(), ServiceError> {
    if let Mutation::SetLock { lock, ticket: 0, behind } = mutation {
        *behind = await_releases(context, leader, wait_limit, session, lock).await?;
    }
    Ok(())
}

/// Answers the query for a conflicting lock. A retained lock is the answer only if it would refuse the request too.
pub(super) async fn test(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    sent: &QueryRequest<'_>,
    lock: &LockRequest,
) -> Result<MetadataReply, ServiceError> {
    loop {
        let stays = await_releases(context, leader, wait_limit, sent.session, lock).await?;
        let reply = queries::answer(context, leader, wait_limit, sent).await?;
        let is_retained = matches!(&reply, MetadataReply::Answered { answer: Ok(QueryResult::Lock(Some(held))), .. }
            if held.owner.is_retained());
        if !is_retained || stays || lock.owner == LockOwner::UNKNOWN {
            return Ok(reply);
        }
        if Instant::now() >= wait_limit.deadline {
            return Err(waiting());
        }
    }
}

/// Waits for other sessions to release locks that conflict with `lock`, and that are retained or belong to files that are
/// already closed. The wait covers every file that was closed before this call. Returns whether a retained lock stays,
/// because its holder cannot store its changes. The wait for a silent holder ends with its expiry.
async fn await_releases(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    lock: &LockRequest,
) -> Result<bool, ServiceError> {
    let exclusive = cluster::exclusive_holder(&*context.group.view(), lock.inode).map_err(broken)?;
    if let Some(holder) = exclusive.filter(|holder| *holder != session) {
        // The client that holds the exclusive lease may have granted locks locally. The recall makes the client report
        // these locks.
        recall_exclusive(context, leader, wait_limit, session, lock.inode, holder).await?;
    }
    // A client that asks whether it may grant locks locally needs no particular lock, and can do with any answer.
    let is_needed = lock.owner != LockOwner::UNKNOWN;
    let held = match is_needed {
        true => expire_silent_holders(context, leader, session, lock).await?,
        false => conflicting(context, session, lock)?,
    };
    let must_wait =
        |held: &[HeldLock]| is_needed && !held.is_empty() && held.iter().all(|held| held.owner.is_retained());
    // Clients cannot tell the OFD locks among the `fcntl` locks, so a lock of any kind may belong to an open file.
    let (mut holders, now) = (holders(&held), context.clock.monotonic());
    if !must_wait(&held) {
        // A client that has stopped sending keep-alives is not asked, because it would not respond.
        holders.retain(|holder| leader.leases.with(|table| table.is_live(*holder)));
        holders.retain(|holder| leader.sessions.silence(*holder, now).is_none_or(|silence| silence < SHARED_LEASE));
    }
    if holders.is_empty() {
        return Ok(false);
    }
    tokio::select! {
        biased;
        asked = tokio::time::timeout(RESPONSE_TIMEOUT, ask(context, leader, holders, lock.inode)) => {
            // No application holds a retained lock, so a late response is no reason to refuse the request.
            if must_wait(&conflicting(context, session, lock)?) { asked.map_err(|_| waiting()) } else { Ok(false) }
        }
        () = leader.ended() => Err(ServiceError::NotLeader { leader: None }),
        () = tokio::time::sleep_until(wait_limit.deadline) => Err(waiting()),
    }
}

/// Asks the sessions whose retained locks are among the `conflicting` ones of a waiting request to store their changes.
/// Completes when they have responded, and never if there are none. Returns whether a retained lock stays.
pub(super) async fn await_retained(
    context: &Context,
    leader: &Leader,
    conflicting: &[HeldLock],
    inode: InodeId,
) -> bool {
    let holders = holders(conflicting.iter().filter(|held| held.owner.is_retained()));
    if holders.is_empty() {
        return std::future::pending().await;
    }
    ask(context, leader, holders, inode).await
}

/// Returns the locks of other sessions that conflict with `lock`.
fn conflicting(context: &Context, session: SessionId, lock: &LockRequest) -> Result<Vec<HeldLock>, ServiceError> {
    let mut held = locks::faced_by(&*context.group.view(), session, lock).map_err(broken)?;
    held.retain(|held| held.session != session && held.blocks(session, lock));
    Ok(held)
}

fn holders<'l>(locks: impl IntoIterator<Item = &'l HeldLock>) -> BTreeSet<SessionId> {
    locks.into_iter().map(|held| held.session).collect()
}

fn waiting() -> ServiceError {
    unavailable("the holder of a lock has not responded yet; try again")
}

/// Sends release checks, and returns whether any client cannot pass on its retained locks.
async fn ask(context: &Context, leader: &Leader, holders: BTreeSet<SessionId>, inode: InodeId) -> bool {
    let redeliver = context.options.timings.leases.redeliver;
    let checks = holders.into_iter().map(|holder| leader.release_checks.ask(&leader.leases, holder, inode, redeliver));
    join_all(checks).await.contains(&true)
}
