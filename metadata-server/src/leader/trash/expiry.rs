//! The worker that destroys the oldest entries of the trash. It proposes nothing while no entry has to expire.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::trash::TrashPressure;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;

use super::pressure::{Disk, EntryLimit, Pressure};
use crate::leader::context::{Context, broken, read_state, unexpected};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::pool_use::root_class;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, Outcome, TrashChange};
use crate::namespace::{cluster, condemned, trash};

/// The pace while entries wait. Removals are not throttled, so a throttled expiry would fall behind them.
const BUSY_PACE: Next = Next::After(Duration::from_millis(2));
/// The time in which the blocks of an expired file are deleted, unless garbage collection has a backlog.
const DELETION_TIME: Duration = Duration::from_secs(3);

/// Destroys one batch of entries in each run.
#[derive(Default)]
pub(crate) struct TrashExpiry {
    pressure: Pressure,
    /// The time at which the disks are examined again.
    next_survey: Duration,
    /// The bytes that must still expire according to the last examination.
    wanted_bytes: u64,
    entry_limit: EntryLimit,
}

impl Worker for TrashExpiry {
    const NAME: &'static str = "trash-expiry";
    const TASK: &'static str = "destroy the oldest entries of the trash";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let now = context.group.agreed_time().await;
        let summary = trash::summary(&*context.group.view(), now).map_err(broken)?;
        leader.trash_bytes.store(summary.bytes, Relaxed);
        if summary.entries == 0 && summary.period.keep_s == 0 {
            leader.collection.is_urgent.store(false, Relaxed);
            return Ok(Next::Idle);
        }
        if context.clock.monotonic() >= self.next_survey {
            self.survey(context, leader, summary.bytes).await?;
        }
        let is_due = || trash::is_due(&*context.group.view(), now).map_err(broken);
        let (batch, available) = (tunables().garbage_batch, leader.metadata_space.lasting_bytes());
        let excess = self.entry_limit.excess(summary.entries, available, context.clock.monotonic());
        let (limit, early) = if self.wanted_bytes > 0 && summary.bytes > 0 {
            (batch, Some((TrashPressure::Space, self.wanted_bytes)))
        } else if excess > 0 {
            (batch.min(excess), Some((TrashPressure::Entries, u64::MAX)))
        } else if is_due()? {
            (batch, None)
        } else {
            return Ok(Next::Idle);
        };
        // Without a quorum, each retry would leave a command in the log, and all of them would destroy entries later.
        context.group.linearize().await?;
        let outcome = context.propose(Action::ChangeTrash(TrashChange::Expire { now, limit, early })).await;
        // A command that has failed may still be applied.
        let outcome = outcome.inspect_err(|_| {
            self.pressure.note_released(std::mem::take(&mut self.wanted_bytes), context.clock.monotonic());
        })?;
        let Outcome::TrashExpired { entries, bytes } = outcome else { return Err(unexpected(&outcome).into()) };
        self.pressure.note_released(bytes, context.clock.monotonic());
        self.wanted_bytes = self.wanted_bytes.saturating_sub(bytes);
        if early.is_some() {
            metrics::counter!(names::TRASH_EXPIRED_EARLY).increment(entries);
        }
        // Entries that have become due since `now` wait for the next interval, so that they share a command.
        let has_more = self.wanted_bytes > 0 || u64::from(excess) > entries || is_due()?;
        Ok(if has_more { BUSY_PACE } else { Next::Idle })
    }
}

impl TrashExpiry {
    /// Decides how many of the bytes that the trash holds must expire early.
    async fn survey(&mut self, context: &Context, leader: &Leader, held: u64) -> Result<(), ServiceError> {
        let (now, pace) = (context.clock.monotonic(), leader.chunk_servers.pace());
        self.pressure.observe(disks(context, leader)?, now);
        let is_yielding = self.pressure.is_short() && (held > 0 || self.pressure.is_releasing());
        leader.collection.is_urgent.store(is_yielding, Relaxed);
        let has_backlog = is_yielding && has_backlog(context).await?;
        self.pressure.settle(has_backlog, DELETION_TIME + pace.heartbeat_interval(), now);
        let default = leader.cluster.replicas;
        let root = root_class(&*context.group.view(), default).map_err(broken)?;
        self.wanted_bytes = self.pressure.wanted_bytes(held, root.pool.copies(default));
        self.next_survey = now + Self::INTERVAL + pace.scan_pause();
        Ok(())
    }
}

/// Returns the working disks that own partitions or are about to.
fn disks(context: &Context, leader: &Leader) -> Result<Vec<Disk>, ServiceError> {
    let (table, servers) = (context.partition_table()?, leader.chunk_servers.servers());
    let live = leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, context.clock.monotonic());
    let spaces = BTreeMap::from_iter(leader.collection.space().into_iter().map(|space| (space.disk, space)));
    let reports = servers.iter().flat_map(|server| server.reports.iter());
    let owners = reports.filter(|report| live.contains(&report.disk) && table.disks.contains_key(&report.disk));
    Ok(Vec::from_iter(owners.map(|report| Disk {
        id: report.disk,
        capacity: report.capacity_bytes,
        free: report.free_bytes,
        written: spaces.get(&report.disk).map(|space| space.live_bytes + space.dead_bytes + space.returned_bytes),
    })))
}

/// Returns whether garbage collection has more work than it takes on at once.
async fn has_backlog(context: &Context) -> Result<bool, ServiceError> {
    let (view, batch) = (context.group.view(), tunables().blocks_per_command);
    read_state(move || {
        let has_extents = !cluster::files_with_garbage(&*view, 1)?.is_empty();
        Ok(has_extents || condemned::unreferenced(&*view, None, batch + 1)?.len() > batch)
    })
    .await
}
