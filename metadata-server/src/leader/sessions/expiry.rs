//! The worker that watches for silent clients. It releases their space reservations, takes their leases and locks if
//! a request waits for one of the leases, and lets their sessions expire.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_runtime::telemetry::metric_names as names;

use super::outage_watch::confirm_service;
use super::session_end;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::cluster;

/// The number of expiry checks between two synchronizations of the in-memory sessions with the replicated state.
const CHECKS_PER_SYNC: u64 = 5;
/// If the worker wakes up this much later than scheduled, the leader assumes that its own process was suspended.
const SUSPENSION_THRESHOLD: Duration = Duration::from_secs(2);

/// Ends sessions that have been idle for too long.
pub(crate) struct SessionExpiry {
    /// The interval between checks. It is less than [`Worker::INTERVAL`] if the lease timeout is short.
    interval: Duration,
    /// The time at which the worker last began to sleep.
    slept: Duration,
    checks: u64,
}

impl SessionExpiry {
    pub(crate) fn new(context: &Context) -> Self {
        let interval = Self::INTERVAL.min(context.options.timings.lease_timeout() / 4);
        Self { interval, slept: context.clock.monotonic(), checks: 0 }
    }
}

impl Worker for SessionExpiry {
    const NAME: &'static str = "session-expiry";
    const TASK: &'static str = "end the sessions of unresponsive clients";
    const INTERVAL: Duration = Duration::from_secs(1);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (timings, now) = (&context.options.timings, context.clock.monotonic());
        let gap = now.saturating_sub(self.slept).saturating_sub(self.interval);
        if gap > SUSPENSION_THRESHOLD {
            tracing::warn!(
                ?gap,
                "this server did not run for a while; extending the deadlines of clients and chunk servers by \
                 that time"
            );
            leader.chunk_servers.extend_deadlines(gap);
        }
        let oldest = leader.leases.with(|table| table.oldest_recall());
        metrics::gauge!(names::LEASE_OLDEST_RECALL_SECONDS)
            .set(oldest.map_or(Duration::ZERO, |at| now.saturating_sub(at)));
        let mut result = Ok(Next::Idle);
        if self.checks.is_multiple_of(CHECKS_PER_SYNC)
            && let Err(error) = sync_sessions(context, leader).await
        {
            result = Err(error.into());
        }
        self.checks += 1;
        leader.sessions.note_common_silence(timings, now);
        if leader.sessions.silent(timings, now).is_empty() {
            return result;
        }
        let now = confirm_service(context, leader).await.map_err(Failure::expected)?;
        for session in leader.sessions.silent(timings, now) {
            // A client that returns reports its reservation again.
            if leader.sessions.overdue(session, timings, now).is_some_and(|overdue| !overdue.is_superseded) {
                leader.reserve.end(session);
            }
            let waiters: BTreeSet<_> = leader.leases.with(|table| table.waiting_for(session).collect());
            let is_waiting = waiters.into_iter().any(|waiter| leader.sessions.is_settled(waiter, timings, now));
            if let Err(error) = session_end::expire_if_silent(context, leader, session, is_waiting).await {
                result = Err(Failure::new(format!("session {session}: {error}")));
            }
        }
        result
    }

    async fn wait(&mut self, term: &Term, _: Duration) {
        self.slept = term.context.clock.monotonic();
        tokio::time::sleep(self.interval).await;
    }
}

async fn sync_sessions(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    // No session may be resumed between the read and the removals.
    let _transitions = leader.transitions.lock().await;
    let now = context.clock.monotonic();
    let sessions = cluster::sessions(&*context.group.view()).map_err(broken)?;
    let known: BTreeSet<_> = sessions.iter().map(|record| record.session).collect();
    known.iter().for_each(|session| leader.sessions.learn(*session, now));
    leader.client_names.retain(|session| known.contains(&session));
    leader.access.retain(|session| known.contains(&session));
    leader.client_releases.retain(|session| known.contains(&session));
    leader.client_conditions.retain(|session| known.contains(&session));
    leader.leases.retain(|session| known.contains(&session));
    leader.reserve.retain(|session| known.contains(&session));
    Ok(())
}
