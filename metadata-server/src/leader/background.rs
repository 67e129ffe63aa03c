//! The leader's background tasks. They end expired sessions, adapt the partition table to the disks, backfill moving
//! partitions, scan the repair queue, remove garbage records and delete blocks. All tasks stop when this server is no
//! longer the leader, and the next leader can safely repeat any of their work.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;

use super::access::{enforcement, key_records};
use super::cluster::{backups, feature_level, gauges};
use super::context::{Context, broken};
use super::gc::{collector, garbage, inventory};
use super::leadership::{CurrentLeader, Leader};
use super::replication::backfill::Backfill;
use super::replication::rebalance::Rebalance;
use super::replication::{conversion, repair};
use super::sessions::session_end;
use crate::lease::LeaseTable;
use crate::namespace::cluster;
use crate::namespace::command::Action;
use crate::write_reserve::Ledger;

/// The interval at which the disks are checked, even if there is no notification of a change.
const PLACEMENT_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between two steps while moves are in progress.
const MOVE_INTERVAL: Duration = Duration::from_millis(250);
/// The intervals between two scans of the repair queue, and between two pages of a scan.
const WALK_INTERVAL: Duration = Duration::from_millis(250);
const PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before a retry after a possibly temporary error.
const RETRY: Duration = Duration::from_millis(200);

/// Starts and stops the leader's tasks whenever this server gains or loses the leadership. Runs until the server stops.
pub(crate) async fn follow_leadership(context: Arc<Context>, current: Arc<CurrentLeader>) {
    let mut leadership = context.group.leadership();
    loop {
        let term = *leadership.borrow_and_update();
        let changed = match term {
            None => leadership.changed().await,
            Some(term) => {
                tokio::select! {
                    () = lead(&context, &current, term) => return,
                    changed = leadership.changed() => changed,
                }
            }
        };
        let replicas = current.get().and_then(|_| context.partition_table()).map_or(0, |table| table.most_replicas());
        current.set(None);
        gauges::clear(replicas);
        if changed.is_err() {
            return;
        }
    }
}

/// Runs the leader's tasks for one term. Returns only if the group has shut down.
async fn lead(context: &Arc<Context>, current: &CurrentLeader, term: u64) {
    let leader = loop {
        match begin(context, term).await {
            Ok(leader) => break leader,
            Err(error) => {
                tracing::warn!(term, %error, "cannot take over as the leader yet; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    tracing::info!(term, "this server now leads the metadata group");
    current.set(Some(leader.clone()));
    tokio::join!(
        session_end::expire_silent(context, &leader),
        session_end::evict_stuck(context, &leader),
        place(context, &leader),
        leader.reserve.follow_disks(context, &leader.chunk_servers),
        walk_repair_queue(context, &leader),
        leader.copies.run(context, &leader.chunk_servers),
        garbage::run(context, &leader),
        collector::condemn(context, &leader),
        collector::delete(context, &leader),
        inventory::run(context, &leader),
        conversion::run(context, &leader),
        backups::forget_old(context, &leader.backups, &leader.second_group),
        gauges::run(context, &leader),
        feature_level::raise_while_empty(context),
        enforcement::enforce(context, &leader),
        enforcement::index_names(context),
        key_records::record_first_uses(context, &leader),
    );
}

/// Initializes the cluster if necessary, and builds the leader's in-memory state from the replicated state.
async fn begin(context: &Context, term: u64) -> Result<Arc<Leader>, ServiceError> {
    // No earlier leader can renew a lease after this time.
    let began = context.clock.monotonic();
    let options = &context.options;
    let (cluster, partitions, replicas) = (options.cluster, options.partitions, options.replicas);
    context.propose(Action::Initialize { cluster, partitions, replicas }).await?;
    let (record, sessions) = {
        let view = context.group.view();
        (cluster::cluster(&*view).map_err(broken)?, cluster::sessions(&*view).map_err(broken)?)
    };
    let record = record
        .ok_or_else(|| ServiceError::Internal { reason: "the cluster record is missing after Initialize".into() })?;
    if record.cluster != cluster {
        let reason = format!(
            "the stored state belongs to cluster {}, but this server belongs to {cluster}: the data directory is \
             from another cluster",
            record.cluster
        );
        return Err(ServiceError::Internal { reason });
    }
    let known = || sessions.iter().map(|record| record.session);
    let leases = LeaseTable::new(options.timings.leases.clone(), term, began, known());
    let leader = Arc::new(Leader::new(record, leases, Ledger::new(known())));
    let now = context.clock.monotonic();
    sessions.iter().for_each(|record| leader.sessions.learn(record.session, now));
    leader.reload_chunk_servers(context)?;
    Ok(leader)
}

/// Adapts the partition table to the disks.
async fn place(context: &Arc<Context>, leader: &Leader) {
    let (mut rebalance, mut backfill) = (Rebalance::default(), Backfill::default());
    loop {
        let moving = async {
            let _changing = leader.table_changes.lock().await;
            rebalance.step(context, leader).await?;
            backfill.step(context, leader).await
        };
        let pause = match moving.await {
            Ok(true) => MOVE_INTERVAL,
            Ok(false) => PLACEMENT_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "cannot update the partition table yet; retrying");
                PLACEMENT_INTERVAL
            }
        };
        tokio::select! {
            () = leader.disks_changed.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Scans the repair queue for tasks for the chunk servers.
async fn walk_repair_queue(context: &Context, leader: &Leader) {
    loop {
        let pause = match repair::walk(context, leader).await {
            Ok(true) => WALK_INTERVAL,
            Ok(false) => PAGE_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "cannot read the repair queue; retrying");
                WALK_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}
