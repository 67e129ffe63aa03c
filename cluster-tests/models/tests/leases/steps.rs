//! The steps of the lease model.

use super::state::{Cluster, KeepAlive, Lane, QueryStage, Stage, session};
use super::{Leases, Without, leader, mount};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Time advances.
    Tick,
    /// The name moves to the other file.
    Rename,
    /// Another leader takes over.
    Failover,
    /// An administrator evicts a mount.
    Evict { mount: usize },
    /// The leader checks whether a mount has been silent for long, because a request waits for its exclusive lease.
    Expire { mount: usize },
    /// The leader checks whether an evicted session can still use a lease.
    FindDue { mount: usize },
    /// A session is ended.
    EndSession { mount: usize },
    /// A mount sends a keep-alive.
    SendKeepAlive { mount: usize },
    /// The leader answers the keep-alive.
    AnswerKeepAlive { mount: usize },
    /// The answer arrives.
    TakeKeepAlive { mount: usize },
    /// The answer is lost.
    LoseKeepAlive { mount: usize },
    /// A mount declares that it is idle.
    Rest { mount: usize },
    /// The declaration arrives.
    TakeDeclaration { mount: usize },
    /// A mount sends a query.
    SendQuery { mount: usize },
    /// The leader grants the query's lease. With `Without::GrantFirst`, it reads the value first.
    GrantQuery { mount: usize },
    /// The leader reads, or recalls an exclusive lease.
    ReadQuery { mount: usize },
    /// The leader checks whether the recalled lease was released.
    LookAgainQuery { mount: usize },
    /// The answer arrives.
    TakeAnswer { mount: usize },
    /// A mount sends a change of its own.
    SendChange { mount: usize },
    /// A mount asks for the exclusive lease.
    SendAcquire { mount: usize },
    /// A mount writes under its exclusive lease.
    Buffer { mount: usize },
    /// A mount takes the next step in handling an exclusive recall.
    Obey { mount: usize },
    /// The leader pins a command's inodes and recalls their leases.
    Pin { mount: usize, lane: Lane },
    /// The leader checks whether the command may be proposed.
    Look { mount: usize, lane: Lane },
    /// The command is applied.
    Apply { mount: usize, lane: Lane },
    /// The leader answers the command.
    Answer { mount: usize, lane: Lane },
    /// The answer arrives.
    TakeDone { mount: usize, lane: Lane },
    /// Recalls arrive. Those of shared leases are acknowledged immediately, except for a directory.
    TakeMail { mount: usize },
    /// The acknowledgment of a directory's recall arrives.
    Acknowledge { mount: usize, place: usize },
}

/// Lists all enabled steps. The caller discards steps that change nothing.
pub(super) fn possible(model: &Leases, cluster: &Cluster, steps: &mut Vec<Step>) {
    if cluster.ticks < model.ticks {
        steps.push(Step::Tick);
    }
    if model.renames && cluster.name == 0 {
        steps.push(Step::Rename);
    }
    if cluster.term <= u64::from(model.failovers) {
        steps.push(Step::Failover);
    }
    for (mount, state) in cluster.mounts.iter().enumerate() {
        match cluster.evicting[mount] {
            None if cluster.evictions > 0 && !cluster.ended[mount] => steps.push(Step::Evict { mount }),
            Some(eviction) if eviction.is_due => steps.push(Step::EndSession { mount }),
            Some(_) => steps.push(Step::FindDue { mount }),
            None => {}
        }
        if cluster.evicting[mount].is_none() && cluster.table.blocking_since(session(mount)).is_some() {
            steps.push(Step::Expire { mount });
        }
        at_leader(cluster, mount, steps);
        if !state.is_over {
            at_mount(model, cluster, mount, steps);
        }
    }
}

fn at_leader(cluster: &Cluster, mount: usize, steps: &mut Vec<Step>) {
    let state = &cluster.mounts[mount];
    if matches!(state.keep_alive, Some(KeepAlive::Sent { .. })) {
        steps.push(Step::AnswerKeepAlive { mount });
    }
    steps.extend((0..state.acknowledgments.len()).map(|place| Step::Acknowledge { mount, place }));
    if state.declaration.is_some() {
        steps.push(Step::TakeDeclaration { mount });
    }
    match state.query.as_ref().map(|query| query.stage) {
        Some(QueryStage::Sent) => steps.push(Step::GrantQuery { mount }),
        Some(QueryStage::Granted { .. }) => steps.push(Step::ReadQuery { mount }),
        Some(QueryStage::Recalling(_)) => steps.push(Step::LookAgainQuery { mount }),
        Some(QueryStage::Answered { .. }) | None => {}
    }
    for lane in [Lane::Own, Lane::Recall] {
        match state.work[lane as usize].as_ref().map(|work| &work.stage) {
            Some(Stage::Sent) => steps.push(Step::Pin { mount, lane }),
            Some(Stage::Waiting { .. }) => steps.push(Step::Look { mount, lane }),
            Some(Stage::Proposed { .. }) => steps.push(Step::Apply { mount, lane }),
            Some(Stage::Applied { .. }) => steps.push(Step::Answer { mount, lane }),
            Some(Stage::Answered { .. } | Stage::SessionEnded) | None => {}
        }
    }
}

fn at_mount(model: &Leases, cluster: &Cluster, mount: usize, steps: &mut Vec<Step>) {
    let state = &cluster.mounts[mount];
    match state.keep_alive {
        None if state.budget.keep_alives > 0 => steps.push(Step::SendKeepAlive { mount }),
        Some(KeepAlive::Answered { .. }) => steps.push(Step::TakeKeepAlive { mount }),
        _ => {}
    }
    if state.is_idle && matches!(state.keep_alive, Some(KeepAlive::Answered { .. })) {
        steps.push(Step::LoseKeepAlive { mount });
    }
    let has_run_out = !cluster.time(mount).shared_valid() || model.without == Without::IdleAfterExpiry;
    if state.budget.rests > 0 && has_run_out && !state.is_idle && state.keep_alive.is_none() {
        steps.push(Step::Rest { mount });
    }
    match &state.query {
        None if state.budget.queries > 0 => steps.push(Step::SendQuery { mount }),
        Some(query) if matches!(query.stage, QueryStage::Answered { .. }) => steps.push(Step::TakeAnswer { mount }),
        _ => {}
    }
    if state.work[Lane::Own as usize].is_none() {
        if state.budget.changes > 0 {
            steps.push(Step::SendChange { mount });
        }
        if state.budget.acquires > 0 && state.exclusive.may_ask(cluster.now()) {
            steps.push(Step::SendAcquire { mount });
        }
    }
    if state.budget.writes > 0 && cluster.may_buffer(mount) {
        steps.push(Step::Buffer { mount });
    }
    let owes = state.obeying.is_some() || state.owes_give_up || (state.dirty.is_some() && !state.exclusive.is_held());
    if state.work[Lane::Recall as usize].is_none() && owes {
        steps.push(Step::Obey { mount });
    }
    for lane in [Lane::Own, Lane::Recall] {
        let stage = state.work[lane as usize].as_ref().map(|work| &work.stage);
        if matches!(stage, Some(Stage::Answered { .. } | Stage::SessionEnded)) {
            steps.push(Step::TakeDone { mount, lane });
        }
    }
    // A client handles one exclusive recall at a time.
    if state.obeying.is_none() && cluster.table.session(session(mount)).is_some_and(|session| session.recalls > 0) {
        steps.push(Step::TakeMail { mount });
    }
}

/// Applies a step.
pub(super) fn take(model: &Leases, cluster: &mut Cluster, step: Step) {
    match step {
        Step::Tick => cluster.ticks += 1,
        Step::Rename => {
            cluster.name = 1;
            cluster.sequence += 1;
        }
        Step::Failover => leader::failover(model, cluster),
        Step::Evict { mount } => {
            cluster.evictions -= 1;
            leader::evict(model, cluster, mount);
        }
        Step::Expire { mount } => leader::expire(model, cluster, mount),
        Step::FindDue { mount } => leader::find_due(cluster, mount),
        Step::EndSession { mount } => leader::end_session(cluster, mount),
        Step::SendKeepAlive { mount } => mount::send_keep_alive(cluster, mount),
        Step::AnswerKeepAlive { mount } => leader::answer_keep_alive(model, cluster, mount),
        Step::TakeKeepAlive { mount } => mount::take_keep_alive(model, cluster, mount),
        Step::LoseKeepAlive { mount } => cluster.mounts[mount].keep_alive = None,
        Step::Rest { mount } => mount::rest(cluster, mount),
        Step::TakeDeclaration { mount } => leader::take_declaration(model, cluster, mount),
        Step::SendQuery { mount } => mount::send_query(cluster, mount),
        Step::GrantQuery { mount } => leader::grant_query(model, cluster, mount),
        Step::ReadQuery { mount } => leader::read_query(model, cluster, mount),
        Step::LookAgainQuery { mount } => leader::look_again(cluster, mount),
        Step::TakeAnswer { mount } => mount::take_answer(model, cluster, mount),
        Step::SendChange { mount } => mount::send_change(model, cluster, mount),
        Step::SendAcquire { mount } => mount::send_acquire(model, cluster, mount),
        Step::Buffer { mount } => mount::buffer(cluster, mount),
        Step::Obey { mount } => mount::obey(model, cluster, mount),
        Step::Pin { mount, lane } => leader::pin(model, cluster, mount, lane),
        Step::Look { mount, lane } => leader::look(model, cluster, mount, lane),
        Step::Apply { mount, lane } => leader::apply(model, cluster, mount, lane),
        Step::Answer { mount, lane } => leader::answer(model, cluster, mount, lane),
        Step::TakeDone { mount, lane } => mount::take_done(model, cluster, mount, lane),
        Step::TakeMail { mount } => leader::hand_out(model, cluster, mount),
        Step::Acknowledge { mount, place } => leader::acknowledge(cluster, mount, place),
    }
    cluster.table.drain();
}
