//! When a commit is first applied, each of its blocks must be durable on a write quorum. A disk that failed after it
//! acknowledged the block still counts, because the commit may already have been in flight. Repair then restores the
//! replica, which `copies` checks.

use std::collections::BTreeSet;

use cairn_chunk::block_store::in_memory::FaultyDisk;
use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{SessionId, SlotId};
use cairn_proto::protocol::metadata::{Mutation, MutationResult};
use parking_lot::Mutex;

use crate::commits::singles;
use crate::layout::quorum;

/// Checks commits against the disks.
pub(crate) struct DurableBlocks {
    disks: Vec<FaultyDisk>,
    /// The mutations that have been applied. A retry gets the stored result and adds no references.
    made: Mutex<BTreeSet<(SessionId, SlotId, u64)>>,
}

impl DurableBlocks {
    pub(crate) fn new(disks: Vec<FaultyDisk>) -> Self {
        Self { disks, made: Mutex::default() }
    }

    fn replicas(&self, block: &BlockId) -> usize {
        self.disks.iter().filter(|disk| disk.had_durably(block)).count()
    }

    /// Checks a command when the first server applies it.
    pub(crate) fn applied(&self, command: &Command, outcome: &Outcome) -> Option<String> {
        let Action::Mutate { mutation, stamp, .. } = &command.action else { return None };
        let Outcome::Mutated { result: Ok(result), .. } = outcome else { return None };
        if !self.made.lock().insert((stamp.session, stamp.slot, stamp.sequence)) {
            return None;
        }
        carried_out(mutation, result).into_iter().filter_map(|single| self.check(stamp.session, single)).last()
    }

    fn check(&self, session: SessionId, single: &Mutation) -> Option<String> {
        let (Mutation::CommitStored { extents, inode, .. }
        | Mutation::CommitMerged { extents, inode, .. }
        | Mutation::Flush { extents, inode, .. }) = single
        else {
            return None;
        };
        let blocks = extents.iter().filter_map(|new| match &new.extent.content {
            ExtentContent::Block(reference) => Some(reference.block),
            _ => None,
        });
        let lacking = blocks
            .flat_map(BlockId::parts)
            .map(|block| (block, self.replicas(&block)))
            .find(|(block, replicas)| *replicas < quorum(block));
        lacking.map(|(block, replicas)| {
            format!(
                "durable blocks: session {session} committed block {block} of inode {inode}, which is durable on \
                 {replicas} disks"
            )
        })
    }
}

/// Returns the individual mutations in a mutation, except those that were rejected.
fn carried_out<'a>(mutation: &'a Mutation, result: &MutationResult) -> Vec<&'a Mutation> {
    let is_refused = |index: usize| match result {
        MutationResult::Batch { refused, .. } => refused.iter().any(|(number, _)| *number as usize == index),
        MutationResult::BatchUndone { .. } => true,
        _ => false,
    };
    let done = singles(mutation).into_iter().enumerate().filter(|(index, _)| !is_refused(*index));
    done.map(|(_, single)| single).collect()
}
