//! A model of one non-blocking request beside a client that keeps taking and retaining a lock. It follows
//! `service/lock_releases.rs` and `namespace/src/ops/locks.rs`. The retained lock blocks the request, although the
//! application's lock never does, as when it covers a wider range.
//!
//! These properties must always hold:
//! - *no request is refused*: it waits until the holder has stored its changes, or has been silent until its expiry.
//! - *a grant follows the changes*: the lock is not granted while it is retained.

use stateright::{Model, Property};

use crate::check;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// The state machine hands a request back to the leader if only retained locks block it.
    Repetition,
    /// A retained lock blocks other sessions.
    Retention,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Request {
    #[default]
    Checking,
    Proposed,
    Granted,
    Refused,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    is_retained: bool,
    is_silent: bool,
    request: Request,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The holder's application unlocks, and has unstored changes.
    Retain,
    FallSilent,
    /// The silent holder loses its locks.
    Expire,
    /// The leader's release check ends. A holder that responds has stored its changes.
    Check,
    Apply,
}

struct Retention(Without);

const WAITS: &str = "no request is refused";
const FOLLOWS: &str = "a grant follows the changes";

impl Model for Retention {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(match state.request {
            Request::Checking => Step::Check,
            Request::Proposed => Step::Apply,
            Request::Granted | Request::Refused => return,
        });
        if !state.is_silent {
            steps.extend([Step::Retain, Step::FallSilent]);
        } else {
            steps.push(Step::Expire);
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        match step {
            Step::Retain => next.is_retained = true,
            Step::FallSilent => next.is_silent = true,
            Step::Expire => next.is_retained = false,
            Step::Check if state.is_silent && state.is_retained => return None,
            Step::Check => (next.is_retained, next.request) = (false, Request::Proposed),
            Step::Apply if !state.is_retained || self.0 == Without::Retention => next.request = Request::Granted,
            Step::Apply if self.0 == Without::Repetition => next.request = Request::Refused,
            Step::Apply => next.request = Request::Checking,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(WAITS, |_, state: &State| state.request != Request::Refused),
            Property::always(FOLLOWS, |_, state: &State| state.request != Request::Granted || !state.is_retained),
            Property::sometimes("granted", |_, state: &State| state.request == Request::Granted),
        ]
    }
}

#[test]
fn a_retained_lock_delays_a_request_and_never_refuses_it() {
    check::holds("locks: a retained lock", Retention(Without::Nothing));
    for (without, property) in [(Without::Repetition, WAITS), (Without::Retention, FOLLOWS)] {
        check::breaks(&format!("{without:?}"), Retention(without), property);
    }
}
