//! Converts the waiting blocks that are due ([`crate::namespace::waiting_blocks`]) to the last pool of their class. The
//! queue is replicated, so a new leader continues the work.

use std::time::Duration;

use cairn_proto::tunables::tunables;

use super::copies::{Copies, Source, Wanted, concurrency};
use crate::leader::context::read_state;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, WaitingBlock};
use crate::namespace::waiting_blocks;
use crate::storage::{ReadView, StorageError};

/// The pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a step that has failed to store any block. A full disk makes each attempt read and encode in vain.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// One step copies this many times as many blocks as are copied concurrently.
const WAVES_PER_STEP: usize = 4;

/// Passes through the due entries again and again, so that an entry that fails delays no other.
#[derive(Default)]
pub(crate) struct BlockConversion {
    /// The entry after which the pass continues.
    after: Option<WaitingBlock>,
    /// The reason why a block could not be stored during this pass.
    waits_for: Option<String>,
}

impl Worker for BlockConversion {
    const NAME: &'static str = "block-conversion";
    const TASK: &'static str = "convert blocks to the storage class of their directory";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (view, after, most) = (context.group.view(), self.after, WAVES_PER_STEP * concurrency(leader));
        let now = waiting_blocks::seconds(context.group.clock().now());
        let Step { entries, blocks, has_obsolete } = read_state(move || Step::read(&*view, after, now, most)).await?;
        self.after = entries.last().copied();
        if entries.is_empty() {
            *leader.conversion.blocks_wait_for.lock() = self.waits_for.take();
            return Ok(Next::Idle);
        }
        let mut copies = Copies::store(context, leader, blocks).await?;
        let is_stuck = copies.waits_for.is_some() && copies.stored.blocks.is_empty();
        if let Some(reason) = copies.waits_for.take() {
            *leader.conversion.blocks_wait_for.lock() = Some(reason.clone());
            self.waits_for = Some(reason);
        }
        if has_obsolete || !copies.stored.blocks.is_empty() {
            copies.commit(context, leader, |stored| Action::ConvertBlocks { entries, stored }).await?;
        }
        Ok(Next::After(if is_stuck { RETRY_DELAY } else { STEP_INTERVAL }))
    }
}

/// The work of one command.
#[derive(Default)]
struct Step {
    entries: Vec<WaitingBlock>,
    blocks: Wanted,
    /// Whether any of the entries needs no conversion.
    has_obsolete: bool,
}

impl Step {
    /// Reads the entries that follow `after`, until they need `most` new blocks.
    fn read(view: &dyn ReadView, after: Option<WaitingBlock>, now: u64, most: usize) -> Result<Self, StorageError> {
        // A command changes a limited number of references. Most entries have one or two.
        let (mut step, limit) = (Self::default(), tunables().conversion_step / 2);
        for entry in waiting_blocks::due(view, after, now, limit)? {
            if step.blocks.len() == most {
                break;
            }
            step.entries.push(entry);
            let Some(conversion) = waiting_blocks::conversion(view, &entry, 1)? else {
                step.has_obsolete = true;
                continue;
            };
            let source = Source { pool: entry.block.pool, block_bytes: conversion.block_bytes, files: Vec::new() };
            step.blocks.entry(conversion.to).or_insert(source).files.push(entry.inode);
        }
        Ok(step)
    }
}
