//! The gauges whose values only the leader knows.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{DiskId, TableEpoch};
use cairn_proto::protocol::quotas::QuotaSummary;
use cairn_proto::protocol::snapshot_health::SnapshotHealth;
use cairn_proto::protocol::snapshots::SnapshotSummary;
use cairn_proto::protocol::trash::TrashSummary;
use cairn_runtime::telemetry::metric_names as names;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::replica_count;
use crate::leader::sessions::reserve::WriteReserve;
use crate::leader::snapshots::health;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::snapshots::catalog;
use crate::namespace::usage::reports;
use crate::namespace::{cluster, trash};
use crate::raft::MemberRole;
use crate::storage::{ReadView, StorageError};

/// Updates the gauges periodically.
#[derive(Default)]
pub(crate) struct Gauges {
    counted: Partitions,
}

impl Worker for Gauges {
    const NAME: &'static str = "gauges";
    const TASK: &'static str = "update the leader's metrics";
    const INTERVAL: Duration = Duration::from_secs(2);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        set(leader);
        set_servers(context, leader, &mut self.counted);
        metrics::gauge!(names::WORKERS_FAILING).set(leader.workers.failing(context.clock.monotonic()).len() as f64);
        let stored = set_stored(&*context.group.view());
        set_snapshot_health(&health::summary(context, leader).await?);
        let view = context.group.view();
        set_quotas(&read_state(move || reports::summary(&*view)).await?);
        set_trash(&trash::summary(&*context.group.view(), context.group.clock().truth()).map_err(broken)?);
        stored.map_err(broken)?;
        Ok(Next::Idle)
    }
}

fn set(leader: &Leader) {
    let totals = leader.leases.with(|table| table.totals());
    metrics::gauge!(names::LEASES).set(totals.leases as f64);
    metrics::gauge!(names::SESSIONS_IDLE).set(totals.idle as f64);
    leader.reserve.set_gauges();
    let dead: u64 = leader
        .collection
        .space_of_working_disks(&leader.chunk_servers.servers())
        .iter()
        .map(|disk| disk.dead_bytes)
        .sum();
    metrics::gauge!(names::BLOCKS_DEAD_BYTES).set(dead as f64);
}

fn set_stored(view: &dyn ReadView) -> Result<(), StorageError> {
    metrics::gauge!(names::SESSIONS).set(cluster::sessions(view)?.len() as f64);
    metrics::gauge!(names::NAMESPACE_INODES).set(cluster::inodes(view)? as f64);
    metrics::gauge!(names::REPAIR_QUEUE_BLOCKS).set(cluster::under_replicated_blocks(view)? as f64);
    set_snapshots(&catalog::summary(view)?);
    metrics::counter!(names::SNAPSHOT_SEARCHES_ABANDONED).absolute(catalog::abandoned_searches(view)?);
    Ok(())
}

fn set_snapshots(summary: &SnapshotSummary) {
    metrics::gauge!(names::SNAPSHOTS).set(summary.snapshots as f64);
    metrics::gauge!(names::SNAPSHOT_HISTORY_RECORDS).set(summary.history.records as f64);
    metrics::gauge!(names::SNAPSHOT_HISTORY_BYTES).set(summary.history.data_bytes as f64);
}

/// The ages are those of the first receiving directory, which is the most urgent one.
fn set_snapshot_health(health: &SnapshotHealth) {
    let ages = health.received.first().map(|first| {
        let transfer_s = first.transfer_age_s.unwrap_or(first.waited_s);
        (first.newest.as_ref().map_or(transfer_s, |(_, age_s)| *age_s), transfer_s)
    });
    let (snapshot_s, transfer_s) = ages.unwrap_or_default();
    metrics::gauge!(names::SNAPSHOT_SCHEDULES_OVERDUE).set(health.overdue_schedules as f64);
    metrics::gauge!(names::SNAPSHOT_TRANSFERS_OVERDUE).set(health.overdue_transfers as f64);
    metrics::gauge!(names::SNAPSHOT_RECEIVED_AGE_SECONDS).set(snapshot_s as f64);
    metrics::gauge!(names::SNAPSHOT_TRANSFER_AGE_SECONDS).set(transfer_s as f64);
}

fn set_trash(summary: &TrashSummary) {
    let age_s = summary.oldest.map_or(0, |oldest| summary.period.now.seconds.saturating_sub(oldest.seconds).max(0));
    metrics::gauge!(names::TRASH_ENTRIES).set(summary.entries as f64);
    metrics::gauge!(names::TRASH_BYTES).set(summary.bytes as f64);
    metrics::gauge!(names::TRASH_OLDEST_SECONDS).set(age_s as f64);
}

fn set_quotas(summary: &QuotaSummary) {
    metrics::gauge!(names::QUOTAS).set(summary.quotas as f64);
    metrics::gauge!(names::QUOTAS_NEARLY_FULL).set(summary.nearly_full as f64);
    metrics::gauge!(names::QUOTAS_FULL).set(summary.full as f64);
}

/// The inputs from which the partition gauges were last computed. There are many partitions, so they are counted again
/// only after an input has changed.
#[derive(Default)]
struct Partitions {
    table: Option<TableEpoch>,
    present: BTreeSet<DiskId>,
    drained: BTreeSet<DiskId>,
}

fn set_servers(context: &Context, leader: &Leader, counted: &mut Partitions) {
    let group = context.group.status();
    let silent = group.members.iter().filter(|member| !group.hears(member)).count();
    metrics::gauge!(names::METADATA_SERVERS_DOWN).set(silent as f64);
    let voters: Vec<_> = group.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    // A leader that is cut off from the majority still considers itself the leader, but cannot commit anything. The
    // quorum gauge therefore depends on how many voters respond and keep up.
    let has_majority = voters.iter().filter(|member| group.works(member)).count() > voters.len() / 2;
    metrics::gauge!(names::METADATA_QUORUM).set(f64::from(u8::from(has_majority)));
    let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
    metrics::gauge!(names::SLOW_DISKS).set(leader.chunk_servers.slow_disks(timeout, now).len() as f64);
    let Ok(table) = context.partition_table() else { return };
    // A new leader waits for the first reports of the chunk servers before it counts any of them as down.
    if leader.chunk_servers.is_learning(timeout, |disk| table.disks.contains_key(&disk), now) {
        return;
    }
    let owners: BTreeSet<_> = table.disks.values().map(|location| location.node).collect();
    let servers = leader.chunk_servers.servers().into_iter().filter(|server| server.silence(now) > timeout);
    let down = servers.filter(|server| owners.contains(&server.record.node)).count();
    metrics::gauge!(names::CHUNK_SERVERS_DOWN).set(down as f64);
    let present = leader.chunk_servers.live_disks(timeout, now);
    let drained = leader.chunk_servers.drained_disks();
    if counted.table == Some(table.epoch) && counted.present == present && counted.drained == drained {
        return;
    }
    let moving = table.all_rows().filter(|row| !row.next.is_empty()).count();
    let unwritable = table.rows.iter().filter(|row| !row.is_quorum(|disk| present.contains(&disk))).count();
    metrics::gauge!(names::MOVING_PARTITIONS).set(moving as f64);
    metrics::gauge!(names::UNWRITABLE_PARTITIONS).set(unwritable as f64);
    let draining = table.all_rows().filter(|row| drained.iter().any(|disk| row.owns(*disk))).count();
    metrics::gauge!(names::DRAINING_PARTITIONS).set(draining as f64);
    *counted = Partitions { table: Some(table.epoch), present, drained };
}

/// Resets the gauges when this server stops being the leader. The next leader reports these gauges instead. `replicas`
/// is the highest replication factor.
pub(crate) fn clear(replicas: u8) {
    replica_count::set_gauges(&vec![0; usize::from(replicas)]);
    metrics::gauge!(names::METADATA_QUORUM).set(0.0);
    metrics::gauge!(names::METADATA_SERVERS_DOWN).set(0.0);
    metrics::gauge!(names::CHUNK_SERVERS_DOWN).set(0.0);
    metrics::gauge!(names::SLOW_DISKS).set(0.0);
    metrics::gauge!(names::MOVING_PARTITIONS).set(0.0);
    metrics::gauge!(names::UNWRITABLE_PARTITIONS).set(0.0);
    metrics::gauge!(names::DRAINING_PARTITIONS).set(0.0);
    metrics::gauge!(names::SESSIONS).set(0.0);
    metrics::gauge!(names::SESSIONS_IDLE).set(0.0);
    metrics::gauge!(names::LEASES).set(0.0);
    WriteReserve::default().set_gauges();
    metrics::gauge!(names::NAMESPACE_INODES).set(0.0);
    metrics::gauge!(names::REPAIR_QUEUE_BLOCKS).set(0.0);
    metrics::gauge!(names::BLOCKS_DEAD_BYTES).set(0.0);
    set_snapshots(&SnapshotSummary::default());
    set_snapshot_health(&SnapshotHealth::default());
    metrics::gauge!(names::WORKERS_FAILING).set(0.0);
    set_quotas(&QuotaSummary::default());
    set_trash(&TrashSummary::default());
}
