//! Checks that the history of all clients is linearizable. The namespace is one object, and so is each file's data. The
//! model of a file also checks two further promises: synced data survives, and a lost client loses only its newest
//! writes, never one in the middle.

use std::collections::{BTreeMap, BTreeSet};

use super::bytes::FileBytes;
use super::history::{Call, Inode, Life, Operation, Reply, Value};
use super::names::{Names, Tree};
use super::revoked::{RevocableBytes, RevocableState};
use super::search::{Verdict, search};

/// The results of a check, and its cost.
#[derive(Debug, Default)]
pub struct Checked {
    /// A description of each object whose operations have no valid order.
    pub violations: Vec<String>,
    /// The objects for which the search gave up without a verdict.
    pub undecided: Vec<String>,
    /// Number of objects that were checked.
    pub objects: u64,
    /// The total number of search steps.
    pub steps: u64,
}

/// Checks a whole history. The operations must be sorted by `begin`.
pub fn check(operations: &[Operation]) -> Checked {
    let mut names = Vec::new();
    let mut files: BTreeMap<Inode, Vec<Operation>> = BTreeMap::new();
    let reported = |event: &Operation| match event.call {
        Call::Revoke { inode, is_reported: true } => Some((event.life, inode)),
        _ => None,
    };
    let reported: BTreeSet<_> = operations.iter().filter_map(reported).collect();
    // A sync that has failed may have told an application of a loss.
    let may_report = |event: &Operation| matches!(event.call, Call::Sync { inode } if event.reply == Reply::Unknown && reported.contains(&(event.life, inode)));
    for operation in operations.iter().filter(|operation| matters(operation) || may_report(operation)) {
        match operation.call.file() {
            Some(inode) => {
                let events = files.entry(inode).or_default();
                events.extend(seen_cells(operation));
                events.push(operation.clone());
            }
            None if operation.call == Call::Lose => {}
            None => names.push(operation.clone()),
        }
    }
    let mut checked = Checked::default();
    let losses: Vec<_> = operations.iter().filter(|operation| operation.call == Call::Lose).cloned().collect();
    let model = Names { lost: losses.iter().map(|loss| loss.life).collect() };
    names.extend(what_modes_depend_on(operations, &model.lost));
    names.sort_by_key(|event| event.begin);
    let verdict = search(&model, Tree::default(), &names);
    checked.take("the names of the tree", verdict);
    for (inode, mut events) in files {
        let wrote = |life: &Life| events.iter().any(|event| event.life == *life && event.call.is_write());
        let losses: Vec<_> = losses.iter().filter(|loss| wrote(&loss.life)).cloned().collect();
        let revocations = events.iter().filter(|event| matches!(event.call, Call::Revoke { .. }));
        let lost: BTreeSet<Life> = losses.iter().chain(revocations).map(|event| event.life).collect();
        events.extend(losses);
        events.sort_by_key(|event| event.begin);
        let verdict = search(&RevocableBytes(FileBytes { lost }), RevocableState::default(), &events);
        checked.take(&format!("the bytes of inode {inode}"), verdict);
    }
    checked
}

/// Returns the events that decide whether a mode change survives: the loss of the client that made the change, and that
/// client's successful syncs of the file.
fn what_modes_depend_on(operations: &[Operation], lost: &BTreeSet<Life>) -> Vec<Operation> {
    let changed = |event: &Operation| match event.call {
        Call::ChangeMode { inode, .. } if lost.contains(&event.life) => Some((event.life, inode)),
        _ => None,
    };
    let changed: BTreeSet<_> = operations.iter().filter_map(changed).collect();
    let counts = |event: &&Operation| match event.call {
        Call::Lose => changed.iter().any(|(life, _)| *life == event.life),
        Call::Sync { inode } => event.reply == Reply::Done && changed.contains(&(event.life, inode)),
        _ => false,
    };
    operations.iter().filter(counts).cloned().collect()
}

/// Splits a read into one event for each cell that it saw.
fn seen_cells(event: &Operation) -> Vec<Operation> {
    let (Call::Read { inode, cell, .. }, Reply::Cells(found)) = (&event.call, &event.reply) else { return Vec::new() };
    let seen = |(index, value): (usize, &Value)| Operation {
        call: Call::Cell { inode: *inode, cell: cell + index as u32 },
        reply: Reply::Cells(vec![*value]),
        ..event.clone()
    };
    found.iter().enumerate().map(seen).collect()
}

/// Returns whether the operation observes or changes anything.
fn matters(event: &Operation) -> bool {
    let refused = matches!(event.reply, Reply::Refused(_)) && event.call.file().is_some();
    !(refused || event.call.reads() && event.reply == Reply::Unknown)
}

impl Checked {
    fn take(&mut self, object: &str, verdict: Verdict) {
        self.objects += 1;
        match verdict {
            Verdict::Linearizable(steps) => self.steps += steps,
            Verdict::Impossible { longest, next } => self.violations.push(format!(
                "histories: {object}: no order of the operations explains the replies; after {longest} of them none of these can come next:\n    {}",
                next.join("\n    ")
            )),
            Verdict::Undecided => self.undecided.push(object.to_owned()),
        }
    }
}
