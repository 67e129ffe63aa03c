//! Ends sessions by force: sessions that have been idle for too long, and sessions that do not release a recalled
//! exclusive lease.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::limits::{KEEP_ALIVE_INTERVAL, SHARED_LEASE};
use cairn_proto::protocol::ServiceError;
use cairn_runtime::telemetry::metric_names as names;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::cluster;
use crate::namespace::command::Action;

/// The timeout of a session that appears to be abandoned. A session appears abandoned if its client was restarted and
/// has opened a newer session. If the old client process is in fact still running, it renews the session within this
/// time. If the process is gone, this time is long enough for the session's shared leases to expire.
const SUPERSEDED_TIMEOUT: Duration = SHARED_LEASE.saturating_add(KEEP_ALIVE_INTERVAL);
/// The number of expiry checks between two synchronizations of the in-memory sessions with the replicated state.
const CHECKS_PER_SYNC: u64 = 5;
/// If the worker wakes up this much later than scheduled, the leader assumes that its own process was suspended.
const SUSPENSION_THRESHOLD: Duration = Duration::from_secs(2);

/// Ends a session in the replicated state, and then wakes all requests that wait for the session. The client must no
/// longer be using any lease: either the client has closed the session, or the leases have expired.
pub(crate) async fn end(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
) -> Result<(), ServiceError> {
    context.group.propose(request, Action::EndSession { session }).await?;
    leader.sessions.forget(session);
    leader.leases.end_session(session);
    leader.reserve.end(session);
    leader.locks.end_session(context, session);
    Ok(())
}

/// Ends a session forcibly. The leader stops renewing the session's leases, waits for the leases to expire, and then
/// ends the session in the replicated state.
pub(crate) async fn evict(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
) -> Result<(), ServiceError> {
    if let Some(until) = leader.leases.with(|table| table.fence(session)) {
        wait_until(context, leader, until.shared).await?;
        // Mutations that were in flight when the eviction began have been applied by now, so the state shows every
        // exclusive lease of the session. If there is such a lease, the leader also waits for it to expire.
        let holds = !cluster::held_exclusively(&*context.group.view(), session, 1).map_err(broken)?.is_empty();
        if holds {
            wait_until(context, leader, until.exclusive).await?;
        }
    }
    end(context, leader, request, session).await?;
    metrics::counter!(names::LEASE_EVICTIONS).increment(1);
    Ok(())
}

/// Evicts the sessions that the lease table reports as stuck, one session in each run. A stuck session has not released
/// a recalled exclusive lease.
#[derive(Default)]
pub(crate) struct SessionEviction {
    /// The session that is being evicted. The field stays set until the eviction succeeds.
    stuck: Option<SessionId>,
}

impl Worker for SessionEviction {
    const NAME: &'static str = "session-eviction";
    const TASK: &'static str = "evict clients that do not release an exclusive lease";
    const INTERVAL: Duration = Duration::from_millis(200);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        if let Some(session) = self.stuck {
            let evicted = evict(context, leader, RequestId::random(), session).await;
            evicted.map_err(|error| Failure::new(format!("session {session}: {error}")))?;
            self.stuck = None;
        }
        Ok(Next::Idle)
    }

    /// Waits for the next stuck session. The delay applies only before a retry.
    async fn wait(&mut self, term: &Term, delay: Duration) {
        if self.stuck.is_some() {
            return tokio::time::sleep(delay).await;
        }
        let session = term.leader.leases.next_eviction().await;
        tracing::warn!(%session, "a client did not release an exclusive lease in time; ending its session");
        self.stuck = Some(session);
    }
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

/// Ends sessions that have been idle for too long.
pub(crate) struct SessionExpiry {
    /// The interval between checks. It is less than [`Worker::INTERVAL`] if the session timeout is short.
    interval: Duration,
    last_check: Duration,
    checks: u64,
}

impl SessionExpiry {
    pub(crate) fn new(context: &Context) -> Self {
        let interval = Self::INTERVAL.min(context.options.timings.session_timeout / 4);
        Self { interval, last_check: context.clock.monotonic(), checks: 0 }
    }
}

impl Worker for SessionExpiry {
    const NAME: &'static str = "session-expiry";
    const TASK: &'static str = "end the sessions of unresponsive clients";
    const INTERVAL: Duration = Duration::from_secs(1);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (timeout, now) = (context.options.timings.session_timeout, context.clock.monotonic());
        let gap = now.saturating_sub(self.last_check).saturating_sub(self.interval);
        let is_sync_due = self.checks.is_multiple_of(CHECKS_PER_SYNC);
        (self.last_check, self.checks) = (now, self.checks + 1);
        if gap > SUSPENSION_THRESHOLD {
            tracing::warn!(
                ?gap,
                "this server did not run for a while; extending the deadlines of clients and chunk servers by \
                 that time"
            );
            leader.sessions.extend_deadlines(gap);
            leader.chunk_servers.extend_deadlines(gap);
            return Ok(Next::Idle);
        }
        let mut result = Ok(Next::Idle);
        if is_sync_due && let Err(error) = sync_sessions(context, leader, now) {
            result = Err(error.into());
        }
        for (session, silence) in leader.sessions.expired(timeout, SUPERSEDED_TIMEOUT.min(timeout), now) {
            tracing::warn!(
                %session, ?silence,
                "ending the session of an unresponsive client and releasing its open files"
            );
            match end(context, leader, RequestId::random(), session).await {
                Ok(()) => metrics::counter!(names::SESSIONS_EXPIRED).increment(1),
                Err(error) => result = Err(Failure::new(format!("session {session}: {error}"))),
            }
        }
        result
    }

    async fn wait(&mut self, _: &Term, _: Duration) {
        tokio::time::sleep(self.interval).await;
    }
}

fn sync_sessions(context: &Context, leader: &Leader, now: Duration) -> Result<(), ServiceError> {
    let sessions = {
        let view = context.group.view();
        cluster::sessions(&*view).map_err(broken)?
    };
    let known: BTreeSet<_> = sessions.iter().map(|record| record.session).collect();
    known.iter().for_each(|session| leader.sessions.learn(*session, now));
    leader.access.retain(|session| known.contains(&session));
    leader.client_releases.retain(|session| known.contains(&session));
    leader.leases.retain(|session| known.contains(&session));
    leader.reserve.retain(|session| known.contains(&session));
    Ok(())
}
