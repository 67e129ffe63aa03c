//! The model of one file's data, which is a sequence of cells. A client buffers its writes and appends until they
//! become durable. That happens when the client syncs or truncates the file, or when another client accesses the file
//! and so causes a recall of the lease. If the client is lost, its newest buffered writes may be lost too, but never a
//! write that precedes a surviving one (P3).
//!
//! As on Linux, a read is not atomic. It observes the length and each cell at separate moments during the call.

use std::collections::BTreeSet;

use super::history::{Call, Life, Operation, Reply, Value};
use super::search::Model;

/// The model of one file.
pub(super) struct FileBytes {
    /// The lives that are lost or lose their lease at some point in the history. No other life can lose writes.
    pub(super) lost: BTreeSet<Life>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FileState {
    pub(super) cells: Vec<Value>,
    /// The cells without the buffered writes. `memory` holds those writes, oldest first.
    durable: Vec<Value>,
    memory: Vec<(Life, Change)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Change {
    /// The first cell, or `None` for an append.
    pub(super) cell: Option<u32>,
    pub(super) cells: u32,
    pub(super) value: Value,
}

fn apply(row: &mut Vec<Value>, change: &Change) {
    let Change { cell, cells, value } = change;
    let start = cell.map_or(row.len(), |cell| cell as usize);
    let end = start + *cells as usize;
    if row.len() < end {
        row.resize(end, 0);
    }
    row[start..end].fill(*value);
}

impl FileState {
    /// Makes all buffered writes durable.
    fn settle(&mut self) {
        self.durable.clone_from(&self.cells);
        self.memory.clear();
    }

    fn settle_if(mut self, settles: bool) -> Self {
        if settles {
            self.settle();
        }
        self
    }

    /// Returns whether all buffered writes belong to this life.
    fn only(&self, life: Life) -> bool {
        self.memory.iter().all(|(owner, _)| *owner == life)
    }

    /// Returns the state in which these changes are stored too.
    pub(super) fn with_stored(&self, changes: &[Change]) -> Self {
        let mut state = self.clone();
        changes.iter().for_each(|change| apply(&mut state.cells, change));
        state.settle_if(!changes.is_empty())
    }

    /// Removes a life's buffered writes from the file and returns them.
    pub(super) fn withdraw(&mut self, life: Life) -> Vec<Change> {
        if !self.only(life) {
            return Vec::new();
        }
        self.cells.clone_from(&self.durable);
        self.memory.drain(..).map(|(_, change)| change).collect()
    }

    /// Returns the possible states after a life is lost: one for each prefix of its buffered writes.
    fn lose(&self, life: Life) -> Vec<Self> {
        let mine = self.memory.iter().filter(|(owner, _)| *owner == life).count();
        (0..=mine)
            .rev()
            .map(|kept| {
                let mut state = Self { cells: self.durable.clone(), durable: self.durable.clone(), memory: Vec::new() };
                let mut seen = 0;
                for (owner, change) in &self.memory {
                    if *owner == life {
                        seen += 1;
                        if seen > kept {
                            continue;
                        }
                    }
                    apply(&mut state.cells, change);
                    if *owner != life {
                        state.memory.push((*owner, change.clone()));
                    }
                }
                if state.memory.is_empty() {
                    state.durable.clone_from(&state.cells);
                }
                state
            })
            .collect()
    }
}

impl FileBytes {
    /// Applies a client's write. The write counts as buffered if it can still be lost.
    pub(super) fn write(&self, mut state: FileState, life: Life, change: Change) -> FileState {
        apply(&mut state.cells, &change);
        if self.lost.contains(&life) || !state.memory.is_empty() {
            state.memory.push((life, change));
        } else {
            apply(&mut state.durable, &change);
        }
        state
    }
}

impl Model for FileBytes {
    type State = FileState;

    fn step(&self, state: &FileState, event: &Operation) -> Vec<FileState> {
        let life = event.life;
        // A call sees only the durable writes of other clients, so whatever it has seen can no longer be lost.
        let seen_by_other = !state.only(life);
        let observed = |is_right: bool| Vec::from_iter(is_right.then(|| state.clone().settle_if(seen_by_other)));
        match (&event.call, &event.reply) {
            (_, Reply::Refused(_)) => vec![state.clone()],
            (Call::Write { cell, cells, value, .. }, _) => {
                let change = Change { cell: Some(*cell), cells: *cells, value: *value };
                vec![self.write(state.clone().settle_if(seen_by_other), life, change)]
            }
            (Call::Append { cells, value, .. }, _) => {
                let change = Change { cell: None, cells: *cells, value: *value };
                vec![self.write(state.clone().settle_if(seen_by_other), life, change)]
            }
            (Call::Truncate { cells, .. }, _) => {
                let mut next = state.clone();
                next.cells.resize(*cells as usize, 0);
                next.settle();
                vec![next]
            }
            (Call::Read { cell, cells, .. }, Reply::Cells(found)) => {
                // This checks only the length. Each cell that the read saw is a separate event.
                let from = (*cell as usize).min(state.cells.len());
                let to = ((cell + cells) as usize).min(state.cells.len());
                observed(to - from == found.len())
            }
            (Call::Cell { cell, .. }, Reply::Cells(found)) => {
                // A cell beyond the end reads as zero, because the read may have observed the length at another moment.
                observed(found[..] == [state.cells.get(*cell as usize).copied().unwrap_or(0)])
            }
            (Call::Size { .. }, Reply::Size(found)) => observed(state.cells.len() == *found as usize),
            // If another client has buffered writes, they came later, so this sync does not cover them.
            (Call::Sync { .. }, Reply::Done) => vec![state.clone().settle_if(state.only(life))],
            (Call::Lose, _) => state.lose(life),
            _ => vec![state.clone()],
        }
    }
}
