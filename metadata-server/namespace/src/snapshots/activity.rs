//! Decides whether a directory has changed since one of its snapshots. Every change that users can see stores an inode,
//! and a new file changes its parent. The first change therefore ends the version of an inode that the snapshot
//! contains. All other old versions are no evidence: they may belong to another directory, or come from work that users
//! cannot see, such as a conversion.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, SnapshotId};

use super::subtree_cache::SubtreeCache;
use super::view::SnapshotView;
use crate::keys::{self, ALL_SNAPSHOTS, KeyFields, Table};
use crate::read::{self, Direction};
use crate::records::{self, Inode, Number};
use crate::storage::{ReadView, StorageError, Visit};

/// A search for the first change after a snapshot. It proceeds in steps, and can be continued after the state has
/// changed, so each old version is examined only once.
pub struct ChangeSearch {
    snapshot: SnapshotId,
    /// For each history, the key of `HistoryByEnd` at which the search continues.
    positions: BTreeMap<InodeId, Vec<u8>>,
    /// The files that have only lost the extents of an earlier truncation, with their inodes in the snapshot. Their next
    /// change ends no version that the snapshot needs, so each step compares them again.
    truncated: BTreeMap<InodeId, Inode>,
}

impl ChangeSearch {
    /// Starts a search.
    pub fn since(snapshot: SnapshotId) -> Self {
        Self { snapshot, positions: BTreeMap::new(), truncated: BTreeMap::new() }
    }

    /// Returns the snapshot with which the directory is compared.
    pub fn snapshot(&self) -> SnapshotId {
        self.snapshot
    }

    /// Returns whether the directory has changed, or `None` if another step is needed. A step ends with the old version
    /// at which it has read `limit` records. A snapshot that has been deleted counts as a change.
    pub fn step(&mut self, live: &dyn ReadView, limit: usize) -> Result<Option<bool>, StorageError> {
        for (id, old) in &self.truncated {
            if !has_only_lost_hidden_extents(live, *id, old)? {
                return Ok(Some(true));
            }
        }
        let (live, after) = (Metered { base: live, reads: Cell::new(0) }, self.snapshot.0 + 1);
        let cache = SubtreeCache::default();
        let Some(view) = SnapshotView::open(&live, self.snapshot)? else { return Ok(Some(true)) };
        let view = view.with_cache(&cache);
        // The directory's own history comes first, so that changes elsewhere cannot delay the usual answer.
        for history in [view.directory(), ALL_SNAPSHOTS] {
            let position = self.positions.entry(history).or_insert_with(|| keys::history_by_end(history, after, &[]));
            let (range, mut result) = ((position.clone(), keys::history_by_end(history, u64::MAX, &[])), Some(false));
            read::scan(&live, range, Direction::Forward, &mut |listing, written| {
                let (_, key) = keys::parse_history_by_end(listing)?;
                if keys::is_in(Table::Inode, key) && records::decode::<Number>(written)?.0 < after {
                    let id = InodeId(KeyFields::of(key).u64()?);
                    if view.is_visible(id, InodeId::ROOT)? {
                        let old = read::named_inode(&view, id)?;
                        if !has_only_lost_hidden_extents(&live, id, &old)? {
                            result = Some(true);
                            return Ok(ControlFlow::Break(()));
                        }
                        self.truncated.insert(id, old);
                    }
                }
                *position = [listing, &[0]].concat();
                if live.reads.get() < limit {
                    return Ok(ControlFlow::Continue(()));
                }
                result = None;
                Ok(ControlFlow::Break(()))
            })?;
            if result != Some(false) {
                return Ok(result);
            }
        }
        Ok(Some(false))
    }
}

/// Returns whether only garbage collection has changed a file, by removing extents that a truncation had hidden.
fn has_only_lost_hidden_extents(live: &dyn ReadView, id: InodeId, old: &Inode) -> Result<bool, StorageError> {
    let is_same = |new: Inode| Inode { atime: old.atime, allocated: old.allocated, trim: old.trim, ..new } == *old;
    Ok(old.trim.is_some() && read::inode(live, id)?.is_some_and(is_same))
}

/// Counts the lookups in a view, and the records that its scans visit.
struct Metered<'v> {
    base: &'v dyn ReadView,
    reads: Cell<usize>,
}

impl Metered<'_> {
    fn count(&self) {
        self.reads.set(self.reads.get() + 1);
    }
}

impl ReadView for Metered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.count();
        self.base.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.count();
        self.base.scan(from, to, &mut |key, value| {
            self.count();
            visit(key, value)
        })
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.count();
        self.base.scan_reverse(from, to, &mut |key, value| {
            self.count();
            visit(key, value)
        })
    }
}
