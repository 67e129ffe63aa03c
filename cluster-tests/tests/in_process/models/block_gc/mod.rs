//! Garbage collection of one block against writers, deduplication, repair, moves of its partition and programs that
//! know nothing of it: three owners, quorum two, one metadata state (commands are atomic: that is Raft's part, and a new
//! leader only forgets what it has sent).
//!
//! Writers put the block on all owners, or count what they are told is there, and commit a file when two are durable;
//! their commits and puts may be late by anything. Of an old mount the leader asks the owners. Files are removed. The
//! leader condemns the block when nothing refers to it, sends deletes (again and again, also late ones), and closes the
//! record at any time: to wait for the owners' confirmation saves space, not blocks. Replicas rot; repair copies them.
//! The partition moves to other disks, and back; who has lost it deletes its copy.
//!
//! Always:
//! - *durable*: a block that a file refers to is whole on a write quorum of its owners, less those
//!   whose replica rotted after it was counted;
//! - *accounted*: each owner that lacks it is in the repair queue;
//! - *no revival by repair*: no copy that repair makes outlives the deletes of a condemned block;
//!
//! and it must be possible that the block is collected, put again afterwards, revived while it is
//! condemned, repaired, and moved.

mod state;
mod steps;

use cairn_cluster_tests::harness::size;
use stateright::{Model, Property};

use crate::models::check;
use state::{Block, Disk, Move, OWNERS};
use steps::Step;

/// A rule that is taken out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// `may_refer`: a commit looks at the record of a condemned block.
    Record,
    /// `may_refer`: a commit looks at the floor when there is no record any more.
    Floor,
    /// `Watermark::condemn`: references are looked at when the command is applied, not before.
    CheckAtApply,
    /// A raised generation is durable before the answer.
    DurableRaise,
    /// `Replica::delete`: a delete names a generation.
    NamedDelete,
    /// `Replica::has`: the answer to a put says how old the replica is.
    AgeOfReplica,
    /// `Replica::has`: a quarantined replica is not there.
    Quarantine,
    /// A commit names the owners that it missed.
    Missed,
    /// A copy is as old as the floor, not new.
    CopyIsOld,
    /// Good bytes that are too old are not repaired.
    RepairedAge,
    /// The repair queue says how new a replica must be.
    WantedAge,
    /// Replicas from before an update of the server count as new as anything was then.
    Base,
    /// A writer forgets who has the block when the owners change.
    ForgetOwners,
}

#[derive(Clone, Copy, Debug)]
struct Collection {
    without: Without,
    /// Mounts, each of which writes a file once and may remove it; at most `WRITERS`.
    writers: usize,
    /// Times that the block is condemned.
    condemned: usize,
    /// Times that others are.
    others: usize,
    /// Replicas that rot.
    rot: u8,
    /// Moves of the partition.
    moves: u8,
    /// Owners whose program knows no generations.
    old: usize,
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
        // Not where a path is wanted: its steps would change numbers from line to line.
        if self.without == Without::Nothing {
            next = next.canonical(self.writers);
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("durable", |_, block: &Block| {
                let counts = |disk: &&Disk| disk.role.is_current && (disk.is_whole() || disk.is_excused);
                !block.is_referenced() || block.disks.iter().filter(counts).count() > OWNERS / 2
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
        if self.moves > 0 {
            properties.push(Property::sometimes("moved", |_, block: &Block| {
                let has_left = |disk: &Disk| disk.role.is_current || disk.replica.is_none();
                block.table > 1 && block.is_referenced() && block.disks.iter().all(has_left)
            }));
        }
        properties
    }
}

const WHOLE: Collection =
    Collection { without: Without::Nothing, writers: 1, condemned: 1, others: 0, rot: 0, moves: 0, old: 0 };

#[test]
fn collection_loses_nothing() {
    let models = [
        // The default tier explores each kind of event separately.
        Collection { writers: 2, ..WHOLE },
        Collection { condemned: 2, others: 1, ..WHOLE },
        Collection { rot: 1, ..WHOLE },
        Collection { moves: 1, ..WHOLE },
        Collection { old: 1, ..WHOLE },
        // The release tier combines them.
        Collection { writers: 2, rot: 1, ..WHOLE },
        Collection { condemned: 2, others: 1, rot: 1, ..WHOLE },
        Collection { rot: 1, moves: 1, ..WHOLE },
        Collection { writers: 2, old: 1, ..WHOLE },
        // These take minutes and gigabytes.
        Collection { writers: 2, condemned: 2, rot: 1, ..WHOLE },
        Collection { writers: 2, others: 2, rot: 1, ..WHOLE },
        Collection { writers: 2, rot: 1, moves: 1, ..WHOLE },
        Collection { writers: 2, condemned: 2, old: 1, ..WHOLE },
        Collection { condemned: 2, moves: 2, ..WHOLE },
    ];
    for model in models.iter().take(size("CAIRN_GC_MODELS", (5, 9, models.len()))) {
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
        // These need larger models, which the default tier leaves out.
        (Without::NamedDelete, two, "durable"),
        (Without::AgeOfReplica, two, "durable"),
        (Without::RepairedAge, two, "accounted"),
        (Without::WantedAge, two, "accounted"),
        (Without::Base, Collection { old: 1, ..two }, "durable"),
        (Without::ForgetOwners, Collection { moves: 2, ..WHOLE }, "durable"),
    ];
    for &(without, model, property) in rules.iter().take(size("CAIRN_GC_RULES", (7, rules.len(), rules.len()))) {
        check::breaks(&format!("{without:?}"), Collection { without, ..model }, property);
    }
}
