//! A model of the garbage collection of one block. Collection runs concurrently with writers, deduplication, repair,
//! moves of the block's partition, and the upgrade of a disk from before the generations. The block has three owners and a
//! write quorum of two. There is one metadata state, because Raft makes commands atomic and a new leader only forgets
//! what the previous one has sent.
//!
//! A writer puts the block on all owners, or counts the replicas that they already have. It commits a file when two
//! replicas are durable. Puts and commits may be delayed arbitrarily.
//! Files can be removed. The leader condemns the block when nothing references it, and sends deletes, which may be
//! repeated or delayed. The leader may close the record of the condemned block at any time, because waiting for the
//! owners' confirmation matters only for space, not for safety. Replicas become corrupt and are repaired. The partition
//! moves to other disks and back, and a former owner deletes its replica.
//!
//! With a trash, a removed file keeps its extent. A restore shares the block until the file expires, and the extent is
//! collected at any time after that.
//!
//! If the block is coded with 2+1, each owner has one shard, and the write quorum consists of all owners.
//!
//! These properties must always hold:
//! - *durable*: a referenced block is intact on a write quorum of its owners, where a replica that became corrupt after
//!   it was counted still counts.
//! - *accounted*: each owner that lacks a referenced block is in the repair queue.
//! - *restorable*: a file in the trash has its extent, and thus a durable block.
//! - *no revival by repair*: no replica that repair creates outlives the deletes of a condemned block.
//!
//! It must also be possible for the block to be collected, put again afterwards, revived while it is condemned,
//! repaired, and moved.

mod state;
mod steps;

use cairn_testing::size;
use stateright::{Model, Property};

use crate::check;
use state::{Block, Disk, Move, OWNERS};
use steps::Step;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// `may_refer`: a commit checks the record of a condemned block.
    Record,
    /// `may_refer`: a commit checks the floor if the record no longer exists.
    Floor,
    /// `Watermark::condemn`: references are checked when the command is applied, not earlier.
    CheckAtApply,
    /// A raised generation is durable before the server responds.
    DurableRaise,
    /// `Replica::delete`: a delete names a generation.
    NamedDelete,
    /// `Replica::has`: the response to a put includes the replica's generation.
    AgeOfReplica,
    /// `Replica::has`: a quarantined replica counts as absent.
    Quarantine,
    /// A commit names the owners that it missed.
    Missed,
    /// A replica that repair creates gets the floor as its generation, not the current generation.
    CopyIsOld,
    /// An intact replica whose generation is too old does not count as repaired.
    RepairedAge,
    /// A repair queue entry specifies the replica's minimum generation.
    WantedAge,
    /// Replicas that predate a server's upgrade count as having the generation that was current at the upgrade.
    Base,
    /// A writer discards its confirmations when the owners change.
    ForgetOwners,
    /// A coded block is committed only when all its shards are durable.
    AllShards,
    /// The commit of a coded block states the oldest generation among its shards.
    OldestShard,
    /// The extent of a file in the trash is collected only after the saved inode has been deleted.
    ExpiryFirst,
    /// A restore reads the saved inode and its extent when the command is applied, not earlier.
    RestoreAtApply,
}

#[derive(Clone, Copy, Debug)]
struct Collection {
    without: Without,
    /// The number of clients, at most `WRITERS`. Each writes one file and may remove it.
    writers: usize,
    /// How many times the block can be condemned.
    condemned: usize,
    /// How many times other blocks can be condemned.
    others: usize,
    /// How many replicas can become corrupt.
    rot: u8,
    /// How many times the partition can move.
    moves: u8,
    /// The number of owners that run an old version without generations.
    old: usize,
    /// Whether the block is coded.
    is_coded: bool,
    /// Whether removed files go to the trash.
    has_trash: bool,
}

impl Collection {
    fn quorum(&self) -> usize {
        if self.is_coded { OWNERS } else { OWNERS / 2 + 1 }
    }
}

impl Model for Collection {
    type State = Block;
    type Action = Step;

    fn init_states(&self) -> Vec<Block> {
        vec![Block::new(self.old)]
    }

    fn actions(&self, state: &Block, actions: &mut Vec<Step>) {
        steps::possible(self, state, actions);
    }

    fn next_state(&self, state: &Block, step: Step) -> Option<Block> {
        let mut next = state.clone();
        steps::take(self, &mut next, step);
        // Skip this when a counterexample is expected, because disks and writers would be renumbered between its steps.
        if self.without == Without::Nothing {
            next = next.canonical(self.writers);
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("durable", |model: &Self, block: &Block| {
                let counts = |disk: &&Disk| disk.role.is_current && (disk.is_whole() || disk.is_excused);
                !block.is_referenced() || block.disks.iter().filter(counts).count() >= model.quorum()
            }),
            Property::always("accounted", |_, block: &Block| {
                let is_filled = block.rebalance == Move::Queued;
                let owns = |disk: &&Disk| disk.role.is_current || disk.role.is_next && is_filled;
                let is_known = |disk: &Disk| disk.is_whole() || disk.repair.is_some();
                !block.is_referenced() || block.disks.iter().filter(owns).all(is_known)
            }),
            Property::always("no revival by repair", |_, block: &Block| !block.is_revived),
            Property::sometimes("collected", |_, block: &Block| block.is_collected()),
            Property::sometimes("revived while condemned", |_, block: &Block| {
                block.condemned.is_some() && block.is_referenced()
            }),
            Property::sometimes("repaired", |model: &Self, block: &Block| {
                let is_whole = |disk: &Disk| !disk.role.is_current || disk.is_whole() && disk.repair.is_none();
                block.rotted == model.rot && block.is_referenced() && block.disks.iter().all(is_whole)
            }),
        ];
        if self.writers > 1 {
            properties.push(Property::sometimes("collected, and put again", |_, block: &Block| {
                block.watermark.floor.0 > 1 && block.condemned.is_none() && block.is_referenced()
            }));
        }
        if self.has_trash {
            properties.push(Property::always("restorable", |_, block: &Block| {
                block.trashed().all(|file| file.has_extent || !file.is_saved)
            }));
            properties.push(Property::sometimes("restored, and expired", |_, block: &Block| {
                block.trashed().any(|file| file.has_copy && !file.has_extent)
            }));
        }
        if self.moves > 0 {
            properties.push(Property::sometimes("moved", |_, block: &Block| {
                let has_left = |disk: &Disk| disk.role.is_current || disk.replica.is_none();
                block.table > 1 && block.is_referenced() && block.disks.iter().all(has_left)
            }));
        }
        properties
    }
}

const WHOLE: Collection = Collection {
    without: Without::Nothing,
    writers: 1,
    condemned: 1,
    others: 0,
    rot: 0,
    moves: 0,
    old: 0,
    is_coded: false,
    has_trash: false,
};
const WITH_TRASH: Collection = Collection { has_trash: true, ..WHOLE };
const CODED: Collection = Collection { is_coded: true, ..WHOLE };

#[test]
fn collection_loses_nothing() {
    let models = [
        // CI explores each kind of event separately.
        Collection { writers: 2, ..WHOLE },
        Collection { condemned: 2, others: 1, ..WHOLE },
        Collection { rot: 1, ..WHOLE },
        Collection { moves: 1, ..WHOLE },
        Collection { old: 1, ..WHOLE },
        Collection { condemned: 2, others: 1, ..CODED },
        Collection { rot: 1, ..CODED },
        Collection { moves: 1, ..CODED },
        WITH_TRASH,
        // The release tier combines them.
        Collection { rot: 1, ..WITH_TRASH },
        Collection { moves: 1, is_coded: true, ..WITH_TRASH },
        Collection { writers: 2, rot: 1, ..CODED },
        Collection { writers: 2, rot: 1, ..WHOLE },
        Collection { condemned: 2, others: 1, rot: 1, ..WHOLE },
        Collection { rot: 1, moves: 1, ..WHOLE },
        Collection { writers: 2, old: 1, ..WHOLE },
        // These take minutes and gigabytes.
        Collection { writers: 2, ..WITH_TRASH },
        Collection { writers: 2, condemned: 2, rot: 1, ..WHOLE },
        Collection { writers: 2, others: 2, rot: 1, ..WHOLE },
        Collection { writers: 2, rot: 1, moves: 1, ..WHOLE },
        Collection { writers: 2, condemned: 2, old: 1, ..WHOLE },
        Collection { condemned: 2, moves: 2, ..WHOLE },
    ];
    for model in models.iter().take(size(9, 16, models.len())) {
        check::holds(&format!("{model:?}"), *model);
    }
}

#[test]
fn each_rule_of_collection_is_needed() {
    let two = Collection { writers: 2, ..WHOLE };
    let rotten = Collection { rot: 1, ..WHOLE };
    let rules = [
        (Without::Record, WHOLE, "durable"),
        (Without::Floor, WHOLE, "durable"),
        (Without::CheckAtApply, WHOLE, "durable"),
        (Without::DurableRaise, WHOLE, "durable"),
        (Without::Quarantine, rotten, "durable"),
        (Without::Missed, WHOLE, "accounted"),
        (Without::CopyIsOld, WHOLE, "no revival by repair"),
        (Without::AllShards, CODED, "durable"),
        (Without::OldestShard, CODED, "durable"),
        (Without::ExpiryFirst, WITH_TRASH, "restorable"),
        (Without::RestoreAtApply, WITH_TRASH, "durable"),
        // These need larger models, which CI leaves out.
        (Without::NamedDelete, two, "durable"),
        (Without::AgeOfReplica, two, "durable"),
        (Without::RepairedAge, two, "accounted"),
        (Without::WantedAge, two, "accounted"),
        (Without::Base, Collection { old: 1, ..two }, "durable"),
        (Without::ForgetOwners, Collection { moves: 2, ..WHOLE }, "durable"),
    ];
    for &(without, model, property) in rules.iter().take(size(11, rules.len(), rules.len())) {
        check::breaks(&format!("{without:?}"), Collection { without, ..model }, property);
    }
}
