//! Shrinks a history that is not linearizable, to make the violation readable. Only read-only operations and the
//! operations after the violation can be removed. Removing a change would invalidate the calls that saw it.

use std::collections::BTreeMap;

use super::check::check;
use super::history::{Inode, Operation, Reply};

/// Returns a shrunken history for each object with a violation, shortest first. The operations must be sorted by
/// `begin`.
pub fn shorten(operations: &[Operation]) -> Vec<Vec<Operation>> {
    let mut objects: Vec<Option<Inode>> = operations.iter().map(|operation| operation.call.file()).collect();
    objects.sort_unstable();
    objects.dedup();
    let of = |object| -> Vec<Operation> {
        operations.iter().filter(move |operation| operation.call.file() == object).cloned().collect()
    };
    let wrong = objects.into_iter().map(of).filter(|history| is_wrong(history));
    let mut short: Vec<_> = wrong.map(|history| without_looks(up_to_the_fault(&history))).collect();
    short.sort_by_key(Vec::len);
    short
}

fn is_wrong(operations: &[Operation]) -> bool {
    !check(operations).violations.is_empty()
}

/// Returns the shortest invalid prefix. Binary search works because every prefix of a valid history is valid.
fn up_to_the_fault(history: &[Operation]) -> Vec<Operation> {
    let mut ends: Vec<u64> = history.iter().map(|operation| operation.end).collect();
    ends.sort_unstable();
    let first_wrong = ends.partition_point(|end| !is_wrong(&until(history, *end)));
    until(history, ends.get(first_wrong).copied().unwrap_or(u64::MAX))
}

/// Returns the history as it was known at a moment. Calls that were still running have an unknown outcome.
fn until(history: &[Operation], moment: u64) -> Vec<Operation> {
    let begun = history.iter().filter(|operation| operation.begin <= moment).cloned();
    begun
        .map(|mut operation| {
            if operation.end > moment {
                operation.end = u64::MAX;
                operation.reply = Reply::Unknown;
            }
            operation
        })
        .filter(|operation| operation.end != u64::MAX || !operation.call.reads())
        .collect()
}

/// Returns the inode numbers in an operation's reply.
fn told(operation: &Operation) -> Vec<Inode> {
    match &operation.reply {
        Reply::Node(inode) => vec![*inode],
        Reply::Entries(entries) => entries.iter().map(|(_, inode)| *inode).collect(),
        _ => Vec::new(),
    }
}

/// Removes read-only operations, in batches of decreasing size. The operation that first revealed an inode's number is
/// kept. mkdir returns no number, so without that operation all calls in the directory would be invalid and would hide
/// the real violation.
fn without_looks(mut history: Vec<Operation>) -> Vec<Operation> {
    let mut first_told = BTreeMap::new();
    for (inode, end) in history.iter().flat_map(|call| told(call).into_iter().map(|inode| (inode, call.end))) {
        first_told.entry(inode).and_modify(|first: &mut u64| *first = end.min(*first)).or_insert(end);
    }
    let may_go = |call: &Operation| call.call.reads() && told(call).iter().all(|inode| first_told[inode] != call.end);
    let mut at_once = history.len();
    while at_once > 0 {
        let mut from = 0;
        while from < history.len() {
            let to = (from + at_once).min(history.len());
            let mut shorter = history.clone();
            let mut index = 0;
            shorter.retain(|operation| {
                index += 1;
                !(from < index && index <= to && may_go(operation))
            });
            if shorter.len() < history.len() && is_wrong(&shorter) {
                from = to - (history.len() - shorter.len());
                history = shorter;
            } else {
                from = to;
            }
        }
        at_once /= 2;
    }
    history
}
