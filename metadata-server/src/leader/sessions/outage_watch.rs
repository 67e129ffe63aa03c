//! Stops the timers of clients while the servers cannot serve them. Only a client's own failure may cost it a lease or
//! its session.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{DiskId, TableEpoch};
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
        leader.leases.with(|table| table.extend_all_deadlines(outage));
    });
    Ok(now)
}

/// Confirms the service regularly, and watches whether the chunk servers can store data.
#[derive(Default)]
pub(crate) struct OutageWatch {
    /// The end of the previous run.
    checked: Option<Duration>,
    /// The inputs and the result of the last search for a partition that cannot be written. The search visits every
    /// partition, so it is repeated only after a change.
    searched: Option<((TableEpoch, BTreeSet<DiskId>), bool)>,
}

impl Worker for OutageWatch {
    const NAME: &'static str = "outage-watch";
    const TASK: &'static str = "stop the timers of clients while the servers cannot serve them";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let checked = self.checked.take();
        if leader.sessions.is_empty() {
            leader.last_served.advance(context.clock.monotonic(), |_| ());
            return Ok(Next::Idle);
        }
        let now = confirm_service(context, leader).await.map_err(Failure::expected)?;
        self.checked = Some(now);
        if let Some(checked) = checked
            && self.is_storage_down(context, leader, now)?
        {
            // A longer time since the previous run has just been counted as an outage of the leader.
            let outage = now.saturating_sub(checked).min(2 * Self::INTERVAL);
            leader.leases.with(|table| table.extend_recall_deadlines(outage));
        }
        Ok(Next::Idle)
    }
}

impl OutageWatch {
    fn is_storage_down(&mut self, context: &Context, leader: &Leader, now: Duration) -> Result<bool, ServiceError> {
        let table = context.partition_table()?;
        let input = (table.epoch, leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, now));
        let is_down = match &self.searched {
            Some((known, is_down)) if *known == input => *is_down,
            _ => !table.disks.is_empty() && table.rows.iter().any(|row| !row.is_quorum(|disk| input.1.contains(&disk))),
        };
        self.searched = Some((input, is_down));
        Ok(is_down)
    }
}
