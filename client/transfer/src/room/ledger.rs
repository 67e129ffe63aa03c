//! Adds up how the changes of an operation affect the totals of directories. The ledger knows only the directories that
//! the changes mention, and their ancestors. Whatever else lies in such a directory moves with it.

use std::collections::{BTreeSet, HashMap};
use std::ops::{Add, AddAssign, Sub};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::{Quota, Usage};

use crate::error::{Error, Result};

/// The position of the destination among the accounts.
pub(super) const TOP: usize = 0;

/// Bytes and inodes, or a change of them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charge(pub(super) [i128; 2]);

impl Charge {
    const INODE: Self = Self([0, 1]);

    pub(super) fn bytes(bytes: u64) -> Self {
        Self([bytes.into(), 0])
    }

    pub(super) fn file(bytes: u64) -> Self {
        Self([bytes.into(), 1])
    }

    pub(super) fn of(usage: Usage) -> Self {
        Self([usage.bytes.into(), usage.inodes.into()])
    }

    fn larger(self, other: Self) -> Self {
        Self([0, 1].map(|unit| self.0[unit].max(other.0[unit])))
    }
}

impl Add for Charge {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self([self.0[0] + other.0[0], self.0[1] + other.0[1]])
    }
}

impl AddAssign for Charge {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Sub for Charge {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self([self.0[0] - other.0[0], self.0[1] - other.0[1]])
    }
}

/// What an inode counts as before a stage, at most during it, and after it.
#[derive(Clone, Copy, Default)]
pub(super) struct Course {
    pub(super) old: Charge,
    pub(super) peak: Charge,
    pub(super) new: Charge,
}

impl Course {
    /// Returns how much more than its result the inode can count as during the stage.
    fn excess(self) -> Charge {
        self.peak.larger(self.old).larger(self.new) - self.new
    }
}

/// One directory.
#[derive(Default)]
pub(super) struct Account {
    /// The directory's number and its parent's account, if it exists before the operation.
    pub(super) live: Option<(InodeId, usize)>,
    /// The usage and the quota before the operation, once they have been read.
    pub(super) before: Option<(Charge, Quota)>,
    /// The total after the stages so far.
    pub(super) total: Charge,
    pub(super) is_removed: bool,
    /// The parent after the changes so far. A removed directory keeps its last one.
    pub(super) parent: usize,
    /// The change of what is charged to the directory itself.
    change: Charge,
}

/// A file with several names. The cluster charges it to one of their directories, and does not tell to which.
pub(super) struct LinkedFile {
    pub(super) course: Course,
    /// The directories of the names that the changes mention, before and after the stage.
    pub(super) before: Vec<usize>,
    pub(super) after: Vec<usize>,
    /// Whether the file had no further names.
    pub(super) is_complete: bool,
    /// Whether the file is known to have the same tightest limits as the directory of a name that it keeps.
    pub(super) is_charged_here: bool,
}

/// The accounts of the directories.
pub(super) struct Ledger {
    pub(super) accounts: Vec<Account>,
    /// The accounts by the numbers that the directories have in the destination's snapshots.
    pub(super) numbers: HashMap<InodeId, usize>,
    pub(super) linked: Vec<LinkedFile>,
    /// What the current stage may free only after it has added everything else. Its removals come first.
    excess: Charge,
    /// How far the usage of the destination rises at most during the stages so far.
    rise: Charge,
}

impl Ledger {
    pub(super) fn new(top: InodeId) -> Self {
        let accounts = vec![Account { live: Some((top, TOP)), ..Account::default() }];
        let (excess, rise) = Default::default();
        Self { accounts, numbers: HashMap::from([(top, TOP)]), linked: Vec::new(), excess, rise }
    }

    /// Returns the account of a directory that a stage starts with. Without one, no earlier stage has affected it.
    pub(super) fn find(&mut self, number: InodeId, parent: usize) -> usize {
        *self.numbers.entry(number).or_insert_with(|| {
            self.accounts.push(Account { live: Some((number, parent)), parent, ..Account::default() });
            self.accounts.len() - 1
        })
    }

    /// Opens the account of a new directory.
    pub(super) fn create(&mut self, parent: usize) -> usize {
        self.accounts.push(Account { parent, ..Account::default() });
        self.accounts.len() - 1
    }

    /// Books an inode that is charged to the directory `from` before the stage, and to `to` after it.
    pub(super) fn book(&mut self, from: Option<usize>, to: Option<usize>, course: Course) {
        if let Some(from) = from {
            self.accounts[from].change += Charge::default() - course.old;
        }
        if let Some(to) = to {
            self.accounts[to].change += course.new;
            self.excess += course.excess();
        }
    }

    /// Returns how far the usage of the destination rises at most. The staging directory takes one inode.
    pub(super) fn growth(&self) -> Usage {
        let [bytes, inodes] = (self.rise + Charge::INODE).0.map(|rise| u64::try_from(rise).unwrap_or(u64::MAX));
        Usage { bytes, inodes }
    }

    /// Computes the totals of the destination and of the directories with a quota.
    pub(super) fn close_stage(&mut self) -> Result<()> {
        let (order, accounts) = (self.bottom_up()?, &self.accounts);
        let mut totals = Vec::from_iter(accounts.iter().map(|account| account.used() + account.change));
        for account in &accounts[1..] {
            if let Some((_, parent)) = account.live {
                totals[parent] = totals[parent] - account.used() - Charge::INODE;
            }
        }
        for at in order.iter().copied() {
            let whole = totals[at] + if accounts[at].is_removed { Charge::default() } else { Charge::INODE };
            totals[accounts[at].parent] += whole;
        }
        self.add_linked_files(&order, &mut totals);
        self.rise = self.rise.larger(totals[TOP] + std::mem::take(&mut self.excess) - self.accounts[TOP].used());
        self.accounts.iter_mut().zip(totals).for_each(|(account, total)| account.total = total);
        Ok(())
    }

    /// Returns all accounts but the destination's, each before its parent.
    fn bottom_up(&self) -> Result<Vec<usize>> {
        let mut children = vec![0_usize; self.accounts.len()];
        self.accounts[1..].iter().for_each(|account| children[account.parent] += 1);
        let (mut order, mut done) = (Vec::from_iter((1..children.len()).filter(|at| children[*at] == 0)), 0);
        while let Some(parent) = order.get(done).map(|at| self.accounts[*at].parent) {
            done += 1;
            children[parent] -= 1;
            order.extend((parent != TOP && children[parent] == 0).then_some(parent));
        }
        if order.len() + 1 == children.len() { Ok(order) } else { Err(Error::INCONSISTENT) }
    }

    /// A file counts in every quota in which it ends with a name. It frees room only where it certainly counted.
    fn add_linked_files(&mut self, bottom_up: &[usize], totals: &mut [Charge]) {
        let (accounts, mut nearest) = (&self.accounts, vec![TOP; self.accounts.len()]);
        for at in bottom_up.iter().rev().copied() {
            let has_quota = accounts[at].before.is_some_and(|(_, quota)| quota.is_set());
            nearest[at] = if has_quota { at } else { nearest[accounts[at].parent] };
        }
        let quotas_above = |directory: &usize| {
            let next = |at: &usize| (*at != TOP).then(|| nearest[accounts[*at].parent]);
            BTreeSet::from_iter(std::iter::successors(Some(nearest[*directory]), next))
        };
        for file in &mut self.linked {
            let before = Vec::from_iter(file.before.iter().map(quotas_above));
            let after = BTreeSet::from_iter(file.after.iter().flat_map(quotas_above));
            let Course { old, new, .. } = file.course;
            for at in BTreeSet::from_iter(before.iter().flatten().chain(&after).copied()) {
                let names_before = before.iter().filter(|quotas| quotas.contains(&at)).count();
                let is_certain = file.is_complete && names_before == before.len();
                if !after.contains(&at) {
                    totals[at] = totals[at] - if is_certain { old } else { Charge::default() };
                    continue;
                }
                totals[at] += match names_before {
                    0 => new,
                    _ if is_certain || file.is_charged_here => new - old,
                    _ => (new - old).larger(Charge::default()),
                };
            }
            self.excess += if after.is_empty() { Charge::default() } else { file.course.excess() };
            // The next stage counts the file again.
            file.course.peak = new;
        }
    }
}

impl Account {
    pub(super) fn used(&self) -> Charge {
        self.before.map(|(used, _)| used).unwrap_or_default()
    }
}
