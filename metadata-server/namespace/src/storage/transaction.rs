//! Collects changes on top of a view. Reads see the changes, and the engine commits the changes atomically.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use cairn_proto::tunables::tunables;

use super::empty_ranges::{EmptyRanges, Split};
use super::engine::Changes;
use super::scan_range::ScanRange;
use super::skipping_scan::{self, Pass, Tombstoned};
use super::{ReadView, StorageError, Visit};

/// What a transaction knows about a key.
enum Known {
    /// The value in the base view.
    Read(Option<Bytes>),
    /// The position of the key's change in `Transaction::changes`.
    Changed(usize),
}

/// Hashes keys with XXH3, which is several times as fast as the default. The seed is random because users choose parts
/// of the keys.
#[derive(Clone, Copy)]
struct KeyHash(u64);

impl BuildHasher for KeyHash {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for KeyHash {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = twox_hash::XxHash3_64::oneshot_with_seed(self.0, bytes);
    }

    /// Ignores the length that precedes the key, because the hash of the key depends on it already.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The reverse of one write.
enum Undo {
    /// Forgets the last item of `Transaction::changes`, which belongs to this key.
    Forget(Bytes),
    /// Restores an earlier change of a key.
    Restore(Bytes, usize, Option<Bytes>),
}

/// An overlay of puts (`Some`) and deletes (`None`) over a base view.
pub struct Transaction<'base> {
    base: &'base dyn ReadView,
    /// The latest change of each changed key.
    changes: Vec<Option<Bytes>>,
    /// For each item of `changes`, whether the base view is known to lack the key.
    is_new: Vec<bool>,
    /// The changed keys with their positions in `changes`. Only scans and the first write of a key search this map.
    order: BTreeMap<Bytes, usize>,
    /// The undo log. It has one item for each write since the outermost [`Savepoint`].
    undo: Vec<Undo>,
    savepoints: usize,
    /// All keys that were read or changed. The thousands of changes in one transaction read the same records
    /// repeatedly. Most of those records do not exist, so without this cache the engine would search every file for
    /// each such read.
    known: RefCell<HashMap<Bytes, Known, KeyHash>>,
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
            changes: Vec::new(),
            is_new: Vec::new(),
            order: BTreeMap::new(),
            undo: Vec::new(),
            savepoints: 0,
            known: RefCell::new(HashMap::with_hasher(KeyHash(RandomState::new().hash_one(0)))),
            empty_ranges,
        }
    }

    /// Returns the number of keys that the transaction has written or deleted.
    pub fn changed_keys(&self) -> usize {
        self.changes.len()
    }

    /// Puts a key.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(key.into(), Some(value.into()), false);
    }

    /// Puts a key that the base view cannot have. If the transaction deletes it again, the engine writes nothing.
    pub fn put_new(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(key.into(), Some(value.into()), true);
    }

    /// Deletes a key, which does not have to exist.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.change(key.into(), None, false);
    }

    fn change(&mut self, key: Bytes, change: Option<Bytes>, mut is_new: bool) {
        let (known, next) = (self.known.get_mut(), self.changes.len());
        let position = match known.get_mut(&key[..]) {
            Some(Known::Changed(position)) => *position,
            Some(read) => {
                is_new = matches!(read, Known::Read(None));
                *read = Known::Changed(next);
                next
            }
            None => {
                known.insert(key.clone(), Known::Changed(next));
                next
            }
        };
        // No empty range contains a key that the transaction has put already.
        if change.is_some() && self.changes.get(position).is_none_or(Option::is_none) {
            self.empty_ranges.get_mut().exclude(&key);
        }
        let undo = match self.changes.get_mut(position) {
            Some(earlier) => Undo::Restore(key, position, std::mem::replace(earlier, change)),
            None => {
                self.changes.push(change);
                self.is_new.push(is_new);
                self.order.insert(key.clone(), position);
                Undo::Forget(key)
            }
        };
        if self.savepoints > 0 {
            self.undo.push(undo);
        }
    }

    /// Sets a savepoint. All later changes are kept or rolled back together. Savepoints may be nested.
    pub fn savepoint(&mut self) -> Savepoint {
        self.savepoints += 1;
        Savepoint(self.undo.len())
    }

    /// Keeps the changes made since the savepoint.
    pub fn keep(&mut self, _: Savepoint) {
        self.savepoints -= 1;
        if self.savepoints == 0 {
            self.undo.clear();
        }
    }

    /// Undoes the changes made since the savepoint.
    pub fn roll_back(&mut self, Savepoint(length): Savepoint) {
        for undo in self.undo.drain(length..).rev() {
            let (Undo::Forget(key) | Undo::Restore(key, ..)) = &undo;
            self.empty_ranges.get_mut().exclude(key);
            match undo {
                Undo::Restore(_, position, change) => self.changes[position] = change,
                Undo::Forget(key) => {
                    self.changes.pop();
                    self.is_new.pop();
                    self.order.remove(&key);
                    self.known.get_mut().remove(&key);
                }
            }
        }
        self.savepoints -= 1;
    }

    /// Returns the changes, for the engine to commit. They omit the deletion of keys that it is known to lack.
    pub fn into_changes(mut self) -> Changes {
        self.order.retain(|_, position| self.changes[*position].is_some() || !self.is_new[*position]);
        self.order.into_iter().map(|(key, position)| (key, self.changes[position].take())).collect()
    }

    /// Returns the changes in a range, in the order of the scan.
    fn changes_in<'t>(&'t self, range: &ScanRange) -> impl Iterator<Item = (&'t Bytes, &'t Option<Bytes>)> + use<'t> {
        let bounds = (Bound::Included(&range.from[..]), Bound::Excluded(&range.to[..]));
        let (mut keys, reverse) = (self.order.range::<[u8], _>(bounds), range.reverse);
        let keys = std::iter::from_fn(move || if reverse { keys.next_back() } else { keys.next() });
        keys.map(|(key, position)| (key, &self.changes[*position]))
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
        match self.known.borrow().get(key) {
            Some(Known::Changed(position)) => return Ok(self.changes[*position].clone()),
            Some(Known::Read(value)) => return Ok(value.clone()),
            None => {}
        }
        let value = self.base.get(key)?;
        self.known.borrow_mut().insert(Bytes::copy_from_slice(key), Known::Read(value.clone()));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        skipping_scan::scan(self, ScanRange::new(from, to, false), visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        skipping_scan::scan(self, ScanRange::new(from, to, true), visit)
    }
}
