//! Collects the changes of usage that one command makes. At the end of the command, they are added to the directories
//! and their ancestors, so a batch writes each usage record only once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use super::rows;
use crate::namespace::ancestry::{self, Search, Step};
use crate::namespace::fault::corrupt;
use crate::namespace::keys::{self, Counter};
use crate::namespace::read;
use crate::namespace::records::{self, Amount, Inode, Marker, UsageRow};
use crate::storage::{ReadView, StorageError, Transaction};

/// The changes that are not in the usage records yet.
#[derive(Default)]
pub(crate) struct Charges {
    /// The change of each directory's total. A listed directory reports to its parent even if the change is zero.
    changes: BTreeMap<InodeId, Amount>,
    /// The amounts that a quota must disregard, each with a directory.
    exempted: Vec<(InodeId, Amount)>,
}

impl Charges {
    pub(crate) fn add(&mut self, directory: InodeId, change: Amount) {
        *self.changes.entry(directory).or_default() += change;
    }

    /// Records that an inode has changed, has been created or has been deleted.
    pub(crate) fn replace(&mut self, before: Option<&Inode>, after: Option<&Inode>) {
        let charge = |inode: &Inode| Some((inode.charged_to?, Amount::of_file(inode.allocated)));
        let (before, after) = (before.and_then(charge), after.and_then(charge));
        if before != after {
            before.into_iter().for_each(|(directory, amount)| self.add(directory, -amount));
            after.into_iter().for_each(|(directory, amount)| self.add(directory, amount));
        }
    }

    /// Lets an amount that is charged to a directory in this command pass the quotas.
    pub(crate) fn exempt(&mut self, directory: InodeId, amount: Amount) {
        self.exempted.push((directory, amount));
    }

    /// Takes over the changes of an operation that has succeeded.
    pub(crate) fn absorb(&mut self, other: Self) {
        other.changes.into_iter().for_each(|(directory, change)| self.add(directory, change));
    }

    /// Returns whether the net effect of the changes raises a total above its limit.
    pub(crate) fn exceed_a_quota(&self, view: &dyn ReadView) -> Result<bool, StorageError> {
        if self.changes.is_empty() || read::counter(view, Counter::Quotas, 0)? == 0 {
            return Ok(false);
        }
        let changes = self.changes.iter().map(|(directory, change)| (*directory, *change));
        let mut effects = BTreeMap::<InodeId, (UsageRow, Amount)>::new();
        for (directory, change) in changes.chain(self.exempted.iter().map(|(directory, amount)| (*directory, -*amount)))
        {
            rows::quotas_above(view, directory, |at, row| {
                effects.entry(at).or_insert((*row, Amount::ZERO)).1 += change;
                ControlFlow::Continue(())
            })?;
        }
        // A new or removed directory has not reported its own inode yet.
        for directory in self.changes.keys().filter(|directory| **directory != InodeId::ROOT) {
            if let Some(row) = rows::get(view, *directory)?
                && (row.reported == Amount::ZERO || row.is_removed)
            {
                rows::quotas_above(view, row.parent, |at, above| {
                    effects.entry(at).or_insert((*above, Amount::ZERO)).1 += row.due() + -row.reported;
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(effects.values().any(|(row, change)| row.refuses(*change)))
    }

    /// Adds the changes to the usage records.
    pub(crate) fn settle(self, tx: &mut Transaction<'_>) -> Result<(), StorageError> {
        let mut loaded = Loaded::default();
        for (directory, change) in &self.changes {
            loaded.row(tx, *directory)?.total += *change;
        }
        for directory in self.changes.into_keys() {
            if let Some(unreported) = loaded.report(tx, directory)? {
                tx.put(keys::unreported_usage(unreported), records::encode(&Marker));
            }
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

    /// Lets a directory and then its ancestors report their totals to their parents. Returns the directory at which the
    /// limit on the levels ended the walk.
    fn report(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<Option<InodeId>, StorageError> {
        let mut levels = 0;
        let step = |at| {
            let row = self.row(view, at)?;
            let (change, parent) = (row.due() + -row.reported, row.parent);
            if at == InodeId::ROOT || change == Amount::ZERO {
                return Ok(Step::End);
            }
            if levels == tunables().usage_levels {
                return Ok(Step::Found(at));
            }
            row.reported += change;
            levels += 1;
            self.row(view, parent)?.total += change;
            Ok(Step::Up(parent))
        };
        ancestry::walk(directory, usize::MAX, step).map(Search::found)
    }
}
