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

/// What a stage does after its removals.
#[derive(Clone, Copy, Default)]
struct Steps {
    /// What is added.
    added: Charge,
    /// What moves in from the staging directory.
    arrived: Charge,
    /// What is freed, possibly only after everything else has been added.
    freed: Charge,
}

impl AddAssign for Steps {
    fn add_assign(&mut self, other: Self) {
        self.added += other.added;
        self.arrived += other.arrived;
        self.freed += other.freed;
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
    /// The highest total, for each unit that any step raises.
    pub(super) peak: [Option<i128>; 2],
    pub(super) is_removed: bool,
    /// The parent after the changes so far. A removed directory keeps its last one.
    parent: usize,
    /// The change of what is charged to the directory itself.
    change: Charge,
    steps: Steps,
    has_moved: bool,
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
    /// Whether the current stage changes a name.
    pub(super) has_moved: bool,
}

/// The accounts of the directories.
pub(super) struct Ledger {
    pub(super) accounts: Vec<Account>,
    /// The accounts by the numbers that the directories have in the destination's snapshots.
    pub(super) numbers: HashMap<InodeId, usize>,
    pub(super) linked: Vec<LinkedFile>,
    /// Whether the current stage needs the staging directory.
    pub(super) has_staging: bool,
}

impl Ledger {
    pub(super) fn new(top: InodeId) -> Self {
        let accounts = vec![Account { live: Some((top, TOP)), ..Account::default() }];
        Self { accounts, numbers: HashMap::from([(top, TOP)]), linked: Vec::new(), has_staging: false }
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
        self.accounts[parent].steps.added += Charge::INODE;
        self.accounts.push(Account { parent, ..Account::default() });
        self.accounts.len() - 1
    }

    pub(super) fn move_directory(&mut self, directory: usize, parent: usize) {
        let account = &mut self.accounts[directory];
        (account.parent, account.has_moved) = (parent, true);
    }

    /// Books an inode that is charged to the directory `from` before the stage, and to `to` after it.
    pub(super) fn book(&mut self, from: Option<usize>, to: Option<usize>, course: Course, has_moved: bool) {
        if let Some(from) = from {
            self.accounts[from].change += Charge::default() - course.old;
        }
        if let Some(to) = to {
            self.accounts[to].change += course.new;
            self.accounts[to].steps += steps_of(course, has_moved);
        }
    }

    /// Returns how far the usage of the destination rises at most.
    pub(super) fn growth(&self) -> Usage {
        let top = &self.accounts[TOP];
        let rise = |unit: usize| top.peak[unit].map_or(0, |peak| peak - top.used().0[unit]);
        let [bytes, inodes] = [0, 1].map(|unit| u64::try_from(rise(unit).max(0)).unwrap_or(u64::MAX));
        Usage { bytes, inodes }
    }

    /// Computes the totals and the peaks of the destination and of the directories with a quota.
    pub(super) fn close_stage(&mut self) -> Result<()> {
        let (order, accounts) = (self.bottom_up()?, &self.accounts);
        let mut totals = Vec::from_iter(accounts.iter().map(|account| account.used() + account.change));
        let mut steps = Vec::from_iter(accounts.iter().map(|account| account.steps));
        for account in &accounts[1..] {
            if let Some((_, parent)) = account.live {
                totals[parent] = totals[parent] - account.used() - Charge::INODE;
            }
        }
        for at in order.iter().copied() {
            let account = &accounts[at];
            let whole = totals[at] + if account.is_removed { Charge::default() } else { Charge::INODE };
            let mut below = steps[at];
            // A directory may move before its files shrink.
            below.arrived += if account.has_moved { whole + below.freed } else { Charge::default() };
            totals[account.parent] += whole;
            steps[account.parent] += below;
        }
        self.add_linked_files(&order, &mut totals, &mut steps);
        // Moves do not leave the destination. Its staging directory may be created before the first removal.
        steps[TOP].arrived = Charge::default();
        if std::mem::take(&mut self.has_staging) {
            steps[TOP] += Steps { added: Charge::INODE, freed: Charge::INODE, ..Steps::default() };
            let top = &mut self.accounts[TOP];
            top.peak[1] = top.peak[1].max(Some(top.total.0[1] + 1));
        }
        for ((account, total), steps) in self.accounts.iter_mut().zip(totals).zip(steps) {
            for unit in (0..2).filter(|unit| !account.is_removed && (steps.added + steps.arrived).0[*unit] > 0) {
                account.peak[unit] = account.peak[unit].max(Some((total + steps.freed).0[unit]));
            }
            (account.total, account.steps, account.has_moved) = (total, Steps::default(), false);
        }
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
    fn add_linked_files(&mut self, bottom_up: &[usize], totals: &mut [Charge], steps: &mut [Steps]) {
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
                steps[at] += steps_of(file.course, file.has_moved);
                if file.has_moved && names_before > 0 && !is_certain && at != TOP {
                    steps[at].freed += old;
                }
            }
        }
        // The next stage counts these files again, but they no longer move.
        for file in &mut self.linked {
            (file.course.peak, file.has_moved) = (file.course.old.larger(file.course.new), false);
        }
    }
}

impl Account {
    pub(super) fn used(&self) -> Charge {
        self.before.map(|(used, _)| used).unwrap_or_default()
    }
}

fn steps_of(Course { old, peak, new }: Course, has_moved: bool) -> Steps {
    let peak = peak.larger(old).larger(new);
    Steps { added: peak - old, arrived: if has_moved { old } else { Charge::default() }, freed: peak - new }
}
