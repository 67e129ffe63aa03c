//! No commit names a block that is not durable on a write quorum at the moment when the commit is
//! first applied. A disk that fails after it has answered counts: the commit may be on its way, and what the disk
//! had is made again (`copies`).

use std::collections::BTreeSet;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{SessionId, SlotId};
use cairn_proto::protocol::metadata::{Mutation, MutationResult};
use parking_lot::Mutex;

use crate::commits::singles;
use crate::disk::SimDisk;
use crate::layout::quorum;

/// The disks.
pub(crate) struct DurableBlocks {
    disks: Vec<SimDisk>,
    /// Changes that were made. One that is sent again later has the same answer, and refers to nothing.
    made: Mutex<BTreeSet<(SessionId, SlotId, u64)>>,
}

impl DurableBlocks {
    pub(crate) fn new(disks: Vec<SimDisk>) -> Self {
        Self { disks, made: Mutex::default() }
    }

    fn replicas(&self, block: &BlockId) -> usize {
        self.disks.iter().filter(|disk| disk.had_durably(block)).count()
    }

    /// A command was applied for the first time anywhere.
    pub(crate) fn applied(&self, command: &Command, outcome: &Outcome) -> Option<String> {
        let Action::Mutate { mutation, stamp, .. } = &command.action else { return None };
        let Outcome::Mutated { result: Ok(result), .. } = outcome else { return None };
        if !self.made.lock().insert((stamp.session, stamp.slot, stamp.sequence)) {
            return None;
        }
        carried_out(mutation, result).into_iter().filter_map(|single| self.check(stamp.session, single)).last()
    }

    fn check(&self, session: SessionId, single: &Mutation) -> Option<String> {
        let (Mutation::Commit { extents, inode, .. } | Mutation::CommitStored { extents, inode, .. }) = single else {
            return None;
        };
        let blocks = extents.iter().filter_map(|new| match &new.extent.content {
            ExtentContent::Block(reference) => Some(reference.block),
            _ => None,
        });
        let lacking =
            blocks.map(|block| (block, self.replicas(&block))).find(|(block, replicas)| *replicas < quorum(block));
        lacking.map(|(block, replicas)| {
            format!(
                "durable blocks: session {session} committed block {block} of inode {inode}, which is durable on \
                 {replicas} disks"
            )
        })
    }
}

/// The changes that a change consists of, without those that changed nothing.
fn carried_out<'a>(mutation: &'a Mutation, result: &MutationResult) -> Vec<&'a Mutation> {
    let is_refused = |index: usize| match result {
        MutationResult::Batch { refused, .. } => refused.iter().any(|(number, _)| *number as usize == index),
        _ => false,
    };
    let done = singles(mutation).into_iter().enumerate().filter(|(index, _)| !is_refused(*index));
    done.map(|(_, single)| single).collect()
}
