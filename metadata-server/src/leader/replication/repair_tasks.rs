//! The repair tasks that are sent to chunk servers in heartbeat responses. The number of tasks per disk is limited. A
//! task is sent repeatedly until the server reports the block as repaired.
//!
//! If no owner is known to have a block, all other disks are searched for the block. The search can succeed because
//! former owners keep their blocks, and because a disconnected disk may return with the block. The search handles such
//! blocks one group at a time, so that permanently lost blocks do not delay the search for other blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskId;
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::chunk_control::RepairTask;
use parking_lot::Mutex;

/// The maximum number of tasks in one heartbeat response.
const TASKS_PER_HEARTBEAT: usize = 256;
/// The maximum number of queue entries that are kept in memory for one disk.
const ENTRIES_PER_DISK: usize = 2048;
/// The maximum number of queue entries for lost blocks that are kept in memory for one disk. A block is lost if it is
/// missing from all its owners.
const LOST_BLOCKS_PER_DISK: usize = 256;
/// The time for which the leader searches for one group of lost blocks, before it continues with the next group.
const SEARCH_PERIOD: Duration = Duration::from_secs(15);
/// The maximum number of disks that one task lists as possible sources in addition to the block's owners. The next
/// attempt lists different disks.
const OTHERS_PER_TASK: usize = 8;

/// The tasks that wait for the next heartbeat of their server.
#[derive(Default)]
pub(crate) struct RepairTasks {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    disks: BTreeMap<DiskId, DiskQueue>,
    /// The entry after which the scan of the queue continues.
    cursor: Option<(BlockId, DiskId)>,
    /// The number of replicas without a known source in the current scan, and in the previous scan.
    sought: (usize, usize),
}

/// The blocks to repair on one disk, each with the time at which its task was last sent.
#[derive(Default)]
struct DiskQueue {
    /// The shards of the blocks that one more loss would destroy.
    urgent: BTreeMap<BlockId, Option<Duration>>,
    /// The other blocks that a live owner has, and the other shards that can be copied or rebuilt.
    blocks: BTreeMap<BlockId, Option<Duration>>,
    /// The blocks that no live owner has.
    sought: BTreeMap<BlockId, Option<Duration>>,
    /// The time of the disk's last turn in a heartbeat response.
    served_at: Duration,
}

impl DiskQueue {
    fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.blocks.is_empty() && self.sought.is_empty()
    }

    fn add(&mut self, block: BlockId, has_source: bool, is_urgent: bool) {
        let (list, others, most) = match (has_source, is_urgent) {
            (true, true) => (&mut self.urgent, [&mut self.blocks, &mut self.sought], ENTRIES_PER_DISK),
            (true, false) => (&mut self.blocks, [&mut self.urgent, &mut self.sought], ENTRIES_PER_DISK),
            (false, _) => (&mut self.sought, [&mut self.urgent, &mut self.blocks], LOST_BLOCKS_PER_DISK),
        };
        for other in others {
            other.remove(&block);
        }
        if list.len() < most {
            list.entry(block).or_insert(None);
        }
    }
}

/// The information about disks that the leader uses to assign tasks.
pub(crate) struct RepairInputs<'t> {
    pub(crate) table: &'t PartitionTable,
    pub(crate) live: Arc<BTreeSet<DiskId>>,
    /// For each coded block of the page that can be restored, the number of further shards that it may lose.
    pub(crate) spare_shards: BTreeMap<BlockId, usize>,
    /// The time after which a task is sent again.
    pub(crate) retry: Duration,
    pub(crate) now: Duration,
}

impl RepairTasks {
    /// Returns the entry after which the scan of the queue continues.
    pub(crate) fn cursor(&self) -> Option<(BlockId, DiskId)> {
        self.state.lock().cursor
    }

    /// Returns whether there may be tasks for any of the disks.
    pub(crate) fn has_work(&self, disks: &BTreeSet<DiskId>) -> bool {
        let state = self.state.lock();
        disks.iter().any(|disk| state.disks.get(disk).is_some_and(|queued| !queued.is_empty()))
    }

    /// Returns up to [`TASKS_PER_HEARTBEAT`] tasks for the disks. Each task lists its best sources first.
    pub(crate) fn hand_out(&self, disks: &BTreeSet<DiskId>, inputs: &RepairInputs<'_>) -> Vec<RepairTask> {
        let (now, retry) = (inputs.now, inputs.retry);
        let is_due = |at: &Option<Duration>| at.is_none_or(|at| now.saturating_sub(at) >= retry);
        let mut state = self.state.lock();
        let mut tasks = Vec::new();
        // The disks take turns, so that the tasks that a full disk cannot finish do not crowd out the others.
        let mut disks = Vec::from_iter(disks);
        disks.sort_by_key(|disk| state.disks.get(disk).map(|queued| queued.served_at));
        for disk in disks {
            let Some(queued) = state.disks.get_mut(disk).filter(|_| tasks.len() < TASKS_PER_HEARTBEAT) else {
                continue;
            };
            queued.served_at = now;
            let due = queued.urgent.iter_mut().chain(&mut queued.blocks).filter(|(_, at)| is_due(at));
            for (block, at) in due.take(TASKS_PER_HEARTBEAT - tasks.len()) {
                *at = Some(now);
                let sources = sources(inputs.table, block, *disk, &inputs.live);
                tasks.push(RepairTask { block: *block, disk: *disk, sources });
            }
            let due = queued.sought.iter_mut().filter(|(_, at)| is_due(at));
            for (block, at) in due.take(TASKS_PER_HEARTBEAT - tasks.len()) {
                *at = Some(now);
                let mut sources = sources(inputs.table, block, *disk, &inputs.live);
                sources.extend(other_disks(inputs, &sources, *disk));
                tasks.push(RepairTask { block: *block, disk: *disk, sources });
            }
        }
        tasks
    }

    /// Removes the tasks for replicas that were repaired or are no longer needed.
    pub(crate) fn finished(&self, repaired: &[(BlockId, DiskId)]) {
        let mut state = self.state.lock();
        for (block, disk) in repaired {
            if let Some(queued) = state.disks.get_mut(disk) {
                queued.urgent.remove(block);
                queued.blocks.remove(block);
                queued.sought.remove(block);
            }
        }
    }

    /// Creates tasks from a page of the queue, which must contain all entries of each of its blocks. `at_end` is true
    /// for the last page. Returns the entries for disks that do not own the block.
    pub(crate) fn add(
        &self,
        page: &[(BlockId, DiskId)],
        at_end: bool,
        inputs: &RepairInputs<'_>,
        working: &BTreeSet<DiskId>,
    ) -> Vec<(BlockId, DiskId)> {
        let (table, live) = (inputs.table, &inputs.live);
        let mut state = self.state.lock();
        let turns = (state.sought.1 / LOST_BLOCKS_PER_DISK + 1) as u64;
        let turn = (inputs.now.as_secs() / SEARCH_PERIOD.as_secs()) % turns;
        let has_turn =
            |block: &BlockId| u64::from(u16::from_le_bytes([block.hash.0[30], block.hash.0[31]])) % turns == turn;
        if state.cursor.is_none() {
            // A new scan starts, so remove the outdated tasks, which would count against the limits. A task is outdated
            // if it was created from an old partition table, or for a server that is no longer live.
            let wanted = |block: &BlockId, disk: &DiskId| table.row_of(block).is_some_and(|row| row.owns(*disk));
            state.disks.retain(|disk, _| live.contains(disk));
            for (disk, queued) in &mut state.disks {
                queued.urgent.retain(|block, _| wanted(block, disk));
                queued.blocks.retain(|block, _| wanted(block, disk));
                queued.sought.retain(|block, _| wanted(block, disk) && has_turn(block));
            }
        }
        let mut obsolete = Vec::new();
        for entries in page.chunk_by(|a, b| a.0 == b.0) {
            let block = entries[0].0;
            let Some(row) = table.row_of(&block) else { continue };
            let lacking: Vec<DiskId> = entries.iter().map(|(_, disk)| *disk).collect();
            let spare = inputs.spare_shards.get(&block.whole());
            let has_source = spare.is_some() || holders(row, &lacking, working).any(|disk| live.contains(&disk));
            for disk in lacking {
                if !row.owns(disk) {
                    obsolete.push((block, disk));
                    continue;
                }
                state.sought.0 += usize::from(!has_source);
                if live.contains(&disk) && (has_source || has_turn(&block)) {
                    state.disks.entry(disk).or_default().add(block, has_source, spare == Some(&0));
                }
            }
        }
        state.cursor = if at_end { None } else { page.last().copied() };
        if at_end {
            state.sought = (0, state.sought.0);
        }
        obsolete
    }
}

/// Returns the owners that are believed to have a block: all working owners except those in `lacking`. While the
/// entries of a move are still being queued, the result includes new owners that do not have the block yet.
pub(crate) fn holders<'r>(
    row: &'r PartitionRow,
    lacking: &'r [DiskId],
    working: &'r BTreeSet<DiskId>,
) -> impl Iterator<Item = DiskId> + 'r {
    row.write_set().into_iter().filter(|disk| working.contains(disk) && !lacking.contains(disk))
}

/// Returns live disks that are not owners of a block but may still have a replica. Each retry gets different disks.
fn other_disks(inputs: &RepairInputs<'_>, owners: &[DiskId], disk: DiskId) -> Vec<DiskId> {
    let others: Vec<DiskId> =
        inputs.live.iter().copied().filter(|other| *other != disk && !owners.contains(other)).collect();
    let tries = (inputs.now.as_millis() / inputs.retry.as_millis().max(1)) as usize;
    let first = if others.is_empty() { 0 } else { tries * OTHERS_PER_TASK % others.len() };
    others.iter().copied().cycle().skip(first).take(OTHERS_PER_TASK.min(others.len())).collect()
}

/// Returns the other owners of a block, live disks first. A shard is rebuilt rather than requested from a dead disk.
fn sources(table: &PartitionTable, block: &BlockId, disk: DiskId, live: &BTreeSet<DiskId>) -> Vec<DiskId> {
    let mut sources = table.row_of(block).map(|row| row.write_set()).unwrap_or_default();
    sources.retain(|source| *source != disk && (block.pool.shard().is_none() || live.contains(source)));
    sources.sort_by_key(|source| !live.contains(source));
    sources
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    use super::*;
    use crate::tests::{row, table_of};

    fn block(n: u16) -> BlockId {
        let [high, low] = n.to_be_bytes();
        BlockId { pool: PoolId::DEFAULT, hash: BlockHash(std::array::from_fn(|i| if i == 0 { high } else { low })) }
    }

    #[test]
    fn tasks_name_live_sources_first_and_come_again_until_finished() {
        let table = table_of(3, vec![row(&[1, 2, 3], &[])]);
        let waiting = RepairTasks::default();
        let (disks, live) = (BTreeSet::from([DiskId(3)]), BTreeSet::from([DiskId(2), DiskId(3)]));
        let (retry, second) = (Duration::from_secs(5), Duration::from_secs(1));
        let inputs =
            |now| RepairInputs { table: &table, live: live.clone().into(), retry, now, spare_shards: BTreeMap::new() };
        let queue: Vec<_> = (0..300).map(|n| (block(n), DiskId(3))).collect();
        let working = BTreeSet::from([DiskId(1), DiskId(2), DiskId(3)]);
        assert!(waiting.add(&queue, true, &inputs(second), &working).is_empty());
        let hand_out = |now| waiting.hand_out(&disks, &inputs(now));
        let first = hand_out(second);
        assert_eq!(first.len(), TASKS_PER_HEARTBEAT);
        assert_eq!(first[0].sources, [DiskId(2), DiskId(1)], "the live one first, never the disk itself");
        assert_eq!(hand_out(second).len(), 300 - TASKS_PER_HEARTBEAT, "then the others");
        assert_eq!(hand_out(second * 2).len(), 0, "all are handed out");
        waiting.finished(&[(block(0), DiskId(3))]);
        let again = hand_out(second * 7);
        assert_eq!(again[0].block, block(1), "the finished one does not come again, the next does");
    }

    #[test]
    fn a_disk_that_finishes_nothing_does_not_starve_the_other_disks_of_its_server() {
        let (table, waiting) = (table_of(3, vec![row(&[1, 2, 3], &[])]), RepairTasks::default());
        let (disks, retry) = ((1..=3).map(DiskId).collect::<BTreeSet<_>>(), Duration::from_secs(5));
        let inputs =
            |now| RepairInputs { table: &table, live: disks.clone().into(), retry, now, spare_shards: BTreeMap::new() };
        let queue: Vec<_> = (0..=2000).map(|n| (block(n), DiskId(if n < 2000 { 1 } else { 2 }))).collect();
        waiting.add(&queue, true, &inputs(retry), &disks);
        let first_disk = |round| waiting.hand_out(&disks, &inputs(retry * round))[0].disk;
        assert_eq!([1, 2].map(first_disk), [DiskId(1), DiskId(2)]);
    }

    #[test]
    fn what_no_owner_has_is_looked_for_everywhere_and_holds_nothing_up() {
        let table = table_of(2, vec![row(&[1, 2], &[])]);
        // The queue has 5000 blocks that both owners lack, followed by a block that only the second owner lacks.
        let mut queue: Vec<_> = (0..5000).flat_map(|n| [(block(n), DiskId(1)), (block(n), DiskId(2))]).collect();
        queue.extend([(block(6000), DiskId(2)), (block(6001), DiskId(9))]);
        let disks: BTreeSet<DiskId> = (1..=20).map(DiskId).collect();
        let retry = Duration::from_secs(5);
        let waiting = RepairTasks::default();
        let (mut sought, mut asked) = (BTreeSet::new(), BTreeSet::new());
        for second in (10..4000).step_by(5) {
            let inputs = RepairInputs {
                table: &table,
                live: disks.clone().into(),
                retry,
                now: Duration::from_secs(second),
                spare_shards: BTreeMap::new(),
            };
            assert_eq!(waiting.add(&queue, true, &inputs, &disks), [(block(6001), DiskId(9))], "nobody asks for it");
            let tasks = waiting.hand_out(&BTreeSet::from([DiskId(2)]), &inputs);
            assert_eq!((tasks[0].block, &tasks[0].sources), (block(6000), &vec![DiskId(1)]), "first what can be done");
            for task in &tasks[1..] {
                sought.insert(task.block);
                asked.extend(task.sources.iter().copied());
            }
        }
        assert_eq!(sought.len(), 5000, "all have their turn");
        assert_eq!(asked.len(), 19, "everybody is asked but the disk itself");
    }
}
