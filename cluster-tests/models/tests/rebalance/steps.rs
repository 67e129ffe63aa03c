//! The steps of the rebalance model and their effects.

use cairn_proto::ids::DiskId;

use super::state::{Disks, Drop, Filling, Partition, Row, Writer, row};
use super::{Movement, Without};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A writer sends its puts.
    Begin { writer: usize },
    /// A put arrives, and the writer receives the confirmation.
    PutArrives { writer: usize, disk: u32 },
    /// A put arrives, but the writer receives no confirmation.
    LatePutArrives { disk: u32 },
    /// A writer without a quorum switches to the newest table.
    Refresh { writer: usize },
    /// A writer's commit is applied.
    Commit { writer: usize },
    /// A file is removed.
    Remove { writer: usize },
    /// The row gets a set of next owners.
    StartMove,
    /// The row gets the other set of owners without a move.
    Reassign,
    /// The move is cancelled, and the row keeps its owners.
    CancelMove,
    /// If the block is referenced, it is queued for the new owners.
    Queue,
    /// The leader sees that the new owners lack nothing.
    LookComplete,
    /// The next owners become the current owners.
    FinishMove,
    /// A new leader takes over.
    Failover,
    /// A replica is created, and its repair queue entry is removed.
    Repair { disk: u32 },
    /// The repair queue entry of a disk that is no longer an owner is removed.
    Tidy { disk: u32 },
    /// A replica is lost.
    Lose { disk: u32 },
    /// A disk fails permanently and loses its data.
    Fail { disk: u32 },
    /// The failed disk is removed from the row.
    TakeOut,
    /// A disk learns of a table in which it is not an owner, and prepares to delete its replica.
    StartDrop { disk: u32, epoch: usize },
    /// An owner in that table confirms that it has the block.
    ConfirmDrop { disk: u32, owner: u32 },
    /// The ex-owner deletes.
    FinishDrop { disk: u32 },
}

/// Lists all enabled steps.
pub(super) fn possible(model: &Movement, state: &Partition, steps: &mut Vec<Step>) {
    for (writer, doing) in state.writers.iter().enumerate() {
        match doing {
            Writer::Idle => steps.push(Step::Begin { writer }),
            Writer::Putting { epoch, confirmed } => {
                let owners = Disks::of(&row(model, state.rows[*epoch]).write_set());
                let missing = owners.without(*confirmed).without(state.failed);
                steps.extend(missing.iter().map(|disk| Step::PutArrives { writer, disk }));
                if is_quorum(model, state.rows[*epoch], *confirmed) {
                    steps.push(Step::Commit { writer });
                } else if *epoch < state.epoch() {
                    steps.push(Step::Refresh { writer });
                }
            }
            Writer::Referring => steps.push(Step::Remove { writer }),
            Writer::Removed => {}
        }
    }
    let now = row(model, state.now());
    if state.epoch() < model.changes {
        match state.now().is_moving {
            false => steps.push(Step::StartMove),
            true => steps.push(Step::CancelMove),
        }
        if model.reassigns && (!state.is_referenced() || model.without == Without::Emptiness) {
            steps.push(Step::Reassign);
        }
        if state.filling == Filling::Complete {
            steps.push(Step::FinishMove);
        }
        if state.now().without != state.failed {
            steps.push(Step::TakeOut);
        }
    }
    match state.filling {
        Filling::Nothing if state.now().is_moving => steps.push(Step::Queue),
        Filling::Queued => steps.push(Step::LookComplete),
        _ => {}
    }
    if state.filling != Filling::Nothing {
        steps.push(Step::Failover);
    }
    let underway = state.sent.without(state.holders).without(state.failed);
    steps.extend(underway.iter().map(|disk| Step::LatePutArrives { disk }));
    for disk in state.queue.without(state.failed).iter() {
        let owners = Disks::of(&now.write_set());
        match now.owns(DiskId(disk)) {
            false => steps.push(Step::Tidy { disk }),
            // Repair needs a replica on this disk or on another owner.
            true if owners.and(state.holders).0 != 0 => steps.push(Step::Repair { disk }),
            true => {}
        }
    }
    if state.losses < model.losses {
        steps.extend(state.holders.iter().map(|disk| Step::Lose { disk }));
    }
    if state.failed.iter().count() < model.failures as usize {
        // The candidates are one disk that is in both sets, and one that is only in the first.
        steps.extend(model.sets[0].iter().take(2).map(|disk| Step::Fail { disk: *disk }));
    }
    if model.ex_owners_delete {
        drops(model, state, steps);
    }
}

fn drops(model: &Movement, state: &Partition, steps: &mut Vec<Step>) {
    for disk in state.holders.iter() {
        match state.drops[disk as usize] {
            None => {
                let epochs = state.heard[disk as usize]..=state.epoch();
                let foreign = epochs.filter(|epoch| !row(model, state.rows[*epoch]).owns(DiskId(disk)));
                steps.extend(foreign.map(|epoch| Step::StartDrop { disk, epoch }));
            }
            Some(Drop { epoch, confirmed }) => {
                let owners = Disks::of(&row(model, state.rows[epoch]).current);
                let others = owners.without(confirmed).and(state.holders);
                steps.extend(others.iter().map(|owner| Step::ConfirmDrop { disk, owner }));
                let asked = is_quorum(model, Row { is_moving: false, ..state.rows[epoch] }, confirmed);
                if asked || model.without == Without::Asking {
                    steps.push(Step::FinishDrop { disk });
                }
            }
        }
    }
}

fn is_quorum(model: &Movement, at: Row, confirmed: Disks) -> bool {
    let at = Row { is_moving: at.is_moving && model.without != Without::BothQuorums, ..at };
    row(model, at).is_quorum(|disk| confirmed.contains(disk.0))
}

/// Applies a step.
pub(super) fn take(model: &Movement, state: &mut Partition, step: Step) {
    match step {
        Step::Begin { writer } => put_by(model, state, writer, Disks::default()),
        Step::PutArrives { writer, disk } => {
            if let Writer::Putting { epoch, mut confirmed } = state.writers[writer] {
                add_holder(state, disk);
                hear(model, state, disk, epoch);
                confirmed.insert(disk);
                state.writers[writer] = Writer::Putting { epoch, confirmed };
            }
        }
        Step::LatePutArrives { disk } => add_holder(state, disk),
        Step::Refresh { writer } => {
            let kept = match state.writers[writer] {
                // Keeping the confirmations is safe only if former owners do not delete. `block_write.rs` discards them
                // when the owners change.
                Writer::Putting { confirmed, .. }
                    if !model.ex_owners_delete || model.without == Without::FreshConfirmations =>
                {
                    confirmed
                }
                _ => Disks::default(),
            };
            put_by(model, state, writer, kept);
        }
        Step::Commit { writer } => commit(model, state, writer),
        Step::Remove { writer } => state.writers[writer] = Writer::Removed,
        Step::StartMove => {
            change(state, Row { is_moving: true, ..state.now() });
            // The row has gained owners.
            state.since = state.epoch();
        }
        Step::Reassign => {
            let before = state.now();
            change(state, Row { current: 1 - before.current, is_moving: false, ..before });
            if !before.is_moving && model.without != Without::EpochOfReassignment {
                state.since = state.epoch();
            }
        }
        Step::CancelMove => change(state, Row { is_moving: false, ..state.now() }),
        Step::Queue => {
            state.filling = Filling::Queued;
            if state.is_referenced() && model.without != Without::Filling {
                state.queue = state.queue.or(new_owners(model, state));
            }
        }
        Step::LookComplete => {
            if state.queue.and(new_owners(model, state)).0 == 0 || model.without == Without::WaitForQueue {
                state.filling = Filling::Complete;
            }
        }
        Step::FinishMove => change(state, Row { current: 1 - state.now().current, is_moving: false, ..state.now() }),
        Step::Failover => state.filling = Filling::Nothing,
        Step::Repair { disk } => {
            add_holder(state, disk);
            hear(model, state, disk, state.epoch());
            state.queue.remove(disk);
        }
        Step::Tidy { disk } => state.queue.remove(disk),
        Step::Lose { disk } => lose(model, state, disk),
        Step::Fail { disk } => {
            state.failed.insert(disk);
            state.holders.remove(disk);
        }
        Step::TakeOut => {
            change(state, Row { without: state.failed, ..state.now() });
            if model.without != Without::EpochOfFailure {
                state.since = state.epoch();
            }
        }
        Step::StartDrop { disk, epoch } => {
            hear(model, state, disk, epoch);
            state.drops[disk as usize] = Some(Drop { epoch, confirmed: Disks::default() });
        }
        Step::ConfirmDrop { disk, owner } => confirm(model, state, disk, owner),
        Step::FinishDrop { disk } => {
            state.drops[disk as usize] = None;
            state.holders.remove(disk);
            state.was_dropped = true;
        }
    }
}

fn add_holder(state: &mut Partition, disk: u32) {
    state.holders.insert(disk);
    state.excused.remove(disk);
}

/// Sends a writer's puts to the owners in the current row.
fn put_by(model: &Movement, state: &mut Partition, writer: usize, confirmed: Disks) {
    let owners = Disks::of(&row(model, state.now()).write_set());
    state.sent = state.sent.or(owners);
    state.writers[writer] = Writer::Putting { epoch: state.epoch(), confirmed: confirmed.and(owners) };
}

/// Models `namespace/src/ops/commit.rs`.
fn commit(model: &Movement, state: &mut Partition, writer: usize) {
    let Writer::Putting { epoch, confirmed } = state.writers[writer] else { return };
    if epoch < state.since && model.without != Without::CommitEpoch {
        state.was_refused = true;
        put_by(model, state, writer, Disks::default());
        return;
    }
    state.writers[writer] = Writer::Referring;
    state.was_thin |= state.now().without == state.failed && !state.is_on_quorum(model, state.holders);
    let now = Disks::of(&row(model, state.now()).write_set());
    if model.without != Without::Missed {
        let missed = Disks::of(&row(model, state.rows[epoch]).write_set()).without(confirmed);
        state.queue = state.queue.or(missed.and(now));
    }
    if state.now().is_moving {
        state.queue = state.queue.or(new_owners(model, state));
    }
}

fn new_owners(model: &Movement, state: &Partition) -> Disks {
    let row = row(model, state.now());
    Disks::of(&row.next).without(Disks::of(&row.current))
}

fn change(state: &mut Partition, row: Row) {
    state.rows.push(row);
    state.filling = Filling::Nothing;
}

fn lose(model: &Movement, state: &mut Partition, disk: u32) {
    state.losses += 1;
    state.holders.remove(disk);
    state.excused.insert(disk);
    state.drops[disk as usize] = None;
    if row(model, state.now()).owns(DiskId(disk)) {
        state.queue.insert(disk);
    }
}

/// Lets a disk's server learn of a table, either by fetching it or from a request that used it.
fn hear(model: &Movement, state: &mut Partition, disk: u32, epoch: usize) {
    if !model.ex_owners_delete || epoch <= state.heard[disk as usize] {
        return;
    }
    state.heard[disk as usize] = epoch;
    if model.without != Without::NewerTable {
        state.drops[disk as usize] = None;
    }
}

/// Lets an owner answer according to the newest table that it knows, which is at least as new as the request's.
fn confirm(model: &Movement, state: &mut Partition, disk: u32, owner: u32) {
    let Some(mut drop) = state.drops[disk as usize] else { return };
    hear(model, state, owner, drop.epoch);
    let by = row(model, state.rows[state.heard[owner as usize]]);
    if by.current.contains(&DiskId(owner)) {
        drop.confirmed.insert(owner);
        state.drops[disk as usize] = Some(drop);
    }
}
