//! The steps of the leader and the state machine: the production lease table, and a model of the service around it.

use std::time::Duration;

use cairn_meta::lease::{LeaseExpiry, LeaseTable, MutationId, Need, Readiness, Renewal};
use cairn_proto::ids::{CommitSequence, InodeId};
use cairn_proto::protocol::metadata::RecallScope;

use super::state::{Cluster, Command, Eviction, KeepAlive, Lane, QueryStage, Stage, Work, inode, rules, session};
use super::{Leases, Without, entries};

pub(super) fn failover(model: &Leases, cluster: &mut Cluster) {
    cluster.term += 1;
    let live: Vec<usize> = (0..cluster.mounts.len()).filter(|mount| !cluster.ended[*mount]).collect();
    let (term, now) = (cluster.term, cluster.now());
    if model.without == Without::FailoverWait {
        cluster.table = LeaseTable::new(rules(), term, now, []);
        live.iter().for_each(|mount| cluster.table.open_session(session(*mount), now));
    } else {
        cluster.table = LeaseTable::new(rules(), term, now, live.into_iter().map(session));
    }
    for mount in (0..cluster.mounts.len()).filter(|mount| cluster.idle[*mount]) {
        cluster.table.inherit_idle(session(mount));
    }
    cluster.evicting.fill(None);
    for mount in &mut cluster.mounts {
        // Unanswered requests are sent again to the new leader. The old leader's responses are still in flight.
        if let Some(query) = &mut mount.query
            && !matches!(query.stage, QueryStage::Answered { .. })
        {
            query.stage = QueryStage::Sent;
        }
        for work in mount.work.iter_mut().flatten() {
            if !matches!(work.stage, Stage::Answered { .. } | Stage::SessionEnded) {
                work.stage = Stage::Sent;
            }
        }
    }
}

/// Lets a silent session expire, unless it may still use a lease. It then ends like an evicted one.
pub(super) fn expire(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let now = cluster.now();
    if cluster.table.begin_expiry(session(mount), false, now) || model.without == Without::EvictLate {
        let until = LeaseExpiry { shared: Duration::ZERO, exclusive: Duration::ZERO };
        cluster.evicting[mount] = Some(Eviction { until, is_due: true });
    }
}

/// Stops renewing the session's leases immediately, as `leader/sessions/session_end.rs` does.
pub(super) fn evict(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let Some(until) = cluster.table.begin_ending(session(mount)) else { return };
    let at_once = LeaseExpiry { shared: Duration::ZERO, exclusive: Duration::ZERO };
    let until = if model.without == Without::EvictLate { at_once } else { until };
    cluster.evicting[mount] = Some(Eviction { until, is_due: false });
}

/// Marks an eviction as due once the session's shared leases and any exclusive lease that it holds have expired.
pub(super) fn find_due(cluster: &mut Cluster, mount: usize) {
    let (now, holds) = (cluster.now(), cluster.holder == Some(mount));
    if let Some(eviction) = &mut cluster.evicting[mount] {
        eviction.is_due |= eviction.until.shared <= now && (!holds || eviction.until.exclusive <= now);
    }
}

pub(super) fn end_session(cluster: &mut Cluster, mount: usize) {
    cluster.ended[mount] = true;
    cluster.evicting[mount] = None;
    cluster.holder = cluster.holder.filter(|holder| *holder != mount);
    cluster.table.end_session(session(mount));
}

pub(super) fn answer_keep_alive(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let Some(KeepAlive::Sent { carried, at }) = cluster.mounts[mount].keep_alive else { return };
    let (now, number) = (cluster.now(), cluster.mounts[mount].number);
    if !cluster.table.precedes_idleness(session(mount), number) && model.without != Without::RecordOnWaking {
        cluster.idle[mount] = false;
    }
    let (counted, lost) = if cluster.mounts[mount].is_idle {
        cluster.table.wake(session(mount), (carried, number), now)
    } else {
        cluster.table.stay_awake(session(mount), number, now);
        (carried, Vec::new())
    };
    let renewal = cluster.table.keep_alive(session(mount), counted, now, now);
    // While a recall is overdue, the leader delays its response to the keep-alive.
    if !matches!(renewal, Renewal::Overdue { .. }) {
        cluster.mounts[mount].keep_alive = Some(KeepAlive::Answered { carried, at, renewal, lost });
    }
}

pub(super) fn take_declaration(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let Some((epoch, number)) = cluster.mounts[mount].declaration.take() else { return };
    let number = if model.without == Without::Numbers { u64::MAX } else { number };
    cluster.idle[mount] |= cluster.table.go_idle(session(mount), epoch, number);
}

/// Delivers recalls. Sending and receiving are one step, because a recall in flight is equivalent to one that has not
/// been sent yet.
pub(super) fn hand_out(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let now = cluster.now();
    for recall in cluster.table.take_recalls(session(mount), now) {
        let ticket = recall.ticket;
        if let RecallScope::Entries(names) = &recall.scope {
            super::mount::recall_entries(model, cluster, mount, ticket, names);
        } else if super::mount::is_recalled(cluster, mount, &recall) {
            let open = model.pages && model.without != Without::OpenInAnswer;
            cluster.table.recall_done(session(mount), ticket, open, now);
        }
    }
}

pub(super) fn acknowledge(cluster: &mut Cluster, mount: usize, place: usize) {
    let (now, (ticket, keeps)) = (cluster.now(), cluster.mounts[mount].acknowledgments.remove(place));
    cluster.table.recall_done(session(mount), ticket, keeps, now);
}

pub(super) fn recall_done(cluster: &mut Cluster, mount: usize, ticket: u64) {
    let now = cluster.now();
    cluster.table.recall_done(session(mount), ticket, false, now);
}

// --- Queries.

fn asked(model: &Leases) -> usize {
    usize::from(model.renames)
}

pub(super) fn grant_query(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let (now, number) = (cluster.now(), asked(model));
    let early = (cluster.values[number], CommitSequence(cluster.sequence));
    let wrong_way = model.without == Without::GrantFirst;
    let Some(query) = &mut cluster.mounts[mount].query else { return };
    query.stage = match query.stage {
        QueryStage::Sent if wrong_way => QueryStage::Granted { refused: true, read: Some(early) },
        _ => {
            let refused = !cluster.table.grant(session(mount), &[inode(number)], now).is_empty();
            QueryStage::Granted { refused, read: None }
        }
    };
}

pub(super) fn read_query(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let (now, number) = (cluster.now(), asked(model));
    let Some(query) = &mut cluster.mounts[mount].query else { return };
    let QueryStage::Granted { mut refused, read } = query.stage else { return };
    if read.is_some() {
        refused = !cluster.table.grant(session(mount), &[inode(number)], now).is_empty();
    }
    let other = cluster.holder.filter(|holder| number == 0 && *holder != mount);
    if let Some(holder) = other {
        if !refused {
            cluster.table.release(session(mount), &[inode(number)]);
        }
        let change = cluster.table.begin(session(mount));
        let exclusive = Some(session(holder));
        let need =
            Need { inode: inode(number), change: false, exclusive, last_name: false, suspended: false, open: false };
        cluster.table.need(change, &[need], now);
        query.stage = QueryStage::Recalling(change);
        return;
    }
    let (value, sequence) = read.unwrap_or((cluster.values[number], CommitSequence(cluster.sequence)));
    // The leader does not respond to an unknown session.
    let Some(generation) = cluster.table.epoch(session(mount)) else { return };
    query.stage = QueryStage::Answered { value, entries: cluster.entries, sequence, refused, generation };
}

pub(super) fn look_again(cluster: &mut Cluster, mount: usize) {
    let now = cluster.now();
    let Some(query) = &mut cluster.mounts[mount].query else { return };
    let QueryStage::Recalling(change) = query.stage else { return };
    if let Readiness::Ready { .. } = cluster.table.poll(change, now) {
        cluster.table.abandon(change);
        query.stage = QueryStage::Sent;
    }
}

// --- Changes.

/// Returns the inodes that a command affects in the current state, and whether it requests the exclusive lease.
fn touches(cluster: &Cluster, command: Command) -> (Vec<InodeId>, bool) {
    match command {
        Command::Change(_) => (vec![inode(cluster.name)], false),
        Command::Flush(_) | Command::Chmod => (vec![inode(0)], false),
        Command::Acquire => (vec![inode(0)], true),
        Command::GiveUp => (Vec::new(), false),
    }
}

/// Models `enter` in `service/mutations.rs`.
fn enter(cluster: &mut Cluster, change: MutationId, command: Command, more: &[InodeId]) -> Vec<InodeId> {
    let now = cluster.now();
    let (mut inodes, takes) = touches(cluster, command);
    inodes.extend(more);
    inodes.sort_unstable();
    inodes.dedup();
    let mut pinned = Vec::new();
    let mut needs = Vec::new();
    for touched in inodes {
        let pins = !takes
            || cluster.table.may_take_exclusive(change, touched, now)
            || cluster.table.may_take_turn(change, touched, cluster.holder.map(session), now);
        if pins {
            pinned.push(touched);
        }
        needs.push(Need {
            inode: touched,
            change: pins,
            exclusive: cluster.holder.filter(|_| touched == inode(0)).map(session),
            last_name: false,
            // Clients know only the first file.
            suspended: touched == inode(0),
            open: false,
        });
    }
    cluster.table.need(change, &needs, now);
    pinned
}

fn set_stage(cluster: &mut Cluster, mount: usize, lane: Lane, stage: Stage) {
    if let Some(work) = &mut cluster.mounts[mount].work[lane as usize] {
        work.stage = stage;
    }
}

fn work(cluster: &Cluster, mount: usize, lane: Lane) -> Option<Work> {
    cluster.mounts[mount].work[lane as usize].clone()
}

pub(super) fn pin(model: &Leases, cluster: &mut Cluster, mount: usize, lane: Lane) {
    let Some(work) = work(cluster, mount, lane) else { return };
    let is_over = cluster.ended[mount] || !cluster.table.is_live(session(mount));
    if is_over && model.without != Without::SessionCheck {
        return set_stage(cluster, mount, lane, Stage::SessionEnded);
    }
    let change = cluster.table.begin(session(mount));
    if work.command == Command::Chmod || (model.pages && work.command == Command::Acquire) {
        cluster.table.keep_data(change);
    } else if lane == Lane::Own {
        cluster.table.wait_for_turn(change);
    }
    if let Some(scope) = entries::scope(model, work.command) {
        cluster.table.narrow(change, inode(0), scope);
    }
    let pinned = enter(cluster, change, work.command, &[]);
    set_stage(cluster, mount, lane, Stage::Waiting { change, pinned });
}

pub(super) fn look(model: &Leases, cluster: &mut Cluster, mount: usize, lane: Lane) {
    let now = cluster.now();
    let Some(Work { command, stage: Stage::Waiting { change, mut pinned }, .. }) = work(cluster, mount, lane) else {
        return;
    };
    if let Readiness::Ready { .. } = cluster.table.poll(change, now) {
        if model.pages && command == Command::Acquire && model.without != Without::PageCheck {
            pinned.retain(|inode| !cluster.table.is_cached_elsewhere(session(mount), *inode));
        }
        if model.without == Without::Pins {
            cluster.table.abandon(change);
        }
        set_stage(cluster, mount, lane, Stage::Proposed { change, pinned });
    }
}

/// Applies a command to the state machine.
pub(super) fn apply(model: &Leases, cluster: &mut Cluster, mount: usize, lane: Lane) {
    let Some(Work { command, stage: Stage::Proposed { change, pinned }, outcome, .. }) = work(cluster, mount, lane)
    else {
        return;
    };
    if cluster.ended[mount] && model.without != Without::SessionCheck {
        cluster.table.abandon(change);
        return set_stage(cluster, mount, lane, Stage::SessionEnded);
    }
    if outcome.is_some() {
        // This is a retry, and the session's slot has the result.
        return set_stage(cluster, mount, lane, Stage::Applied { change });
    }
    let (touched, takes) = touches(cluster, command);
    let is_refused = |touched: &&InodeId| {
        let is_held = cluster.holder.is_some_and(|holder| holder != mount) && **touched == inode(0);
        is_held || (!takes && !pinned.contains(touched))
    };
    let refused: Vec<InodeId> = touched.iter().filter(is_refused).copied().collect();
    if !refused.is_empty() && model.without != Without::NotPinned && command != Command::GiveUp {
        let pinned = enter(cluster, change, command, &refused);
        return set_stage(cluster, mount, lane, Stage::Waiting { change, pinned });
    }
    if let Some((place, value)) = entries::changed(model, command) {
        cluster.entries[place] = value;
    }
    let changed = match command {
        Command::Change(value) => {
            cluster.values[cluster.name] = value;
            touched
        }
        Command::Chmod => touched,
        Command::Flush(value) => {
            cluster.flushed_late |= cluster.holder != Some(mount);
            cluster.values[0] = value;
            touched
        }
        Command::Acquire => {
            if pinned.contains(&inode(0)) {
                cluster.holder = Some(mount);
            }
            Vec::new()
        }
        Command::GiveUp => {
            cluster.holder = cluster.holder.filter(|holder| *holder != mount);
            Vec::new()
        }
    };
    cluster.sequence += 1;
    if let Some(work) = &mut cluster.mounts[mount].work[lane as usize] {
        work.outcome = Some(changed);
        work.stage = Stage::Applied { change };
    }
}

/// Records the sender as a lease holder of the inodes that it changed, and then reads them for the response.
pub(super) fn answer(model: &Leases, cluster: &mut Cluster, mount: usize, lane: Lane) {
    let now = cluster.now();
    let Some(Work { command, stage: Stage::Applied { change }, outcome, .. }) = work(cluster, mount, lane) else {
        return;
    };
    let changed = outcome.unwrap_or_default();
    let mut held = cluster.table.finish(change, &changed, now);
    let is_taken = cluster.holder.is_some_and(|holder| holder != mount);
    if is_taken && held.contains(&inode(0)) && model.without != Without::ExclusiveInAnswer {
        cluster.table.release(session(mount), &[inode(0)]);
        held.retain(|held| *held != inode(0));
    }
    if command == Command::GiveUp && cluster.holder != Some(mount) {
        cluster.table.released(session(mount), inode(0), now);
    }
    let generation = cluster.table.epoch(session(mount)).unwrap_or_default();
    let number = |held: InodeId| usize::from(held != inode(0));
    let held = held.into_iter().map(|held| (held, cluster.values[number(held)])).collect();
    let sequence = CommitSequence(cluster.sequence);
    let exclusive = cluster.holder == Some(mount);
    set_stage(cluster, mount, lane, Stage::Answered { sequence, held, generation, exclusive });
}
