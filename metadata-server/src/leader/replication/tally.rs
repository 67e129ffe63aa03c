//! Counts the replicas of blocks, in steps of limited cost. The count assumes that every owner of a block has a replica
//! if the owner is reported as working. It then subtracts the replicas that the repair queue lists as missing or
//! damaged. If all owners of a partition are working, reading the repair queue is enough. If any owner is not working,
//! every referenced block of the partition must be visited. The partitions with the fewest owners are visited first, so
//! that the first step finds the blocks that are most at risk.
//!
//! A coded block counts as having the number of replicas that would tolerate the loss of as many servers.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskId, PartitionId, PoolId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::redundancy::{LostBlock, MAX_LOST_BLOCK_FILES, MAX_LOST_BLOCKS, Redundancy};

use crate::namespace::{missing, partition_blocks};
use crate::placement::spare_groups;
use crate::storage::{ReadView, StorageError};

const FIRST_BLOCK: BlockId = BlockId { pool: PoolId(0), hash: BlockHash([0; 32]) };
const LAST_BLOCK: BlockId = BlockId { pool: PoolId(u16::MAX), hash: BlockHash([u8::MAX; 32]) };
/// The cost of looking up the files that use one block, expressed as a number of sequential record reads.
pub(crate) const LOOKUP_COST: usize = 16;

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
    /// Returns the working disks that have a replica or a shard in this row, given the disks that lack it.
    fn in_row(&self, part: PartitionId, lacking: &[DiskId]) -> impl Iterator<Item = DiskId> {
        let row = self.table.row(part);
        let filled = row.next.iter().filter(move |disk| !row.current.contains(disk) && self.queued.contains(&part));
        row.current
            .iter()
            .chain(filled)
            .copied()
            .filter(move |disk| self.present.contains(disk) && !lacking.contains(disk))
    }

    /// Returns a disk for each available replica or shard of a block in the partition. `lacking` lists the disks that
    /// lack each part of the block, or is empty.
    pub(crate) fn holders(&self, partition: PartitionId, lacking: &[Vec<DiskId>]) -> Vec<DiskId> {
        // A shard that is moving counts once.
        let most = partition.pool().code().map_or(usize::MAX, |_| 1);
        let lacking = lacking.iter().map(Vec::as_slice).chain(std::iter::repeat(&[][..]));
        partition.parts().zip(lacking).flat_map(|(part, lacking)| self.in_row(part, lacking).take(most)).collect()
    }

    /// Returns the holders of the block that entries of the repair queue are about. Those of a coded block are returned
    /// only for the first of its shards in the queue, so that it counts once.
    pub(crate) fn holders_of_queued(
        &self,
        view: &dyn ReadView,
        name: BlockId,
        lacking: &[DiskId],
    ) -> Result<Option<Vec<DiskId>>, StorageError> {
        let partition = name.whole().partition(self.table.rows.len() as u32);
        let Some((_, position)) = name.pool.shard() else { return Ok(Some(self.in_row(partition, lacking).collect())) };
        let lacking = missing::of_parts(view, name.whole())?;
        let is_first = lacking.iter().position(|disks| !disks.is_empty()) == Some(position.into());
        Ok(is_first.then(|| self.holders(partition, &lacking)))
    }

    /// Returns the number of replicas that these holders amount to. Shards on one server are lost together.
    fn copies_on(&self, pool: PoolId, holders: &[DiskId]) -> usize {
        let Some(needed) = pool.code().map(|code| usize::from(code.data())) else { return holders.len() };
        let servers = holders.iter().map(|disk| self.table.disks.get(disk).map(|location| location.node));
        usize::from(holders.len() >= needed) + usize::from(spare_groups(servers, needed))
    }

    /// Returns the number of replicas of the partition's blocks that are not in the repair queue.
    pub(crate) fn copies(&self, partition: PartitionId) -> usize {
        match partition.pool().code() {
            Some(_) => self.copies_on(partition.pool(), &self.holders(partition, &[])),
            None => self.in_row(partition, &[]).count(),
        }
    }

    /// Works like [`Self::holders_of_queued`], but returns the block and its number of replicas.
    pub(crate) fn of_queued(
        &self,
        view: &dyn ReadView,
        name: BlockId,
        lacking: &[DiskId],
    ) -> Result<Option<(BlockId, usize)>, StorageError> {
        let block = name.whole();
        Ok(self.holders_of_queued(view, name, lacking)?.map(|holders| (block, self.copies_on(block.pool, &holders))))
    }

    /// Returns the ranges of partitions whose blocks must be visited. The partitions with the fewest replicas come
    /// first.
    fn runs(&self) -> VecDeque<Run> {
        let mut runs = Vec::new();
        for pool in self.table.block_pools() {
            let all = pool.partitions(self.table.rows.len() as u32);
            let mut by_copies = vec![Vec::new(); self.table.replicas_of(pool).into()];
            for partition in all.clone() {
                if let Some(partitions) = by_copies.get_mut(self.copies(PartitionId(partition))) {
                    partitions.push(partition);
                }
            }
            for (copies, partitions) in by_copies.into_iter().enumerate() {
                let run = |partitions| Run { partitions, copies, after: None };
                if partitions.len() > all.len() / 8 {
                    // One scan of all blocks is faster than thousands of small scans.
                    runs.push(run(all.clone()));
                } else {
                    let adjacent = partitions.chunk_by(|a, b| a + 1 == *b);
                    runs.extend(adjacent.map(|part| run(part[0]..part[part.len() - 1] + 1)));
                }
            }
        }
        runs.sort_by_key(|run| run.copies);
        runs.into()
    }
}

/// Returns the number of records that [`DiskView::of_queued`] takes into account for these entries.
pub(crate) fn cost_of(name: BlockId, lacking: &[DiskId]) -> usize {
    name.pool.shard().map_or(lacking.len(), |(code, _)| code.width().into())
}

/// A range of partitions to scan. The scan counts only the blocks of partitions that have exactly `copies` working
/// owners.
struct Run {
    partitions: Range<u32>,
    copies: usize,
    /// The block after which the run continues.
    after: Option<BlockId>,
}

/// A count in progress.
pub(crate) struct Tally {
    disk_view: DiskView,
    /// The block at which the scan of the repair queue continues, or None at the end of the queue.
    next_queued: Option<BlockId>,
    runs: VecDeque<Run>,
    blocks: Vec<u64>,
    lost: Vec<LostBlock>,
}

impl Tally {
    pub(crate) fn new(disk_view: DiskView) -> Self {
        let (runs, blocks) = (disk_view.runs(), vec![0; disk_view.table.most_replicas().into()]);
        Self { disk_view, next_queued: Some(FIRST_BLOCK), runs, blocks, lost: Vec::new() }
    }

    /// Reads about `limit` entries of the repair queue, and at most `limit` blocks from partitions with fewer working
    /// owners than the replication factor. A count that takes several steps is approximate if the state changes between
    /// the steps.
    pub(crate) fn step(&mut self, view: &dyn ReadView, limit: usize) -> Result<(), StorageError> {
        self.count_queue(view, limit)?;
        self.count_runs(view, limit)
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.next_queued.is_none() && self.runs.is_empty()
    }

    /// Returns the table that the count is based on.
    pub(crate) fn table(&self) -> &Arc<PartitionTable> {
        &self.disk_view.table
    }

    /// Returns whether a disk has come back: this count treats it as missing, but the `later` count treats it as
    /// present.
    pub(crate) fn is_outdated_by(&self, later: &Self) -> bool {
        let mut appeared = later.disk_view.present.difference(&self.disk_view.present);
        appeared.any(|disk| self.table().disks.contains_key(disk))
    }

    /// Returns what has been counted so far. If this count is unfinished, each number of blocks is the larger of this
    /// count's number and the `earlier` count's number. The result is still marked as incomplete.
    pub(crate) fn result(&self, earlier: Option<&Self>) -> Redundancy {
        let (table, mut blocks, mut lost) = (self.table(), self.blocks.clone(), &self.lost);
        if let Some(earlier) = earlier.filter(|earlier| !self.is_finished() && !earlier.is_outdated_by(self)) {
            blocks.iter_mut().zip(&earlier.blocks).for_each(|(now, before)| *now = (*now).max(*before));
            if lost.is_empty() {
                lost = &earlier.lost;
            }
        }
        let found = blocks.iter().position(|blocks| *blocks > 0);
        let fewest = found.into_iter().chain(self.runs.front().map(|run| run.copies)).min();
        Redundancy {
            replicas: table.replicas,
            folder_replicas: Vec::new(),
            is_converting: false,
            fewest_copies: fewest.map_or(table.replicas, |copies| copies as u8),
            blocks_by_copies: blocks,
            is_complete: self.is_finished(),
            lost: lost.clone(),
        }
    }

    fn count_queue(&mut self, view: &dyn ReadView, mut limit: usize) -> Result<(), StorageError> {
        let Some(first) = self.next_queued.take() else { return Ok(()) };
        let (disk_view, table, mut without_copies) = (&self.disk_view, &self.disk_view.table, Vec::new());
        let mut result = Ok(());
        missing::between(view, &first, &LAST_BLOCK, &mut |name, lacking| {
            if limit == 0 {
                self.next_queued = Some(name);
                return ControlFlow::Break(());
            }
            limit = limit.saturating_sub(cost_of(name, lacking));
            match table.row_of(&name).map_or(Ok(None), |_| disk_view.of_queued(view, name, lacking)) {
                Ok(Some((block, 0))) => {
                    limit = limit.saturating_sub(LOOKUP_COST);
                    without_copies.push(block);
                }
                Ok(Some((block, copies))) if copies < table.replicas_of(block.pool).into() => self.blocks[copies] += 1,
                Ok(_) => {}
                Err(error) => result = Err(error),
            }
            ControlFlow::Continue(())
        })?;
        result?;
        for block in without_copies {
            // A block without replicas counts as lost only if a file references it.
            if !partition_blocks::users_of(view, &block, 1)?.is_empty() {
                self.add(view, block, 0)?;
            }
        }
        Ok(())
    }

    /// Counts the blocks that are not in the repair queue.
    fn count_runs(&mut self, view: &dyn ReadView, mut limit: usize) -> Result<(), StorageError> {
        let count = self.table().rows.len() as u32;
        while limit > 0
            && let Some(run) = self.runs.pop_front()
        {
            let blocks = partition_blocks::blocks_of_partitions(view, run.partitions.clone(), count, run.after, limit)?;
            let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { continue };
            // The repair queue is sorted like `blocks`, so one scan finds the blocks that are queued. The scan stops
            // after `limit` queued blocks, including any that no file references.
            let (mut queued, mut end) = (BTreeSet::new(), *last);
            for (first, last) in first.parts().zip(last.parts()) {
                let mut read = 0;
                missing::between(view, &first, &last, &mut |name, _| {
                    queued.insert(name.whole());
                    read += 1;
                    if read < limit {
                        return ControlFlow::Continue(());
                    }
                    end = end.min(name.whole());
                    ControlFlow::Break(())
                })?;
            }
            for partition in blocks.chunk_by(|a, b| a.partition(count) == b.partition(count)) {
                if self.disk_view.copies(partition[0].partition(count)) == run.copies {
                    for block in partition.iter().filter(|block| **block <= end && !queued.contains(block)) {
                        self.add(view, *block, run.copies)?;
                    }
                }
            }
            limit = limit.saturating_sub(blocks.len().max(queued.len()));
            if limit == 0 {
                self.runs.push_front(Run { after: Some(end), ..run });
            }
        }
        Ok(())
    }

    fn add(&mut self, view: &dyn ReadView, block: BlockId, copies: usize) -> Result<(), StorageError> {
        self.blocks[copies] += 1;
        if copies == 0 && self.lost.len() < MAX_LOST_BLOCKS {
            let files = partition_blocks::users_of(view, &block, MAX_LOST_BLOCK_FILES)?;
            self.lost.push(LostBlock { block, files });
        }
        Ok(())
    }
}
