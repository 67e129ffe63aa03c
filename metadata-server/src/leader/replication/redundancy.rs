//! Answers requests for the replica counts of blocks ([`super::tally`]).
//!
//! The replicas are counted again for each request. The count first waits for a new report from every server, so that
//! the result reflects what an administrator has just done to a disk. It then reads a limited number of records from
//! one view of the state. Only a count that finishes within this limit is reported as complete. A longer count
//! continues in the background ([`super::replica_count`]). Later requests include its numbers, but their results are
//! still marked as incomplete. So is every result while a working owner waits for its check.

pub(crate) mod stored_data;

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{PartitionId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::redundancy::Redundancy;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::chunk_server_registry::ChunkServerRegistry;
use super::pool_use::PoolUse;
use super::tally::{DiskView, Tally};
use crate::leader::context::{Context, broken, read_state};
use crate::namespace::{disk_checks, folder_pools, waiting_blocks};

/// A count waits for the next reports of all servers for at most the interval of their heartbeats and this margin.
const REPORTS_MARGIN: Duration = Duration::from_millis(200);
/// The interval between checks of whether the servers have reported.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The inputs for a count, and the result of the last count in the background.
pub(crate) struct ReplicaCounter {
    replicas: u8,
    /// A table epoch, and that table's moving partitions that are fully queued. In a fully queued partition, every
    /// block is either on the new owners already or in the repair queue.
    queued: Mutex<(TableEpoch, BTreeSet<PartitionId>)>,
    /// The last count that finished in the background.
    background: Mutex<Option<Tally>>,
    /// Signals that the count for a request did not finish.
    pub(super) unfinished: Notify,
}

/// The state of a replica count after its first step has run.
pub(crate) struct Count {
    /// Whether the [`Observation`] was complete.
    pub(super) have_reported: bool,
    pub(super) tally: Tally,
    pub(crate) result: Redundancy,
}

impl ReplicaCounter {
    pub(crate) fn new(replicas: u8) -> Self {
        Self { replicas, queued: Mutex::default(), background: Mutex::default(), unfinished: Notify::new() }
    }

    /// Records the moving partitions that are fully queued. In a fully queued partition, every block is either on the
    /// new owners already or in the repair queue.
    pub(crate) fn queued(&self, epoch: TableEpoch, partitions: BTreeSet<PartitionId>) {
        *self.queued.lock() = (epoch, partitions);
    }

    /// Counts the replicas for a request. First waits briefly for a new report from each chunk server.
    pub(crate) async fn count_now(
        &self,
        context: &Context,
        chunk_servers: &ChunkServerRegistry,
    ) -> Result<Count, ServiceError> {
        let count = self.count(context, chunk_servers, context.clock.monotonic()).await?;
        if !count.tally.is_finished() {
            self.unfinished.notify_one();
        }
        Ok(count)
    }

    /// Records a count that has finished in the background.
    pub(super) fn publish(&self, tally: Tally) {
        *self.background.lock() = Some(tally);
    }

    /// Waits briefly until the chunk servers have reported after the time `since`. Then starts a count and runs its
    /// first step.
    pub(super) async fn count(
        &self,
        context: &Context,
        chunk_servers: &ChunkServerRegistry,
        since: Duration,
    ) -> Result<Count, ServiceError> {
        let Observation { is_complete: have_reported, disk_view } = self.observe(context, chunk_servers, since).await?;
        let (view, limit) = (context.group.view(), tunables().counted_per_request);
        let now = waiting_blocks::seconds(context.group.clock().now());
        let (tally, pools, is_converting) = read_state(move || {
            let mut tally = Tally::new(disk_view);
            tally.step(&*view, limit)?;
            let is_converting =
                folder_pools::is_converting(&*view)? || !waiting_blocks::due(&*view, None, now, 1)?.is_empty();
            Ok((tally, PoolUse::read(&*view)?, is_converting))
        })
        .await?;
        let mut background = self.background.lock();
        background.take_if(|earlier| have_reported && (tally.is_finished() || earlier.is_outdated_by(&tally)));
        let is_complete = have_reported && tally.is_finished();
        let result = Redundancy { is_complete, is_converting, ..pools.describe(tally.result(background.as_ref())) };
        Ok(Count { have_reported, tally, result })
    }

    /// Determines which disks are present. First waits, for a limited time, until every server has reported after
    /// `since`, and the working owners have been checked.
    pub(crate) async fn observe(
        &self,
        context: &Context,
        chunk_servers: &ChunkServerRegistry,
        since: Duration,
    ) -> Result<Observation, ServiceError> {
        let (timeout, now) = (context.options.timings.chunk_timeout, || context.clock.monotonic());
        let until = now() + chunk_servers.pace().heartbeat_interval() + REPORTS_MARGIN;
        let is_known = |table: &PartitionTable| -> Result<bool, ServiceError> {
            if !chunk_servers.have_reported(since, timeout, |disk| table.disks.contains_key(&disk), now()) {
                return Ok(false);
            }
            let mut unchecked = disk_checks::unchecked(&*context.group.view()).map_err(broken)?;
            unchecked.retain(|disk, _| table.disks.contains_key(disk));
            Ok(unchecked.is_empty()
                || !chunk_servers.live_disks(timeout, now()).iter().any(|disk| unchecked.contains_key(disk)))
        };
        while !is_known(&*context.partition_table()?)? && now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        context.group.linearize().await?;
        let (begun, table) = (now(), context.partition_table()?);
        let was_known = is_known(&table)?;
        let mut present = chunk_servers.live_disks(timeout, begun);
        // An unchecked disk may have appeared since the first test.
        let is_complete = was_known && is_known(&table)?;
        if chunk_servers.is_learning(timeout, |disk| table.disks.contains_key(&disk), begun) {
            // A server that has not sent its first report yet is not counted as lost.
            present.extend(chunk_servers.working_disks());
        }
        let (epoch, mut queued) = self.queued.lock().clone();
        if epoch != table.epoch {
            queued.clear();
        }
        Ok(Observation { is_complete, disk_view: DiskView { table, replicas: self.replicas, present, queued } })
    }
}

/// The state of the disks at one point in time.
pub(crate) struct Observation {
    /// Whether all servers have reported, apart from those that are considered down, and no working owner waits for
    /// its check.
    pub(crate) is_complete: bool,
    pub(crate) disk_view: DiskView,
}
