//! The steps of the leader and the state machine in the lock model.

use cairn_meta::lease::{LeaseTable, MutationId, Need, Readiness, Renewal};

use super::state::{Cluster, Command, Stage};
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
pub(super) fn keep_alive(cluster: &mut Cluster, mount: usize) {
    let (now, epoch) = (cluster.now, cluster.table.epoch(session(mount)).expect("the session is live"));
    if let Renewal::Renewed { exclusive, .. } = cluster.table.keep_alive(session(mount), epoch, now, now) {
        let mount = &mut cluster.mounts[mount];
        mount.exclusive_expiry = mount.exclusive_expiry.max(now + exclusive);
    }
}

/// Returns whether a session is being evicted or expired, and can no longer use any lease.
pub(super) fn may_end(cluster: &Cluster, mount: usize) -> bool {
    let Some(until) = cluster.table.expiry(session(mount)) else { return false };
    let until = if cluster.holder == Some(mount) { until.exclusive } else { until.shared };
    !cluster.table.is_live(session(mount)) && until <= cluster.now
}

/// Ends a session with its lease and its lock. None of its commands is applied afterwards.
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
    cluster.table.released(session(mount), inode(0), cluster.now);
}

/// Answers whether no lock is in effect. The leader would recall another session's lease first, but the client that
/// asks has then lost its own lease, so any answer must be safe.
pub(super) fn answer_question(cluster: &mut Cluster, mount: usize, index: usize) {
    cluster.mounts[mount].questions[index].is_free = Some(cluster.lock.is_none());
}

/// Handles a command that has reached the leader. Commands that wait for no lease are applied in the same step.
pub(super) fn receive(cluster: &mut Cluster, mount: usize, command: Command) {
    let is_granted = match command {
        Command::GiveUp => {
            release(cluster, mount);
            true
        }
        Command::Unlock(owner) => cluster.lock.take_if(|lock| *lock == (mount, owner)).is_some(),
        _ => {
            let change = cluster.table.begin(session(mount));
            cluster.table.wait_for_turn(change);
            return recall(cluster, mount, command, change);
        }
    };
    cluster.mounts[mount].set_stage(command, Stage::Answered { is_granted });
}

/// Recalls the leases that a command waits for. A lock request sets no mutation fence.
fn recall(cluster: &mut Cluster, mount: usize, command: Command, change: MutationId) {
    let (now, inode, exclusive, table) = (cluster.now, inode(0), cluster.holder.map(session), &mut cluster.table);
    let may_take = table.may_take_exclusive(change, inode, now) || table.may_take_turn(change, inode, exclusive, now);
    let is_fenced = command == Command::Acquire && may_take;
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
    let is_checked = model.without != Without::Rejection || !matches!(command, Command::Lock(_));
    if cluster.holder == Some(1 - mount) && is_checked {
        return recall(cluster, mount, command, change);
    }
    let is_granted = match command {
        Command::Acquire => {
            if is_fenced {
                cluster.holder = Some(mount);
            }
            cluster.holder == Some(mount)
        }
        Command::Lock(owner) | Command::Report(owner) => *cluster.lock.get_or_insert((mount, owner)) == (mount, owner),
        Command::GiveUp | Command::Unlock(_) => unreachable!("the command is applied when it arrives"),
    };
    cluster.table.finish(change, &[], cluster.now);
    cluster.mounts[mount].set_stage(command, Stage::Answered { is_granted });
}
