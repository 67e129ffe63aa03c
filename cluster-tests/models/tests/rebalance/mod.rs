//! A model of moving a partition with one block between two sets of owners. It follows
//! `metadata-server/src/leader/replication/{rebalance,backfill,repair}.rs`, `namespace/src/ops/{commit,repair}.rs` and
//! `client/src/cluster/block_write.rs`, and makes no timing assumptions. Some runs also cover the deletion of
//! replicas by former owners, which `chunk-server/src/collector/moved_copies.rs` performs.
//!
//! Writers place the block according to the partition table that they know, count confirmations, and commit. Puts and
//! commits may be delayed arbitrarily. The leader starts, cancels and finishes moves, and a failover loses its
//! progress. Replicas are lost and repaired. A disk may fail permanently, and is then removed from the row in one step.
//! A chunk server needs no table to accept a put.
//!
//! These properties must always hold for a referenced block:
//! - *durable*: the block is on a write quorum of the current owners, where lost replicas still count.
//! - *accounted*: each current owner has the block or is in the repair queue.
//!
//! If a disk can fail permanently, these properties replace *durable*:
//! - *alive*: at least one disk has the block.
//! - *thick*: when the commit was applied, the block was on a quorum of the owners that were not known to have failed.
//!
//! It must also be possible for a move to finish or be cancelled while the block is referenced, for a writer to be told
//! to put again, and for a former owner to delete its replica.

mod state;
mod steps;

use stateright::{Model, Property};

use crate::check;
use state::{Disks, Partition, row};
use steps::Step;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// A commit is rejected if the row has gained owners since the epoch that its puts used.
    CommitEpoch,
    /// A commit names the owners that it missed.
    Missed,
    /// During a move a put needs a quorum of both sets.
    BothQuorums,
    /// Referenced blocks are queued for the new owners.
    Filling,
    /// A move is finished only when the new owners lack nothing.
    WaitForQueue,
    /// A former owner cancels a pending deletion when it learns of a newer table, including through a put or a repair.
    NewerTable,
    /// Confirmations are valid only for the table under which they were given.
    FreshConfirmations,
    /// An ex-owner asks the owners before it deletes.
    Asking,
    /// Puts that were placed before a failed disk left the row do not count.
    EpochOfFailure,
    /// The owners change without a move only while no block is referenced.
    Emptiness,
    /// Puts that were placed before such a change do not count.
    EpochOfReassignment,
}

#[derive(Clone, Debug)]
struct Movement {
    without: Without,
    /// The two sets of owners.
    sets: [&'static [u32]; 2],
    writers: usize,
    /// The maximum number of changes to the row.
    changes: usize,
    /// How many replicas can be lost.
    losses: u8,
    /// How many disks can fail permanently and lose their data.
    failures: u32,
    /// Whether ex-owners delete.
    ex_owners_delete: bool,
    /// Whether an empty partition may change its owners without a move.
    reassigns: bool,
}

impl Model for Movement {
    type State = Partition;
    type Action = Step;

    fn init_states(&self) -> Vec<Partition> {
        vec![Partition::new(self.writers)]
    }

    fn actions(&self, state: &Partition, actions: &mut Vec<Step>) {
        steps::possible(self, state, actions);
    }

    fn next_state(&self, state: &Partition, step: Step) -> Option<Partition> {
        let mut next = state.clone();
        steps::take(self, &mut next, step);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("accounted", |model: &Self, state: &Partition| {
                let known = state.holders.or(state.queue).or(state.failed);
                !state.is_referenced() || row(model, state.now()).current.iter().all(|disk| known.contains(disk.0))
            }),
            Property::sometimes("moved", |_, state: &Partition| {
                state.is_referenced() && state.now().current == 1 && !state.now().is_moving
            }),
            Property::sometimes("cancelled", |_, state: &Partition| state.is_referenced() && state.was_cancelled()),
            Property::sometimes("told to put again", |_, state: &Partition| state.was_refused),
        ];
        if self.failures == 0 {
            properties.push(Property::always("durable", |model: &Self, state: &Partition| {
                !state.is_referenced() || state.is_on_quorum(model, state.holders.or(state.excused))
            }));
        } else {
            properties.push(Property::always("alive", |_, state: &Partition| {
                !state.is_referenced() || state.holders != Disks::default()
            }));
            properties.push(Property::always("thick", |_, state: &Partition| !state.was_thin));
            properties.push(Property::sometimes("a smaller row", |_, state: &Partition| {
                state.is_referenced() && state.now().without != Disks::default()
            }));
        }
        if self.ex_owners_delete {
            properties.push(Property::sometimes("deleted by an ex-owner", |_, state: &Partition| state.was_dropped));
        }
        properties
    }
}

type Sets = [&'static [u32]; 2];
const ONE: Sets = [&[0], &[1]];
const TWO: Sets = [&[0, 1], &[2, 3]];
const THREE: Sets = [&[0, 1, 2], &[0, 3, 4]];

/// Returns a model in which former owners keep their replicas.
fn built(without: Without, writers: usize, changes: usize, losses: u8) -> Movement {
    Movement { without, sets: THREE, writers, changes, losses, failures: 0, ex_owners_delete: false, reassigns: false }
}

/// Returns a model in which former owners delete their replicas.
fn deleting(without: Without, sets: Sets, writers: usize, changes: usize) -> Movement {
    Movement { without, sets, writers, changes, losses: 0, failures: 0, ex_owners_delete: true, reassigns: false }
}

#[test]
fn a_move_loses_nothing() {
    let full = check::at_full_size();
    let bounds: &[_] = if full { &[(2, 4, 0), (1, 5, 1), (2, 3, 1)] } else { &[(2, 2, 0), (1, 3, 1)] };
    for &(writers, changes, losses) in bounds {
        let name = format!("rebalance: {writers} writers, {changes} changes of the row, {losses} replicas lost");
        check::holds(&name, built(Without::Nothing, writers, changes, losses));
    }
    let bounds: &[_] =
        if full { &[(ONE, 2, 6), (TWO, 1, 5), (TWO, 2, 3)] } else { &[(ONE, 1, 6), (ONE, 2, 4), (TWO, 1, 3)] };
    for &(sets, writers, changes) in bounds {
        let owners = sets[0].len();
        let name = format!("rebalance, ex-owners delete: {owners} owners, {writers} writers, {changes} changes");
        check::holds(&name, deleting(Without::Nothing, sets, writers, changes));
    }
}

#[test]
fn an_empty_partition_needs_no_move() {
    let reassigning = |model| Movement { reassigns: true, ..model };
    check::holds("reassignment", reassigning(built(Without::Nothing, 1, 3, 0)));
    check::holds("reassignment, ex-owners delete", reassigning(deleting(Without::Nothing, ONE, 2, 3)));
    for without in [Without::Emptiness, Without::EpochOfReassignment] {
        check::breaks(&format!("{without:?}"), reassigning(built(without, 1, 2, 0)), "durable");
    }
}

/// A disk fails permanently. Its rows drop it immediately and get other owners.
#[test]
fn a_failed_disk_loses_nothing() {
    let failing = |without, writers, changes| Movement { failures: 1, ..built(without, writers, changes, 0) };
    let bounds: &[_] = if check::at_full_size() { &[(2, 3), (1, 5)] } else { &[(2, 2), (1, 4)] };
    // Two writers take six times as long, so CI has only one.
    for &(writers, changes) in bounds.iter().skip(check::is_small().into()) {
        let name = format!("rebalance, a disk fails: {writers} writers, {changes} changes of the row");
        check::holds(&name, failing(Without::Nothing, writers, changes));
    }
    check::breaks("EpochOfFailure", failing(Without::EpochOfFailure, 1, 2), "thick");
}

/// Asking the owners is a second line of defense. It is not sufficient without `NewerTable`, and with that rule nothing
/// is lost even if the owners are not asked.
#[test]
fn asking_before_deleting_is_a_second_line() {
    check::holds("rebalance, ex-owners do not ask", deleting(Without::Asking, ONE, 2, 4));
}

#[test]
fn each_rule_of_a_move_is_needed() {
    for (without, property) in [
        (Without::CommitEpoch, "durable"),
        (Without::Missed, "accounted"),
        (Without::BothQuorums, "durable"),
        (Without::Filling, "durable"),
        (Without::WaitForQueue, "durable"),
    ] {
        check::breaks(&format!("{without:?}"), built(without, 1, 2, 0), property);
    }
    check::breaks("NewerTable", deleting(Without::NewerTable, ONE, 1, 4), "durable");
    check::breaks("FreshConfirmations", deleting(Without::FreshConfirmations, ONE, 1, 4), "durable");
}
