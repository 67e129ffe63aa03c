//! Finds the directories whose snapshots may contain an inode. These are the inode's ancestors, and the directories
//! that the inode or one of its ancestors has left. The result may include too much, but never too little.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;

use cairn_proto::ids::{CommitSequence, InodeId, SnapshotId};
use cairn_proto::tunables::tunables;

use super::catalog;
use crate::ancestry;
use crate::keys::{self, ALL_SNAPSHOTS, Counter, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, Number};
use crate::storage::{ReadView, StorageError};

/// How long an inode has been in a directory that has snapshots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stay {
    /// The inode is in no snapshot of the directory from this command on.
    pub(crate) end: CommitSequence,
    /// The directory's newest snapshot before `end`.
    pub(crate) newest: SnapshotId,
}

impl Stay {
    /// Returns whether a snapshot needs the current version of a record, which the command `written` has written.
    pub(crate) fn needs(&self, written: CommitSequence) -> bool {
        written.0 <= self.newest.0
    }
}

/// The directories whose snapshots may contain an inode.
pub(crate) type Coverage = Rc<BTreeMap<InodeId, Stay>>;

/// The searches of one command. No command both creates a snapshot and changes a file, so a result stays sufficient for
/// the rest of the command, even after the inode has lost its names.
#[derive(Default)]
pub(crate) struct Searches {
    /// The command's commit sequence.
    pub(super) now: CommitSequence,
    /// The cached result of [`Self::newest_snapshot`].
    newest_snapshot: Option<SnapshotId>,
    known: BTreeMap<InodeId, Coverage>,
    /// The number of records that all searches have read.
    records: usize,
    /// The number of searches that have reached a limit.
    pub(crate) abandoned: u64,
}

impl Searches {
    pub(crate) fn new(now: CommitSequence) -> Self {
        Self { now, ..Self::default() }
    }

    /// Prepares searches that give the results that the next command would get.
    pub(crate) fn for_next_command(view: &dyn ReadView) -> Result<Self, StorageError> {
        Ok(Self::new(CommitSequence(read::counter(view, Counter::CommitSequence, 0)? + 1)))
    }

    /// Returns the cluster's newest snapshot, if there is any snapshot.
    pub(crate) fn newest_snapshot(&mut self, view: &dyn ReadView) -> Result<Option<SnapshotId>, StorageError> {
        let newest = match self.newest_snapshot {
            Some(newest) => newest,
            None => SnapshotId(read::counter(view, Counter::NewestSnapshot, 0)?),
        };
        self.newest_snapshot = Some(newest);
        Ok(Some(newest).filter(|newest| newest.0 > 0))
    }

    /// Drops the results. This is necessary after a directory has moved, and after a rollback. A later rename compares
    /// the results for two directories, and must not compare a result from before the change with one from after it.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
    }

    /// Returns the coverage of an inode, which need not exist any more. If the search reaches a limit, the result is
    /// that any snapshot of the cluster may contain the inode.
    pub(crate) fn coverage(&mut self, view: &dyn ReadView, inode: InodeId) -> Result<Coverage, StorageError> {
        if let Some(known) = self.known.get(&inode) {
            return Ok(known.clone());
        }
        let Some(newest) = self.newest_snapshot(view)? else { return Ok(Coverage::default()) };
        let limit = (self.records + tunables().coverage_records).min(tunables().coverage_records_per_command);
        let coverage = match self.search(view, inode, limit)? {
            Some(coverage) => coverage,
            None => {
                self.abandoned += 1;
                Rc::new(BTreeMap::from([(ALL_SNAPSHOTS, Stay { end: self.now, newest })]))
            }
        };
        self.known.insert(inode, coverage.clone());
        Ok(coverage)
    }

    /// Visits the inode and its ancestors depth first, and records a result for each. Returns `None` once `records`
    /// exceeds `limit`, or if too many directories are found.
    fn search(&mut self, view: &dyn ReadView, start: InodeId, limit: usize) -> Result<Option<Coverage>, StorageError> {
        // An item has its parents once they have been pushed above it.
        let mut pending: Vec<(InodeId, Option<Vec<InodeId>>)> = vec![(start, None)];
        while let Some((inode, parents)) = pending.pop() {
            if self.records > limit {
                return Ok(None);
            }
            match parents {
                None if self.known.contains_key(&inode) => {}
                None => {
                    let parents = ancestry::parents_of(view, inode, limit - self.records + 1)?;
                    self.records += parents.len().max(1);
                    pending.push((inode, Some(parents.clone())));
                    pending.extend(parents.into_iter().map(|parent| (parent, None)));
                }
                Some(parents) => {
                    let mut coverage = self.own_stays(view, inode, limit)?;
                    for (directory, stay) in parents.iter().filter_map(|at| self.known.get(at)).flat_map(|of| &**of) {
                        extend(&mut coverage, *directory, *stay);
                    }
                    if self.records > limit || coverage.len() > tunables().coverage_directories {
                        return Ok(None);
                    }
                    self.known.insert(inode, Rc::new(coverage));
                }
            }
        }
        Ok(self.known.get(&start).cloned())
    }

    /// Returns what the inode itself contributes: its own snapshots, and the directories that it has left.
    fn own_stays(
        &mut self,
        view: &dyn ReadView,
        inode: InodeId,
        limit: usize,
    ) -> Result<BTreeMap<InodeId, Stay>, StorageError> {
        let mut ends = Vec::new();
        read::scan(view, keys::former_directories(inode), Direction::Forward, &mut |key, value| {
            let mut fields = KeyFields::of(key);
            fields.u64()?;
            ends.push((InodeId(fields.u64()?), CommitSequence(records::decode::<Number>(value)?.0)));
            self.records += 1;
            Ok(if self.records > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if catalog::totals(view, inode)?.snapshots > 0 {
            ends.push((inode, self.now));
        }
        let mut stays = BTreeMap::new();
        for (directory, end) in ends {
            if let Some(newest) = catalog::newest_before(view, directory, end)? {
                extend(&mut stays, directory, Stay { end, newest });
            }
        }
        Ok(stays)
    }
}

/// Adds a stay. For each directory, the latest end counts.
fn extend(coverage: &mut BTreeMap<InodeId, Stay>, directory: InodeId, stay: Stay) {
    let known = coverage.entry(directory).or_insert(stay);
    if known.end < stay.end {
        *known = stay;
    }
}
