//! Repairs replicas. The repair queue in the replicated state lists every replica that is missing or damaged. The
//! leader scans the queue, sends each entry as a task to the server of the affected disk, and removes the entries that
//! servers report as repaired. Only the queue is replicated. The leader keeps the record of sent tasks
//! ([`super::repair_tasks`]) in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk_control::RepairTask;
use futures::future::join_all;

use super::repair_tasks::RepairInputs;
use super::replica_probe::probe;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::{cluster, condemned, partition_blocks};
use crate::storage::{ReadView, StorageError};

/// The interval between two pages of a scan.
const PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// The number of queue entries that one step reads.
const PAGE: usize = 2048;
/// The maximum number of replicas that are accepted from one client report. The client reports the remaining replicas
/// again when it next reads them.
const MAX_REPLICAS_PER_REPORT: usize = 4096;
/// The maximum number of replicas in one proposal.
pub(crate) const PER_PROPOSAL: usize = 1024;

/// Returns the repair tasks for a server's disks.
pub(crate) fn tasks(
    context: &Context,
    leader: &Leader,
    disks: &BTreeSet<DiskId>,
) -> Result<Vec<RepairTask>, ServiceError> {
    if !leader.repair.has_work(disks) {
        return Ok(Vec::new());
    }
    let table = context.partition_table()?;
    let (now, timings) = (context.clock.monotonic(), &context.options.timings);
    let live = leader.chunk_servers.recent_live_disks(timings.chunk_timeout, now);
    let due = leader.repair.hand_out(
        disks,
        &RepairInputs { table: &table, live, spare_shards: BTreeMap::new(), retry: timings.repair_retry, now },
    );
    // When a block is deleted, its entries leave the repair queue without a report from a chunk server. A task whose
    // entry is no longer in the queue is therefore withdrawn here, because no server could finish the task.
    let (view, mut tasks, mut withdrawn) = (context.group.view(), Vec::with_capacity(due.len()), Vec::new());
    for task in due {
        match condemned::wanted(&*view, &task.block, task.disk).map_err(broken)? {
            Some(_) => tasks.push(task),
            None => withdrawn.push((task.block, task.disk)),
        }
    }
    leader.repair.finished(&withdrawn);
    Ok(tasks)
}

/// Queues the replicas that a client could not read. Unreferenced blocks are ignored, because they might be impossible
/// to repair.
pub(crate) async fn record_damage(
    context: &Context,
    request: RequestId,
    mut damaged: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    damaged.truncate(MAX_REPLICAS_PER_REPORT);
    {
        let view = context.group.view();
        let mut used = Vec::with_capacity(damaged.len());
        for entry in damaged {
            if !partition_blocks::users_of(&*view, &entry.0, 1).map_err(broken)?.is_empty() {
                used.push(entry);
            }
        }
        damaged = used;
    }
    let blocks = record_findings(context, request, damaged).await?;
    if blocks > 0 {
        tracing::warn!(request = request.0, blocks, "a client reports damaged blocks");
    }
    Ok(())
}

/// Adds each reported replica to the repair queue, if the partition table assigns the block to the reported disk.
/// Returns the number of newly damaged replicas. A replica counts as newly damaged if it was not in the queue yet and a
/// file references its block. The other reports do not indicate new damage. They also occur in a healthy cluster, when
/// a block is read just after it was deleted or before its last replica is written.
pub(crate) async fn record_findings(
    context: &Context,
    request: RequestId,
    damaged: Vec<(BlockId, DiskId)>,
) -> Result<usize, ServiceError> {
    let (table, mut new) = (context.partition_table()?, 0);
    let damaged = {
        let view = context.group.view();
        let mut wanted = Vec::with_capacity(damaged.len());
        for (block, disk) in damaged {
            let is_owned = table.row_of(&block).is_some_and(|row| row.owns(disk));
            // Reports about deleted blocks are ignored. A task that tries to repair a deleted block requests the block
            // from its owners, and each owner then reports the block as missing. Queuing those reports would create new
            // tasks, in an endless loop.
            if is_owned && !condemned::is_deleted(&*view, &block).map_err(broken)? {
                let is_queued = condemned::wanted(&*view, &block, disk).map_err(broken)?.is_some();
                new += usize::from(!is_queued && condemned::is_referenced(&*view, &block).map_err(broken)?);
                wanted.push((block, disk));
            }
        }
        wanted
    };
    for batch in damaged.chunks(PER_PROPOSAL) {
        context.group.propose(request, Action::RecordDamage { damaged: batch.to_vec() }).await?;
    }
    Ok(new)
}

/// Records the replicas that a chunk server reports as repaired. Each replica has a generation, a number that shows
/// when the replica was stored. Each entry of the repair queue specifies a
/// minimum generation. A replica below that minimum does not count as repaired, because garbage collection may still
/// delete it.
pub(crate) async fn record_reported(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    repaired: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    let table = context.partition_table()?;
    let (mut replicas, unsure) = {
        let view = context.group.view();
        let (mut replicas, mut unsure) = (Vec::new(), BTreeMap::<DiskId, Vec<(BlockId, Generation)>>::new());
        let mut gone = Vec::new();
        for (block, disk) in repaired {
            match condemned::wanted(&*view, &block, disk).map_err(broken)? {
                Some(wanted @ Generation(2..)) => unsure.entry(disk).or_default().push((block, wanted)),
                Some(_) => replicas.push((block, disk, Generation(1))),
                None => gone.push((block, disk)),
            }
        }
        leader.repair.finished(&gone);
        (replicas, unsure)
    };
    let table = &table;
    let responses = unsure.into_iter().map(|(disk, blocks)| async move {
        let response = probe(context, table, disk, blocks.clone()).await;
        (disk, blocks, response)
    });
    for (disk, blocks, response) in join_all(responses).await {
        let Some(held) = response else { continue };
        let found = blocks.iter().zip(held).filter_map(|((block, _), held)| Some((*block, disk, held?)));
        replicas.extend(found);
    }
    for batch in replicas.chunks(PER_PROPOSAL) {
        context.group.propose(request, Action::RecordRepaired { repaired: batch.to_vec() }).await?;
        leader.repair.finished(&batch.iter().map(|(block, disk, _)| (*block, *disk)).collect::<Vec<_>>());
    }
    Ok(())
}

/// Scans the repair queue repeatedly, one page in each run.
pub(crate) struct RepairScan;

impl Worker for RepairScan {
    const NAME: &'static str = "repair";
    const TASK: &'static str = "assign repairs to chunk servers";
    const INTERVAL: Duration = Duration::from_millis(250);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        Ok(if scan_page(context, leader).await? { Next::Idle } else { Next::After(PAGE_INTERVAL) })
    }
}

/// Scans one page of the queue. Creates tasks for the disks of live servers, and drops the entries for disks that no
/// longer own the block. Returns whether the scan has reached the end of the queue.
async fn scan_page(context: &Context, leader: &Leader) -> Result<bool, ServiceError> {
    let (now, timings) = (context.clock.monotonic(), &context.options.timings);
    let cursor = leader.repair.cursor();
    let (mut page, table) = {
        let view = context.group.view();
        let page = cluster::repair_queue(&*view, cursor, PAGE).map_err(broken)?;
        (page, context.table.table(&*view).map_err(broken)?)
    };
    let at_end = page.len() < PAGE;
    if !at_end {
        // The page may end in the middle of the last block's entries, so that block is left for the next page. The page
        // does not become empty, because one block always has fewer entries than fit in a page.
        let last = page.last().map(|(block, _)| *block);
        let whole = page.iter().rposition(|(block, _)| Some(*block) != last).map_or(page.len(), |at| at + 1);
        page.truncate(whole);
    }
    // An empty page needs no visit to the disks.
    let (live, working) = match page.is_empty() {
        true => Default::default(),
        false => {
            (leader.chunk_servers.recent_live_disks(timings.chunk_timeout, now), leader.chunk_servers.working_disks())
        }
    };
    let coded: BTreeSet<BlockId> =
        page.iter().map(|(name, _)| name.whole()).filter(|block| block.pool.code().is_some()).collect();
    let mut spare_shards = BTreeMap::new();
    if !coded.is_empty() {
        let (view, table, live) = (context.group.view(), table.clone(), live.clone());
        spare_shards = read_state(move || count_spare_shards(&*view, &table, &live, coded)).await?;
    }
    let inputs = RepairInputs { table: &table, live, spare_shards, retry: timings.repair_retry, now };
    let obsolete = leader.repair.add(&page, at_end, &inputs, &working);
    if !obsolete.is_empty() {
        drop_obsolete(context, leader, obsolete).await?;
    }
    Ok(at_end)
}

/// Returns, for those coded blocks whose live shards suffice, how many of these shards are spare.
pub(crate) fn count_spare_shards(
    view: &dyn ReadView,
    table: &PartitionTable,
    live: &BTreeSet<DiskId>,
    blocks: BTreeSet<BlockId>,
) -> Result<BTreeMap<BlockId, usize>, StorageError> {
    let mut spare = BTreeMap::new();
    for block in blocks {
        let mut shards = 0;
        for name in block.parts() {
            let owner = table.row_of(&name).and_then(|row| row.current.first()).filter(|disk| live.contains(disk));
            shards += usize::from(owner.map(|disk| condemned::wanted(view, &name, *disk)).transpose()? == Some(None));
        }
        spare.extend(block.pool.code().and_then(|code| Some((block, shards.checked_sub(code.data().into())?))));
    }
    Ok(spare)
}

/// Drops the repair queue entries for disks that do not own the block. The partition table is locked meanwhile.
/// Otherwise a new partition move could queue the same entries, and this function would drop entries that the move
/// needs.
async fn drop_obsolete(
    context: &Context,
    leader: &Leader,
    mut entries: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    let _unchanged = leader.table_changes.lock().await;
    context.group.linearize().await?;
    let table = context.partition_table()?;
    entries.retain(|(block, disk)| table.row_of(block).is_some_and(|row| !row.owns(*disk)));
    tracing::info!(entries = entries.len(), "dropping repairs of replicas that the partition table no longer requires");
    for batch in entries.chunks(PER_PROPOSAL) {
        context.propose(Action::RecordRepair { repaired: batch.to_vec() }).await?;
        leader.repair.finished(batch);
    }
    Ok(())
}
