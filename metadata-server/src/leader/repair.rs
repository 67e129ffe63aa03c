//! Repair: the state's queue names every replica that is missing or damaged. The leader walks through it, hands the
//! entries to the servers whose disks they are about, and takes out what they report as whole. Only the queue is
//! replicated; what was handed out ([`super::repair_tasks`]) is not.

use std::collections::{BTreeMap, BTreeSet};

use cairn_common::block::BlockId;
use cairn_common::ids::{DiskId, Generation, RequestId};
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::chunk_control::RepairTask;
use futures::future::join_all;

use super::collector;
use super::context::{Context, broken};
use super::held::{Held, held};
use super::leadership::Leader;
use super::repair_tasks::Outlook;
use crate::namespace::command::Action;
use crate::namespace::{cluster, condemned, partition_blocks};

/// Entries of the queue that one step reads.
const PAGE: usize = 2048;
/// Replicas that one report of a mount may name; it reads on, and reports again.
const REPORTED_AT_ONCE: usize = 4096;
/// Replicas in one proposal.
pub(crate) const PER_PROPOSAL: usize = 1024;

/// Tasks for a server's disks.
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
    let live = leader.chunk_servers.live_disks(timings.chunk_timeout, now);
    let due = leader.repair.hand_out(disks, &Outlook { table: &table, live, retry: timings.repair_retry, now });
    // A block that is deleted leaves the queue without a report. No server could ever finish its task.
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

/// What a mount could not read. Only what files refer to counts: nobody could ever repair the rest.
pub(crate) async fn record_damage(
    context: &Context,
    request: RequestId,
    mut damaged: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    damaged.truncate(REPORTED_AT_ONCE);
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

/// Puts replicas into the queue: those that the table wants where they are said to lack. Returns how many of them are
/// new damage: a file refers to them, and they were not in the queue. The others occur in a healthy cluster, when a block is
/// read just after it was deleted, or before its last copy is written.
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
            // A repair of a deleted block asks its owners for it, and each says that it lacks the block: without end, if
            // that were repaired, too.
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

/// What a chunk server reports as whole again. Where blocks are deleted, a replica counts only if it is new enough.
pub(crate) async fn record_reported(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    repaired: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    if !collector::is_on(context)? {
        return record_repair(context, leader, request, repaired).await;
    }
    let table = context.partition_table()?;
    let (newest, mut replicas, unsure) = {
        let view = context.group.view();
        let newest = condemned::watermark(&*view).map_err(broken)?.generation;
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
        (newest, replicas, unsure)
    };
    let table = &table;
    let answers = unsure.into_iter().map(|(disk, blocks)| async move {
        let answer = held(context, table, disk, blocks.clone()).await;
        (disk, blocks, answer)
    });
    for (disk, blocks, answer) in join_all(answers).await {
        let held = match answer {
            Held::Replicas(held) => held,
            Held::Unknown => vec![Some(newest); blocks.len()],
            Held::Silent => continue,
        };
        let found = blocks.iter().zip(held).filter_map(|((block, _), held)| Some((*block, disk, held?)));
        replicas.extend(found);
    }
    for batch in replicas.chunks(PER_PROPOSAL) {
        context.group.propose(request, Action::RecordRepaired { repaired: batch.to_vec() }).await?;
        leader.repair.finished(&batch.iter().map(|(block, disk, _)| (*block, *disk)).collect::<Vec<_>>());
    }
    Ok(())
}

/// Takes replicas out of the queue.
async fn record_repair(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    repaired: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    for batch in repaired.chunks(PER_PROPOSAL) {
        context.group.propose(request, Action::RecordRepair { repaired: batch.to_vec() }).await?;
        leader.repair.finished(batch);
    }
    Ok(())
}

/// One step of the walk through the queue: takes entries in for disks of live servers, and drops
/// those that no table asks for any more. Returns whether the walk came to the queue's end.
pub(crate) async fn walk(context: &Context, leader: &Leader) -> Result<bool, ServiceError> {
    let (now, timings) = (context.clock.monotonic(), &context.options.timings);
    let cursor = leader.repair.cursor();
    let (mut page, table) = {
        let view = context.group.view();
        let page = cluster::repair_queue(&*view, cursor, PAGE).map_err(broken)?;
        (page, context.table.table(&*view).map_err(broken)?)
    };
    let at_end = page.len() < PAGE;
    if !at_end {
        // The next page begins with the block that may not be whole here. A block has fewer entries than a page.
        let last = page.last().map(|(block, _)| *block);
        let whole = page.iter().rposition(|(block, _)| Some(*block) != last).map_or(page.len(), |at| at + 1);
        page.truncate(whole);
    }
    let live = leader.chunk_servers.live_disks(timings.chunk_timeout, now);
    let outlook = Outlook { table: &table, live, retry: timings.repair_retry, now };
    let obsolete = leader.repair.take_in(&page, at_end, &outlook, &leader.chunk_servers.working_disks());
    if !obsolete.is_empty() {
        drop_obsolete(context, leader, obsolete).await?;
    }
    Ok(at_end)
}

/// Drops entries that no row asks for. No row may begin to ask for them meanwhile: what a move queues
/// must stay.
async fn drop_obsolete(
    context: &Context,
    leader: &Leader,
    mut entries: Vec<(BlockId, DiskId)>,
) -> Result<(), ServiceError> {
    let _unchanged = leader.table_changes.lock().await;
    context.group.linearize().await?;
    let table = context.partition_table()?;
    entries.retain(|(block, disk)| table.row_of(block).is_some_and(|row| !row.owns(*disk)));
    tracing::info!(entries = entries.len(), "drops repairs of replicas that no row of the table asks for");
    record_repair(context, leader, RequestId::random(), entries).await
}
