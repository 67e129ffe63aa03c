//! The bytes of one file whose lease may be revoked. This is the only exception to P1 that the checker allows.
//!
//! Between `Revoke` and `Restore`, the writes that the holder had buffered are withheld: the holder sees them, and the
//! other clients do not. They are stored in their order, and only while nobody else has changed the file, unless they
//! are all appends. Whatever is left at `Restore` becomes visible. Withheld writes may be discarded only if the holder
//! has reported a loss, and none of its syncs may then succeed before one has failed, unless it has emptied the file.

use std::collections::{BTreeMap, BTreeSet};

use super::bytes::{Change, FileBytes, FileState};
use super::history::{Call, Life, Operation, Reply, Value};
use super::search::Model;

/// The model. Without a revocation, it is the model that it wraps.
pub(super) struct RevocableBytes(pub(super) FileBytes);

/// The state of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RevocableState {
    file: FileState,
    withheld: BTreeMap<Life, Withheld>,
    /// The lives that have discarded writes, and have not failed a sync since.
    owe_an_error: BTreeSet<Life>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Withheld {
    /// The cells on which the changes build.
    base: Vec<Value>,
    /// The list is never empty.
    changes: Vec<Change>,
    may_be_discarded: bool,
}

impl RevocableState {
    /// Returns the states that a holder can reach without a call: it stores some writes, and may discard the others.
    fn progress_of(&self, life: Life) -> Vec<Self> {
        let Withheld { base, changes, may_be_discarded } = &self.withheld[&life];
        let are_appends = changes.iter().all(|change| change.cell.is_none());
        let most = if *base == self.file.cells || are_appends { changes.len() } else { 0 };
        let mut states = Vec::new();
        for count in 0..=most {
            let (stored, rest) = changes.split_at(count);
            let mut state = Self { file: self.file.with_stored(stored), ..self.clone() };
            state.withheld.remove(&life);
            if !rest.is_empty() {
                let base = if count == 0 { base.clone() } else { state.file.cells.clone() };
                let mut waiting = state.clone();
                waiting.withheld.insert(life, Withheld { base, changes: rest.to_vec(), ..self.withheld[&life] });
                states.push(waiting);
                state.owe_an_error.insert(life);
            }
            if rest.is_empty() || *may_be_discarded {
                states.push(state);
            }
        }
        states
    }
}

impl RevocableBytes {
    /// Handles an event of a life that has withheld writes.
    fn step_of_holder(&self, mut state: RevocableState, event: &Operation) -> Option<RevocableState> {
        let life = event.life;
        let mut own = state.withheld.remove(&life)?;
        match &event.call {
            Call::Lose => return Some(state),
            Call::Revoke { is_reported, .. } => own.may_be_discarded |= is_reported,
            // The holder must not build on a file that another client has changed.
            _ if own.base != state.file.cells => return None,
            Call::Restore { .. } => {
                state.file = own.changes.into_iter().fold(state.file, |file, change| self.0.write(file, life, change));
                return Some(state);
            }
            Call::Write { cell, cells, value, .. } => {
                own.changes.push(Change { cell: Some(*cell), cells: *cells, value: *value });
            }
            Call::Append { cells, value, .. } => {
                own.changes.push(Change { cell: None, cells: *cells, value: *value });
            }
            Call::Read { .. } | Call::Cell { .. } | Call::Size { .. } => {
                self.0.step(&state.file.with_stored(&own.changes), event).pop()?;
            }
            // A sync and a truncation store all earlier writes first.
            _ => return None,
        }
        state.withheld.insert(life, own);
        Some(state)
    }

    fn step_without_progress(&self, mut state: RevocableState, event: &Operation) -> Vec<RevocableState> {
        let life = event.life;
        match (&event.call, &event.reply) {
            (Call::Sync { .. }, Reply::Unknown) => Vec::from_iter(state.owe_an_error.remove(&life).then_some(state)),
            (Call::Sync { .. }, Reply::Done) if state.owe_an_error.contains(&life) => Vec::new(),
            _ if state.withheld.contains_key(&life) => Vec::from_iter(self.step_of_holder(state, event)),
            (Call::Revoke { is_reported, .. }, _) => {
                let changes = state.file.withdraw(life);
                if !changes.is_empty() {
                    let base = state.file.cells.clone();
                    state.withheld.insert(life, Withheld { base, changes, may_be_discarded: *is_reported });
                }
                vec![state]
            }
            _ => {
                if matches!(event.call, Call::Truncate { cells: 0, .. }) {
                    state.owe_an_error.remove(&life);
                }
                let files = self.0.step(&std::mem::take(&mut state.file), event);
                files.into_iter().map(|file| RevocableState { file, ..state.clone() }).collect()
            }
        }
    }
}

impl Model for RevocableBytes {
    type State = RevocableState;

    fn step(&self, state: &RevocableState, event: &Operation) -> Vec<RevocableState> {
        let mut states = vec![state.clone()];
        for life in state.withheld.keys() {
            states = states.iter().flat_map(|state| state.progress_of(*life)).collect();
        }
        states.into_iter().flat_map(|state| self.step_without_progress(state, event)).collect()
    }
}
