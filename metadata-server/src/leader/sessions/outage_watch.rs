//! Stops the timers of clients while the servers cannot serve them. Only a client's own failure may cost it a lease or
//! its session.

use std::time::Duration;

use cairn_proto::protocol::ServiceError;

use crate::leader::context::Context;
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};

/// Confirms that this leader has a quorum, and extends the clients' deadlines by any outage that has just ended.
/// Returns the time up to which outages are accounted for. Every decision against a client must use this time.
pub(crate) async fn confirm_service(context: &Context, leader: &Leader) -> Result<Duration, ServiceError> {
    context.group.linearize().await?;
    let now = context.clock.monotonic();
    leader.last_served.advance(now, |outage| {
        tracing::warn!(
            ?outage,
            "this leader could not serve clients for a while; extending their deadlines by that time"
        );
        leader.sessions.extend_deadlines(outage, now);
    });
    Ok(now)
}

/// Confirms the service regularly.
pub(crate) struct OutageWatch;

impl Worker for OutageWatch {
    const NAME: &'static str = "outage-watch";
    const TASK: &'static str = "stop the timers of clients while the servers cannot serve them";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        if leader.sessions.is_empty() {
            leader.last_served.advance(context.clock.monotonic(), |_| ());
            return Ok(Next::Idle);
        }
        confirm_service(context, leader).await.map_err(Failure::expected)?;
        Ok(Next::Idle)
    }
}
