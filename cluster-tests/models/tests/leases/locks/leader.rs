//! The steps of the leader and the state machine in the lock model.

use cairn_meta::lease::{LeaseTable, MutationId, Need, Readiness, Renewal};

use super::state::{Claim, Cluster, Command, Stage};
use super::{Locks, Without};
use crate::leases::state::{inode, rules, session};

/// Replaces the leader. Proposals that have not been applied are lost, and the clients send their commands again.
pub(super) fn failover(cluster: &mut Cluster) {
    cluster.term += 1;
    let live = (0..2).filter(|mount| !cluster.ended[*mount]).map(session);
    cluster.table = LeaseTable::new(rules(), cluster.term, cluster.now, live);
    for (_, stage) in cluster.mounts.iter_mut().flat_map(|mount| &mut mount.commands) {
        if !matches!(stage, Stage::Answered { .. }) {
            *stage = Stage::Sent;
        }
    }
}

/// Confirms the current lease epoch, and renews a client's leases.
pub(super) fn keep_alive(model: &Locks, cluster: &mut Cluster, mount: usize) {
    let (now, has_claim) = (cluster.now, cluster.claims[mount].is_some());
    let epoch = cluster.table.epoch(session(mount)).expect("the session is live");
    if has_claim {
        cluster.table.recall_claims(session(mount), &[inode(0)], now);
    }
    let renewal = cluster.table.keep_alive(session(mount), epoch, now, now);
    let mount = &mut cluster.mounts[mount];
    if let Renewal::Renewed { exclusive, .. } = renewal
        && (!has_claim || model.without == Without::NoRenewalUnderClaim)
    {
        mount.exclusive_expiry = mount.exclusive_expiry.max(now + exclusive);
    }
}

/// Applies a revocation, which replaces the lease with a claim.
pub(super) fn revoke(cluster: &mut Cluster, mount: usize) {
    if cluster.holder.take_if(|holder| *holder == mount).is_some() {
        cluster.claims[mount].get_or_insert_default();
    }
    cluster.table.revoked(session(mount), &[inode(0)], cluster.now);
}

/// Returns whether a session is being evicted, and can no longer use any lease.
pub(super) fn may_end(cluster: &Cluster, mount: usize) -> bool {
    let Some(until) = cluster.table.expiry(session(mount)) else { return false };
    let until = if cluster.holder == Some(mount) { until.exclusive } else { until.shared };
    !cluster.table.is_live(session(mount)) && until <= cluster.now
}

/// Ends a session with its lease, its claim and its lock. None of its commands is applied afterwards.
pub(super) fn end_session(cluster: &mut Cluster, mount: usize) {
    cluster.ended[mount] = true;
    release(cluster, mount);
    cluster.lock.take_if(|(holder, _)| *holder == mount);
    cluster.table.end_session(session(mount));
    for (_, stage) in &mut cluster.mounts[mount].commands {
        if let Stage::Waiting { change, .. } | Stage::Proposed { change, .. } = *stage {
            cluster.table.abandon(change);
            *stage = Stage::Sent;
        }
    }
}

fn release(cluster: &mut Cluster, mount: usize) {
    cluster.holder.take_if(|holder| *holder == mount);
    cluster.claims[mount] = None;
    cluster.table.released(session(mount), inode(0), cluster.now);
}

/// Returns whether the other session's claim counts as a write lock.
fn is_claimed(model: &Locks, cluster: &Cluster, mount: usize) -> bool {
    model.without != Without::ClaimIsLock && cluster.claims[1 - mount].is_some_and(|claim| !claim.was_leased)
}

/// Answers whether no lock is in effect. The leader would recall another session's lease first, but the client that
/// asks has then lost its own lease, so any answer must be safe.
pub(super) fn answer_question(model: &Locks, cluster: &mut Cluster, mount: usize, index: usize) {
    let is_free = cluster.lock.is_none() && !is_claimed(model, cluster, mount);
    cluster.mounts[mount].questions[index].is_free = Some(is_free);
}

/// Handles a command that has reached the leader. Commands that wait for no lease are applied in the same step.
pub(super) fn receive(cluster: &mut Cluster, mount: usize, command: Command) {
    let is_granted = match command {
        Command::GiveUp => {
            release(cluster, mount);
            true
        }
        Command::Unlock(owner) => cluster.lock.take_if(|lock| *lock == (mount, owner)).is_some(),
        _ if is_conflict(cluster, mount, command) => false,
        _ => {
            let change = cluster.table.begin(session(mount));
            cluster.table.wait_for_turn(change);
            return recall(cluster, mount, command, change);
        }
    };
    cluster.mounts[mount].set_stage(command, Stage::Answered { is_granted });
}

/// Returns whether a command requests the lock under a claim that no longer covers locks.
fn is_conflict(cluster: &Cluster, mount: usize, command: Command) -> bool {
    matches!(command, Command::Lock(_) | Command::Report(_)) && cluster.claims[mount].is_some_and(|own| own.was_leased)
}

/// Recalls the leases that a command waits for. A lock request sets no mutation fence.
fn recall(cluster: &mut Cluster, mount: usize, command: Command, change: MutationId) {
    let (now, inode, exclusive, table) = (cluster.now, inode(0), cluster.holder.map(session), &mut cluster.table);
    let may_take = table.may_take_exclusive(change, inode, now) || table.may_take_turn(change, inode, exclusive, now);
    let is_fenced = command == Command::Write || (command == Command::Acquire && may_take);
    let need = Need { inode, change: is_fenced, exclusive, last_name: false, suspended: true, open: false };
    table.need(change, &[need], now);
    look(cluster, mount, command, change, is_fenced);
}

/// Proposes a command if it no longer waits for a lease.
pub(super) fn look(cluster: &mut Cluster, mount: usize, command: Command, change: MutationId, is_fenced: bool) {
    let stage = match cluster.table.poll(change, cluster.now) {
        Readiness::Ready { .. } => Stage::Proposed { change, is_fenced },
        Readiness::Wait { .. } => Stage::Waiting { change, is_fenced },
    };
    cluster.mounts[mount].set_stage(command, stage);
}

/// Applies a proposed command to the state machine, and sends the response.
pub(super) fn apply(model: &Locks, cluster: &mut Cluster, mount: usize, command: Command) {
    let Stage::Proposed { change, is_fenced } = cluster.mounts[mount].stage(command) else { return };
    let is_conflict = is_conflict(cluster, mount, command);
    let is_checked = model.without != Without::Rejection || !matches!(command, Command::Lock(_));
    if cluster.holder == Some(1 - mount) && is_checked && !is_conflict {
        return recall(cluster, mount, command, change);
    }
    let is_granted = match command {
        Command::Acquire => cluster.holder == Some(mount) || (is_fenced && take_lease(model, cluster, mount)),
        Command::Lock(owner) | Command::Report(owner) => {
            !is_conflict
                && !is_claimed(model, cluster, mount)
                && *cluster.lock.get_or_insert((mount, owner)) == (mount, owner)
        }
        Command::Write => {
            cluster.claims[1 - mount].iter_mut().for_each(|claim| claim.was_written = true);
            true
        }
        Command::GiveUp | Command::Unlock(_) => unreachable!("the command is applied when it arrives"),
    };
    let changed = (command == Command::Write).then_some(inode(0));
    cluster.table.finish(change, changed.as_slice(), cluster.now);
    cluster.mounts[mount].set_stage(command, Stage::Answered { is_granted });
}

/// Gives a session the lease unless a claim prevents that, as `admit_lease()` decides.
fn take_lease(model: &Locks, cluster: &mut Cluster, mount: usize) -> bool {
    let prevents = |claim: Claim| match model.without {
        Without::ClaimPreventsLease => false,
        Without::BrokenClaimPreventsLease => !claim.was_written,
        _ => true,
    };
    if cluster.claims[mount].is_some() || cluster.claims[1 - mount].is_some_and(prevents) {
        return false;
    }
    cluster.claims[1 - mount].iter_mut().for_each(|claim| claim.was_leased = true);
    cluster.holder = Some(mount);
    true
}
