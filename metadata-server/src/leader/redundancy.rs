//! Counts copies: a disk has a block of its partition if it reports, works, and is not in the repair queue for
//! it. Where all owners of a partition do, only the queue must be looked at; where one is missing, every block
//! that files refer to. The count is made anew for each question, in pages, beside everything else, and after
//! every server has reported once more: what an administrator has just done to a disk must be in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use cairn_common::block::BlockId;
use cairn_common::ids::{DiskId, PartitionId, PoolId, TableEpoch};
use cairn_common::partition_table::PartitionTable;
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::redundancy::{LostBlock, MAX_LOST_BLOCK_FILES, MAX_LOST_BLOCKS, Redundancy};
use cairn_common::telemetry::metric_names::BLOCKS_BY_COPIES;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::chunk_server_registry::ChunkServerRegistry;
use super::context::{Context, broken, read_state};
use crate::namespace::{folder_pools, missing, partition_blocks};
use crate::storage::{ReadView, StorageError};

/// A count waits so long for the next reports of all servers.
const REPORTS_PATIENCE: Duration = Duration::from_millis(700);
/// Who asks waits so long for a new count.
const PATIENCE: Duration = Duration::from_millis(900);
/// Blocks are counted this often although nobody asks, so that the log names lost ones.
const INTERVAL: Duration = Duration::from_secs(30);
/// Between two counts so many times the length of the last one passes.
const REST: u32 = 4;
/// Between two looks whether servers have reported.
const PAUSE: Duration = Duration::from_millis(50);
/// Blocks that one blocking read covers.
const PAGE: usize = 8192;

/// The newest count, and what it needs to know.
pub(crate) struct CopyCounter {
    replicas: u8,
    /// Moving partitions whose new owners have all that is not in the queue, in the table of that epoch.
    queued: Mutex<(TableEpoch, BTreeSet<PartitionId>)>,
    /// When somebody last asked.
    asked: Mutex<Duration>,
    wake: Notify,
    latest: watch::Sender<Option<Count>>,
}

#[derive(Clone)]
struct Count {
    begun: Duration,
    result: Redundancy,
}

impl CopyCounter {
    pub(crate) fn new(replicas: u8) -> Self {
        Self {
            replicas,
            queued: Mutex::default(),
            asked: Mutex::default(),
            wake: Notify::new(),
            latest: watch::Sender::new(None),
        }
    }

    /// All blocks of these moving partitions are in the queue for their new owners, or on them.
    pub(crate) fn queued(&self, epoch: TableEpoch, partitions: BTreeSet<PartitionId>) {
        *self.queued.lock() = (epoch, partitions);
    }

    /// How many copies there are now. Waits a moment for the count, and for servers that have not reported yet.
    pub(crate) async fn report(&self, context: &Context) -> Redundancy {
        let asked = context.clock.monotonic();
        let mut latest = self.latest.subscribe();
        *self.asked.lock() = asked;
        self.wake.notify_one();
        let is_new = |count: &Option<Count>| count.as_ref().is_some_and(|count| count.begun >= asked);
        let _ = tokio::time::timeout(PATIENCE, latest.wait_for(is_new)).await;
        let count = latest.borrow().clone();
        match count {
            Some(count) if count.begun >= asked => count.result,
            Some(count) => Redundancy { is_complete: false, ..count.result },
            None => Redundancy { replicas: self.replicas, ..Redundancy::default() },
        }
    }

    /// Counts whenever somebody asks, for as long as this server leads.
    pub(crate) async fn run(&self, context: &Arc<Context>, chunk_servers: &ChunkServerRegistry) {
        let mut logged = 0;
        loop {
            match self.count(context, chunk_servers).await {
                Ok(count) => {
                    logged = log_lost_blocks(&count.result, logged);
                    set_gauges(&count.result.blocks_by_copies);
                    let begun = count.begun;
                    let took = context.clock.monotonic().saturating_sub(begun);
                    self.latest.send_replace(Some(count));
                    tokio::time::sleep((took * REST).min(INTERVAL)).await;
                    // Whoever asked meanwhile is not answered yet.
                    if *self.asked.lock() <= begun {
                        let _ = tokio::time::timeout(INTERVAL, self.wake.notified()).await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "copies of blocks cannot be counted; tries again");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn count(&self, context: &Arc<Context>, chunk_servers: &ChunkServerRegistry) -> Result<Count, ServiceError> {
        let Seen { begun, is_complete, sight } = self.see(context, chunk_servers, || *self.asked.lock()).await?;
        let sight = Arc::new(sight);
        let mut tally = Tally::new(&sight);
        for (range, all) in sight.runs() {
            let mut after = None;
            loop {
                let (shared, sight, range) = (context.clone(), sight.clone(), range.clone());
                let page = move || tally.page(&*shared.group.view(), &sight, range, all, after);
                (tally, after) = read_state(page).await?;
                if after.is_none() {
                    break;
                }
            }
        }
        let is_converting = folder_pools::is_converting(&*context.group.view()).map_err(broken)?;
        Ok(Count { begun, result: Redundancy { is_converting, ..tally.result(is_complete) } })
    }

    /// Looks which disks are there, after every server has reported `since` then, or has had time to.
    pub(crate) async fn see(
        &self,
        context: &Context,
        chunk_servers: &ChunkServerRegistry,
        since: impl Fn() -> Duration + Send + Sync,
    ) -> Result<Seen, ServiceError> {
        let (timeout, now) = (context.options.timings.chunk_timeout, || context.clock.monotonic());
        let until = now() + REPORTS_PATIENCE;
        let have_reported = |table: &PartitionTable| {
            chunk_servers.have_reported(since(), timeout, |disk| table.disks.contains_key(&disk), now())
        };
        while !have_reported(&*context.partition_table()?) && now() < until {
            tokio::time::sleep(PAUSE).await;
        }
        context.group.linearize().await?;
        let (begun, table) = (now(), context.partition_table()?);
        let is_complete = have_reported(&table);
        let mut present = chunk_servers.live_disks(timeout, begun);
        if chunk_servers.is_learning(timeout, |disk| table.disks.contains_key(&disk), begun) {
            // A server that has not reported yet is not called lost.
            present.extend(chunk_servers.working_disks());
        }
        let (epoch, mut queued) = self.queued.lock().clone();
        if epoch != table.epoch {
            queued.clear();
        }
        Ok(Seen { begun, is_complete, sight: Sight { table, replicas: self.replicas, present, queued } })
    }
}

/// Sets how many blocks have 0, 1, … copies, where that is too few.
pub(crate) fn set_gauges(blocks_by_copies: &[u64]) {
    for (copies, blocks) in blocks_by_copies.iter().enumerate() {
        metrics::gauge!(BLOCKS_BY_COPIES, "copies" => copies.to_string()).set(*blocks as f64);
    }
}

/// Writes to the log that blocks were lost, when their number changes.
fn log_lost_blocks(result: &Redundancy, logged: u64) -> u64 {
    let lost = result.blocks_by_copies.first().copied().unwrap_or(0);
    if !result.is_complete || lost == logged {
        return logged;
    }
    match result.lost.first() {
        Some(LostBlock { block, files }) => tracing::error!(
            blocks = lost, example = %block, ?files,
            "no disk that works and reports has these blocks. Bring back the disks that had them: mount them, start \
             their servers. What is lost for good must be restored from a backup, or deleted"
        ),
        None => tracing::info!("every block has a copy again"),
    }
    lost
}

/// The disks at one moment.
pub(crate) struct Seen {
    begun: Duration,
    /// Every server has reported that is not taken for down.
    pub(crate) is_complete: bool,
    pub(crate) sight: Sight,
}

/// What a count goes by.
pub(crate) struct Sight {
    pub(crate) table: Arc<PartitionTable>,
    pub(crate) replicas: u8,
    /// Disks that report and work.
    pub(crate) present: BTreeSet<DiskId>,
    /// Moving partitions whose new owners have all that is not in the queue.
    pub(crate) queued: BTreeSet<PartitionId>,
}

impl Sight {
    /// Copies of a block of the partition that these disks lack.
    pub(super) fn copies(&self, partition: PartitionId, lacking: &[DiskId]) -> usize {
        let row = self.table.row(partition);
        let has = |disk: &&DiskId| self.present.contains(disk) && !lacking.contains(disk);
        let new = row.next.iter().filter(|disk| !row.current.contains(disk));
        let filled = if self.queued.contains(&partition) { new.filter(has).count() } else { 0 };
        row.current.iter().filter(has).count() + filled
    }

    /// Runs of partitions; true: every block must be looked at, because too few owners are there.
    fn runs(&self) -> Vec<(Range<u32>, bool)> {
        self.table.pools().flat_map(|pool| self.runs_of(pool)).collect()
    }

    fn runs_of(&self, pool: PoolId) -> Vec<(Range<u32>, bool)> {
        let (partitions, replicas) = (pool.partitions(self.table.rows.len() as u32), self.table.replicas_of(pool));
        let lacks = |partition: u32| self.copies(PartitionId(partition), &[]) < usize::from(replicas);
        if partitions.clone().filter(|partition| lacks(*partition)).count() > partitions.len() / 8 {
            // One walk through everything is shorter than thousands of small ones.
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

/// The count of a whole view at once, for tests.
#[cfg(test)]
pub(crate) fn count_all(view: &dyn ReadView, sight: &Sight) -> Redundancy {
    let mut tally = Tally::new(sight);
    for (range, all) in sight.runs() {
        let mut after = None;
        loop {
            (tally, after) = tally.page(view, sight, range.clone(), all, after).unwrap();
            if after.is_none() {
                break;
            }
        }
    }
    tally.result(true)
}

/// Numbers while they grow.
struct Tally {
    table: Arc<PartitionTable>,
    blocks: Vec<u64>,
    lost: Vec<LostBlock>,
}

/// The numbers, and the block behind which the count goes on.
type Counted = Result<(Tally, Option<BlockId>), StorageError>;

impl Tally {
    fn new(Sight { table, .. }: &Sight) -> Self {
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

    /// A page of a run.
    fn page(self, view: &dyn ReadView, sight: &Sight, range: Range<u32>, all: bool, after: Option<BlockId>) -> Counted {
        if all { self.all(view, sight, range, after) } else { self.queue(view, sight, range) }
    }

    /// A page of the blocks that files refer to.
    fn all(mut self, view: &dyn ReadView, sight: &Sight, range: Range<u32>, after: Option<BlockId>) -> Counted {
        let partitions = sight.table.rows.len() as u32;
        let blocks = partition_blocks::blocks_of_partitions(view, range, partitions, after, PAGE)?;
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return Ok((self, None)) };
        let mut lacking: BTreeMap<BlockId, Vec<DiskId>> = BTreeMap::new();
        missing::between(view, first, last, &mut |block, disks| {
            lacking.insert(block, disks.to_vec());
            ControlFlow::Continue(())
        })?;
        for block in &blocks {
            let copies = sight.copies(block.partition(partitions), lacking.get(block).map_or(&[], Vec::as_slice));
            self.add(view, block, copies)?;
        }
        Ok((self, (blocks.len() == PAGE).then_some(*last)))
    }

    /// The blocks in the queue, whose partitions have all owners.
    fn queue(mut self, view: &dyn ReadView, sight: &Sight, range: Range<u32>) -> Counted {
        let partitions = sight.table.rows.len() as u32;
        let mut few = Vec::new();
        missing::in_partitions(view, range, partitions, &mut |block, lacking| {
            let copies = sight.copies(block.partition(partitions), lacking);
            if copies < usize::from(sight.table.replicas_of(block.pool)) {
                few.push((block, copies));
            }
            ControlFlow::Continue(())
        })?;
        for (block, copies) in few {
            // What nobody has and no file needs is not missed.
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
