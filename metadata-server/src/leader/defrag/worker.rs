//! Works through the defragmentation queue. Each step asks the chunk servers to store new blocks, and then proposes one
//! command that makes the files use them. Garbage collection deletes the old blocks. The queue is replicated, and an
//! interrupted step leaves only unreferenced blocks behind, so a new leader simply starts at the front of the queue.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;

use super::new_blocks::NewBlocks;
use super::pace::DefragPace;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::obstacle::Obstacle;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, DefragItem, Defragmented, Rewrite};
use crate::namespace::defrag::deferred::Deletions;
use crate::namespace::defrag::queue;
use crate::namespace::defrag::step::{Conditions, Step};
use crate::namespace::{cluster, condemned};

/// The maximum rate at which new blocks are written, not counting their replicas.
const BYTES_PER_SECOND: f64 = (32 << 20) as f64;
/// The minimum pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The pace of the worker while none of the queued items that it examines can be rewritten yet.
const SEARCH_PACE: Next = Next::Throttled { factor: 20, min: STEP_INTERVAL };
/// The pause after a block could not be stored.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Merges small extents and relocates partly unused blocks.
#[derive(Default)]
pub(crate) struct Defragmenter {
    pass: Pass,
    pace: DefragPace,
    deletions: Deletions,
}

/// One pass through the queue.
#[derive(Default)]
struct Pass {
    /// The position in the queue.
    after: Option<DefragItem>,
    /// Whether the pass has rewritten anything, so that the next one follows at once.
    has_progressed: bool,
    /// Whether a block could not be stored during the pass.
    has_failed: bool,
}

impl Worker for Defragmenter {
    const NAME: &'static str = "defrag";
    const TASK: &'static str = "merge small extents and rewrite partly unused blocks";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        leader.second_group.check().map_err(Failure::expected)?;
        let now = context.clock.monotonic();
        self.pace.measure(leader.defrag.committed.load(Ordering::Relaxed), now);
        if self.pace.yields(|| leader.headroom(context).disks_if_ample(), now) {
            return Ok(Next::After(Self::INTERVAL));
        }
        let has_resumed = self.resume(context).await?;
        let next = self.pass.step(context, leader, &mut self.pace, &mut self.deletions).await?;
        Ok(if has_resumed && matches!(next, Next::Idle) { SEARCH_PACE } else { next })
    }
}

impl Defragmenter {
    /// Queues some of the ranges whose snapshot has been deleted, and returns whether there were any.
    async fn resume(&mut self, context: &Context) -> Result<bool, ServiceError> {
        let (view, mut deletions) = (context.group.view(), self.deletions);
        let (deleted, deletions) = read_state(move || Ok((deletions.find(&*view)?, deletions))).await?;
        self.deletions = deletions;
        let Some(snapshot) = deleted else { return Ok(false) };
        context.propose(Action::ResumeDefrag { snapshot }).await.map(|_| true)
    }
}

impl Pass {
    /// Examines the next items, or starts the next pass.
    async fn step(
        &mut self,
        context: &Arc<Context>,
        leader: &Leader,
        pace: &mut DefragPace,
        deletions: &mut Deletions,
    ) -> Result<Next, Failure> {
        if self.after.is_none() {
            if !self.has_failed {
                *leader.defrag.failure.lock() = None;
            }
            *self = Self::default();
        }
        let begun = context.clock.monotonic();
        let (may_rewrite, is_empty) = {
            let view = context.group.view();
            let is_empty = queue::items(&*view, None, 1).map_err(broken)?.is_empty();
            (queue::is_enabled(&*view).map_err(broken)?, is_empty)
        };
        if is_empty {
            *self = Self::default();
            return Ok(Next::Idle);
        }
        let (now, delay) = (context.group.clock().now(), context.options.timings.defrag_delay);
        let (shared, after, conditions) = (context.clone(), self.after, Conditions { now, delay, may_rewrite });
        let mut step = read_state(move || Step::read(&*shared.group.view(), after, conditions)).await?;
        self.after = step.last;
        let ranges = std::mem::take(&mut step.shared);
        if !ranges.is_empty() {
            *deletions = Deletions::default();
            context.propose(Action::DeferDefrag { ranges }).await?;
        }
        if step.rewrites.is_empty() && step.finished.is_empty() {
            let continues = may_rewrite && (self.after.is_some() || self.has_progressed);
            return Ok(if continues { SEARCH_PACE } else { Next::Idle });
        }
        let bytes: u64 = step.rewrites.iter().map(|(_, recipe)| recipe.length()).sum();
        let mut created = Vec::new();
        let performed = perform(context, leader, step, &mut created).await;
        // Any new block that no file references after this step is deleted.
        leader.collection.discard(created);
        if let Some((item, reason)) = performed? {
            // The next step skips the failed item, so that one unreadable block cannot stop all other work.
            self.after = Some(item);
            if reason == Obstacle::Paced {
                return Ok(Next::Idle);
            }
            // On a full disk, one of the next items may free space.
            let next = if matches!(reason, Obstacle::Floor { .. }) { SEARCH_PACE } else { Next::After(RETRY_DELAY) };
            (self.has_failed, *leader.defrag.failure.lock()) = (true, Some(reason));
            return Ok(next);
        }
        self.has_progressed |= bytes > 0;
        // Items of removed files become due one by one. Without this pause, each would get its own Raft entry.
        if self.after.is_none() && !self.has_progressed {
            return Ok(Next::Idle);
        }
        let took = context.clock.monotonic().saturating_sub(begun);
        if bytes > 0 {
            pace.stepped(took, begun + took);
        }
        Ok(Next::After(pause(bytes, took)))
    }
}

/// Returns the pause after a step, which keeps the worker below its rate and idle for at least half of the time.
fn pause(bytes: u64, took: Duration) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND).saturating_sub(took).max(took).max(STEP_INTERVAL)
}

/// Performs a step. If a block cannot be stored, stops there and returns the block's queue item and the reason.
async fn perform(
    context: &Context,
    leader: &Leader,
    Step { rewrites: recipes, finished, .. }: Step,
    created: &mut Vec<BlockId>,
) -> Result<Option<(DefragItem, Obstacle)>, ServiceError> {
    let table = context.partition_table()?;
    let generation = condemned::watermark(&*context.group.view()).map_err(broken)?.generation;
    let mut blocks =
        NewBlocks { context, table: &table, headroom: leader.headroom(context), loans: &leader.loans, generation };
    let (mut rewrites, mut failure) = (Vec::new(), None);
    for (item, recipe) in &recipes {
        match blocks.store(recipe, created).await {
            Ok(block) => rewrites.push(Rewrite { item: *item, digest: recipe.digest().map_err(broken)?, block }),
            Err(reason) => {
                failure = Some((*item, reason));
                break;
            }
        }
    }
    if rewrites.is_empty() && finished.is_empty() {
        return Ok(failure);
    }
    // Only the replay of old log entries reads this field.
    let newest_session = SessionId(0);
    let step = Defragmented { rewrites: rewrites.clone(), finished, table: table.epoch, generation, newest_session };
    context.propose(Action::Defragment(step)).await?;
    let (view, mut files) = (context.group.view(), BTreeSet::<InodeId>::new());
    for (rewrite, (item, recipe)) in rewrites.iter().zip(&recipes) {
        if condemned::is_referenced(&*view, &rewrite.block).map_err(broken)? {
            created.retain(|block| *block != rewrite.block);
            leader.defrag.count(item, recipe);
            files.extend(recipe.moves.iter().map(|moved| moved.file));
        }
    }
    // The recall makes clients drop their cached extents. Without it, a client would find the new blocks only after its
    // reads of the old blocks had failed.
    files.retain(|file| matches!(cluster::exclusive_holder(&*view, *file), Ok(None)));
    leader.leases.with(|leases| leases.recall_shared(&files, context.clock.monotonic()));
    Ok(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_limits_both_the_rate_and_the_share_of_time() {
        let millis = Duration::from_millis;
        assert_eq!(pause(16 << 20, millis(100)), millis(400));
        assert_eq!(pause(16 << 20, millis(700)), millis(700));
        assert_eq!(pause(0, millis(1)), STEP_INTERVAL);
    }
}
