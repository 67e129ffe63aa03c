//! Collects the changes of usage that one command makes, and decides whether the quotas admit them. The changes are
//! stored at the end of the command, so a batch writes each usage record only once.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;

use super::walks::{Above, Walks};
use super::{rows, totals};
use crate::records::{Amount, Inode, Recount, UsageRow};
use crate::storage::{ReadView, StorageError, Transaction};

/// Stands for the charged directory of an unnamed file that counts nowhere, because it shares the blocks of the parts
/// of a multipart upload. No inode has this number.
pub(crate) const UNCHARGED: InodeId = InodeId(0);

/// The move of a directory, or of the charge of a file whose writes a client may be buffering. It can bring more into a
/// quota than the totals show.
pub(crate) struct Move {
    pub(crate) from: InodeId,
    pub(crate) to: InodeId,
    pub(crate) is_directory: bool,
    /// Whether a file has names both below the moved directory and elsewhere.
    pub(crate) splits_links: bool,
}

/// The changes that are not in the usage records yet.
#[derive(Default)]
pub(crate) struct Charges {
    /// The change of each directory's total. A listed directory reports to its parent even if the change is zero.
    changes: BTreeMap<InodeId, Amount>,
    /// The amounts that a quota must disregard, each with a directory.
    exempted: Vec<(InodeId, Amount)>,
    moves: Vec<Move>,
    /// Whether a file has got a name to whose quotas it cannot be charged.
    has_stray_link: bool,
    /// The cached result of [`Self::recount`].
    recount: Option<Recount>,
    /// The walks that decide about leases. No operation asks for a lease after it has moved a directory.
    pub(crate) lease_walks: Walks,
}

impl Charges {
    /// Returns the changes of the directories' own totals.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (InodeId, Amount)> + '_ {
        self.changes.iter().map(|(directory, change)| (*directory, *change))
    }

    pub(crate) fn add(&mut self, directory: InodeId, change: Amount) {
        if directory != UNCHARGED {
            *self.changes.entry(directory).or_default() += change;
        }
    }

    /// Returns the state of the count that begins at feature level 7. Below that level, it has counted nothing.
    pub(crate) fn recount(&mut self, view: &dyn ReadView) -> Result<&mut Recount, StorageError> {
        let recount = match self.recount.take() {
            Some(recount) => recount,
            None => rows::recount(view)?.unwrap_or_default(),
        };
        Ok(self.recount.insert(recount))
    }

    /// Records that an inode other than a directory has changed, has been created or has been deleted.
    pub(crate) fn replace(
        &mut self,
        view: &dyn ReadView,
        id: InodeId,
        before: Option<&Inode>,
        after: Option<&Inode>,
    ) -> Result<(), StorageError> {
        let recount = &*self.recount(view)?;
        let charge = |inode: &Inode| Some((inode.charged_to?, rows::amount(recount, id, inode)));
        let (before, after) = (before.and_then(charge), after.and_then(charge));
        if before != after {
            before.into_iter().for_each(|(directory, amount)| self.add(directory, -amount));
            after.into_iter().for_each(|(directory, amount)| self.add(directory, amount));
        }
        Ok(())
    }

    /// Lets an amount that is charged to a directory in this command pass the quotas.
    pub(crate) fn exempt(&mut self, directory: InodeId, amount: Amount) {
        self.exempted.push((directory, amount));
    }

    pub(crate) fn note_move(&mut self, moved: Move) {
        self.moves.push(moved);
    }

    pub(crate) fn note_stray_link(&mut self) {
        self.has_stray_link = true;
    }

    /// Takes over the changes of an operation that has succeeded.
    pub(crate) fn absorb(&mut self, other: Self) {
        other.changes.into_iter().for_each(|(directory, change)| self.add(directory, change));
    }

    /// Returns the error with which the quotas refuse the changes, if they do. A lack of room is reported first,
    /// because programs answer `CrossDevice` with a copy, which would fail too.
    pub(crate) fn refusal(&self, view: &dyn ReadView) -> Result<Option<FsError>, StorageError> {
        if self.changes.is_empty() || !rows::has_quotas(view)? {
            return Ok(None);
        }
        let mut effects = Effects { view, walks: Walks::default(), on_quotas: BTreeMap::new(), is_refused: false };
        let is_strict = effects.walks.is_strict(view)?;
        let mut net = self.changes.clone();
        self.exempted.iter().for_each(|(directory, amount)| *net.entry(*directory).or_default() += -*amount);
        for (directory, change) in net {
            effects.add(directory, change)?;
        }
        // A new or removed directory has not reported its own inode yet.
        for (directory, change) in self.changes().filter(|(directory, _)| *directory != InodeId::ROOT) {
            if let Some(row) = rows::get(view, directory)?
                && (row.reported == Amount::ZERO || row.is_removed)
            {
                let own = if is_strict { change } else { Amount::ZERO };
                let due = UsageRow { total: row.total + own, ..row }.due();
                effects.add(row.parent, due + -own + -row.reported)?;
            }
        }
        let mut crosses = self.has_stray_link;
        for moved in self.moves.iter().filter(|_| is_strict) {
            let (from, to) = (effects.walks.above(view, moved.from)?, effects.walks.above(view, moved.to)?);
            crosses |= moved.splits_links && !from.is_like(&to);
            effects.enter(&from, &to, moved.is_directory)?;
        }
        if effects.is_refused || effects.on_quotas.values().any(|(row, change)| row.refuses(*change)) {
            return Ok(Some(FsError::QuotaExceeded));
        }
        Ok(crosses.then_some(FsError::CrossDevice))
    }

    /// Adds the changes to the usage records.
    pub(crate) fn settle(self, tx: &mut Transaction<'_>) -> Result<(), StorageError> {
        if self.changes.is_empty() {
            return Ok(());
        }
        let is_exact = rows::has_strict_quotas(tx)?;
        totals::store(tx, self.changes, is_exact)
    }
}

/// What the changes of a command mean for each quota.
struct Effects<'v> {
    view: &'v dyn ReadView,
    walks: Walks,
    /// The record of each affected quota, and the net change of its total.
    on_quotas: BTreeMap<InodeId, (UsageRow, Amount)>,
    /// Whether the changes are refused regardless of the net changes.
    is_refused: bool,
}

impl Effects<'_> {
    fn add(&mut self, directory: InodeId, change: Amount) -> Result<(), StorageError> {
        if (change.bytes, change.inodes) == (0, 0) {
            return Ok(());
        }
        let above = self.walks.above(self.view, directory)?;
        self.is_refused |= above.is_too_deep() && (change.bytes > 0 || change.inodes > 0);
        above.quotas.iter().try_for_each(|at| self.on(*at).map(|effect| effect.1 += change))
    }

    fn on(&mut self, at: InodeId) -> Result<&mut (UsageRow, Amount), StorageError> {
        let row = rows::get(self.view, at)?.unwrap_or(UsageRow::new(at));
        Ok(self.on_quotas.entry(at).or_insert((row, Amount::ZERO)))
    }

    /// Refuses a move that could bring an exclusive lease into a quota which is full and stays full. Such a quota has
    /// taken the clients' buffers once already, and must not take them again.
    fn enter(&mut self, from: &Above, to: &Above, is_directory: bool) -> Result<(), StorageError> {
        self.is_refused |= to.is_too_deep();
        for at in to.quotas.iter().filter(|at| !from.quotas.contains(at)) {
            let (before, change) = *self.on(*at)?;
            let after = UsageRow { total: before.total + change, ..before };
            self.is_refused |= before.forbids_buffering(is_directory) && after.forbids_buffering(is_directory);
        }
        Ok(())
    }
}
