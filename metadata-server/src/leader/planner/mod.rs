//! Answers what a change of labels, weights or classes would do, and refuses a change that does not fit.
//!
//! The planner applies the change to a temporary copy of the state ([`proposal`]), and estimates the data of each
//! partition from a sample of the blocks ([`sizes`]). It then runs the real placement on the result ([`forecast`]).

mod forecast;
mod proposal;
pub(super) mod sizes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_admin::cluster_report::bytes;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::plan::Outcome;

use self::forecast::{Forecast, Space};
use self::proposal::Proposal;
use super::context::{Context, read_state};
use super::leadership::Leader;
use super::replication::rebalance::placement_disks;
use crate::errors::invalid;
use crate::namespace::command::Action;

/// The number of blocks of each pool that a plan examines.
const SAMPLE_SIZE: usize = 4096;
/// The interval between checks of whether the chunk servers have reported.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns what the actions would do.
pub(crate) async fn plan(context: &Context, leader: &Leader, actions: Vec<Action>) -> Result<Outcome, ServiceError> {
    until_reported(context, leader).await?;
    let (view, table, disks) = (context.group.view(), context.partition_table()?, placement_disks(context, leader)?);
    let (spaces, partitions) = (spaces(leader), leader.cluster.partitions);
    let proposal = read_state(move || Proposal::read(&*view, disks, actions, SAMPLE_SIZE)).await?;
    let stored = sizes::measure(context, &table, &proposal).await;
    let forecast = move || Ok(Forecast { table: &table, partitions, spaces, stored }.outcome(proposal));
    let mut outcome = read_state(forecast).await?;
    // Other files may share the blocks of the trash, so a plan cannot rely on its space.
    let trash = leader.trash_bytes.load(Relaxed);
    if let Some(reason) = outcome.refusal.as_mut().filter(|_| trash > 0) {
        *reason +=
            &format!(". The trash holds {}; if that is enough, `cairnctl trash purge /` destroys it", bytes(trash));
    }
    Ok(outcome)
}

/// Performs the actions, unless their plan refuses them.
pub(crate) async fn carry_out(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    actions: Vec<Action>,
) -> Result<(), ServiceError> {
    // Two changes that fit separately may not fit together, so each must see the other.
    let _alone = leader.planned_changes.lock().await;
    if let Some(reason) = plan(context, leader, actions.clone()).await?.refusal {
        return Err(invalid(reason));
    }
    for action in actions {
        context.group.propose(request, action).await?;
    }
    leader.disks_changed.notify_one();
    leader.reload_chunk_servers(context)
}

/// Waits until a new leader knows which chunk servers are running. Fails if it has lost its leadership by then.
pub(crate) async fn until_reported(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    let (timeout, now) = (context.options.timings.chunk_timeout, || context.clock.monotonic());
    let deadline = now() + timeout;
    while now() < deadline && leader.chunk_servers.is_learning(timeout, |_| true, now()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    context.group.linearize().await?;
    Ok(())
}

/// Returns the space of the disks that have reported to this leader.
fn spaces(leader: &Leader) -> Vec<Space> {
    let live = BTreeMap::from_iter(leader.collection.space().into_iter().map(|disk| (disk.disk, disk.live_bytes)));
    let mut spaces = Vec::new();
    for server in leader.chunk_servers.servers() {
        spaces.extend(server.reports.iter().map(|report| Space {
            disk: report.disk,
            server: server.record.name.clone(),
            capacity_bytes: report.capacity_bytes,
            free_bytes: report.free_bytes,
            live_bytes: live.get(&report.disk).copied(),
        }));
    }
    spaces
}
