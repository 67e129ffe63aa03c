//! A lock passes to another client only together with the changes that preceded its unlock, although any flush may fail.
//! One client begins with the exclusive lease on the locked file, and updates either that file or another one.
//! A second client may recall the lease, and takes the lock as soon as the cluster allows that. No step discards
//! a change. The steps follow `filesystem/locks/carried_changes.rs`, and call no production code.
//!
//! Always:
//! - *locks carry changes*: when the second client has the lock, all changes that preceded an unlock are stored.
//! - *recalls need no flush*: if the cluster can retain a whole file, a recall can continue without a successful flush.

use stateright::{Model, Property};

use crate::check;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// A recall retains the file's locks before it releases the lease.
    Retention,
    /// The lease stays if the cluster cannot do that.
    KeptLease,
    /// Changes of the locked file that its recall could not store are carried too.
    OwnChanges,
    /// So are those that have outlasted the lease at the time of a later unlock.
    OutlastedChanges,
    /// A flush passes the lock on only if no changes have been counted since it began.
    Count,
}

/// The bounds of a run.
#[derive(Clone, Copy, Debug)]
struct Carried {
    without: Without,
    /// The application changes the locked file itself.
    is_same_file: bool,
    /// The cluster knows `RetainFile`.
    retains_files: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Lease {
    #[default]
    Held,
    /// The client has stopped buffering changes of the file, and has reported its locks.
    Recalled,
    /// The client has counted the file's own changes.
    Counted,
    Retained,
    Released,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    lease: Lease,
    is_locked: bool,
    locks: u8,
    /// The numbers of the newest change, of the newest one that preceded an unlock, and of the newest stored one.
    written: u8,
    unlocked: u8,
    stored: u8,
    /// How often the client has counted carried changes, and whether it has passed the lock on since.
    count: u8,
    is_carrying: bool,
    /// The newest change and the count at the start of the running flush.
    flush: Option<(u8, u8)>,
    /// The count at the start of the last successful flush.
    flushed: u8,
    is_retained: bool,
    is_taken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Lock,
    Write,
    Unlock,
    Recall,
    CountOwnChanges,
    Retain,
    Release,
    BeginFlush,
    EndFlush,
    FailFlush,
    PassOn,
    /// The second client gets the lock.
    Take,
}

use Step::*;

const CARRIED: &str = "locks carry changes";

impl Carried {
    fn allows(&self, state: &State, step: Step) -> bool {
        match step {
            Lock => !state.is_locked && !state.is_taken && state.locks < 3,
            Write => !state.is_taken && state.written < 3 && (!self.is_same_file || state.lease == Lease::Held),
            Unlock => state.is_locked,
            Recall => state.lease == Lease::Held,
            CountOwnChanges => state.lease == Lease::Recalled,
            Retain => {
                let is_possible = self.retains_files || self.without == Without::KeptLease;
                state.lease == Lease::Counted && state.is_carrying && is_possible
            }
            Release => state.lease == Lease::Retained || (state.lease == Lease::Counted && !state.is_carrying),
            BeginFlush => state.flush.is_none(),
            EndFlush | FailFlush => state.flush.is_some(),
            PassOn => state.is_carrying && (state.flushed == state.count || self.ignores_count(state)),
            Take => state.lease == Lease::Released && !state.is_locked && !state.is_retained,
        }
    }

    fn ignores_count(&self, state: &State) -> bool {
        self.without == Without::Count && state.flushed > 0
    }
}

impl State {
    fn carry(&mut self) {
        (self.count, self.is_carrying) = (self.count + 1, true);
    }
}

impl Model for Carried {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Step>) {
        let of_recall = [Recall, CountOwnChanges, Retain, Release];
        let steps = [Lock, Write, Unlock, BeginFlush, EndFlush, FailFlush, PassOn, Take].into_iter().chain(of_recall);
        actions.extend(steps.filter(|step| self.allows(state, *step)));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let (mut next, is_unstored) = (state.clone(), state.stored < state.written);
        match step {
            Lock => (next.is_locked, next.locks) = (true, state.locks + 1),
            Write => next.written += 1,
            Unlock => {
                (next.is_locked, next.unlocked) = (false, state.written);
                let is_flushed = !matches!(state.lease, Lease::Held | Lease::Recalled);
                let has_outlasted = is_flushed && self.without != Without::OutlastedChanges;
                if is_unstored && (!self.is_same_file || has_outlasted) {
                    next.carry();
                    // The cluster has a record of the lock unless it is local.
                    next.is_retained |= state.lease != Lease::Held;
                }
            }
            Recall => next.lease = Lease::Recalled,
            CountOwnChanges => {
                next.lease = Lease::Counted;
                if self.is_same_file && state.stored < state.unlocked && self.without != Without::OwnChanges {
                    next.carry();
                }
            }
            Retain => {
                next.lease = Lease::Retained;
                next.is_retained |= self.retains_files && self.without != Without::Retention;
            }
            Release => next.lease = Lease::Released,
            BeginFlush => next.flush = Some((state.written, state.count)),
            EndFlush => (next.stored, next.flushed) = next.flush.take()?,
            FailFlush => next.flush = None,
            PassOn => (next.is_carrying, next.is_retained) = (false, false),
            Take => next.is_taken = true,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(CARRIED, |_, state: &State| !state.is_taken || state.stored >= state.unlocked),
            Property::always("recalls need no flush", |model: &Self, state: &State| {
                let can_continue = model.allows(state, Retain) || model.allows(state, Release);
                !model.retains_files || state.lease != Lease::Counted || can_continue
            }),
            Property::sometimes("taken after an update", |_, state: &State| state.is_taken && state.unlocked > 0),
        ]
    }
}

#[test]
fn a_lock_never_overtakes_its_changes() {
    for (is_same_file, retains_files) in [(false, true), (true, true), (false, false), (true, false)] {
        let model = Carried { without: Without::Nothing, is_same_file, retains_files };
        check::holds(&format!("{model:?}"), model);
    }
}

#[test]
fn each_rule_of_carried_changes_is_needed() {
    for (without, is_same_file, retains_files) in [
        (Without::Retention, false, true),
        (Without::KeptLease, false, false),
        (Without::OwnChanges, true, true),
        (Without::OutlastedChanges, true, true),
        (Without::Count, false, true),
    ] {
        check::breaks(&format!("{without:?}"), Carried { without, is_same_file, retains_files }, CARRIED);
    }
}
