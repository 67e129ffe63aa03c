//! The worker that destroys entries of the trash. It proposes nothing while no entry has to expire.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::trash::{TrashPressure, TrashSummary};
use cairn_proto::protocol::trash_risk::ShortDisk;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;

use super::pressure::{Disk, EntryLimit, Pressure};
use super::search::Search;
use super::warning::Warning;
use crate::leader::context::{Context, broken, read_state, unexpected};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::pool_use::root_class;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, Outcome, TrashChange};
use crate::namespace::trash::victims;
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
    for_space: Search,
    for_number: Search,
    /// Whether the trash had nothing more that frees space when it was last searched to its end.
    is_exhausted: bool,
    warning: Warning,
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
            self.warning.publish(context, leader, Vec::new(), None).await?;
            return Ok(Next::Idle);
        }
        if context.clock.monotonic() >= self.next_survey {
            self.survey(context, leader, &summary).await?;
        }
        let steady = context.group.steady_time(summary.oldest.unwrap_or(now)).await;
        let is_due = || trash::is_due(&*context.group.view(), steady).map_err(broken);
        let (batch, available) = (tunables().garbage_batch, leader.metadata_space.lasting_bytes());
        let excess = self.entry_limit.excess(summary.entries, available, context.clock.monotonic());
        let (lacks_space, has_due) = (self.wanted_bytes > 0 && summary.bytes > 0, is_due()?);
        let by_age = |now, limit, early| TrashChange::Expire { now, limit, early };
        if has_due {
            self.propose(context, by_age(steady, batch, None), None).await?;
        } else if lacks_space {
            self.evict_for_space(context, now).await?;
        } else if excess == 0 {
            return Ok(Next::Idle);
        } else if !self.evict_for_number(context, now, excess).await? {
            let early = Some((TrashPressure::Entries, u64::MAX));
            self.propose(context, by_age(now, batch.min(excess), early), None).await?;
        }
        // Entries that have become due in the meantime wait for the next interval, so that they share a command.
        Ok(if lacks_space || excess > 0 || is_due()? { BUSY_PACE } else { Next::Idle })
    }
}

impl TrashExpiry {
    /// Decides how many of the bytes that the trash holds must expire early, and warns of it.
    async fn survey(&mut self, context: &Context, leader: &Leader, summary: &TrashSummary) -> Result<(), ServiceError> {
        let (now, pace, held) = (context.clock.monotonic(), leader.chunk_servers.pace(), summary.bytes);
        self.pressure.observe(disks(context, leader)?, now);
        self.is_exhausted &= self.pressure.is_short();
        let has_more = held > 0 && !self.is_exhausted;
        let is_yielding = self.pressure.is_short() && (has_more || self.pressure.is_releasing());
        leader.collection.is_urgent.store(is_yielding, Relaxed);
        let has_backlog = is_yielding && has_backlog(context).await?;
        self.pressure.settle(has_backlog, DELETION_TIME + pace.heartbeat_interval(), now);
        let default = leader.cluster.replicas;
        let root = root_class(&*context.group.view(), default).map_err(broken)?;
        self.wanted_bytes = self.pressure.wanted_bytes(held, root.pool.copies(default));
        self.next_survey = now + Self::INTERVAL + pace.scan_pause();
        let entry_limit = EntryLimit::if_near(summary.entries, leader.metadata_space.lasting_bytes());
        let (disks, entry_limit) = if summary.period.keep_s > 0 {
            (self.disks_at_risk(leader, held), entry_limit)
        } else {
            Default::default()
        };
        self.warning.publish(context, leader, disks, entry_limit).await
    }

    fn disks_at_risk(&self, leader: &Leader, held: u64) -> Vec<ShortDisk> {
        let stored = leader.collection.space().iter().fold(0, |sum: u64, disk| sum.saturating_add(disk.live_bytes));
        let risks = BTreeMap::from_iter(self.pressure.risks(held, stored).map(|(disk, needed)| (disk.id, needed)));
        let mut found = Vec::new();
        for server in leader.chunk_servers.servers() {
            found.extend(server.reports.iter().filter_map(|report| {
                let (needed_bytes, server) = (*risks.get(&report.disk)?, server.record.name.clone());
                Some(ShortDisk { disk: report.disk, server, free_bytes: report.free_bytes, needed_bytes })
            }));
        }
        found
    }

    /// Takes one step of evicting the oldest files that free space on a short disk.
    async fn evict_for_space(&mut self, context: &Context, now: Timestamp) -> Result<(), Failure> {
        let (view, table, short) = (context.group.view(), context.partition_table()?, self.pressure.short_disks());
        let (search, wanted) = (self.for_space.at(context.clock.monotonic()), self.wanted_bytes);
        let found = read_state(move || {
            let is_scarce = |block: BlockId| table.owners(block).any(|(_, disk)| short.contains(&disk));
            victims::for_space(&*view, search.position, (wanted, tunables().garbage_batch as usize), &is_scarce)
        })
        .await?;
        if !found.keys.is_empty() {
            let change = TrashChange::Evict { now, entries: found.keys.clone(), pressure: TrashPressure::Space };
            self.propose(context, change, Some(found.bytes)).await?;
            self.is_exhausted = false;
        }
        self.for_space = search.after(&found, found.bytes >= wanted, context.clock.monotonic());
        if found.is_at_end {
            (self.wanted_bytes, self.is_exhausted) = (0, true);
        }
        Ok(())
    }

    /// Takes one step of evicting the oldest short-lived entries. Returns false if there are none.
    async fn evict_for_number(&mut self, context: &Context, now: Timestamp, excess: u32) -> Result<bool, Failure> {
        let (view, search) = (context.group.view(), self.for_number.at(context.clock.monotonic()));
        let sizes = (excess as usize, tunables().garbage_batch as usize);
        let found = read_state(move || victims::for_number(&*view, search.position, sizes)).await?;
        if !found.keys.is_empty() {
            let change = TrashChange::Evict { now, entries: found.keys.clone(), pressure: TrashPressure::Entries };
            self.propose(context, change, None).await?;
        }
        self.for_number = search.after(&found, found.keys.len() >= sizes.0, context.clock.monotonic());
        Ok(!found.keys.is_empty() || !found.is_at_end)
    }

    /// Carries out a step. `estimate` replaces the bytes of its outcome, which omit the files that are still open.
    async fn propose(&mut self, context: &Context, change: TrashChange, estimate: Option<u64>) -> Result<(), Failure> {
        let is_early = !matches!(change, TrashChange::Expire { early: None, .. });
        // Without a quorum, each retry would leave a command in the log, and all of them would destroy entries later.
        context.group.linearize().await?;
        let outcome = context.propose(Action::ChangeTrash(change)).await;
        // A command that has failed may still be applied.
        let outcome = outcome.inspect_err(|_| {
            self.pressure.note_released(std::mem::take(&mut self.wanted_bytes), context.clock.monotonic());
        })?;
        let Outcome::TrashExpired { entries, bytes } = outcome else { return Err(unexpected(&outcome).into()) };
        let bytes = estimate.unwrap_or(bytes);
        self.pressure.note_released(bytes, context.clock.monotonic());
        self.wanted_bytes = self.wanted_bytes.saturating_sub(bytes);
        if is_early {
            metrics::counter!(names::TRASH_EXPIRED_EARLY).increment(entries);
        }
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
