//! Converts the waiting blocks ([`crate::namespace::waiting_blocks`]) to the last pool of their class. The queue is
//! replicated, so a new leader continues the work.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::PoolId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::tunables::tunables;

use super::copies::{Copies, concurrency};
use super::copy_selection::{Selection, Source};
use super::obstacle::Obstacle;
use crate::leader::context::read_state;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, WaitingBlock};
use crate::namespace::freed_blocks::{Moved, is_freed};
use crate::namespace::waiting_blocks::{self, Conversion, NEVER, URGENT, end_of};
use crate::storage::{ReadView, StorageError};

/// The pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The pace while all entries have to wait.
const SEARCH_PACE: Next = Next::Throttled { factor: 3, min: STEP_INTERVAL };
/// The pause between two steps through the blocks that stay in replicas.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// One step copies this many times as many blocks as are copied concurrently.
const WAVES_PER_STEP: usize = 4;

/// A part of the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// The blocks with too little redundancy.
    Urgent,
    /// The other blocks that are due.
    Due,
    /// The blocks that are not due. They are converted only if that frees space on a disk that runs short.
    Early,
    /// The blocks that stay in replicas. Their entries are removed when they become obsolete.
    Kept,
}

/// Passes through each part of the queue again and again, so that an entry that has to wait delays no other.
pub(crate) struct BlockConversion([Pass; 4]);

impl Default for BlockConversion {
    fn default() -> Self {
        let pass = |part| Pass { part, after: None, rests_until: Duration::ZERO, obstacle: None, last_obstacle: None };
        Self([Part::Urgent, Part::Due, Part::Early, Part::Kept].map(pass))
    }
}

impl Worker for BlockConversion {
    const NAME: &'static str = "block-conversion";
    const TASK: &'static str = "convert blocks to the storage class of their directory";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, term: &Term) -> Result<Next, Failure> {
        let (now, mut has_progressed) = (term.context.clock.monotonic(), false);
        for pass in &mut self.0 {
            has_progressed |= pass.rests_until <= now && pass.step(term).await?;
        }
        let obstacle = self.0.iter().find_map(|pass| pass.obstacle.as_ref().or(pass.last_obstacle.as_ref()));
        *term.leader.conversion.of_blocks.lock() = obstacle.cloned();
        Ok(match self.0.iter().any(|pass| pass.rests_until <= now) {
            true if has_progressed => Next::After(STEP_INTERVAL),
            true => SEARCH_PACE,
            false => Next::Idle,
        })
    }
}

/// The position in one part of the queue.
struct Pass {
    part: Part,
    /// The entry after which the pass continues.
    after: Option<WaitingBlock>,
    rests_until: Duration,
    /// The reason why a block could not be stored during this pass.
    obstacle: Option<Obstacle>,
    /// The same for the previous pass.
    last_obstacle: Option<Obstacle>,
}

impl Pass {
    /// Handles the next entries, and returns whether it has changed any.
    async fn step(&mut self, Term { context, leader }: &Term) -> Result<bool, ServiceError> {
        let (part, now_s) = (self.part, waiting_blocks::seconds(context.group.clock().now()));
        let (start, until_s) = match part {
            Part::Urgent => (None, URGENT),
            Part::Due => (Some(end_of(URGENT)), now_s),
            Part::Early => (Some(end_of(now_s)), NEVER - 1),
            Part::Kept => (Some(end_of(NEVER - 1)), NEVER),
        };
        // A command changes a limited number of references. Most entries have one or two.
        let (view, after, limit) = (context.group.view(), self.after.or(start), tunables().conversion_step / 2);
        let entries = read_state(move || waiting_blocks::due(&*view, after, until_s, limit)).await?;
        if entries.is_empty() || part == Part::Early && leader.headroom(context).running_short().is_empty() {
            (self.after, self.last_obstacle) = (None, self.obstacle.take());
            self.rests_until = context.clock.monotonic() + <BlockConversion as Worker>::INTERVAL;
            return Ok(false);
        }
        if part == Part::Kept {
            self.rests_until = context.clock.monotonic() + SWEEP_INTERVAL;
        }
        let selection = Selection::new(context, leader)?;
        let step = Step { selection, selected: Vec::new(), outdated: Vec::new(), last: self.after };
        let (view, most) = (context.group.view(), WAVES_PER_STEP * concurrency(leader));
        let step = read_state(move || step.fill(&*view, (part, now_s), &entries, most)).await?;
        let Step { selection, selected, outdated: mut entries, last } = step;
        self.after = last;
        if selection.is_paced {
            self.rests_until = context.clock.monotonic() + <BlockConversion as Worker>::INTERVAL;
        }
        let mut copies = Copies::store(context, leader, selection).await?;
        self.obstacle = copies.obstacle.take().or(self.obstacle.take());
        let mut kept = Vec::new();
        for (entry, pool) in selected {
            if copies.stored.blocks.contains(&BlockId { pool, ..entry.block }) {
                entries.push(entry);
            } else if copies.kept.contains(&(entry.block, pool)) {
                kept.push((entry, pool));
            }
        }
        let has_progressed = !entries.is_empty() || !kept.is_empty();
        if !entries.is_empty() {
            copies.commit(context, leader, |stored| Action::ConvertBlocks { entries, stored }).await?;
        }
        if !kept.is_empty() {
            context.propose(Action::KeepReplicas { kept }).await?;
        }
        Ok(has_progressed)
    }
}

/// The work of one command.
struct Step {
    selection: Selection,
    /// The entries whose blocks are copied, each with the pool of the copy.
    selected: Vec<(WaitingBlock, PoolId)>,
    /// The entries that are removed or postponed.
    outdated: Vec<WaitingBlock>,
    /// The last entry that was examined.
    last: Option<WaitingBlock>,
}

impl Step {
    /// Examines entries until they need `most` new blocks.
    fn fill(
        mut self,
        view: &dyn ReadView,
        (part, now_s): (Part, u64),
        entries: &[WaitingBlock],
        most: usize,
    ) -> Result<Self, StorageError> {
        let short = self.selection.headroom.running_short();
        // The entries of one block go together, because only all of them free it.
        for of_block in entries.chunk_by(|one, next| one.block == next.block) {
            if self.selection.blocks.len() >= most {
                break;
            }
            let previous = std::mem::replace(&mut self.last, of_block.last().copied());
            let is_pressing = || self.selection.table.owners(of_block[0].block).any(|(_, disk)| short.contains(&disk));
            if part == Part::Early && !is_pressing() {
                continue;
            }
            let mut by_pool = BTreeMap::<PoolId, (Conversion, Vec<WaitingBlock>)>::new();
            for entry in of_block {
                match waiting_blocks::conversion(view, entry, 1)?.filter(|next| !next.is_postponed(entry, now_s)) {
                    None => self.outdated.push(*entry),
                    Some(_) if part == Part::Kept => {}
                    Some(next) => by_pool.entry(next.to.pool).or_insert((next, Vec::new())).1.push(*entry),
                }
            }
            for (conversion, entries) in by_pool.into_values() {
                self.select(view, part, &conversion, &entries)?;
            }
            // The block gets the next loan. Otherwise the first entries would get every loan, even if they always fail.
            if self.selection.is_paced {
                self.last = previous;
                break;
            }
        }
        Ok(self)
    }

    fn select(
        &mut self,
        view: &dyn ReadView,
        part: Part,
        conversion: &Conversion,
        entries: &[WaitingBlock],
    ) -> Result<(), StorageError> {
        let (old, files) = (entries[0].block, entries.iter().map(|entry| entry.inode).collect());
        let source = Source { pool: old.pool, block_bytes: conversion.block_bytes, files };
        let moved = match conversion.includes_snapshots {
            true => Moved::AllVersions(&source.files),
            false => Moved::WithoutSnapshots(&source.files),
        };
        let to = conversion.to.pool;
        let may_grow = old.pool.label() == to.label() && !self.selection.may_keep(old.pool, to);
        if part == Part::Early && (may_grow || !is_freed(view, &old, moved)?) {
            return Ok(());
        }
        for new in [conversion.to].into_iter().chain(conversion.interim) {
            if self.selection.add(view, new, &source, moved)? {
                self.selected.extend(entries.iter().map(|entry| (*entry, new.pool)));
                break;
            }
        }
        Ok(())
    }
}
