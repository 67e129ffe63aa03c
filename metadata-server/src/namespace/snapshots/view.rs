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
use crate::namespace::ancestry;
use crate::namespace::keys::{self, ALL_SNAPSHOTS};
use crate::namespace::read::{self, Direction};
use crate::namespace::records::{self, OldVersion};
use crate::storage::{ReadView, StorageError, Transaction, Visit};

type Range = (Vec<u8>, Vec<u8>);

/// The versioned records at the time of a snapshot. All other tables appear to be empty.
pub struct SnapshotView<'v> {
    live: Unchanged<'v>,
    directory: InodeId,
    manager: Option<InodeId>,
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
        }))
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
        if is_left_over || ancestry::lies_within(self.live.base, self.directory, granted, &|_| false)? {
            return self.lay_within(inode, self.directory);
        }
        Ok(self.lay_within(granted, self.directory)? && self.lay_within(inode, granted)?)
    }

    /// Returns whether an inode lay in `top` at the time of the snapshot.
    fn lay_within(&self, inode: InodeId, top: InodeId) -> Result<bool, StorageError> {
        let mut known = self.bounds_of(top);
        if let Some(is_inside) = known.get(&inode) {
            return Ok(*is_inside);
        }
        for parent in ancestry::parents_of(self, inode, usize::MAX)? {
            if ancestry::is_in_subtree(self, parent, &mut known)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the directories at which a walk ends, each with whether it lies in the subtree of `top`.
    pub(super) fn bounds_of(&self, top: InodeId) -> BTreeMap<InodeId, bool> {
        BTreeMap::from([(self.directory, top == self.directory), (top, true)])
    }

    fn histories(&self) -> [InodeId; 2] {
        [self.directory, ALL_SNAPSHOTS]
    }

    /// Visits the live records merged with the old versions, which are read one page at a time.
    fn merge(&self, mut rest: Range, direction: Direction, visit: Visit<'_>) -> Result<(), StorageError> {
        while rest.0 < rest.1 {
            let (mut page, mut overlay) = (rest.clone(), Transaction::new(&self.live));
            for directory in self.histories() {
                self.read_page(directory, &mut page, direction, &mut overlay)?;
            }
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

    /// Adds the versions in force from one history to `overlay`. Shortens `page` if it has too many keys.
    fn read_page(
        &self,
        directory: InodeId,
        page: &mut Range,
        direction: Direction,
        overlay: &mut Transaction<'_>,
    ) -> Result<(), StorageError> {
        let (mut count, mut last, snapshot) = (0, Vec::new(), self.live.snapshot.0);
        let range = (keys::history_bound(directory, &page.0), keys::history_bound(directory, &page.1));
        read::scan(self.live.base, range, direction, &mut |stored, value| {
            let (key, written) = keys::parse_history(stored)?;
            if key != last {
                if count == tunables().history_page_keys {
                    match direction {
                        Direction::Forward => page.1 = key.to_vec(),
                        Direction::Reverse => page.0 = std::mem::take(&mut last),
                    }
                    return Ok(ControlFlow::Break(()));
                }
                (count, last) = (count + 1, key.to_vec());
            }
            if written.0 <= snapshot
                && let OldVersion { end, value } = records::decode(value)?
                && snapshot < end.0
            {
                overlay.put(key.to_vec(), value);
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}

impl ReadView for SnapshotView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let (mut found, snapshot) = (self.live.get(key)?, self.live.snapshot.0);
        for directory in self.histories() {
            if found.is_none() {
                let range = (keys::history(directory, key, 0), keys::history(directory, key, snapshot + 1));
                read::scan(self.live.base, range, Direction::Reverse, &mut |_, value| {
                    let OldVersion { end, value } = records::decode(value)?;
                    found = (snapshot < end.0).then_some(value);
                    Ok(ControlFlow::Break(()))
                })?;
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
