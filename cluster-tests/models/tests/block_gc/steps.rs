//! The steps of the model and their effects. The production rules make the decisions.

use cairn_chunk::block_gc::{Replica, Step as Change};
use cairn_meta::block_gc::{Verdict, may_refer};
use cairn_proto::ids::Generation;

use super::state::{Block, Disk, Move, Put, Role, Trashed, Writer};
use super::{Collection, Without};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A writer sends its puts to all owners.
    Begin { writer: usize },
    /// A writer learns of the newest table.
    Refresh { writer: usize },
    /// A put arrives while its writer waits for it. The server knows the generation `known`.
    PutArrives { writer: usize, disk: usize, known: Generation },
    /// A writer asks an owner whether it already has the block, and may have the generation of an old replica raised.
    Ask { writer: usize, disk: usize, raise: bool },
    /// A writer's commit is applied.
    Commit { writer: usize },
    /// A file is removed.
    Remove { writer: usize },
    /// A file enters the trash, is restored, expires, or loses its extent, or its restored copy is destroyed.
    Trash { writer: usize, file: Trashed },
    /// The leader sees that nothing refers to the block.
    Nominate,
    /// The leader's command to condemn the block is applied.
    Condemn,
    /// The record of the condemned block is removed.
    Close,
    /// Another block is condemned. Its record is closed unless an older record is open.
    CondemnAnother,
    /// A put arrives that is a duplicate, or whose writer no longer waits for it.
    LatePutArrives { disk: usize, known: Generation },
    /// A delete arrives.
    DeleteArrives { disk: usize, condemned: Generation },
    /// A replica that repair has copied arrives.
    CopyArrives { disk: usize },
    /// A server reports that a replica in the repair queue is intact.
    Report { disk: usize },
    /// The report is applied.
    RecordRepaired { disk: usize },
    /// A replica is found to be corrupt.
    Rot { disk: usize },
    /// A server loses power and restarts.
    PowerLoss { disk: usize },
    /// A server is upgraded to the current version.
    Update { disk: usize },
    /// A partition move begins, in which the spare disk replaces the owner `leaves`.
    BeginMove { leaves: usize },
    /// If the block is referenced, it is queued for the new owner.
    QueueMove,
    /// The move ends, because the new owner lacks nothing.
    EndMove,
    /// A former owner deletes its replica.
    DropCopy { disk: usize },
}

/// Lists all enabled steps.
pub(super) fn possible(model: &Collection, block: &Block, steps: &mut Vec<Step>) {
    for (writer, doing) in block.writers[..model.writers].iter().enumerate() {
        match doing {
            Writer::Idle => steps.push(Step::Begin { writer }),
            Writer::Putting(put) => putting(model, block, writer, *put, steps),
            Writer::Referring if model.has_trash => {
                let file = Trashed { is_saved: true, has_extent: true, has_copy: false };
                steps.push(Step::Trash { writer, file });
            }
            Writer::Trashed(file) => steps.extend(in_trash(model, *file).map(|file| Step::Trash { writer, file })),
            Writer::Referring => steps.push(Step::Remove { writer }),
            Writer::Removed => {}
        }
    }
    if block.is_sent && block.deletes.iter().count() < model.condemned {
        match model.without {
            Without::CheckAtApply if !block.is_nominated => {
                steps.extend((!block.is_referenced()).then_some(Step::Nominate));
            }
            _ => steps.push(Step::Condemn),
        }
    }
    let others = block.watermark.generation.0 as usize - 1 - block.deletes.iter().count();
    steps.extend((others < model.others).then_some(Step::CondemnAnother));
    steps.extend(block.condemned.map(|_| Step::Close));
    for (number, disk) in block.disks.iter().enumerate() {
        if disk.role.owns() || block.moves > 0 {
            arrivals(block, number, disk, steps);
        }
        if block.rotted < model.rot && disk.is_whole() {
            steps.push(Step::Rot { disk: number });
        }
        if disk.durable != disk.replica {
            steps.push(Step::PowerLoss { disk: number });
        }
        steps.extend(disk.is_old.then_some(Step::Update { disk: number }));
    }
    moving(model, block, steps);
}

/// Returns what can become of a file in the trash. A restore puts nothing and checks no generation.
fn in_trash(model: &Collection, file: Trashed) -> impl Iterator<Item = Trashed> {
    let may_collect = !file.is_saved || model.without == Without::ExpiryFirst;
    let may_restore = file.is_saved || model.without == Without::RestoreAtApply;
    let changes = [
        Trashed { is_saved: false, ..file },
        Trashed { has_extent: file.has_extent && !may_collect, ..file },
        Trashed { has_copy: may_restore && !file.has_copy, ..file },
    ];
    changes.into_iter().filter(move |changed| *changed != file)
}

fn putting(model: &Collection, block: &Block, writer: usize, put: Put, steps: &mut Vec<Step>) {
    if put.table < block.table {
        steps.push(Step::Refresh { writer });
    }
    for (number, disk) in block.disks.iter().enumerate().filter(|(_, disk)| disk.role.owns()) {
        if disk.counted[writer].is_none() {
            steps.extend(generations(block).map(|known| Step::PutArrives { writer, disk: number, known }));
            steps.extend([false, true].map(|raise| Step::Ask { writer, disk: number, raise }));
        }
    }
    let quorum = model.quorum() - usize::from(model.without == Without::AllShards);
    if block.is_quorum(quorum, |disk| disk.counted[writer].is_some()) {
        steps.push(Step::Commit { writer });
    }
}

/// Returns the generations that a server may know.
fn generations(block: &Block) -> impl Iterator<Item = Generation> + use<> {
    (1..=block.watermark.generation.0).map(Generation)
}

fn arrivals(block: &Block, number: usize, disk: &Disk, steps: &mut Vec<Step>) {
    if block.is_sent {
        steps.extend(generations(block).map(|known| Step::LatePutArrives { disk: number, known }));
        steps.push(Step::CopyArrives { disk: number });
    }
    if disk.replica.is_some() {
        steps.extend(block.deletes.iter().map(|condemned| Step::DeleteArrives { disk: number, condemned }));
    }
    if disk.repair.is_some() && disk.is_whole() {
        steps.push(Step::Report { disk: number });
    }
    steps.extend(disk.reported.map(|_| Step::RecordRepaired { disk: number }));
}

fn moving(model: &Collection, block: &Block, steps: &mut Vec<Step>) {
    match block.rebalance {
        Move::None => {
            let is_left = |(_, disk): &(usize, &Disk)| disk.role.is_current;
            if block.moves < model.moves {
                let owners = block.disks.iter().enumerate().filter(is_left);
                steps.extend(owners.map(|(leaves, _)| Step::BeginMove { leaves }));
            }
            let has_copy = |(_, disk): &(usize, &Disk)| !disk.role.owns() && disk.replica.is_some() && !disk.is_old;
            if block.is_quorum(model.quorum(), Disk::is_whole) {
                let copies = block.disks.iter().enumerate().filter(has_copy);
                steps.extend(copies.map(|(disk, _)| Step::DropCopy { disk }));
            }
        }
        Move::Begun => steps.push(Step::QueueMove),
        Move::Queued => {
            let lacks = |disk: &Disk| disk.role.is_next && !disk.role.is_current && disk.repair.is_some();
            steps.extend((!block.disks.iter().any(lacks)).then_some(Step::EndMove));
        }
    }
}

/// Applies a step.
pub(super) fn take(model: &Collection, block: &mut Block, step: Step) {
    match step {
        Step::Begin { writer } => begin(block, writer, Generation(0)),
        Step::Refresh { writer } => refresh(model, block, writer),
        Step::PutArrives { writer, disk, known } => put_arrives(model, block, writer, disk, known),
        Step::Ask { writer, disk, raise } => ask(model, block, writer, disk, raise),
        Step::Commit { writer } => commit(model, block, writer),
        Step::Remove { writer } => block.writers[writer] = Writer::Removed,
        Step::Trash { writer, file } => block.writers[writer] = Writer::Trashed(file),
        Step::Nominate => block.is_nominated = true,
        Step::Condemn => condemn(model, block),
        Step::Close => {
            if let Some(condemned) = block.condemned.take() {
                block.watermark.close(condemned);
            }
        }
        Step::CondemnAnother => {
            if let Some(condemned) = block.watermark.condemn(false)
                && block.condemned.is_none()
            {
                block.watermark.close(condemned);
            }
        }
        Step::LatePutArrives { disk, known } => put(model, &mut block.disks[disk], known, known),
        Step::DeleteArrives { disk, condemned } => delete(model, &mut block.disks[disk], condemned),
        Step::CopyArrives { disk } => copy(model, block, disk),
        Step::Report { disk } => report(model, block, disk),
        Step::RecordRepaired { disk } => {
            let disk = &mut block.disks[disk];
            let reported = disk.reported.take();
            let is_enough = |wanted: Generation| model.without == Without::RepairedAge || reported >= Some(wanted);
            disk.repair = disk.repair.filter(|wanted| !is_enough(*wanted));
        }
        Step::Rot { disk } => rot(block, disk),
        Step::PowerLoss { disk } => block.disks[disk].replica = block.disks[disk].durable,
        Step::Update { disk } => {
            let disk = &mut block.disks[disk];
            disk.is_old = false;
            if model.without != Without::Base {
                disk.base = block.watermark.generation;
            }
        }
        Step::BeginMove { leaves } => begin_move(block, leaves),
        Step::QueueMove => {
            if block.is_referenced() {
                queue_new_owners(model, block);
            }
            block.rebalance = Move::Queued;
        }
        Step::EndMove => {
            block.disks.iter_mut().for_each(|disk| {
                disk.role = Role { is_current: disk.role.is_next, is_next: false };
                disk.repair = disk.repair.filter(|_| disk.role.owns());
            });
            (block.rebalance, block.table) = (Move::None, block.table + 1);
        }
        Step::DropCopy { disk } => {
            let disk = &mut block.disks[disk];
            // A report is applied, or lost, long before a partition has moved away and back.
            disk.reported = None;
            store(model, disk, Change::Delete);
        }
    }
}

/// Starts a writer's puts. They may be delayed, so the generation that the writer knows may be stale on arrival.
fn begin(block: &mut Block, writer: usize, at_least: Generation) {
    let put = Put { known: block.watermark.generation, at_least, table: block.table };
    block.writers[writer] = Writer::Putting(put);
    block.disks.iter_mut().for_each(|disk| disk.counted[writer] = None);
    block.is_sent = true;
}

fn refresh(model: &Collection, block: &mut Block, writer: usize) {
    let table = block.table;
    if let Writer::Putting(put) = &mut block.writers[writer] {
        put.table = table;
    }
    if model.without != Without::ForgetOwners {
        block.disks.iter_mut().for_each(|disk| disk.counted[writer] = None);
    }
}

fn put_arrives(model: &Collection, block: &mut Block, writer: usize, disk: usize, known: Generation) {
    let Writer::Putting(sent) = block.writers[writer] else { return };
    let disk = &mut block.disks[disk];
    put(model, disk, known.max(sent.at_least), sent.at_least);
    disk.counted[writer] = match (disk.is_old, model.without) {
        (true, _) => Some(sent.known.max(sent.at_least)),
        (false, Without::AgeOfReplica) => Some(sent.known),
        (false, _) => Replica::has(disk.seen()),
    };
}

fn ask(model: &Collection, block: &mut Block, writer: usize, disk: usize, raise: bool) {
    let at_least = if raise { block.oldest_that_stays() } else { Generation(0) };
    let disk = &mut block.disks[disk];
    if disk.is_old {
        return;
    }
    if disk.is_whole() || model.without == Without::Quarantine {
        let change = Replica::put(disk.seen(), at_least);
        if let Change::Raise(_) = change {
            store(model, disk, change);
        }
        disk.counted[writer] = disk.seen().map(|replica| replica.generation);
    }
}

fn commit(model: &Collection, block: &mut Block, writer: usize) {
    let Writer::Putting(sent) = block.writers[writer] else { return };
    if sent.table < block.since {
        // The owners have changed since the writer sent its puts.
        return begin(block, writer, sent.at_least);
    }
    let owners = block.disks.iter().filter(|disk| disk.role.owns());
    let counted = owners.filter_map(|disk| disk.counted[writer]);
    let oldest = if model.without == Without::OldestShard { counted.max() } else { counted.min() }.unwrap_or_default();
    let (mut watermark, mut condemned) = (block.watermark, block.condemned);
    match model.without {
        Without::Record => condemned = None,
        Without::Floor => watermark.floor = Generation(0),
        _ => {}
    }
    match may_refer(&watermark, condemned, block.is_referenced(), oldest) {
        Verdict::Accept => {
            block.writers[writer] = Writer::Referring;
            let wanted = wanted(model, block);
            for disk in &mut block.disks {
                let is_missed = disk.counted[writer].take().is_none() && disk.role.owns();
                if is_missed && model.without != Without::Missed {
                    disk.repair = disk.repair.max(Some(wanted));
                }
            }
            queue_new_owners(model, block);
        }
        Verdict::PutAgain { generation } => begin(block, writer, generation),
    }
}

/// Returns the minimum generation for a repair that is requested now.
fn wanted(model: &Collection, block: &Block) -> Generation {
    if model.without == Without::WantedAge { Generation(0) } else { block.oldest_that_stays() }
}

fn queue_new_owners(model: &Collection, block: &mut Block) {
    let wanted = wanted(model, block);
    for disk in block.disks.iter_mut().filter(|disk| disk.role.is_next && !disk.role.is_current) {
        disk.repair = disk.repair.max(Some(wanted));
    }
}

fn condemn(model: &Collection, block: &mut Block) {
    block.is_nominated = false;
    let is_referenced = block.is_referenced() && model.without != Without::CheckAtApply;
    if let Some(condemned) = block.watermark.condemn(is_referenced) {
        block.condemned = Some(condemned);
        block.deletes.insert(condemned);
        // A condemned block needs no replicas.
        block.disks.iter_mut().for_each(|disk| (disk.repair, disk.is_excused) = (None, false));
    }
}

fn rot(block: &mut Block, disk: usize) {
    let (is_referenced, wanted) = (block.is_referenced(), block.oldest_that_stays());
    let disk = &mut block.disks[disk];
    disk.replica = disk.replica.map(|replica| Replica { is_quarantined: true, ..replica });
    disk.durable = disk.replica;
    disk.is_excused = is_referenced || disk.counted.iter().any(Option::is_some);
    disk.reported = None;
    // Corruption is reported even for an unreferenced block, because a writer may be about to reference it.
    if disk.role.owns() {
        disk.repair = disk.repair.max(Some(wanted));
    }
    block.rotted += 1;
}

fn begin_move(block: &mut Block, leaves: usize) {
    for (number, disk) in block.disks.iter_mut().enumerate() {
        disk.role.is_next = number != leaves;
    }
    (block.rebalance, block.moves, block.table) = (Move::Begun, block.moves + 1, block.table + 1);
    block.since = block.table;
}

/// Stores the block on a server that knows the generation `known`, unless the server already has it.
fn put(model: &Collection, disk: &mut Disk, known: Generation, at_least: Generation) {
    let change = match Replica::put(disk.seen(), at_least) {
        // An old server always writes generation 1.
        Change::Write(_) if disk.is_old => Change::Write(Generation(1)),
        Change::Write(generation) => Change::Write(generation.max(known)),
        Change::Raise(_) if disk.is_old => Change::Nothing,
        change => change,
    };
    store(model, disk, change);
}

fn delete(model: &Collection, disk: &mut Disk, condemned: Generation) {
    if disk.is_old {
        return;
    }
    let named = if model.without == Without::NamedDelete { Generation(u64::MAX) } else { condemned };
    let change = Replica::delete(disk.seen(), named);
    store(model, disk, change);
}

fn copy(model: &Collection, block: &mut Block, disk: usize) {
    let known = match model.without {
        Without::CopyIsOld => block.watermark.generation,
        _ => block.watermark.floor,
    };
    let (is_referenced, condemned) = (block.is_referenced(), block.condemned);
    let disk = &mut block.disks[disk];
    // This ignores the disk's base generation. The inventory finds the replicas that survive because of it.
    let is_spared =
        |disk: &Disk| condemned.zip(disk.replica).is_some_and(|(condemned, replica)| replica.generation >= condemned);
    // A replica that was put after the block was condemned keeps its generation, even if it is corrupt.
    let was_spared = is_spared(disk);
    put(model, disk, known, Generation(0));
    block.is_revived |= !was_spared && !is_referenced && is_spared(disk);
}

fn report(model: &Collection, block: &mut Block, disk: usize) {
    let newest = block.watermark.generation;
    let disk = &mut block.disks[disk];
    let Some(wanted) = disk.repair else { return };
    if disk.is_old {
        disk.reported = Some(newest);
        return;
    }
    if model.without != Without::RepairedAge {
        let change = Replica::put(disk.seen(), wanted);
        store(model, disk, change);
    }
    disk.reported = Replica::has(disk.seen());
}

fn store(model: &Collection, disk: &mut Disk, change: Change) {
    disk.replica = Replica::after(disk.replica, change);
    let is_lazy = model.without == Without::DurableRaise && matches!(change, Change::Raise(_));
    if !is_lazy {
        disk.durable = disk.replica;
    }
}
