//! Collects changes on top of a view. Reads see the changes, and the engine commits the changes atomically.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use cairn_proto::tunables::tunables;

use super::empty_ranges::{EmptyRanges, Split};
use super::engine::Changes;
use super::scan_range::ScanRange;
use super::skipping_scan::{self, Pass, Tombstoned};
use super::{ReadView, StorageError, Visit};

/// An overlay of puts (`Some`) and deletes (`None`) over a base view.
pub struct Transaction<'base> {
    base: &'base dyn ReadView,
    changes: Changes,
    /// The undo log. It has one item for each write since the outermost [`Savepoint`]: the key, and the key's previous
    /// entry in `changes`. `None` means that the key had not been changed before.
    replaced: Vec<(Bytes, Option<Option<Bytes>>)>,
    savepoints: usize,
    /// A cache of reads from the base view. The thousands of changes in one transaction read the same records
    /// repeatedly. Most of those records do not exist, so without the cache the engine would search every file for each
    /// such read.
    known: RefCell<HashMap<Box<[u8]>, Option<Bytes>>>,
    /// The ranges that scans have found empty. [`EmptyRanges`] takes a version number, which is always 0 here because a
    /// transaction has only one version of the data.
    empty_ranges: RefCell<EmptyRanges>,
}

/// A point to which a transaction can roll back.
#[must_use = "it is kept or rolled back to"]
pub struct Savepoint(usize);

impl<'base> Transaction<'base> {
    /// Creates a transaction without changes.
    pub fn new(base: &'base dyn ReadView) -> Self {
        let empty_ranges = RefCell::new(EmptyRanges::new(tunables().empty_ranges));
        Self {
            base,
            changes: Changes::new(),
            replaced: Vec::new(),
            savepoints: 0,
            known: RefCell::default(),
            empty_ranges,
        }
    }

    /// Returns the number of keys that the transaction has written or deleted.
    pub fn changed_keys(&self) -> usize {
        self.changes.len()
    }

    /// Puts a key.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(key.into(), Some(value.into()));
    }

    /// Deletes a key, which does not have to exist.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.change(key.into(), None);
    }

    fn change(&mut self, key: Bytes, change: Option<Bytes>) {
        if change.is_some() {
            self.empty_ranges.get_mut().exclude(&key);
        }
        if self.savepoints == 0 {
            self.changes.insert(key, change);
        } else {
            let replaced = self.changes.insert(key.clone(), change);
            self.replaced.push((key, replaced));
        }
    }

    /// Sets a savepoint. All later changes are kept or rolled back together. Savepoints may be nested.
    pub fn savepoint(&mut self) -> Savepoint {
        self.savepoints += 1;
        Savepoint(self.replaced.len())
    }

    /// Keeps the changes made since the savepoint.
    pub fn keep(&mut self, _: Savepoint) {
        self.savepoints -= 1;
        if self.savepoints == 0 {
            self.replaced.clear();
        }
    }

    /// Undoes the changes made since the savepoint.
    pub fn roll_back(&mut self, Savepoint(length): Savepoint) {
        for (key, replaced) in self.replaced.drain(length..).rev() {
            self.empty_ranges.get_mut().exclude(&key);
            match replaced {
                Some(change) => self.changes.insert(key, change),
                None => self.changes.remove(&key),
            };
        }
        self.savepoints -= 1;
    }

    /// Returns the changes, for the engine to commit.
    pub fn into_changes(self) -> Changes {
        self.changes
    }

    /// Returns the changes in a range, in the order of the scan.
    fn changes_in<'t>(&'t self, range: &ScanRange) -> impl Iterator<Item = (&'t Bytes, &'t Option<Bytes>)> + use<'t> {
        let bounds = (Bound::Included(&range.from[..]), Bound::Excluded(&range.to[..]));
        let (mut changes, reverse) = (self.changes.range::<[u8], _>(bounds), range.reverse);
        std::iter::from_fn(move || if reverse { changes.next_back() } else { changes.next() })
    }

    /// Visits the keys of the base view merged with the transaction's changes. Stops early if the visitor breaks, or
    /// after too many consecutive deleted keys.
    fn merge(
        &self,
        range: &ScanRange,
        max_skipped: Option<usize>,
        visit: Visit<'_>,
    ) -> Result<ControlFlow<Pass>, StorageError> {
        if range.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        let mut skipped = 0;
        let mut step = |key: &[u8], value: Option<&[u8]>| {
            skipped = if value.is_some() { 0 } else { skipped + 1 };
            match value {
                Some(value) => visit(key, value).map_break(|()| Pass::Finished),
                None if max_skipped.is_some_and(|limit| skipped > limit) => ControlFlow::Break(Pass::SkipLimitReached),
                None => ControlFlow::Continue(()),
            }
        };
        let mut changes = self.changes_in(range).peekable();
        let mut merge_key = |key: &[u8], value: &[u8]| {
            let is_reached = |changed: &[u8]| if range.reverse { changed >= key } else { changed <= key };
            while let Some((changed, put)) = changes.next_if(|(changed, _)| is_reached(changed)) {
                step(changed, put.as_deref())?;
                if changed == key {
                    return ControlFlow::Continue(());
                }
            }
            step(key, Some(value))
        };
        let mut flow = ControlFlow::Continue(());
        let mut on_base = |key: &[u8], value: &[u8]| {
            flow = merge_key(key, value);
            flow.map_break(drop)
        };
        if range.reverse {
            self.base.scan_reverse(&range.from, &range.to, &mut on_base)?;
        } else {
            self.base.scan(&range.from, &range.to, &mut on_base)?;
        }
        if flow.is_break() {
            return Ok(flow);
        }
        Ok(changes.try_for_each(|(changed, put)| step(changed, put.as_deref())))
    }
}

impl Tombstoned for Transaction<'_> {
    fn pass(&self, range: &ScanRange, max_skipped: Option<usize>, visit: Visit<'_>) -> Result<Pass, StorageError> {
        // Many scans stop at their first key. If this transaction has written a key near the start of the range, the
        // base view is at first read only up to that key.
        let nearby = self.changes_in(range).take(tunables().skipped_tombstones).find(|(_, put)| put.is_some());
        let flow = match nearby {
            None => self.merge(range, max_skipped, visit)?,
            Some((key, _)) => match self.merge(&range.through_key(key), max_skipped, visit)? {
                ControlFlow::Continue(()) => self.merge(&range.after_key(key), max_skipped, visit)?,
                stopped @ ControlFlow::Break(_) => stopped,
            },
        };
        Ok(flow.break_value().unwrap_or(Pass::Finished))
    }

    fn split(&self, range: &ScanRange) -> Option<Split> {
        self.empty_ranges.borrow().split(range, 0)
    }

    fn found_empty(&self, range: ScanRange) {
        self.empty_ranges.borrow_mut().insert(range.from, range.to, 0);
    }
}

impl ReadView for Transaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if let Some(change) = self.changes.get(key) {
            return Ok(change.clone());
        }
        if let Some(value) = self.known.borrow().get(key) {
            return Ok(value.clone());
        }
        let value = self.base.get(key)?;
        self.known.borrow_mut().insert(key.into(), value.clone());
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        skipping_scan::scan(self, ScanRange::new(from, to, false), visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        skipping_scan::scan(self, ScanRange::new(from, to, true), visit)
    }
}
