//! The state as it was at the time of a snapshot. The view returns a live record if the record is old enough, and
//! otherwise the old version that was in force. Ordinary queries therefore work on a snapshot without changes.
//!
//! Every record that the view returns did exist at the time of the snapshot. But the view is complete only for the
//! inodes that the snapshot contains, so a caller must first check [`SnapshotView::is_visible`].

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::tunables::tunables;

use super::catalog;
use super::subtree_cache::{Moment, SubtreeCache};
use crate::ancestry;
use crate::keys::{self, ALL_SNAPSHOTS};
use crate::read::{self, Direction};
use crate::records::{self, OldVersion};
use crate::storage::{ReadView, StorageError, Transaction, Visit};

type Range = (Vec<u8>, Vec<u8>);

/// Each page of old versions has this many times the keys of the previous one. The first page has one key, because
/// many scans end at their first record.
const PAGE_GROWTH: usize = 4;

/// The versioned records at the time of a snapshot. All other tables appear to be empty.
pub struct SnapshotView<'v> {
    live: Unchanged<'v>,
    directory: InodeId,
    manager: Option<InodeId>,
    cache: Option<&'v SubtreeCache>,
}

/// The live versioned records that have not changed since a snapshot.
struct Unchanged<'v> {
    base: &'v dyn ReadView,
    snapshot: SnapshotId,
}

impl<'v> SnapshotView<'v> {
    /// Returns the view of a snapshot, or `None` if the snapshot does not exist.
    pub fn open(base: &'v dyn ReadView, snapshot: SnapshotId) -> Result<Option<Self>, StorageError> {
        let record = catalog::snapshot(base, snapshot)?;
        Ok(record.map(|record| Self {
            live: Unchanged { base, snapshot },
            directory: record.directory,
            manager: record.manager,
            cache: None,
        }))
    }

    /// Makes the view use a cache, so that it does not search the same directories again and again.
    pub fn with_cache(self, cache: &'v SubtreeCache) -> Self {
        Self { cache: Some(cache), ..self }
    }

    /// Returns the directory that the snapshot was taken of.
    pub fn directory(&self) -> InodeId {
        self.directory
    }

    /// Returns whether the snapshot contains an inode, and a client that is confined to `granted` may see it. That is
    /// the case if the snapshot's directory lies in `granted` now, or if the inode lay in `granted` in the snapshot.
    /// A manager's snapshot of a removed directory still belongs to the manager's directory.
    pub fn is_visible(&self, inode: InodeId, granted: InodeId) -> Result<bool, StorageError> {
        let is_left_over = self.manager == Some(granted) && read::inode(self.live.base, self.directory)?.is_none();
        if is_left_over || self.lies_within(granted)? {
            return self.lay_within(inode, self.directory);
        }
        Ok(self.lay_within(granted, self.directory)? && self.lay_within(inode, granted)?)
    }

    /// Returns whether the snapshot's directory lies in `top` now.
    fn lies_within(&self, top: InodeId) -> Result<bool, StorageError> {
        if top == InodeId::ROOT || top == self.directory {
            return Ok(true);
        }
        let live = self.live.base;
        // Removing a directory does not count as a move.
        if read::inode(live, self.directory)?.is_none() {
            return Ok(false);
        }
        let subtree = (Moment::Live { moves: ancestry::moves(live)? }, top);
        if let Some(is_inside) = self.cache.and_then(|cache| cache.get(subtree, self.directory)) {
            return Ok(is_inside);
        }
        let is_inside = ancestry::lies_within(live, self.directory, top)?;
        if let Some(cache) = self.cache {
            cache.extend(subtree, [(self.directory, is_inside)]);
        }
        Ok(is_inside)
    }

    /// Returns whether an inode lay in `top` at the time of the snapshot. The snapshot must contain `top`.
    pub(super) fn lay_within(&self, inode: InodeId, top: InodeId) -> Result<bool, StorageError> {
        if inode == top || inode == self.directory {
            return Ok(inode == top);
        }
        let subtree = (Moment::Snapshot(self.live.snapshot), top);
        let cached = |at| self.cache?.get(subtree, at);
        if let Some(is_inside) = cached(inode) {
            return Ok(is_inside);
        }
        let mut known = BTreeMap::from([(self.directory, top == self.directory), (top, true)]);
        let is_inside = ancestry::is_in_cached_subtree(self, inode, &mut known, &cached)?;
        if let Some(cache) = self.cache {
            cache.extend(subtree, known.into_iter().chain([(inode, is_inside)]));
        }
        Ok(is_inside)
    }

    fn histories(&self) -> [InodeId; 2] {
        [self.directory, ALL_SNAPSHOTS]
    }

    /// Visits the live records merged with the old versions, which are read one page at a time.
    fn merge(&self, mut rest: Range, direction: Direction, visit: Visit<'_>) -> Result<(), StorageError> {
        let mut most_keys = 1;
        while rest.0 < rest.1 {
            let (mut page, mut overlay) = (rest.clone(), Transaction::new(&self.live));
            for directory in self.histories() {
                self.read_page(directory, (&mut page, most_keys), direction, &mut overlay)?;
            }
            most_keys = (most_keys * PAGE_GROWTH).min(tunables().history_page_keys);
            let mut flow = ControlFlow::Continue(());
            read::scan(&overlay, page.clone(), direction, &mut |key, value| {
                flow = visit(key, value);
                Ok(flow)
            })?;
            rest = match direction {
                _ if flow.is_break() => break,
                Direction::Forward => (page.1, rest.1),
                Direction::Reverse => (rest.0, page.0),
            };
        }
        Ok(())
    }

    /// Adds the versions in force from one history to `overlay`. Shortens `page` if it has more than `most_keys` keys.
    /// The scan steps over a few versions of each key. If a key has more, it seeks to the version in force, and then
    /// to the next key.
    fn read_page(
        &self,
        directory: InodeId,
        (page, most_keys): (&mut Range, usize),
        direction: Direction,
        overlay: &mut Transaction<'_>,
    ) -> Result<(), StorageError> {
        let (mut count, mut last, snapshot) = (0, Vec::new(), self.live.snapshot.0);
        let mut rest = (keys::history_bound(directory, &page.0), keys::history_bound(directory, &page.1));
        loop {
            let (mut versions, mut has_many) = (0, false);
            read::scan(self.live.base, rest.clone(), direction, &mut |stored, value| {
                let (key, written) = keys::parse_history(stored)?;
                if key != last {
                    if count == most_keys {
                        match direction {
                            Direction::Forward => page.1 = key.to_vec(),
                            Direction::Reverse => page.0 = std::mem::take(&mut last),
                        }
                        return Ok(ControlFlow::Break(()));
                    }
                    (count, last, versions) = (count + 1, key.to_vec(), 0);
                }
                versions += 1;
                has_many = versions > tunables().stepped_versions;
                if has_many {
                    return Ok(ControlFlow::Break(()));
                }
                if written.0 <= snapshot
                    && let Some(value) = self.in_force(value)?
                {
                    overlay.put(key.to_vec(), value);
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if !has_many {
                return Ok(());
            }
            if let Some(value) = self.old_version(directory, &last)? {
                overlay.put(last.clone(), value);
            }
            match direction {
                Direction::Forward => rest.0 = keys::history(directory, &last, u64::MAX),
                Direction::Reverse => rest.1 = keys::history(directory, &last, 0),
            }
        }
    }

    /// Returns the version of a record that is in force, if one history has it.
    fn old_version(&self, directory: InodeId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let range = (keys::history(directory, key, 0), keys::history(directory, key, self.live.snapshot.0 + 1));
        let mut found = None;
        read::scan(self.live.base, range, Direction::Reverse, &mut |_, value| {
            found = self.in_force(value)?;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Returns the value of a version that was written before the snapshot, unless the version also ended before it.
    fn in_force(&self, stored: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let OldVersion { end, value } = records::decode(stored)?;
        Ok((self.live.snapshot.0 < end.0).then_some(value))
    }
}

impl ReadView for SnapshotView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let mut found = self.live.get(key)?;
        for directory in self.histories() {
            if found.is_none() {
                found = self.old_version(directory, key)?;
            }
        }
        Ok(found)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.merge((from.to_vec(), to.to_vec()), Direction::Forward, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.merge((from.to_vec(), to.to_vec()), Direction::Reverse, visit)
    }
}

impl Unchanged<'_> {
    fn has(&self, key: &[u8], value: &[u8]) -> Result<bool, StorageError> {
        Ok(keys::is_versioned(key) && records::sequence_of(value)?.0 <= self.snapshot.0)
    }

    fn filter(&self, range: Range, direction: Direction, visit: Visit<'_>) -> Result<(), StorageError> {
        read::scan(self.base, range, direction, &mut |key, value| {
            Ok(if self.has(key, value)? { visit(key, value) } else { ControlFlow::Continue(()) })
        })
    }
}

impl ReadView for Unchanged<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.base.get(key)? {
            Some(value) if self.has(key, &value)? => Ok(Some(value)),
            _ => Ok(None),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.filter((from.to_vec(), to.to_vec()), Direction::Forward, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.filter((from.to_vec(), to.to_vec()), Direction::Reverse, visit)
    }
}
