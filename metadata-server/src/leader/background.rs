//! Starts the background workers when this server becomes the leader, and stops them when it loses the leadership.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::spread::Spread;
use cairn_runtime::telemetry::metric_names as names;

use super::access::enforcement::Enforcement;
use super::access::key_records::KeyRecords;
use super::access::suspension;
use super::cluster::backup_expiry::BackupExpiry;
use super::cluster::gauges::{self, Gauges};
use super::cluster::maintenance::MaintenanceWatch;
use super::cluster::space_survey::SpaceSurvey;
use super::context::{Context, broken};
use super::defrag::worker::Defragmenter;
use super::gc::collector::{Condemner, Deleter};
use super::gc::disk_check::DiskCheck;
use super::gc::garbage::ExtentCollector;
use super::gc::inventory::Inventory;
use super::leadership::{CurrentLeader, Leader, Term};
use super::migration::{self, AfterWayBack};
use super::quotas::counting::UsageCount;
use super::quotas::withdrawal::LeaseWithdrawal;
use super::replication::block_conversion::BlockConversion;
use super::replication::conversion::Conversion;
use super::replication::placement::Placement;
use super::replication::repair::RepairScan;
use super::replication::replica_count::ReplicaCount;
use super::sessions::expiry::SessionExpiry;
use super::sessions::outage_watch::OutageWatch;
use super::sessions::reserve_budget::ReserveBudget;
use super::snapshots::release::HistoryRelease;
use super::snapshots::schedule::Scheduler;
use super::snapshots::watch::WatchCleanup;
use super::trash::expiry::TrashExpiry;
use super::workers::Runner;
use crate::errors::internal;
use crate::lease::LeaseTable;
use crate::namespace::cluster;
use crate::namespace::command::Action;
use crate::write_reserve::Ledger;

/// The delay before a retry after a possibly temporary error.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Starts and stops the workers whenever this server gains or loses the leadership. Runs until the server stops.
pub(crate) async fn follow_leadership(context: Arc<Context>, current: Arc<CurrentLeader>) {
    names::begin_at_zero(&[
        names::LEASE_REVOCATIONS,
        names::LEASE_FORBIDDEN_WAITS,
        names::SESSIONS_RESUMED,
        names::LOSS_REPORTS,
        names::TRASH_EXPIRED_EARLY,
    ]);
    let mut leadership = context.group.leadership();
    loop {
        let term = *leadership.borrow_and_update();
        let changed = match term {
            None => leadership.changed().await,
            Some(term) => {
                tokio::select! {
                    never = lead(&context, &current, term) => never,
                    changed = leadership.changed() => changed,
                }
            }
        };
        let has_led = current.set(None);
        let replicas = if has_led { context.partition_table().map_or(0, |table| table.most_replicas()) } else { 0 };
        gauges::clear(replicas);
        metrics::gauge!(names::LEASE_OLDEST_RECALL_SECONDS).set(0.0);
        if changed.is_err() {
            return;
        }
    }
}

/// Runs the workers for one term.
async fn lead(context: &Arc<Context>, current: &CurrentLeader, term: u64) -> ! {
    let leader = loop {
        match begin(context, term).await {
            Ok(leader) if leader.suspended.read().is_none() => break leader,
            // The state is built again afterwards, so that the wait counts against no client and no chunk server.
            Ok(leader) => {
                current.set(Some((term, leader.clone())));
                suspension::wait(context, &leader).await;
                current.set(None);
            }
            Err(error) => {
                tracing::warn!(term, %error, "cannot take over as the leader yet; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    };
    tracing::info!(term, "this server now leads the metadata group");
    let state = (term, leader.clone());
    let term = Term { context: context.clone(), leader };
    let runner = Runner::new(&term, &*context.clock, &term.leader.workers)
        .with(SessionExpiry::new(context))
        .with(OutageWatch)
        .with(MaintenanceWatch)
        .with(Placement::default())
        .with(ReserveBudget::default())
        .with(RepairScan)
        .with(ReplicaCount::default())
        .with(ExtentCollector::default())
        .with(AfterWayBack(Condemner::default()))
        .with(AfterWayBack(Deleter::default()))
        .with(Inventory::default())
        .with(DiskCheck::default())
        .with(AfterWayBack(Conversion))
        .with(AfterWayBack(BlockConversion::default()))
        .with(AfterWayBack(Defragmenter::default()))
        .with(BackupExpiry::default())
        .with(Scheduler::new(&term))
        .with(WatchCleanup::default())
        .with(HistoryRelease)
        .with(TrashExpiry::default())
        .with(UsageCount)
        .with(LeaseWithdrawal)
        .with(Gauges::default())
        .with(Enforcement::default())
        .with(KeyRecords)
        .with(SpaceSurvey::default());
    current.set(Some(state));
    runner.run().await
}

/// Initializes and migrates the cluster if necessary, and builds the leader's in-memory state from the replicated state.
async fn begin(context: &Context, term: u64) -> Result<Arc<Leader>, ServiceError> {
    // This server has already been elected, so no previous leader can renew a lease after the time `began`. The lease
    // table uses this time to determine when the leases of previous leaders have expired.
    let began = context.clock.monotonic();
    // The time of the last command is read before this leader adds one.
    let last_command = context.group.applied_time().map_err(internal)?;
    let options = &context.options;
    let (cluster, partitions, replicas) = (options.cluster, options.partitions, options.replicas);
    context.propose(Action::Initialize { cluster, partitions, replicas }).await?;
    let record = || {
        let record = cluster::cluster(&*context.group.view()).map_err(broken)?;
        record.ok_or_else(|| internal("the cluster record is missing after Initialize"))
    };
    let stored = record()?.cluster;
    if stored != cluster {
        return Err(internal(format!(
            "the stored state belongs to cluster {stored}, but this server belongs to {cluster}: the data directory is \
             from another cluster"
        )));
    }
    migration::run(context).await?;
    let record = record()?;
    let (sessions, idle) = {
        let view = context.group.view();
        (cluster::sessions(&*view).map_err(broken)?, cluster::idle_sessions(&*view).map_err(broken)?)
    };
    let known = || sessions.iter().map(|record| record.session);
    let leases = LeaseTable::new(options.timings.leases.clone(), term, began, known());
    let leader = Arc::new(Leader::new(record, leases, Ledger::new(known().filter(|session| !idle.contains(session)))));
    let now = context.clock.monotonic();
    let idle_until = now + Spread::of_sessions(sessions.len()).idle_silence();
    for record in &sessions {
        leader.client_names.add(&record.client, record.session);
        leader.sessions.learn(record.session, if idle.contains(&record.session) { idle_until } else { now });
    }
    for session in idle {
        leader.idle_records.inherit(session);
        leader.leases.with(|table| table.inherit_idle(session));
    }
    leader.transitions.lock().await.epochs.extend(sessions.iter().map(|record| (record.session, record.epoch)));
    leader.last_served.advance(now, |_| ());
    // That time may come from a clock that was ahead.
    leader.chunk_servers.inherit(last_command.min(context.group.clock().now()));
    leader.reload_chunk_servers(context)?;
    *leader.suspended.write() = suspension::reason(context, &leader)?.inspect(|reason| tracing::warn!("{reason}"));
    Ok(leader)
}
