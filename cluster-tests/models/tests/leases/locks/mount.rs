//! The steps of a client in the lock model.

use cairn_client::lease::{LeaseEvent, ReleasePhase};
use cairn_proto::protocol::metadata::LeaseRecall;

use super::state::{Cluster, Command, Grant, Keeper, LockCheck, Mount, Stage};
use super::{Locks, Without};
use crate::leases::state::session;

/// Asks the leader whether the file has a lock.
pub(super) fn ask(model: &Locks, mount: &mut Mount) {
    mount.budget.questions -= 1;
    if model.without == Without::LockCheck {
        mount.keeper = Keeper::Mount;
        return;
    }
    let number = mount.budget.questions;
    mount.questions.push(LockCheck { number, is_free: None });
    mount.keeper = Keeper::Asked(number);
}

pub(super) fn take_answer(model: &Locks, mount: &mut Mount, index: usize) {
    let LockCheck { number, is_free } = mount.questions.remove(index);
    let is_awaited = match mount.keeper {
        Keeper::Asked(awaited) => awaited == number || model.without == Without::LatestAnswer,
        Keeper::Cluster => model.without == Without::FreshAnswer,
        Keeper::Mount | Keeper::Reporting => false,
    };
    if is_awaited {
        mount.keeper = if is_free == Some(true) { Keeper::Mount } else { Keeper::Cluster };
    }
}

pub(super) fn lock(mount: &mut Mount, owner: usize) {
    mount.budget.locks[owner] -= 1;
    if mount.keeper == Keeper::Mount {
        mount.owners[owner] = Some(Grant::Local);
    } else {
        mount.set_stage(Command::Lock(owner), Stage::Sent);
    }
}

pub(super) fn unlock(mount: &mut Mount, owner: usize) {
    mount.budget.unlocks -= 1;
    mount.owners[owner] = None;
    if mount.keeper != Keeper::Mount {
        mount.set_stage(Command::Unlock(owner), Stage::Sent);
    }
}

/// Stops granting locks locally, and reports the lock if there is one.
pub(super) fn report(mount: &mut Mount) {
    let local = mount.owners.iter().position(Option::is_some).filter(|_| mount.keeper == Keeper::Mount);
    mount.keeper = Keeper::Cluster;
    if let Some(owner) = local {
        mount.keeper = Keeper::Reporting;
        mount.set_stage(Command::Report(owner), Stage::Sent);
    }
}

pub(super) fn give_up(mount: &mut Mount) {
    mount.keeper = Keeper::Cluster;
    mount.exclusive.apply(LeaseEvent::Begin(ReleasePhase::Sending));
    mount.set_stage(Command::GiveUp, Stage::Sent);
}

/// Delivers recalls. Those of shared leases are acknowledged immediately.
pub(super) fn take_recalls(cluster: &mut Cluster, number: usize) {
    let mount = &mut cluster.mounts[number];
    for LeaseRecall { ticket, exclusive, .. } in cluster.table.take_recalls(session(number), cluster.now) {
        if exclusive {
            mount.exclusive.apply(LeaseEvent::StopBuffering);
            mount.is_overtaken = mount.has_sent(Command::Acquire);
            mount.owes_give_up = true;
            mount.tickets.push(ticket);
        } else {
            cluster.table.recall_done(session(number), ticket, false, cluster.now);
        }
    }
}

/// Handles the response to a command.
pub(super) fn take_done(cluster: &mut Cluster, number: usize, command: Command, is_granted: bool) {
    let mount = &mut cluster.mounts[number];
    mount.remove(command);
    match command {
        Command::Acquire => {
            let is_overtaken = std::mem::take(&mut mount.is_overtaken);
            mount.owes_give_up |= mount.exclusive.answered(is_granted, is_overtaken, cluster.now);
        }
        Command::GiveUp => {
            mount.exclusive.apply(LeaseEvent::End(ReleasePhase::Sending));
            mount.is_overtaken = mount.has_sent(Command::Acquire);
            mount.owes_give_up = false;
            for ticket in mount.tickets.drain(..) {
                cluster.table.recall_done(session(number), ticket, false, cluster.now);
            }
        }
        Command::Lock(owner) => mount.owners[owner] = is_granted.then_some(Grant::Recorded),
        Command::Report(owner) => {
            mount.keeper = Keeper::Cluster;
            mount.owners[owner].take_if(|_| !is_granted);
        }
        Command::Unlock(_) => {}
    }
}
