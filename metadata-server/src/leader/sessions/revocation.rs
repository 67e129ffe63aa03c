//! Takes away the exclusive leases that have run out while other requests wait for them.

use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;

use super::outage_watch::confirm_service;
use crate::leader::context::Context;
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;

/// Revokes the disputed leases of one session in each run.
#[derive(Default)]
pub(crate) struct LeaseRevocation {
    /// The session whose leases have run out. The field stays set until the run succeeds.
    lapsed: Option<SessionId>,
    /// The leases whose revocation has been decided. A proposal that has failed may still be applied, so it is repeated
    /// until it succeeds.
    decided: Vec<InodeId>,
}

impl Worker for LeaseRevocation {
    const NAME: &'static str = "session-eviction";
    const TASK: &'static str = "revoke the exclusive leases that clients do not release";
    const INTERVAL: Duration = Duration::from_millis(200);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        if let Some(session) = self.lapsed {
            let revoked = self.revoke(context, leader, session).await;
            revoked.map_err(|error| Failure::new(format!("session {session}: {error}")))?;
            self.lapsed = None;
        }
        Ok(Next::Idle)
    }

    /// Waits for the next session whose leases have run out. The delay applies only before a retry.
    async fn wait(&mut self, term: &Term, delay: Duration) {
        if self.lapsed.is_some() {
            return tokio::time::sleep(delay).await;
        }
        self.lapsed = Some(term.leader.leases.next_lapsed().await);
    }
}

impl LeaseRevocation {
    async fn revoke(&mut self, context: &Context, leader: &Leader, session: SessionId) -> Result<(), ServiceError> {
        loop {
            if !leader.leases.with(|table| table.is_revoking(session)) {
                let (now, limit) = (confirm_service(context, leader).await?, tunables().recalls_per_poll);
                self.decided = leader.leases.with(|table| table.begin_revocation(session, limit, now));
            }
            let Some(first) = self.decided.first() else { return Ok(()) };
            let count = self.decided.len();
            tracing::warn!(%session, count, %first, "a client did not release exclusive leases in time; revoking them");
            context.propose(Action::RevokeLeases { session, inodes: self.decided.clone() }).await?;
            metrics::counter!(names::LEASE_REVOCATIONS).increment(count as u64);
            leader.leases.revoked(session, &std::mem::take(&mut self.decided), context.clock.monotonic());
        }
    }
}
