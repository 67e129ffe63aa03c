//! Runs a model, either exhaustively with all rules, or with one rule disabled until a property fails. Prints the size
//! of the explored state space, and the path to any counterexample.

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

/// Returns whether to use the large bounds, which take minutes and gigabytes (`docs/testing.md`).
pub(crate) fn at_full_size() -> bool {
    cairn_testing::scale() == cairn_testing::LONG
}

/// Returns whether to use the small bounds of CI.
pub(crate) fn is_small() -> bool {
    cairn_testing::scale() == 1
}

/// Explores all states. Every `always` property must hold, and every `sometimes` property must be reached.
pub(crate) fn holds<M>(name: &str, model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let checker = model.checker().threads(threads()).spawn_bfs().join();
    let (states, depth, took) = (checker.unique_state_count(), checker.max_depth(), began.elapsed());
    eprintln!("{name}: {states} states, {depth} steps deep, {:.1} s", took.as_secs_f64());
    for property in checker.model().properties() {
        let found = checker.discovery(property.name);
        match found {
            Some(path) if property.expectation.discovery_is_failure() => {
                panic!("{name}: not always \"{}\":\n{}", property.name, steps(path))
            }
            None if !property.expectation.discovery_is_failure() => panic!("{name}: never \"{}\"", property.name),
            _ => {}
        }
    }
}

/// Searches for a counterexample to the property, and fails if there is none.
pub(crate) fn breaks<M>(name: &str, model: M, property: &'static str)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let wanted = HasDiscoveries::AnyOf([property].into());
    let checker = model.checker().threads(threads()).finish_when(wanted).spawn_bfs().join();
    let states = checker.unique_state_count();
    let path = checker.discovery(property).unwrap_or_else(|| {
        panic!(
            "without {name}, \"{property}\" still holds in all {states} states: the rule is not needed, or not tested"
        )
    });
    eprintln!(
        "without {name}, not \"{property}\" ({states} states, {:.1} s):\n{}",
        began.elapsed().as_secs_f64(),
        steps(path)
    );
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Formats a path with one line per step, followed by the final state.
fn steps<S: Debug, A: Debug>(path: stateright::Path<S, A>) -> String {
    let mut lines = Vec::new();
    let mut last = None;
    for (state, action) in path.into_vec() {
        lines.extend(action.map(|action| format!("  {action:?}")));
        last = Some(state);
    }
    lines.push(format!("  ends in {:?}", last.expect("a path has a state")));
    lines.join("\n")
}
