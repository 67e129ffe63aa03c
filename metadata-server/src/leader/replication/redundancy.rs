//! Counts the replicas of blocks. The count assumes that every owner of a block has a replica if the owner is reported
//! as working. It then subtracts the replicas that the repair queue lists as missing or damaged. If all owners of a
//! partition are working, reading the repair queue is enough. If an owner is missing, every referenced block of the
//! partition must be visited.
//!
//! Each request starts a new count, which runs in the background, page by page. The count first waits for a new report
//! from every server, so that the result reflects what an administrator has just done to a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PartitionId, PoolId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::redundancy::{LostBlock, MAX_LOST_BLOCK_FILES, MAX_LOST_BLOCKS, Redundancy};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::chunk_server_registry::ChunkServerRegistry;
use crate::leader::context::{Context, broken, read_state};
use crate::namespace::{folder_pools, missing, partition_blocks};
use crate::storage::{ReadView, StorageError};

/// The maximum time that a count waits for the next reports of all servers.
const REPORTS_TIMEOUT: Duration = Duration::from_millis(700);
/// The maximum time that a request waits for a new count.
const COUNT_TIMEOUT: Duration = Duration::from_millis(900);
/// The interval between checks of whether the servers have reported.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of blocks that one blocking read covers.
const PAGE: usize = 8192;

/// The latest count, and the inputs for the next one.
pub(crate) struct ReplicaCounter {
    replicas: u8,
    /// A table epoch, and that table's moving partitions that are fully queued. In a fully queued partition, every
    /// block is either on the new owners already or in the repair queue.
    queued: Mutex<(TableEpoch, BTreeSet<PartitionId>)>,
    /// The time of the last request for a count.
    requested: Mutex<Duration>,
    wake: Notify,
    latest: watch::Sender<Option<Count>>,
}

/// The result of a count, and the time at which it started.
#[derive(Clone)]
pub(super) struct Count {
    pub(super) begun: Duration,
    pub(super) result: Redundancy,
}

impl ReplicaCounter {
    pub(crate) fn new(replicas: u8) -> Self {
        Self {
            replicas,
            queued: Mutex::default(),
            requested: Mutex::default(),
            wake: Notify::new(),
            latest: watch::Sender::new(None),
        }
    }

    /// Records the moving partitions that are fully queued. In a fully queued partition, every block is either on the
    /// new owners already or in the repair queue.
    pub(crate) fn queued(&self, epoch: TableEpoch, partitions: BTreeSet<PartitionId>) {
        *self.queued.lock() = (epoch, partitions);
    }

    /// Returns the current replica counts. Waits briefly for a new count, and for servers that have not reported yet.
    pub(crate) async fn report(&self, context: &Context) -> Redundancy {
        let requested = context.clock.monotonic();
        let mut latest = self.latest.subscribe();
        *self.requested.lock() = requested;
        self.wake.notify_one();
        let is_new = |count: &Option<Count>| count.as_ref().is_some_and(|count| count.begun >= requested);
        let _ = tokio::time::timeout(COUNT_TIMEOUT, latest.wait_for(is_new)).await;
        let count = latest.borrow().clone();
        match count {
            Some(count) if count.begun >= requested => count.result,
            Some(count) => Redundancy { is_complete: false, ..count.result },
            None => Redundancy { replicas: self.replicas, ..Redundancy::default() },
        }
    }

    /// Publishes a count to the requests that wait for it.
    pub(super) fn publish(&self, count: Count) {
        self.latest.send_replace(Some(count));
    }

    /// Waits for a request that needs a new count, or until `timeout` has passed. `begun` is the time at which the last
    /// count started.
    pub(super) async fn wait_for_request(&self, begun: Duration, timeout: Duration) {
        // A request that arrived during the count needs a new count immediately.
        if *self.requested.lock() <= begun {
            let _ = tokio::time::timeout(timeout, self.wake.notified()).await;
        }
    }

    /// Counts the replicas of all blocks.
    pub(super) async fn count(
        &self,
        context: &Arc<Context>,
        chunk_servers: &ChunkServerRegistry,
    ) -> Result<Count, ServiceError> {
        let Observation { begun, is_complete, disk_view } =
            self.observe(context, chunk_servers, || *self.requested.lock()).await?;
        let disk_view = Arc::new(disk_view);
        let mut tally = Tally::new(&disk_view);
        for (range, all) in disk_view.runs() {
            let mut after = None;
            loop {
                let (shared, disk_view, range) = (context.clone(), disk_view.clone(), range.clone());
                let page = move || tally.page(&*shared.group.view(), &disk_view, range, all, after);
                (tally, after) = read_state(page).await?;
                if after.is_none() {
                    break;
                }
            }
        }
        let is_converting = folder_pools::is_converting(&*context.group.view()).map_err(broken)?;
        Ok(Count { begun, result: Redundancy { is_converting, ..tally.result(is_complete) } })
    }

    /// Determines which disks are present. First waits, for a limited time, until every server has reported after
    /// `since`.
    pub(crate) async fn observe(
        &self,
        context: &Context,
        chunk_servers: &ChunkServerRegistry,
        since: impl Fn() -> Duration + Send + Sync,
    ) -> Result<Observation, ServiceError> {
        let (timeout, now) = (context.options.timings.chunk_timeout, || context.clock.monotonic());
        let until = now() + REPORTS_TIMEOUT;
        let have_reported = |table: &PartitionTable| {
            chunk_servers.have_reported(since(), timeout, |disk| table.disks.contains_key(&disk), now())
        };
        while !have_reported(&*context.partition_table()?) && now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        context.group.linearize().await?;
        let (begun, table) = (now(), context.partition_table()?);
        let is_complete = have_reported(&table);
        let mut present = chunk_servers.live_disks(timeout, begun);
        if chunk_servers.is_learning(timeout, |disk| table.disks.contains_key(&disk), begun) {
            // A server that has not sent its first report yet is not counted as lost.
            present.extend(chunk_servers.working_disks());
        }
        let (epoch, mut queued) = self.queued.lock().clone();
        if epoch != table.epoch {
            queued.clear();
        }
        Ok(Observation { begun, is_complete, disk_view: DiskView { table, replicas: self.replicas, present, queued } })
    }
}

/// The state of the disks at one point in time.
pub(crate) struct Observation {
    begun: Duration,
    /// Whether all servers have reported, apart from those that are considered down.
    pub(crate) is_complete: bool,
    pub(crate) disk_view: DiskView,
}

/// The inputs of a count.
pub(crate) struct DiskView {
    pub(crate) table: Arc<PartitionTable>,
    pub(crate) replicas: u8,
    /// The disks that are reported as working.
    pub(crate) present: BTreeSet<DiskId>,
    /// The moving partitions that are fully queued. In a fully queued partition, every block is either on the new
    /// owners already or in the repair queue.
    pub(crate) queued: BTreeSet<PartitionId>,
}

impl DiskView {
    /// Returns the number of replicas of a block in the partition, given the disks that lack the block.
    pub(crate) fn copies(&self, partition: PartitionId, lacking: &[DiskId]) -> usize {
        let row = self.table.row(partition);
        let has = |disk: &&DiskId| self.present.contains(disk) && !lacking.contains(disk);
        let new = row.next.iter().filter(|disk| !row.current.contains(disk));
        let filled = if self.queued.contains(&partition) { new.filter(has).count() } else { 0 };
        row.current.iter().filter(has).count() + filled
    }

    /// Returns runs of consecutive partitions. The flag is true if every block in the run must be visited, because too
    /// few owners are present.
    fn runs(&self) -> Vec<(Range<u32>, bool)> {
        self.table.pools().flat_map(|pool| self.runs_of(pool)).collect()
    }

    fn runs_of(&self, pool: PoolId) -> Vec<(Range<u32>, bool)> {
        let (partitions, replicas) = (pool.partitions(self.table.rows.len() as u32), self.table.replicas_of(pool));
        let lacks = |partition: u32| self.copies(PartitionId(partition), &[]) < usize::from(replicas);
        if partitions.clone().filter(|partition| lacks(*partition)).count() > partitions.len() / 8 {
            // One scan of all blocks is faster than thousands of small scans.
            return vec![(partitions, true)];
        }
        let mut runs: Vec<(Range<u32>, bool)> = Vec::new();
        for partition in partitions {
            match runs.last_mut() {
                Some((range, all)) if *all == lacks(partition) => range.end = partition + 1,
                _ => runs.push((partition..partition + 1, lacks(partition))),
            }
        }
        runs
    }
}

/// Counts a whole view in one call, for tests.
#[cfg(test)]
pub(crate) fn count_all(view: &dyn ReadView, disk_view: &DiskView) -> Redundancy {
    let mut tally = Tally::new(disk_view);
    for (range, all) in disk_view.runs() {
        let mut after = None;
        loop {
            (tally, after) = tally.page(view, disk_view, range.clone(), all, after).unwrap();
            if after.is_none() {
                break;
            }
        }
    }
    tally.result(true)
}

/// The running totals of a count.
struct Tally {
    table: Arc<PartitionTable>,
    blocks: Vec<u64>,
    lost: Vec<LostBlock>,
}

/// The totals, and the block after which the count continues.
type Counted = Result<(Tally, Option<BlockId>), StorageError>;

impl Tally {
    fn new(DiskView { table, .. }: &DiskView) -> Self {
        Self { table: table.clone(), blocks: vec![0; usize::from(table.most_replicas())], lost: Vec::new() }
    }

    fn result(self, is_complete: bool) -> Redundancy {
        let fewest = self.blocks.iter().position(|blocks| *blocks > 0).unwrap_or(self.table.replicas.into());
        Redundancy {
            replicas: self.table.replicas,
            folder_replicas: self.table.pools().filter_map(PoolId::replicas).collect(),
            is_converting: false,
            fewest_copies: fewest as u8,
            blocks_by_copies: self.blocks,
            is_complete,
            lost: self.lost,
        }
    }

    /// Counts one page of a run.
    fn page(
        self,
        view: &dyn ReadView,
        disk_view: &DiskView,
        range: Range<u32>,
        all: bool,
        after: Option<BlockId>,
    ) -> Counted {
        if all { self.all(view, disk_view, range, after) } else { self.queue(view, disk_view, range) }
    }

    /// Counts one page of the blocks that files reference.
    fn all(mut self, view: &dyn ReadView, disk_view: &DiskView, range: Range<u32>, after: Option<BlockId>) -> Counted {
        let partitions = disk_view.table.rows.len() as u32;
        let blocks = partition_blocks::blocks_of_partitions(view, range, partitions, after, PAGE)?;
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return Ok((self, None)) };
        let mut lacking: BTreeMap<BlockId, Vec<DiskId>> = BTreeMap::new();
        missing::between(view, first, last, &mut |block, disks| {
            lacking.insert(block, disks.to_vec());
            ControlFlow::Continue(())
        })?;
        for block in &blocks {
            let copies = disk_view.copies(block.partition(partitions), lacking.get(block).map_or(&[], Vec::as_slice));
            self.add(view, block, copies)?;
        }
        Ok((self, (blocks.len() == PAGE).then_some(*last)))
    }

    /// Counts the blocks in the repair queue, for partitions that have all their owners.
    fn queue(mut self, view: &dyn ReadView, disk_view: &DiskView, range: Range<u32>) -> Counted {
        let partitions = disk_view.table.rows.len() as u32;
        let mut few = Vec::new();
        missing::in_partitions(view, range, partitions, &mut |block, lacking| {
            let copies = disk_view.copies(block.partition(partitions), lacking);
            if copies < usize::from(disk_view.table.replicas_of(block.pool)) {
                few.push((block, copies));
            }
            ControlFlow::Continue(())
        })?;
        for (block, copies) in few {
            // A block without replicas counts as lost only if a file references it.
            if copies > 0 || !partition_blocks::users_of(view, &block, 1)?.is_empty() {
                self.add(view, &block, copies)?;
            }
        }
        Ok((self, None))
    }

    fn add(&mut self, view: &dyn ReadView, block: &BlockId, copies: usize) -> Result<(), StorageError> {
        if copies < usize::from(self.table.replicas_of(block.pool)) {
            self.blocks[copies] += 1;
        }
        if copies == 0 && self.lost.len() < MAX_LOST_BLOCKS {
            let files = partition_blocks::users_of(view, block, MAX_LOST_BLOCK_FILES)?;
            self.lost.push(LostBlock { block: *block, files });
        }
        Ok(())
    }
}
