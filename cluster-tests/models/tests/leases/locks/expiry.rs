//! A model of a client that sleeps beyond the lease timeout with a lock and an open file, while another client locks the
//! same file. It follows `namespace/src/ops/{sessions,claim_uses}.rs` and `records/claim.rs`, and compares locks with the
//! production rule. The sleeper has granted its lock locally, or the cluster has recorded it. A claim lists one lock.
//!
//! These properties must always hold:
//! - *a taken lock is never used*: the sleeper serves no call under a lock that conflicts with one that the other client
//!   has held in the meantime.
//! - *a compatible lock survives*, unless the claim's list is full.
//! - *open files last until the session timeout*.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest};
use stateright::{Model, Property};

use crate::check;

/// The kind, the byte and the write flag of a lock.
type Lock = (LockKind, u64, bool);

const LOCKS: [Lock; 4] =
    [(LockKind::Posix, 0, false), (LockKind::Posix, 0, true), (LockKind::Posix, 1, true), (LockKind::Flock, 0, true)];

fn conflict(one: Lock, other: Lock) -> bool {
    let parts = |(kind, byte, write): Lock| (LockOwner { kind, id: 1 }, LockRange { start: byte, end: byte }, write);
    let (owner, range, write) = parts(one);
    let held = HeldLock { session: SessionId(1), owner, range, write, pid: 1 };
    let (owner, range, write) = parts(other);
    held.blocks(SessionId(2), &LockRequest { inode: InodeId::ROOT, owner, range, write, pid: 1 })
}

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// A session whose locks have expired is not renewed, so its client must resume it.
    Resumption,
    /// The expiry of the locks leaves the registrations.
    KeptFiles,
    /// A claim lists the locks that others take.
    List,
    /// A reported lock is compared with that list.
    Comparison,
    /// A full list refuses every lock.
    Overflow,
    /// Nobody grants locks locally while a claim admits any.
    NoLocalLocks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Session {
    Served,
    MustResume,
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Sleeper {
    /// No call is served until the leader has confirmed the session.
    Uncertain,
    Recovering,
    Serving {
        has_lock: bool,
    },
}

/// What a claim knows of the locks that others have taken, and that may conflict with its session's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Taken {
    Nothing,
    Listed(Lock),
    Any,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    lock: Lock,
    is_local: bool,
    sleeper: Sleeper,
    session: Session,
    /// `None` if there is no claim.
    claim: Option<Taken>,
    is_registered: bool,
    has_timed_out: bool,
    /// The locks that the other client has held, each with whether it granted the lock locally. It releases each at once.
    others: Vec<(Lock, bool)>,
}

impl State {
    fn is_overtaken(&self) -> bool {
        self.others.iter().any(|(other, _)| conflict(self.lock, *other))
    }

    /// Returns whether the sleeper's lock, or the claim of its live session, keeps the other client from a lock.
    fn blocks(&self, wanted: Lock) -> bool {
        self.session == Session::Served
            && match (self.sleeper, self.claim) {
                (Sleeper::Serving { has_lock }, _) => has_lock && conflict(self.lock, wanted),
                (_, Some(taken)) => taken != Taken::Any,
                (_, None) => self.is_local || conflict(self.lock, wanted),
            }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    ExpireLocks,
    ExpireSession,
    /// The other client takes a lock through the leader, and releases it.
    Lock(Lock),
    /// It does so under the exclusive lease, unknown to the cluster.
    LockLocally(Lock),
    /// The sleeper wakes, sends a keep-alive, and resumes its session if that is refused.
    KeepAlive,
    /// It reports its lock and releases its claim.
    Report,
}

struct Expiry(Without);

const UNUSED: &str = "a taken lock is never used";
const SURVIVES: &str = "a compatible lock survives";
const FILES_LAST: &str = "open files last until the session timeout";

impl Model for Expiry {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let asleep = |lock, is_local| State {
            lock,
            is_local,
            sleeper: Sleeper::Uncertain,
            session: Session::Served,
            claim: None,
            is_registered: true,
            has_timed_out: false,
            others: Vec::new(),
        };
        LOCKS.into_iter().flat_map(|lock| [asleep(lock, false), asleep(lock, true)]).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        match state.sleeper {
            Sleeper::Uncertain => steps.extend([Step::ExpireLocks, Step::ExpireSession, Step::KeepAlive]),
            Sleeper::Recovering => steps.extend([Step::ExpireLocks, Step::ExpireSession, Step::Report]),
            Sleeper::Serving { .. } => {}
        }
        let is_unclaimed = state.claim == Some(Taken::Any) || self.0 == Without::NoLocalLocks;
        for lock in LOCKS.into_iter().filter(|lock| state.others.len() < 3 && !state.blocks(*lock)) {
            steps.push(Step::Lock(lock));
            steps.extend((is_unclaimed && state.claim.is_some()).then_some(Step::LockLocally(lock)));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::ExpireLocks if state.session != Session::Served => return None,
            Step::ExpireLocks | Step::ExpireSession => {
                next.has_timed_out |= step == Step::ExpireSession;
                next.is_registered &= step == Step::ExpireLocks && self.0 != Without::KeptFiles;
                next.session = if step == Step::ExpireLocks { Session::MustResume } else { Session::Expired };
                next.claim = state.claim.or(Some(Taken::Nothing));
                next.sleeper = Sleeper::Uncertain;
            }
            Step::Lock(lock) => {
                next.others.push((lock, false));
                if state.is_local || conflict(state.lock, lock) {
                    next.claim = state.claim.map(|taken| match taken {
                        Taken::Nothing if state.is_local && self.0 != Without::List => Taken::Listed(lock),
                        Taken::Listed(listed) if listed == lock || self.0 == Without::Overflow => taken,
                        _ => Taken::Any,
                    });
                }
            }
            Step::LockLocally(lock) => next.others.push((lock, true)),
            Step::KeepAlive => {
                let is_renewed = match state.session {
                    Session::Served => true,
                    Session::MustResume => self.0 == Without::Resumption,
                    Session::Expired => false,
                };
                next.sleeper = if is_renewed { Sleeper::Serving { has_lock: true } } else { Sleeper::Recovering };
                next.session = Session::Served;
            }
            Step::Report => {
                let has_lock = match next.claim.take()? {
                    Taken::Nothing => true,
                    Taken::Listed(listed) => !conflict(state.lock, listed) || self.0 == Without::Comparison,
                    Taken::Any => false,
                };
                (next.sleeper, next.is_local) = (Sleeper::Serving { has_lock }, false);
                if !has_lock {
                    // Later locks of the other client say nothing about this loss.
                    next.others.resize(3, *state.others.last()?);
                }
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(UNUSED, |_, state: &State| {
                state.sleeper != Sleeper::Serving { has_lock: true } || !state.is_overtaken()
            }),
            Property::always(SURVIVES, |_, state: &State| {
                let is_full = state.others.windows(2).any(|pair| pair[0] != pair[1]);
                state.sleeper != Sleeper::Serving { has_lock: false } || state.is_overtaken() || is_full
            }),
            Property::always(FILES_LAST, |_, state: &State| state.is_registered || state.has_timed_out),
            Property::sometimes("lost", |_, state: &State| state.sleeper == Sleeper::Serving { has_lock: false }),
            Property::sometimes("local locks return", |_, state: &State| state.others.iter().any(|(_, local)| *local)),
        ]
    }
}

#[test]
fn a_sleeper_loses_only_the_locks_that_were_taken() {
    check::holds("locks: an expiry", Expiry(Without::Nothing));
    for (without, property) in [
        (Without::Resumption, UNUSED),
        (Without::KeptFiles, FILES_LAST),
        (Without::List, SURVIVES),
        (Without::Comparison, UNUSED),
        (Without::Overflow, UNUSED),
        (Without::NoLocalLocks, UNUSED),
    ] {
        check::breaks(&format!("{without:?}"), Expiry(without), property);
    }
}
