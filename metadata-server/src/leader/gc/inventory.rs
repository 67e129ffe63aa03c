//! Compares the blocks on the chunk servers with the blocks that files reference. Each run checks only a few disks
//! ([`super::inventory_schedule`]), and only one page of each disk's block list. The leader's load therefore does not
//! grow with the cluster. Instead, a round over all disks takes longer in a larger cluster.
//!
//! Unreferenced blocks are left behind when a chunk server is disconnected during a deletion, or when a client crashes.
//! Such a block is marked for deletion once it is so old that no upload can still need it. A block that is missing from
//! a disk to which it is assigned is added to the repair queue.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use cairn_net::transport::{TransportError, ask};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::{HeldBlock, MAX_INVENTORY_PAGE};
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use futures::future::join_all;

use super::collector;
use super::inventory_schedule::{Comparison, Schedule};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::repair;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::migrate::way_back;
use crate::namespace::{cluster, condemned, inventory_position, partition_blocks};
use crate::storage::{ReadView, StorageError};

/// The inventory saves its position after this many consecutive runs have compared pages. If a round over all disks
/// takes fewer runs, the position is not saved.
const RUNS_PER_POSITION: u32 = 5;
/// The timeout of a request for a page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of unreferenced blocks that are kept in memory. Later comparisons find the remaining blocks.
const ORPHANS_MAX: usize = 262_144;
/// The inventory adds nothing to the repair queue once the queue has this many entries. A later comparison finds the
/// missing blocks again.
const QUEUE_MAX: u64 = 16_384;
/// The delay before an incomplete comparison of a disk is repeated. A comparison is incomplete if the repair queue was
/// too long to take all missing blocks, or if a previous leader compared the first part of the disk.
const INCOMPLETE_DELAY: Duration = Duration::from_secs(60);
/// The delay before a disk is compared again if its server did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The inventory worker. It also marks for deletion the unreferenced blocks that earlier runs have found.
#[derive(Default)]
pub(crate) struct Inventory {
    /// None until the chunk servers have reported to this leader.
    schedule: Option<Schedule>,
    /// The number of consecutive runs that have compared pages. The count is reset when the position is saved.
    busy_runs: u32,
    /// The earliest time of the next search for disks that are due, which visits every disk.
    next_search: Duration,
    /// The unreferenced blocks, each with the time at which it was first found and the disks that have it.
    orphans: BTreeMap<BlockId, (Duration, Vec<DiskId>)>,
}

impl Worker for Inventory {
    const NAME: &'static str = "inventory";
    const TASK: &'static str = "find unreferenced and missing blocks on the disks";
    const INTERVAL: Duration = Duration::from_millis(200);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        // The inventory does not run if the chunk servers' data belongs to another metadata group. This group may then
        // have no files, and the inventory would mark every block for deletion.
        if leader.second_group.check().is_err() {
            return Ok(Next::Idle);
        }
        let (now, timings) = (context.clock.monotonic(), &context.options.timings);
        if self.schedule.is_none() && !leader.chunk_servers.is_learning(timings.chunk_timeout, |_| true, now) {
            let position = inventory_position::read(&*context.group.view()).map_err(broken)?;
            self.schedule = Some(Schedule::starting_at(position));
        }
        // If this fails, the next comparison finds the blocks again.
        let result = condemn(context, leader, self.take_old(timings.orphan_age, now)).await.map_err(Failure::new);
        let Some(mut schedule) = self.schedule.take() else { return Ok(Next::Idle) };
        if now >= self.next_search {
            self.next_search = now + leader.chunk_servers.pace().scan_pause();
            schedule.start_due(&leader.chunk_servers.servers(), context.clock.monotonic());
        } else if schedule.running.is_empty() {
            // This pause must not reset `busy_runs`, because the round has not ended.
            self.schedule = Some(schedule);
            return result.map(|()| Next::Idle);
        }
        let stored = self.store_position(context, &schedule).await.map_err(Failure::new);
        let compared = self.compare_pages(context, leader, &mut schedule).await;
        self.schedule = Some(schedule);
        result.and(stored).and(compared).map(|()| Next::Idle)
    }
}

impl Inventory {
    /// Saves the inventory's position after every `RUNS_PER_POSITION` consecutive runs that compared pages.
    async fn store_position(&mut self, context: &Context, schedule: &Schedule) -> Result<(), ServiceError> {
        self.busy_runs = if schedule.running.is_empty() { 0 } else { self.busy_runs + 1 };
        if self.busy_runs < RUNS_PER_POSITION {
            return Ok(());
        }
        self.busy_runs = 0;
        let position = schedule.position();
        context.propose(Action::RecordInventoryPosition { disk: position.disk, after: position.after }).await.map(drop)
    }

    /// Compares the next page of every running comparison. An error ends only the comparison of that disk.
    async fn compare_pages(
        &mut self,
        context: &Context,
        leader: &Leader,
        schedule: &mut Schedule,
    ) -> Result<(), Failure> {
        let (disks, mut pages) = (schedule.running.len() as u64, Vec::new());
        for comparison in &mut schedule.running {
            pages.push(compare_page(context, leader, comparison, disks));
        }
        let (pages, mut ended, mut result) = (join_all(pages).await, Vec::new(), Ok(()));
        let now = context.clock.monotonic();
        for (&Comparison { disk, after, missed, is_complete, .. }, page) in schedule.running.iter().zip(pages) {
            let delay = match page {
                Ok(orphans) => {
                    self.note_orphans(disk, orphans, now);
                    if after.is_some() {
                        continue;
                    }
                    let interval = context.options.timings.inventory_interval;
                    if is_complete { interval } else { INCOMPLETE_DELAY.min(interval) }
                }
                Err(error) => {
                    result = result.and(Err(Failure::expected(format!("disk {disk}: {error}"))));
                    RETRY_DELAY
                }
            };
            if missed > 0 {
                tracing::warn!(%disk, blocks = missed, "a disk is missing blocks that it should store; repairing them");
            }
            ended.push((disk, now + delay));
        }
        ended.into_iter().for_each(|(disk, due)| schedule.end(disk, due));
        result
    }

    fn note_orphans(&mut self, disk: DiskId, blocks: Vec<BlockId>, now: Duration) {
        for block in blocks {
            if self.orphans.len() >= ORPHANS_MAX && !self.orphans.contains_key(&block) {
                continue;
            }
            let (_, disks) = self.orphans.entry(block).or_insert((now, Vec::new()));
            if !disks.contains(&disk) {
                disks.push(disk);
            }
        }
    }

    /// Removes and returns one batch of the blocks that were found at least `age` ago.
    fn take_old(&mut self, age: Duration, now: Duration) -> BTreeMap<BlockId, Vec<DiskId>> {
        let old = self.orphans.iter().filter(|(_, (found, _))| now >= *found + age);
        let blocks: Vec<BlockId> = old.map(|(block, _)| *block).take(tunables().blocks_per_command).collect();
        blocks.into_iter().filter_map(|block| Some((block, self.orphans.remove(&block)?.1))).collect()
    }
}

/// Marks the given blocks for deletion if they are still unreferenced. Every disk that has such a block deletes its
/// replica, even if the disk is not an owner of the block.
async fn condemn(
    context: &Context,
    leader: &Leader,
    mut orphans: BTreeMap<BlockId, Vec<DiskId>>,
) -> Result<(), ServiceError> {
    {
        let view = context.group.view();
        // If the namespace is empty, the metadata servers may have lost their data, so nothing is deleted. Nor is
        // anything deleted while an upgrade can be rolled back.
        if cluster::has_only_the_root(&*view).map_err(broken)? || way_back::until(&*view).map_err(broken)?.is_some() {
            return Ok(());
        }
        let mut found = BTreeMap::new();
        for (block, disks) in orphans {
            if !condemned::is_referenced(&*view, &block).map_err(broken)? {
                found.insert(block, disks);
            }
        }
        orphans = found;
    }
    if orphans.is_empty() {
        return Ok(());
    }
    let blocks = Vec::from_iter(orphans.keys().map(|name| name.whole()).collect::<BTreeSet<_>>());
    let Some(generation) = collector::record_condemned(&context.propose(Action::CondemnBlocks { blocks }).await?)
    else {
        return Ok(());
    };
    let strays = strays(&*context.group.view(), generation, orphans).map_err(broken)?;
    leader.collection.batches.lock().add_strays(generation, strays);
    Ok(())
}

/// Returns, for each disk, the blocks in `orphans` that were marked for deletion in `generation`. The other blocks in
/// `orphans` were not marked, because a commit referenced them before the marking command was applied.
fn strays(
    view: &dyn ReadView,
    generation: Generation,
    orphans: BTreeMap<BlockId, Vec<DiskId>>,
) -> Result<BTreeMap<DiskId, Vec<BlockId>>, StorageError> {
    let condemned: BTreeSet<BlockId> = condemned::blocks_of_batch(view, generation)?.into_iter().collect();
    let mut strays: BTreeMap<DiskId, Vec<BlockId>> = BTreeMap::new();
    for (block, disks) in orphans.into_iter().filter(|(block, _)| condemned.contains(&block.whole())) {
        disks.into_iter().for_each(|disk| strays.entry(disk).or_default().push(block));
    }
    Ok(strays)
}

/// Compares the next page of a disk, and returns its unreferenced blocks. After the last page, `comparison.after` is
/// None. The free space of the repair queue is divided among `disks` comparisons.
async fn compare_page(
    context: &Context,
    leader: &Leader,
    comparison: &mut Comparison,
    disks: u64,
) -> Result<Vec<BlockId>, CompareError> {
    let Comparison { disk, address, after, .. } = *comparison;
    // The view of the metadata is taken before the disk is asked for its list of blocks. In the opposite order, a block
    // that was stored and committed between the two steps would wrongly appear to be missing from the disk.
    context.group.linearize().await?;
    let (view, table, deleting) = (context.group.view(), context.partition_table()?, leader.collection.deleting());
    let (stored, end) = page(context, address, disk, after).await?;
    let upto = if end { None } else { stored.last().map(|last| last.block) };
    let (Differences { orphans, missing }, max_missing) = read_state(move || {
        let max_missing = QUEUE_MAX.saturating_sub(cluster::under_replicated_blocks(&*view)?).div_ceil(disks) as usize;
        Ok((differences(&*view, &table, disk, (&stored, &deleting), (after, upto), max_missing)?, max_missing))
    })
    .await?;
    comparison.is_complete &= missing.len() < max_missing;
    let damaged = missing.into_iter().map(|block| (block, disk)).collect();
    comparison.missed += repair::record_findings(context, RequestId::NONE, damaged).await?;
    comparison.after = upto;
    Ok(orphans)
}

/// The reason why the contents of a disk could not be compared.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CompareError {
    #[error(transparent)]
    State(#[from] ServiceError),
    #[error(transparent)]
    Disk(#[from] TransportError),
    #[error("{0} sent an unexpected response to an inventory request")]
    Other(SocketAddr),
}

pub(crate) async fn page(
    context: &Context,
    address: SocketAddr,
    disk: DiskId,
    after: Option<BlockId>,
) -> Result<(Vec<HeldBlock>, bool), CompareError> {
    let message = typed!(ChunkRequest::Inventory { disk, after, limit: MAX_INVENTORY_PAGE });
    match ask(&*context.transport, address, REQUEST_TIMEOUT, &message).await? {
        (blocks, end) if end || !blocks.is_empty() => Ok((blocks, end)),
        _ => Err(CompareError::Other(address)),
    }
}

/// The unreferenced and the missing blocks of a disk.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Differences {
    /// The unreferenced blocks, except those that a deletion in progress will remove.
    pub(crate) orphans: Vec<BlockId>,
    /// The referenced blocks that the disk should have, but that are missing or damaged on the disk.
    pub(crate) missing: Vec<BlockId>,
}

/// Compares `stored` with the blocks that files reference. `stored` must contain all blocks on the disk that are
/// greater than `after` and not greater than `upto`, where None means no bound. `deleting` contains the generations
/// whose blocks were being deleted when the disk was queried. At most `max_missing` missing blocks are returned.
pub(crate) fn differences(
    view: &dyn ReadView,
    table: &PartitionTable,
    disk: DiskId,
    (stored, deleting): (&[HeldBlock], &BTreeSet<Generation>),
    (after, upto): (Option<BlockId>, Option<BlockId>),
    max_missing: usize,
) -> Result<Differences, StorageError> {
    let mut found = Differences::default();
    // For each block, the map records whether the replica is intact, whether a file references the block, and the
    // replica's generation.
    let mut stored: BTreeMap<BlockId, (bool, bool, Generation)> =
        stored.iter().map(|stored| (stored.block, (!stored.is_damaged, false, stored.generation))).collect();
    for (run, mut from) in owned_runs(table, disk, (after, upto)) {
        let partitions = table.rows.len() as u32;
        let limit = tunables().referenced_blocks_page;
        loop {
            let page = partition_blocks::blocks_of_partitions(view, run.clone(), partitions, from, limit)?;
            let is_last = page.len() < limit || page.last().copied() >= upto && upto.is_some();
            for block in page.iter().take_while(|block| upto.is_none_or(|upto| **block <= upto)) {
                let is_intact = stored.get_mut(block).is_some_and(|(is_intact, is_referenced, _)| {
                    *is_referenced = true;
                    *is_intact
                });
                if !is_intact && found.missing.len() < max_missing && condemned::wanted(view, block, disk)?.is_none() {
                    found.missing.push(*block);
                }
            }
            if is_last || found.missing.len() >= max_missing {
                break;
            }
            from = page.last().copied();
        }
    }
    for (block, (_, _, generation)) in stored.into_iter().filter(|(_, (_, is_referenced, _))| !is_referenced) {
        // A block that is already marked for deletion can still remain on the disk, and must then be marked again. This
        // happens in two cases. A late upload may have stored the block again after it was marked. Or a late repair or
        // partition move may have copied the block to the disk after the disk had confirmed the deletion.
        let stays = |condemned| generation >= condemned || !deleting.contains(&condemned);
        let stays = condemned::recorded(view, &block)?.is_none_or(stays);
        if stays && !condemned::is_referenced(view, &block)? {
            found.orphans.push(block);
        }
    }
    Ok(found)
}

type Runs = Vec<(Range<u32>, Option<BlockId>)>;

/// Returns the partitions that the disk owns within a range of blocks. Consecutive partitions are combined into one
/// group. Each group comes with the block ID after which a scan of the group must start.
fn owned_runs(table: &PartitionTable, disk: DiskId, (after, upto): (Option<BlockId>, Option<BlockId>)) -> Runs {
    let count = table.rows.len() as u32;
    if count == 0 {
        return Vec::new();
    }
    let place = |block: BlockId| (block.pool, block.partition(count));
    let (first, last) = (after.map(place), upto.map(place));
    let is_within = |at| first.is_none_or(|first| first <= at) && last.is_none_or(|last| at <= last);
    let owned =
        table.partitions().filter(|(partition, row)| is_within((partition.pool(), *partition)) && row.owns(disk));
    let owned: Vec<u32> = owned.map(|(partition, _)| partition.0).collect();
    let runs = owned.chunk_by(|a, b| a + 1 == *b);
    runs.map(|run| (run[0]..run[run.len() - 1] + 1, after.filter(|after| after.partition(count).0 == run[0]))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
    use cairn_proto::ids::{InodeId, TableEpoch};
    use cairn_proto::protocol::metadata::{Mutation, NewNode};

    use crate::namespace::test_kit::machine::Machine;
    use crate::tests::{block, row, table_of};

    /// Creates a state in which a file references these blocks.
    fn referring(blocks: &[u8]) -> Machine {
        let mut machine = Machine::with(4, 1);
        let session = machine.open_session();
        let inode = machine.create(session, InodeId::ROOT, "file", NewNode::File, None).inode;
        let extents = (0..).zip(blocks).map(|(offset, first)| {
            let content =
                ExtentContent::Block(BlockReference { block: block(*first), block_offset: 0, block_length: 1 });
            NewExtent { extent: Extent { offset, length: 1, content }, missed: vec![], table: TableEpoch(0) }
        });
        let commit = Mutation::CommitStored {
            inode,
            extents: extents.collect(),
            generations: vec![Generation(1); blocks.len()],
            append: false,
            minimum_size: 0,
            mtime: None,
            clear_suid_sgid: false,
        };
        machine.mutate(session, commit).unwrap();
        machine
    }

    #[test]
    fn pages_of_a_disk_are_compared_with_what_files_refer_to() {
        let mut machine = referring(&[1, 2, 70, 130, 131, 200]);
        // Partitions begin at 0, 64, 128 and 192; the disk owns the first and the third.
        let table = table_of(1, [1, 2, 1, 2].map(|disk| row(&[disk], &[])).into());
        let stored = |first: u8, is_damaged: bool| HeldBlock {
            block: block(first),
            generation: Generation(1),
            stored_bytes: 1,
            is_damaged,
        };
        let compare = |machine: &Machine, stored: &[HeldBlock], range, max_missing| {
            let deleting = BTreeSet::from([Generation(2)]);
            let found = differences(&machine.base, &table, DiskId(1), (stored, &deleting), range, max_missing).unwrap();
            let firsts = |blocks: Vec<BlockId>| blocks.iter().map(|block| block.hash.0[0]).collect::<Vec<_>>();
            (firsts(found.orphans), firsts(found.missing))
        };
        let differences = |stored: &[HeldBlock], range, max_missing| compare(&machine, stored, range, max_missing);
        let has = [stored(1, false), stored(3, false), stored(70, false), stored(71, false), stored(130, true)];
        let all = (None, None);
        assert_eq!(differences(&has, all, 100), (vec![3, 71], vec![2, 130, 131]));
        assert_eq!(differences(&has, all, 1), (vec![3, 71], vec![2]), "the repair queue has no more room");
        assert_eq!(differences(&has[..2], (None, Some(block(3))), 100), (vec![3], vec![2]));
        assert_eq!(differences(&has[2..], (Some(block(3)), Some(block(130))), 100), (vec![71], vec![130]));
        assert_eq!(differences(&[], (Some(block(130)), None), 100), (vec![], vec![131]));
        machine.act(Action::CondemnBlocks { blocks: vec![block(3), block(71)] });
        let newer = HeldBlock { generation: Generation(2), ..stored(71, false) };
        assert_eq!(
            compare(&machine, &[stored(3, false), newer], all, 1).0,
            [71],
            "it was put again since, and only the other one goes"
        );
    }

    #[test]
    fn a_block_that_a_file_refers_to_again_is_deleted_nowhere() {
        let mut machine = referring(&[1]);
        machine.act(Action::CondemnBlocks { blocks: vec![block(1), block(2)] });
        let found = BTreeMap::from([(block(1), vec![DiskId(7)]), (block(2), vec![DiskId(7), DiskId(8)])]);
        let strays = strays(&machine.base, Generation(2), found).unwrap();
        assert_eq!(strays, BTreeMap::from([(DiskId(7), vec![block(2)]), (DiskId(8), vec![block(2)])]));
    }

    #[test]
    fn a_block_without_files_is_condemned_when_it_is_old_enough() {
        let second = Duration::from_secs(1);
        let mut rounds = Inventory::default();
        rounds.note_orphans(DiskId(1), vec![block(1), block(2)], second);
        rounds.note_orphans(DiskId(2), vec![block(1)], second * 5);
        assert!(rounds.take_old(second * 10, second * 10).is_empty());
        let old = rounds.take_old(second * 10, second * 11);
        assert_eq!(old[&block(1)], [DiskId(1), DiskId(2)]);
        assert_eq!(old.len(), 2);
        assert!(rounds.take_old(second * 10, second * 99).is_empty(), "the next round finds it again if it stays");
    }
}
