//! Adds the changes of one command to the usage records of the directories and of their ancestors.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use super::rows;
use crate::ancestry::{self, Search, Step};
use crate::fault::corrupt;
use crate::keys;
use crate::records::{self, Amount, Marker, UsageRow};
use crate::storage::{ReadView, StorageError, Transaction};

/// Stores the changes. With `is_exact`, they reach the root in this command. Otherwise they travel only a few levels,
/// and later commands carry them further.
pub(super) fn store(
    tx: &mut Transaction<'_>,
    changes: BTreeMap<InodeId, Amount>,
    is_exact: bool,
) -> Result<(), StorageError> {
    let (mut loaded, mut unreported) = (Loaded::default(), Vec::new());
    for (directory, change) in &changes {
        loaded.row(tx, *directory)?.total += *change;
    }
    if is_exact {
        unreported = loaded.report_to_root(tx, changes.into_keys())?;
    } else {
        for directory in changes.into_keys() {
            unreported.extend(loaded.report_nearby(tx, directory)?);
        }
    }
    for directory in unreported {
        tx.put(keys::unreported_usage(directory), records::encode(&Marker));
    }
    for (directory, (before, after)) in loaded.0 {
        if after.total.bytes < 0 || after.total.inodes < 0 {
            return Err(corrupt(format!("the usage of directory {directory} would become negative")));
        }
        let is_obsolete = after.due() == Amount::ZERO && after.reported == Amount::ZERO;
        rows::replace(tx, directory, Some(before), (!is_obsolete).then_some(after))?;
    }
    Ok(())
}

/// The stored and the new value of each record that has been read.
#[derive(Default)]
struct Loaded(BTreeMap<InodeId, (UsageRow, UsageRow)>);

impl Loaded {
    fn row(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<&mut UsageRow, StorageError> {
        Ok(match self.0.entry(directory) {
            Entry::Occupied(known) => &mut known.into_mut().1,
            Entry::Vacant(unknown) => {
                let row = rows::get(view, directory)?;
                let row = row.ok_or_else(|| corrupt(format!("directory {directory} has no usage record")))?;
                &mut unknown.insert((row, row)).1
            }
        })
    }

    /// Returns whether the parent of a directory lacks a part of the directory's total.
    fn is_behind(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<bool, StorageError> {
        let row = self.row(view, directory)?;
        Ok(directory != InodeId::ROOT && row.due() != row.reported)
    }

    /// Lets a directory report its total to its parent, and returns the parent.
    fn report(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<InodeId, StorageError> {
        let row = self.row(view, directory)?;
        let (change, parent) = (row.due() + -row.reported, row.parent);
        row.reported += change;
        self.row(view, parent)?.total += change;
        Ok(parent)
    }

    /// Lets a directory and then its nearest ancestors report. Returns the directory at which the limit on the levels
    /// ended the walk.
    fn report_nearby(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<Option<InodeId>, StorageError> {
        let mut levels = 0;
        let step = |at| {
            if !self.is_behind(view, at)? {
                return Ok(Step::End);
            }
            if levels == tunables().usage_levels {
                return Ok(Step::Found(at));
            }
            levels += 1;
            self.report(view, at).map(Step::Up)
        };
        ancestry::walk(directory, usize::MAX, step).map(Search::found)
    }

    /// Lets the directories and all their ancestors report, each of them once. Returns the directories at which a limit
    /// ended a walk. The limits suffice for any single call that a quota admits, which changes at most two branches.
    fn report_to_root(
        &mut self,
        view: &dyn ReadView,
        directories: impl Iterator<Item = InodeId>,
    ) -> Result<Vec<InodeId>, StorageError> {
        let longest = tunables().quota_depth + 1;
        let (mut seen, mut paths, mut ends) = (BTreeSet::from([InodeId::ROOT]), Vec::new(), Vec::new());
        for mut at in directories {
            if !self.is_behind(view, at)? {
                continue;
            }
            let left = (2 * longest + 1).saturating_sub(seen.len());
            let (limit, mut path) = (left.max(tunables().usage_levels).min(longest), Vec::new());
            while path.len() < limit && seen.insert(at) {
                path.push(at);
                at = self.row(view, at)?.parent;
            }
            paths.push(path);
            ends.push(at);
        }
        // A later path ends below an earlier one, so it must report first.
        for at in paths.into_iter().rev().flatten() {
            self.report(view, at)?;
        }
        let mut unreported = Vec::new();
        for at in ends {
            unreported.extend(self.is_behind(view, at)?.then_some(at));
        }
        Ok(unreported)
    }
}
