//! A model of the write lock on one file, which a client grants locally while it holds the exclusive lease. It runs the
//! production `LeaseTable` and `FileLease`. Its state machine follows `namespace/src/ops/{locks,opens}.rs`, and
//! its clients follow `lock_table/kept.rs`.
//!
//! The parent model checks caches and late keep-alives. This model has no caches, and renews leases in one step, which
//! leaves room for an expiry. One tick is as long as an exclusive lease, and the leader counts two. A
//! client may request the lease, ask whether the file is locked, or report its lock at any time that the rules allow.
//! It never learns that its session has ended, and no session is resumed. [`expiry`] and [`retention`] model what
//! happens to the locks and claims of a sleeper, and to a request for a retained lock.
//!
//! These properties must always hold:
//! - *one lock holder*: at most one lock owner in all live sessions believes that it holds the lock.
//! - *local grants are leased*: a client that may grant the lock locally holds the lease in the replicated state.

mod expiry;
mod leader;
mod mount;
mod retention;
mod state;
mod steps;

use stateright::{Model, Property};

use crate::check;
use state::{Budget, Cluster, Grant, Keeper};
use steps::Step;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// A client grants locks locally only after the leader has answered that the file has no lock.
    LockCheck,
    /// A client asks only while it has no lock request in flight.
    QuietBeforeQuestion,
    /// The lock owners of a client wait for the answer.
    WaitForAnswer,
    /// A client ignores the answer if the lease was recalled after it had asked.
    FreshAnswer,
    /// A client does not take the answer to an older question for the answer to its current one.
    LatestAnswer,
    /// A client reports its lock before it releases the lease.
    Report,
    /// The state machine rejects a lock request while another session holds the lease.
    Rejection,
    /// A client grants no lock after its lease has run out.
    Expiry,
}

/// The bounds of a run.
#[derive(Clone, Debug)]
struct Locks {
    without: Without,
    budgets: [Budget; 2],
    /// The first mount begins with the exclusive lease.
    held: bool,
    /// The first mount also begins with a lock that it has granted locally.
    locked: bool,
    /// Each client runs one application, which waits for each response before it sends the next request.
    sequential: bool,
    /// The number of ticks. The second mount renews its leases at each of them.
    ticks: u32,
    /// The number of leader changes.
    failovers: u64,
    /// The first mount may be evicted.
    evicts: bool,
}

const ONE_HOLDER: &str = "one lock holder";
const LEASED: &str = "local grants are leased";

impl Model for Locks {
    type State = Cluster;
    type Action = Step;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::new(self)]
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Step>) {
        steps::possible(self, state, actions);
    }

    fn next_state(&self, state: &Cluster, step: Step) -> Option<Cluster> {
        let mut next = state.clone();
        steps::take(self, &mut next, step);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_HOLDER, |_, cluster: &Cluster| cluster.believers().count() <= 1),
            Property::always(LEASED, |model, cluster: &Cluster| {
                (0..2).all(|mount| !cluster.may_grant(model, mount) || cluster.holder == Some(mount))
            }),
            Property::sometimes("granted locally", |_, cluster: &Cluster| {
                cluster.lock.is_none() && cluster.mounts[0].owners[0] == Some(Grant::Local)
            }),
            Property::sometimes("moved by a report", |_, cluster: &Cluster| {
                let mount = &cluster.mounts[0];
                let is_reported = mount.keeper == Keeper::Cluster && cluster.lock == Some((0, 0));
                mount.owners[0] == Some(Grant::Local) && is_reported && cluster.holder != Some(0)
            }),
        ];
        if self.ticks >= 2 {
            properties.push(Property::sometimes("taken from an expired or evicted client", |_, cluster: &Cluster| {
                cluster.mounts[0].owners[0].is_some() && cluster.believers().eq([1])
            }));
        }
        properties
    }
}

const IDLE: Budget = Budget { keep_alives: 0, acquires: 0, questions: 0, locks: [0, 0], unlocks: 0 };
/// A client that may renew its leases once.
const SILENT: Budget = Budget { keep_alives: 1, ..IDLE };
/// A client that locks only through the leader.
const REMOTE: Budget = Budget { locks: [1, 0], ..IDLE };
/// A client that begins with the lease.
const HOLDER: Budget = Budget { questions: 1, ..REMOTE };
/// A client whose lock request brings the lease.
const LOCKER: Budget = Budget { acquires: 1, ..HOLDER };

/// Both clients request the lease and the lock.
const RIVALS: Locks = Locks {
    without: Without::Nothing,
    budgets: [LOCKER, LOCKER],
    held: false,
    locked: false,
    sequential: false,
    ticks: 0,
    failovers: 0,
    evicts: false,
};

/// A client loses the lease, acquires it again, and asks again.
const REGAINED: Locks = Locks { budgets: [Budget { questions: 2, ..LOCKER }, REMOTE], held: true, ..RIVALS };

/// Two lock owners share a client.
const OWNERS: Locks = Locks { budgets: [Budget { locks: [2, 1], unlocks: 1, ..HOLDER }, REMOTE], ..REGAINED };

/// The holder may stay silent until it expires.
const EXPIRED: Locks = Locks { budgets: [SILENT, LOCKER], locked: true, sequential: true, ticks: 2, ..REGAINED };

/// Like `EXPIRED`, with a leader change.
const FAILOVER: Locks = Locks { failovers: 1, ..EXPIRED };

/// The holder may be evicted before it expires.
const EVICTED: Locks = Locks { evicts: true, ..EXPIRED };

#[test]
fn locks_exclude_each_other_while_the_lease_moves() {
    check::holds("locks: two clients request the lease", RIVALS);
    check::holds("locks: a lease that is acquired again", REGAINED);
    check::holds("locks: two owners on one client", OWNERS);
}

#[test]
fn locks_exclude_each_other_after_an_expiry() {
    check::holds("locks: a silent holder", EXPIRED);
}

#[test]
fn locks_exclude_each_other_after_a_failover_or_an_eviction() {
    check::holds("locks: another leader", FAILOVER);
    check::holds("locks: an eviction", EVICTED);
    let budgets = [HOLDER, REMOTE];
    check::holds("locks: an eviction during the question", Locks { budgets, locked: false, ..EVICTED });
}

#[test]
fn each_rule_of_local_locks_is_needed() {
    for (model, without, property) in [
        (RIVALS, Without::LockCheck, ONE_HOLDER),
        (OWNERS, Without::QuietBeforeQuestion, ONE_HOLDER),
        (OWNERS, Without::WaitForAnswer, ONE_HOLDER),
        (REGAINED, Without::FreshAnswer, ONE_HOLDER),
        (REGAINED, Without::LatestAnswer, ONE_HOLDER),
        (OWNERS, Without::Report, ONE_HOLDER),
        (RIVALS, Without::Rejection, ONE_HOLDER),
        (EXPIRED, Without::Expiry, LEASED),
    ] {
        check::breaks(&format!("{without:?}"), Locks { without, ..model }, property);
    }
}
