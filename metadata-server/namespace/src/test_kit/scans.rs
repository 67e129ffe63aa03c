//! Helpers for the tests that compare views with a plain map, or that count what a scan reads.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::storage::{ReadView, StorageError, Transaction, Visit};

pub type Model = BTreeMap<Vec<u8>, Vec<u8>>;
pub type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns what a scan shows before the visitor breaks at the `limit`th pair, and checks that it stops there.
pub fn scanned(view: &dyn ReadView, from: &[u8], to: &[u8], reverse: bool, limit: usize) -> Pairs {
    let mut found = Pairs::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        assert!(found.len() < limit, "visited after a break");
        found.push((key.to_vec(), value.to_vec()));
        if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    if reverse { view.scan_reverse(from, to, &mut visit) } else { view.scan(from, to, &mut visit) }.unwrap();
    found
}

/// Returns what [`scanned`] must return for a view with the contents of the model.
pub fn expected(model: &Model, from: &[u8], to: &[u8], reverse: bool, limit: usize) -> Pairs {
    let inside = model.iter().filter(|(key, _)| key.as_slice() >= from && key.as_slice() < to);
    let mut pairs: Pairs = inside.map(|(key, value)| (key.clone(), value.clone())).collect();
    if reverse {
        pairs.reverse();
    }
    pairs.truncate(limit);
    pairs
}

/// Puts or deletes a key in both the transaction and the model.
pub fn change_both(tx: &mut Transaction<'_>, model: &mut Model, key: &[u8], change: Option<Vec<u8>>) {
    match change {
        Some(value) => {
            tx.put(key.to_vec(), value.clone());
            model.insert(key.to_vec(), value);
        }
        None => {
            tx.delete(key.to_vec());
            model.remove(key);
        }
    }
}

/// Counts the keys that scans get from a view.
pub struct Counting<'v>(pub &'v dyn ReadView, pub Cell<usize>);

impl ReadView for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.set(self.1.get() + 1);
            visit(key, value)
        })
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan_reverse(from, to, &mut |key, value| {
            self.1.set(self.1.get() + 1);
            visit(key, value)
        })
    }
}
