//! Checks the disks that may have gone back to an earlier state. The comparison is that of the
//! [inventory](super::inventory) and of `cairnctl fsck --repair`. It queues every missing block, however long the
//! repair queue is, because no count of replicas is complete until the check has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::block_gc::HeldBlock;
use futures::future::join_all;

use super::inventory::{self, CompareError};
use crate::errors::unavailable;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::repair;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::{condemned, disk_checks};
use crate::storage::{ReadView, StorageError};

/// The number of disks that are checked at the same time.
const DISKS_AT_ONCE: usize = 8;
/// A step of one disk ends when it has found this many missing blocks.
const MISSING_PER_STEP: usize = 4096;

/// The worker that checks the disks. A new leader begins each unfinished check again.
#[derive(Default)]
pub(crate) struct DiskCheck {
    /// The block after which a check continues, by the disk and the number of its opening.
    positions: BTreeMap<(DiskId, u64), BlockId>,
}

impl Worker for DiskCheck {
    const NAME: &'static str = "disk-check";
    const TASK: &'static str = "check the disks that may be outdated";
    const INTERVAL: Duration = Duration::from_millis(200);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let unchecked = disk_checks::unchecked(&*context.group.view()).map_err(broken)?;
        self.positions.retain(|(disk, opening), _| unchecked.get(disk) == Some(opening));
        if unchecked.is_empty() || leader.second_group.check().is_err() {
            return Ok(Next::Idle);
        }
        let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
        let live = leader.chunk_servers.recent_live_disks(timeout, now);
        let due = Vec::from_iter(unchecked.into_iter().filter(|(disk, _)| live.contains(disk)).take(DISKS_AT_ONCE));
        if due.is_empty() {
            return Ok(Next::Idle);
        }
        let mut steps = Vec::new();
        for check in &due {
            steps.push(step(context, leader, *check, self.positions.get(check).copied()));
        }
        let mut result = Ok(Next::Throttled { factor: 1, min: Duration::from_millis(1) });
        for (check, outcome) in due.into_iter().zip(join_all(steps).await) {
            match outcome {
                Ok(Some(last)) => {
                    self.positions.insert(check, last);
                }
                Ok(None) => {}
                Err(error) => result = Err(Failure::expected(format!("disk {}: {error}", check.0))),
            }
        }
        result
    }
}

/// Checks one page of a disk. Returns the block after which the check continues, or `None` if it has ended.
async fn step(
    context: &Context,
    leader: &Leader,
    (disk, opening): (DiskId, u64),
    after: Option<BlockId>,
) -> Result<Option<BlockId>, CompareError> {
    let address = leader.chunk_servers.address_of(disk).ok_or_else(|| unavailable("no chunk server has the disk"))?;
    // The view comes first, so that a block that is committed in between does not appear to be missing.
    let view = context.fresh_view().await?;
    let table = context.partition_table()?;
    let (held, end) = inventory::page(context, address, disk, after).await?;
    let upto = if end { None } else { held.last().map(|last| last.block) };
    let (lacking, next) =
        read_state(move || compare(&*view, &table, disk, &held, (after, upto), MISSING_PER_STEP)).await?;
    let lacking = lacking.into_iter().map(|block| (block, disk)).collect();
    let blocks = repair::record_findings(context, RequestId::NONE, lacking).await?;
    if blocks > 0 {
        tracing::warn!(%disk, blocks, "a disk has returned without blocks that it had stored; repairing them");
    }
    if next.is_none() {
        context.propose(Action::RecordDiskCheck { disk, opening }).await?;
        tracing::info!(%disk, "a disk has been checked");
    }
    Ok(next)
}

/// Returns the replicas to repair in a page, and the block after which the check continues.
fn compare(
    view: &dyn ReadView,
    table: &PartitionTable,
    disk: DiskId,
    held: &[HeldBlock],
    (after, upto): (Option<BlockId>, Option<BlockId>),
    max_missing: usize,
) -> Result<(Vec<BlockId>, Option<BlockId>), StorageError> {
    let deleting = BTreeSet::new();
    let mut lacking = inventory::differences(view, table, disk, (held, &deleting), (after, upto), max_missing)?.missing;
    let next = if lacking.len() < max_missing { upto } else { lacking.last().copied() };
    // The disk may have forgotten that a replica's generation was raised. A pending delete order would then remove it.
    for HeldBlock { block, generation, .. } in held {
        let is_doomed = condemned::recorded(view, block)?.is_some_and(|deletion| *generation < deletion);
        if is_doomed && condemned::is_referenced(view, block)? {
            lacking.push(*block);
        }
    }
    Ok((lacking, next))
}

#[cfg(test)]
mod tests {
    use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
    use cairn_proto::ids::{Generation, InodeId, TableEpoch};
    use cairn_proto::protocol::metadata::{Mutation, NewNode};

    use super::*;
    use crate::namespace::test_kit::machine::Machine;
    use crate::tests::{block, row, table_of};

    /// Returns a state in which a file references the blocks 1, 70 and 200. Block 70 was condemned in generation 2, and
    /// has been written again since.
    fn state() -> Machine {
        let mut machine = Machine::with(4, 1);
        let session = machine.open_session();
        let inode = machine.create(session, InodeId::ROOT, "file", NewNode::File, None).inode;
        machine.act(Action::CondemnBlocks { blocks: vec![block(70)] });
        let extents = (0..).zip([1, 70, 200]).map(|(offset, first)| {
            let content =
                ExtentContent::Block(BlockReference { block: block(first), block_offset: 0, block_length: 1 });
            NewExtent { extent: Extent { offset, length: 1, content }, missed: vec![], table: TableEpoch(0) }
        });
        let commit = Mutation::CommitStored {
            inode,
            extents: extents.collect(),
            generations: vec![Generation(2); 3],
            append: false,
            minimum_size: 0,
            mtime: None,
            clear_suid_sgid: false,
        };
        machine.mutate(session, commit).unwrap();
        machine
    }

    fn found(held: &[HeldBlock], after: Option<BlockId>, max_missing: usize) -> (Vec<BlockId>, Option<BlockId>) {
        let table = table_of(1, vec![row(&[1], &[]); 4]);
        compare(&state().base, &table, DiskId(1), held, (after, None), max_missing).unwrap()
    }

    #[test]
    fn a_step_that_reaches_its_limit_continues_after_its_last_finding() {
        assert_eq!(found(&[], None, 4), ([1, 70, 200].map(block).to_vec(), None));
        assert_eq!(found(&[], None, 2), (vec![block(1), block(70)], Some(block(70))));
        assert_eq!(found(&[], Some(block(70)), 2), (vec![block(200)], None));
    }

    #[test]
    fn a_replica_that_a_pending_delete_would_remove_is_repaired() {
        for (generation, lacking) in [(Generation(1), vec![block(70)]), (Generation(2), Vec::new())] {
            let held = |first| HeldBlock { block: block(first), generation, stored_bytes: 1, is_damaged: false };
            assert_eq!(found(&[1, 70, 200].map(held), None, 4), (lacking, None));
        }
    }
}
