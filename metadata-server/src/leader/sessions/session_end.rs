//! Ends sessions. A session that is closed or evicted leaves nothing behind, whereas an expired one can be resumed.

use std::time::Duration;

use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_runtime::telemetry::metric_names as names;

use super::outage_watch::confirm_service;
use super::transitions::Transitions;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::cluster;
use crate::namespace::command::Action;

/// Ends a session in the replicated state, even if it has expired, and then wakes all requests that wait for the
/// session. The client must no longer be using any lease: either the client has closed the session, or the leases have
/// expired.
pub(crate) async fn end(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
) -> Result<(), ServiceError> {
    context.group.propose(request, Action::EndSession { session }).await?;
    forget(context, leader, &mut *leader.transitions.lock().await, session);
    Ok(())
}

fn forget(context: &Context, leader: &Leader, transitions: &mut Transitions, session: SessionId) {
    transitions.epochs.remove(&session);
    transitions.evicted.remove(&session);
    leader.sessions.forget(session);
    leader.leases.end_session(session);
    release_waiters(context, leader, session);
}

/// Drops what the leader keeps for a session that is no longer served, so that no other session waits for it.
fn release_waiters(context: &Context, leader: &Leader, session: SessionId) {
    leader.idle_records.forget(session);
    leader.reserve.end(session);
    leader.locks.end_session(context, session);
}

/// Ends a session forcibly. The leader stops renewing the session's leases, waits for the leases to expire, and then
/// ends the session in the replicated state.
pub(crate) async fn evict(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
) -> Result<(), ServiceError> {
    leader.transitions.lock().await.evicted.insert(session);
    if let Some(until) = leader.leases.with(|table| table.begin_ending(session)) {
        wait_until(context, leader, until.shared).await?;
        // The session can begin no further mutation, but a pending one may still acquire an exclusive lease. It does so
        // before it leaves the table, so the table is checked before the state.
        let may_hold = leader.leases.with(|table| table.has_pending(session))
            || !cluster::held_exclusively(&*context.group.view(), session, 1).map_err(broken)?.is_empty();
        if may_hold {
            wait_until(context, leader, until.exclusive).await?;
        }
    }
    end(context, leader, request, session).await?;
    metrics::counter!(names::LEASE_EVICTIONS).increment(1);
    Ok(())
}

async fn wait_until(context: &Context, leader: &Leader, until: Duration) -> Result<(), ServiceError> {
    loop {
        let left = until.saturating_sub(context.clock.monotonic());
        if left.is_zero() {
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(left) => {}
            () = leader.ended() => return Err(ServiceError::NotLeader { leader: None }),
        }
    }
}

/// Takes the leases and locks of a client that has been silent for the lease timeout, if another client `is_waiting` for
/// one of them. After the session timeout, the whole session expires in any case. Outages of the servers do not count.
pub(crate) async fn expire_if_silent(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    is_waiting: bool,
) -> Result<(), ServiceError> {
    let due = |now| {
        let overdue = leader.sessions.overdue(session, &context.options.timings, now);
        overdue.filter(|overdue| is_waiting || overdue.is_expiring || overdue.ends_session)
    };
    if due(context.clock.monotonic()).is_none() {
        return Ok(());
    }
    let now = confirm_service(context, leader).await?;
    let mut transitions = leader.transitions.lock().await;
    let Some(overdue) = due(now) else { return Ok(()) };
    // A keep-alive may have arrived just now, and the leader counts a lease as longer than the shortest timeout.
    if !leader.leases.with(|table| table.begin_expiry(session, overdue.is_superseded, now)) {
        return Ok(());
    }
    leader.sessions.set_expiring(session, true);
    let silence = overdue.silence;
    let may_resume = !transitions.evicted.contains(&session);
    if may_resume && !overdue.ends_session {
        tracing::warn!(%session, ?silence, "releasing the leases and locks of an unresponsive client");
        context.propose(Action::ExpireLocks { session }).await?;
        // An earlier proposal, whose outcome was unknown, may have ended the session.
        if cluster::session(&*context.group.view(), session).map_err(broken)?.is_some() {
            leader.leases.with(|table| table.await_resumption(session, context.clock.monotonic()));
            leader.sessions.set_expiring(session, false);
            release_waiters(context, leader, session);
            metrics::counter!(names::LEASE_REVOCATIONS).increment(1);
            return Ok(());
        }
    }
    tracing::warn!(%session, ?silence, "ending the session of an unresponsive client and releasing its open files");
    context
        .propose(if may_resume { Action::ExpireSession { session } } else { Action::EndSession { session } })
        .await?;
    forget(context, leader, &mut transitions, session);
    metrics::counter!(names::SESSIONS_EXPIRED).increment(1);
    Ok(())
}
