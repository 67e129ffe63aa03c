//! The steps of the lock model.

use super::state::{Cluster, Command, Keeper, Stage};
use super::{Locks, Without, leader, mount};
use crate::leases::state::{rules, session};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Time advances.
    Tick,
    /// Another leader takes over.
    Failover,
    /// An administrator evicts a mount.
    Evict { mount: usize },
    /// The leader checks whether a mount has been silent for long, because a request waits for its lease.
    Expire { mount: usize },
    /// The session of an evicted or expired mount loses its lease and its lock.
    EndSession { mount: usize },
    /// A mount renews its leases.
    KeepAlive { mount: usize },
    /// A mount requests the exclusive lease.
    Acquire { mount: usize },
    /// A mount asks whether the file has a lock.
    Ask { mount: usize },
    /// The leader answers the question.
    AnswerQuestion { mount: usize, index: usize },
    /// The answer arrives.
    TakeAnswer { mount: usize, index: usize },
    /// A lock owner takes the lock locally, or requests it from the leader.
    Lock { mount: usize, owner: usize },
    /// A lock owner unlocks.
    Unlock { mount: usize, owner: usize },
    /// A mount leaves the locks to the cluster, because of a recall, an expiry or a waiting application.
    Report { mount: usize },
    /// A mount releases its lease.
    GiveUp { mount: usize },
    /// Recalls arrive.
    TakeRecalls { mount: usize },
    /// A command or its response moves on to the next stage.
    Advance { mount: usize, command: Command, from: Stage },
}

/// Lists all enabled steps.
pub(super) fn possible(model: &Locks, cluster: &Cluster, steps: &mut Vec<Step>) {
    if cluster.now < rules().exclusive * model.ticks {
        steps.push(Step::Tick);
    }
    if cluster.term <= model.failovers {
        steps.push(Step::Failover);
    }
    if model.evicts && cluster.table.is_live(session(0)) {
        steps.push(Step::Evict { mount: 0 });
    }
    if cluster.table.is_live(session(0)) && cluster.table.blocking_since(session(0)).is_some() {
        steps.push(Step::Expire { mount: 0 });
    }
    for mount in 0..2 {
        of_sessions(cluster, mount, steps);
        of_messages(cluster, mount, steps);
        of_lease(model, cluster, mount, steps);
        of_lock(model, cluster, mount, steps);
    }
}

fn of_sessions(cluster: &Cluster, mount: usize, steps: &mut Vec<Step>) {
    let has_effect = !cluster.now.is_zero() || cluster.term > 1;
    if has_effect && cluster.mounts[mount].budget.keep_alives > 0 && cluster.table.is_live(session(mount)) {
        steps.push(Step::KeepAlive { mount });
    }
    if leader::may_end(cluster, mount) {
        steps.push(Step::EndSession { mount });
    }
}

fn of_messages(cluster: &Cluster, mount: usize, steps: &mut Vec<Step>) {
    let (state, is_live) = (&cluster.mounts[mount], cluster.table.is_live(session(mount)));
    for &(command, from) in state.commands.iter().filter(|(_, stage)| is_live || *stage != Stage::Sent) {
        steps.push(Step::Advance { mount, command, from });
    }
    for (index, question) in state.questions.iter().enumerate() {
        steps.push(match question.is_free {
            None => Step::AnswerQuestion { mount, index },
            Some(_) => Step::TakeAnswer { mount, index },
        });
    }
    // A client handles one release at a time.
    if !state.owes_give_up && cluster.table.session(session(mount)).is_some_and(|session| session.recalls > 0) {
        steps.push(Step::TakeRecalls { mount });
    }
}

fn of_lease(model: &Locks, cluster: &Cluster, mount: usize, steps: &mut Vec<Step>) {
    let state = &cluster.mounts[mount];
    let is_next = !model.sequential || (state.commands.is_empty() && state.budget.locks[0] > 0);
    let may_ask = state.exclusive.may_ask(cluster.now) && !state.has_sent(Command::Acquire);
    if state.budget.acquires > 0 && may_ask && is_next {
        steps.push(Step::Acquire { mount });
    }
    let is_reported = state.keeper == Keeper::Cluster || model.without == Without::Report;
    if state.owes_give_up && is_reported && !state.has_sent(Command::GiveUp) {
        steps.push(Step::GiveUp { mount });
    }
}

fn of_lock(model: &Locks, cluster: &Cluster, mount: usize, steps: &mut Vec<Step>) {
    let state = &cluster.mounts[mount];
    let is_unlocked = state.owners == [None; 2];
    let is_quiet = (0..2).all(|owner| !state.has_sent(Command::Lock(owner)));
    let may_ask = is_unlocked && (is_quiet || model.without == Without::QuietBeforeQuestion);
    match state.keeper {
        Keeper::Cluster if may_ask && state.budget.questions > 0 && cluster.has_lease(model, mount) => {
            steps.push(Step::Ask { mount });
        }
        Keeper::Asked(_) | Keeper::Mount if !is_unlocked || !cluster.has_lease(model, mount) => {
            steps.push(Step::Report { mount })
        }
        Keeper::Reporting => return,
        _ => {}
    }
    let may_lock = match state.keeper {
        Keeper::Mount => is_unlocked && cluster.may_grant(model, mount),
        keeper => keeper == Keeper::Cluster || model.without == Without::WaitForAnswer,
    };
    let waits = model.sequential && !state.commands.is_empty();
    for owner in 0..2 {
        let is_busy = waits || state.has_sent(Command::Lock(owner)) || state.has_sent(Command::Unlock(owner));
        match state.owners[owner] {
            None if may_lock && !is_busy && state.budget.locks[owner] > 0 => steps.push(Step::Lock { mount, owner }),
            Some(_) if state.budget.unlocks > 0 => steps.push(Step::Unlock { mount, owner }),
            _ => {}
        }
    }
}

/// Applies a step.
pub(super) fn take(model: &Locks, cluster: &mut Cluster, step: Step) {
    match step {
        Step::Tick => {
            cluster.now += rules().exclusive;
            leader::keep_alive(cluster, 1);
        }
        Step::Failover => leader::failover(cluster),
        Step::Evict { mount } => _ = cluster.table.begin_ending(session(mount)),
        Step::EndSession { mount } => leader::end_session(cluster, mount),
        Step::Expire { mount } => _ = cluster.table.begin_expiry(session(mount), false, cluster.now),
        Step::KeepAlive { mount } => {
            cluster.mounts[mount].budget.keep_alives -= 1;
            leader::keep_alive(cluster, mount);
        }
        Step::Acquire { mount } => {
            cluster.mounts[mount].budget.acquires -= 1;
            cluster.mounts[mount].set_stage(Command::Acquire, Stage::Sent);
        }
        Step::Ask { mount } => mount::ask(model, &mut cluster.mounts[mount]),
        Step::AnswerQuestion { mount, index } => leader::answer_question(cluster, mount, index),
        Step::TakeAnswer { mount, index } => mount::take_answer(model, &mut cluster.mounts[mount], index),
        Step::Lock { mount, owner } => mount::lock(&mut cluster.mounts[mount], owner),
        Step::Unlock { mount, owner } => mount::unlock(&mut cluster.mounts[mount], owner),
        Step::Report { mount } => mount::report(&mut cluster.mounts[mount]),
        Step::GiveUp { mount } => mount::give_up(&mut cluster.mounts[mount]),
        Step::TakeRecalls { mount } => mount::take_recalls(cluster, mount),
        Step::Advance { mount, command, from } => match from {
            Stage::Sent => leader::receive(cluster, mount, command),
            Stage::Waiting { change, is_fenced } => leader::look(cluster, mount, command, change, is_fenced),
            Stage::Proposed { .. } => leader::apply(model, cluster, mount, command),
            Stage::Answered { is_granted } => mount::take_done(cluster, mount, command, is_granted),
        },
    }
    cluster.table.drain();
}
