//! Copies the blocks of a moving partition to the disks that will own the partition. Only blocks that files reference
//! are copied. These blocks are found through the back-references (the index from blocks to extents). That index is
//! ordered by block, so each partition is one key range.
//!
//! Every block of a moving partition is added to the repair queue for each new owner. Blocks that clients commit during
//! the move are added to the queue as well (see `namespace`). The move finishes when none of these entries remains in
//! the queue, and every client has had time to learn of the move. The partition's `next` owners then become its
//! `current` owners.
//!
//! A block that is missing from all its owners does not delay the move. Such a block stays in the queue, and
//! [`super::repair`] searches other disks for it. A new leader restarts the backfill, which costs one check for each
//! block that was already copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PartitionId, TableEpoch};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::tunables::tunables;

use super::{rebalance, repair, repair_tasks};
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::command::Action;
use crate::namespace::{cluster, disk_checks, missing, partition_blocks};
use crate::placement::{PlacementDisk, lacks_owner};
use crate::storage::{ReadView, StorageError};

/// The number of blocks that one read of the back-references returns.
const PAGE: usize = 1024;
/// The number of partitions that one blocking read covers.
const PER_READ: usize = 64;
/// The maximum number of partitions that one step handles, so that a step stays short.
const PER_STEP: usize = 8192;

/// The placement task's state for the moves in progress.
#[derive(Default)]
pub(crate) struct Backfill {
    moves: BTreeMap<PartitionId, Move>,
    /// The last move that was checked. The next step starts with the following move, so that every move is eventually
    /// checked.
    last_checked: PartitionId,
    /// The epoch of the table that `moves` was last compared with.
    followed: TableEpoch,
    /// The earliest time at which further moves are finished. Every process has to fetch the resulting table.
    next_finish: Duration,
}

struct Move {
    next: Vec<DiskId>,
    /// The time at which this leader learned of the move.
    since: Duration,
    /// The number of repair queue entries that were added for the move, or None until all have been added.
    entries: Option<usize>,
}

/// Moves of the same priority.
#[derive(Default)]
pub(crate) struct Group {
    /// The moves whose blocks have not been added to the repair queue yet.
    pub(crate) waiting: Vec<PartitionId>,
    /// The number of queue entries that the other moves have added.
    open: usize,
}

impl Backfill {
    /// Advances the moves. Returns whether any move is in progress.
    pub(crate) async fn step(&mut self, context: &Arc<Context>, leader: &Leader) -> Result<bool, ServiceError> {
        let now = context.clock.monotonic();
        let table = context.partition_table()?;
        self.follow(&table, now);
        if self.moves.is_empty() {
            return Ok(false);
        }
        let owners = Owners::of(rebalance::placement_disks(context, leader)?);
        let exhausted = leader.headroom(context).exhausted();
        for [urgent, others] in self.waiting(&table, &owners.eligible, &exhausted) {
            let open = self.enqueue(context, &table, &urgent.waiting, urgent.open).await?;
            self.enqueue(context, &table, &others.waiting, open + others.open).await?;
        }
        leader.replica_counter.queued(table.epoch, self.queued());
        if now < self.next_finish {
            return Ok(true);
        }
        let spread = context.options.timings.table_spread;
        let candidates = self.candidates(spread, now);
        let done = self.finished(context, leader, &table, candidates).await?;
        if !done.is_empty() {
            let rows = done.iter().map(|partition| {
                let current = table.row(*partition).next.clone();
                (*partition, PartitionRow { current, next: Vec::new() })
            });
            if let Some(epoch) = rebalance::install(context, table.epoch, rows.collect()).await? {
                // If more moves than one step checks are complete, they follow at once.
                let pause = if done.len() < PER_STEP {
                    leader.chunk_servers.pace().finishing_interval()
                } else {
                    Duration::ZERO
                };
                self.next_finish = now + pause;
                // `done` is sorted, so a binary search works.
                self.moves.retain(|partition, _| done.binary_search(partition).is_err());
                leader.replica_counter.queued(epoch, self.queued());
                tracing::info!(partitions = done.len(), left = self.moves.len(), "finished partition moves");
            }
        }
        Ok(true)
    }

    /// Returns the moving partitions that are fully queued. In a fully queued partition, every block is either on the
    /// new owners already or in the repair queue.
    pub(crate) fn queued(&self) -> BTreeSet<PartitionId> {
        self.moves.iter().filter(|(_, m)| m.entries.is_some()).map(|(partition, _)| *partition).collect()
    }

    /// Returns the moves that every client knows about by now. Such a move can be finished if its new owners have all
    /// blocks.
    pub(crate) fn candidates(&mut self, spread: Duration, now: Duration) -> Vec<PartitionId> {
        let (before, behind) = (..=self.last_checked, (Excluded(self.last_checked), Unbounded));
        let filled = |m: &Move| m.entries.is_some() && now.saturating_sub(m.since) >= spread;
        let moves = self.moves.range(behind).chain(self.moves.range(before)).filter(|(_, m)| filled(m));
        let mut candidates: Vec<PartitionId> = moves.map(|(partition, _)| *partition).take(PER_STEP).collect();
        self.last_checked = candidates.last().copied().unwrap_or_default();
        candidates.sort_unstable();
        candidates
    }

    /// Returns the moves that have space, and those that wait for it. Each kind has its own share of the repair queue,
    /// so that a full disk delays no other move. Within a share, the moves that replace a lost owner come first.
    pub(crate) fn waiting(
        &self,
        table: &PartitionTable,
        eligible: &BTreeSet<DiskId>,
        exhausted: &BTreeSet<DiskId>,
    ) -> [[Group; 2]; 2] {
        let mut shares = <[[Group; 2]; 2]>::default();
        for (partition, known) in &self.moves {
            let row = table.row(*partition);
            // A move from lost disks alone finishes at once.
            let is_stalled = new_owners(row).any(|disk| exhausted.contains(&disk))
                && row.current.iter().any(|disk| eligible.contains(disk));
            let [urgent, others] = &mut shares[usize::from(is_stalled)];
            let group = if lacks_owner(table, *partition, eligible) { urgent } else { others };
            match known.entries {
                Some(entries) => group.open += entries,
                None if group.waiting.len() < PER_STEP => group.waiting.push(*partition),
                None => {}
            }
        }
        shares
    }

    /// Records the number of repair queue entries that were added for a move.
    pub(crate) fn enqueued(&mut self, partition: PartitionId, entries: usize) {
        if let Some(known) = self.moves.get_mut(&partition) {
            known.entries = Some(entries);
        }
    }

    /// Updates the list of moves from the partition table.
    pub(crate) fn follow(&mut self, table: &PartitionTable, now: Duration) {
        if std::mem::replace(&mut self.followed, table.epoch) == table.epoch {
            return;
        }
        self.moves.retain(|partition, known| table.row(*partition).next == known.next);
        for (partition, row) in table.partitions() {
            if !row.next.is_empty() {
                self.moves.entry(partition).or_insert_with(|| Move {
                    next: row.next.clone(),
                    since: now,
                    entries: None,
                });
            }
        }
    }

    /// Adds the blocks of moves to the repair queue. To keep the queue short, stops once the number of `open` entries
    /// reaches `queued_for_moves`. Returns the new number.
    async fn enqueue(
        &mut self,
        context: &Arc<Context>,
        table: &Arc<PartitionTable>,
        waiting: &[PartitionId],
        mut open: usize,
    ) -> Result<usize, ServiceError> {
        let mut batch: Vec<(BlockId, DiskId)> = Vec::new();
        let mut covered: Vec<(PartitionId, usize)> = Vec::new();
        for chunk in waiting.chunks(PER_READ) {
            if open >= tunables().queued_for_moves {
                break;
            }
            let (shared, table, chunk) = (context.clone(), table.clone(), chunk.to_vec());
            let found = read_state(move || entries_of(&*shared.group.view(), &table, &chunk)).await?;
            for (partition, entries) in found {
                open += entries.len();
                covered.push((partition, entries.len()));
                batch.extend(entries);
            }
        }
        for entries in batch.chunks(repair::PER_PROPOSAL) {
            context.propose(Action::RecordDamage { damaged: entries.to_vec() }).await?;
        }
        covered.into_iter().for_each(|(partition, entries)| self.enqueued(partition, entries));
        Ok(open)
    }

    /// Returns the given partitions whose new owners have all blocks. The moves of these partitions can be finished.
    async fn finished(
        &self,
        context: &Arc<Context>,
        leader: &Leader,
        table: &Arc<PartitionTable>,
        partitions: Vec<PartitionId>,
    ) -> Result<Vec<PartitionId>, ServiceError> {
        if partitions.is_empty() {
            return Ok(partitions);
        }
        // The view must include every command that was committed before this point, so that no entry of the repair
        // queue is missed.
        context.group.linearize().await?;
        let mut owners = Owners::of(rebalance::placement_disks(context, leader)?);
        let (shared, table) = (context.clone(), table.clone());
        read_state(move || {
            let view = shared.group.view();
            owners.unchecked = disk_checks::unchecked(&*view)?.into_keys().collect();
            let mut finished = partitions;
            finished.retain(|partition| !owners.would_lose_replicas(table.row(*partition)));
            if cluster::repair_queue(&*view, None, 1)?.is_empty() {
                return Ok(finished);
            }
            let mut lacking = BTreeSet::new();
            for partition in &finished {
                if owners.lacks_any_block(&*view, &table, *partition)? {
                    lacking.insert(*partition);
                }
            }
            finished.retain(|partition| !lacking.contains(partition));
            Ok(finished)
        })
        .await
    }
}

/// Returns the disks that a partition is moving to and that are not among the partition's current owners.
fn new_owners(row: &PartitionRow) -> impl Iterator<Item = DiskId> {
    row.next.iter().copied().filter(|disk| !row.current.contains(disk))
}

type Entries = Vec<(PartitionId, Vec<(BlockId, DiskId)>)>;

/// Returns the repair queue entries for each partition: every referenced block, paired with each new owner.
pub(crate) fn entries_of(
    view: &dyn ReadView,
    table: &PartitionTable,
    partitions: &[PartitionId],
) -> Result<Entries, StorageError> {
    let mut found = Vec::new();
    for partition in partitions {
        let (mut entries, mut after) = (Vec::new(), None);
        loop {
            let count = table.rows.len() as u32;
            let page = partition_blocks::blocks_of_partition(view, *partition, count, after, PAGE)?;
            for block in &page {
                entries.extend(new_owners(table.row(*partition)).map(|disk| (*block, disk)));
            }
            after = page.last().copied();
            if page.len() < PAGE {
                break;
            }
        }
        found.push((*partition, entries));
    }
    Ok(found)
}

/// The state of the disks, which determines whether a move can finish.
pub(crate) struct Owners {
    /// The disks on which partitions may be placed, which excludes failed disks and the disks of lost servers. A move
    /// waits only for disks in this set. Otherwise, a partition whose only remaining owner has failed would wait for
    /// that disk and stay unwritable.
    eligible: BTreeSet<DiskId>,
    /// The eligible disks that were working according to a recent heartbeat.
    living: BTreeSet<DiskId>,
    /// The disks that may lack blocks which the repair queue does not list.
    unchecked: BTreeSet<DiskId>,
}

impl Owners {
    /// Takes the disks on which partitions may be placed.
    pub(crate) fn of(disks: Vec<PlacementDisk>) -> Self {
        let living = disks.iter().filter(|disk| disk.gains).map(|disk| disk.disk).collect();
        Self { eligible: disks.into_iter().map(|disk| disk.disk).collect(), living, unchecked: BTreeSet::new() }
    }

    /// Returns whether the move must wait because finishing it now would lose a replica. This is the case if the move
    /// drops a working owner while a destination disk is unresponsive or unchecked. The move then waits until that disk
    /// is back and checked, or is considered lost and replaced. There is one exception. If the working owners are too
    /// few for a write quorum, the partition is unwritable until the move finishes, so the move does not wait.
    pub(crate) fn would_lose_replicas(&self, row: &PartitionRow) -> bool {
        let is_living = |disk: &DiskId| self.living.contains(disk);
        let drops_live_owner = row.current.iter().any(|disk| is_living(disk) && !row.next.contains(disk));
        let takes_writes = row.current.iter().filter(|disk| is_living(disk)).count() > row.current.len() / 2;
        drops_live_owner
            && takes_writes
            && row.next.iter().any(|disk| !is_living(disk) || self.unchecked.contains(disk))
    }

    /// Returns whether a new owner of the partition lacks a block that another owner has, as far as the leader knows.
    pub(crate) fn lacks_any_block(
        &self,
        view: &dyn ReadView,
        table: &PartitionTable,
        partition: PartitionId,
    ) -> Result<bool, StorageError> {
        let (count, row) = (table.rows.len() as u32, table.row(partition));
        let mut lacks = false;
        missing::in_partitions(view, partition.0..partition.0 + 1, count, &mut |_, lacking| {
            lacks = new_owners(row).any(|owner| lacking.contains(&owner))
                && repair_tasks::holders(row, lacking, &self.eligible).count() > 0;
            if lacks { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(lacks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{disk_on, row, table_of};

    #[test]
    fn a_move_drops_no_owner_while_a_destination_is_unchecked() {
        let waits = |unchecked: u32| {
            let owners = Owners::of((1..=3).map(|disk| disk_on(disk, disk)).collect());
            Owners { unchecked: [DiskId(unchecked)].into(), ..owners }.would_lose_replicas(&row(&[1, 2], &[2, 3]))
        };
        assert_eq!([1, 2, 3].map(waits), [false, true, true]);
    }

    #[test]
    fn moves_to_a_full_disk_have_their_own_share_of_the_queue() {
        // Disk 9 is lost.
        let table = table_of(1, vec![row(&[1], &[2]), row(&[1], &[2]), row(&[1], &[3]), row(&[9], &[2])]);
        let mut backfill = Backfill::default();
        backfill.follow(&table, Duration::ZERO);
        backfill.enqueued(PartitionId(0), 50);
        let counts = |full| {
            let shares = backfill.waiting(&table, &[1, 2, 3].map(DiskId).into(), &[DiskId(full)].into());
            shares.map(|share| share.map(|group| (group.waiting.len(), group.open)))
        };
        assert_eq!(counts(1), [[(1, 0), (2, 50)], [(0, 0), (0, 0)]]);
        assert_eq!(counts(2), [[(1, 0), (1, 0)], [(0, 0), (1, 50)]]);
    }
}
