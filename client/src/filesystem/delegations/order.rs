//! Decides in which order the operations of the log may be stored. This module performs no I/O.
//!
//! Operations are stored in the order in which applications made them. The close of a file with unstored changes takes a
//! place in that order too. The file's flush is stored at that place, and no later *name*, which is any operation whose
//! result an application has seen, is stored without it. If the file is *stuck*, only the names of its user wait, and the
//! operations that affect the same inodes as those. All others overtake them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::batches::BatchSize;
use crate::cluster::{Changed, ClientError};
use crate::handover::Kept;

/// The channel that delivers an operation's result to the task that is waiting for the operation to be stored.
pub(super) type AnswerTo = oneshot::Sender<Result<Changed, ClientError>>;

/// An operation in the log.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The operation as it is sent to the cluster.
    pub(super) operation: LoggedOperation,
    /// The contents of the file that the operation creates.
    pub(super) contents: Vec<LoggedOperation>,
    /// The inodes whose state in the cluster is outdated until this operation is stored.
    pub(super) touches: Vec<InodeId>,
    /// The directory whose delegation covers the operation, if `touches` may lack it.
    pub(super) place: Option<InodeId>,
    /// The channel for the result of a flush. The outcome of any other operation is known in advance.
    pub(super) answer_to: Option<AnswerTo>,
    /// The bytes that the operation may add to a quota.
    pub(super) added: u64,
    pub(super) since: Instant,
    /// The operation's records in the journal.
    pub(super) kept: Vec<Kept>,
}

impl Waiting {
    pub(super) fn new(operation: LoggedOperation, touches: Vec<InodeId>) -> Self {
        let (contents, kept, since) = (Vec::new(), Vec::new(), Instant::now());
        Self { operation, contents, touches, place: None, answer_to: None, added: 0, since, kept }
    }

    /// Returns the operation, followed by its contents.
    pub(super) fn operations(&self) -> impl Iterator<Item = &LoggedOperation> + Clone {
        std::iter::once(&self.operation).chain(&self.contents)
    }

    pub(super) fn is_name(&self) -> bool {
        self.operation.is_acknowledged()
    }

    /// Returns the file that the operation flushes, if it is a flush.
    pub(super) fn flushed(&self) -> Option<InodeId> {
        if let Mutation::Flush { inode, .. } = self.operation.mutation { Some(inode) } else { None }
    }
}

/// Why a closed file cannot be stored, although the leader is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The chunk servers do not respond.
    Servers,
    /// The disks are full. Removals do not wait then, because only they can free space.
    Space,
}

/// One or more closes of a file that no name separates.
#[derive(Debug)]
struct Close {
    inode: InodeId,
    user: Option<u32>,
    /// Whether the file's flush in progress has all changes that preceded the close.
    is_covered: bool,
    kept: Option<Kept>,
}

/// The operations that a task waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Goal<'g> {
    /// All operations up to this number count, except those that wait for a stuck file.
    pub(super) up_to: u64,
    /// Operations that affect these inodes count in any case.
    pub(super) inodes: &'g [InodeId],
    /// So do the names of this user, if the task is about to send a name.
    pub(super) name: Option<NextName>,
}

/// A namespace operation that is about to be sent by itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NextName {
    pub(crate) user: Option<u32>,
    pub(crate) is_removal: bool,
    /// The file that loses its last name, so that its data does not matter.
    pub(crate) removed: Option<InodeId>,
}

/// The unstored operations and closes, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Order {
    operations: BTreeMap<u64, Waiting>,
    /// The inodes that each operation affects, before its number.
    touched: BTreeSet<(InodeId, u64)>,
    /// The operations that tasks wait for.
    needed: BTreeSet<u64>,
    closes: BTreeMap<u64, Close>,
    /// The file of each close, before its number.
    closed: BTreeSet<(InodeId, u64)>,
    /// The flushes of all closes below this number have been requested.
    requested: u64,
    /// The closes whose flush has been requested, and has not entered the log yet.
    awaited: BTreeSet<u64>,
    stuck: BTreeMap<u64, Obstacle>,
    newest: u64,
    newest_name: u64,
}

/// An unknown user may be anybody.
fn may_be_same(one: Option<u32>, other: Option<u32>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

/// Returns whether a mutation only removes a name.
pub(crate) fn is_removal(mutation: &Mutation) -> bool {
    matches!(mutation, Mutation::Unlink { .. } | Mutation::RemoveDirectory { .. } | Mutation::RemoveIf { .. })
}

fn numbers_of(index: &BTreeSet<(InodeId, u64)>, inode: InodeId) -> impl DoubleEndedIterator<Item = u64> {
    index.range((inode, 0)..=(inode, u64::MAX)).map(|(_, number)| *number)
}

impl Order {
    /// Returns the highest number so far.
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    /// Returns the number of the newest name, whether or not it is stored.
    pub(super) fn newest_name(&self) -> u64 {
        self.newest_name
    }

    /// Returns the number of the newest unstored operation that affects an inode.
    pub(super) fn newest_of(&self, inode: InodeId) -> Option<u64> {
        numbers_of(&self.touched, inode).next_back()
    }

    /// Returns the unstored operations.
    pub(super) fn operations(&self) -> &BTreeMap<u64, Waiting> {
        &self.operations
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Waiting> {
        self.operations.get_mut(&number)
    }

    /// Drops the channels of all flushes, which will not be stored.
    pub(super) fn drop_answers(&mut self) {
        self.operations.values_mut().for_each(|waiting| waiting.answer_to = None);
    }

    /// Returns the places of the closes and of the flushes, each with its file.
    pub(super) fn flush_places(&self) -> Vec<(u64, InodeId)> {
        let flushes = self.operations.iter().filter_map(|(number, waiting)| Some((*number, waiting.flushed()?)));
        self.closes.iter().map(|(number, close)| (*number, close.inode)).chain(flushes).collect()
    }

    /// Returns the place of a file's first close, if the file has not been stored since.
    pub(super) fn first_close(&self, inode: InodeId) -> Option<u64> {
        numbers_of(&self.closed, inode).next()
    }

    /// Adds an operation. Returns its number, and the inodes that no other unstored operation affects.
    pub(super) fn add(&mut self, waiting: Waiting) -> (u64, Vec<InodeId>) {
        let place = waiting.flushed().and_then(|file| self.first_close(file));
        let number = place.filter(|place| !self.operations.contains_key(place)).unwrap_or_else(|| {
            self.newest += 1;
            self.newest
        });
        if waiting.is_name() {
            self.newest_name = number;
        }
        for close in waiting.flushed().into_iter().flat_map(|file| numbers_of(&self.closed, file)) {
            self.awaited.remove(&close);
        }
        let mut first = Vec::new();
        for &inode in &waiting.touches {
            first.extend(self.newest_of(inode).is_none().then_some(inode));
            self.touched.insert((inode, number));
        }
        self.operations.insert(number, waiting);
        (number, first)
    }

    /// Removes an operation that has its result. Adds the inodes that no operation affects any more to `untouched`.
    pub(super) fn remove(&mut self, number: u64, untouched: &mut Vec<InodeId>) -> Option<Waiting> {
        let waiting = self.operations.remove(&number)?;
        self.needed.remove(&number);
        for &inode in &waiting.touches {
            if self.touched.remove(&(inode, number)) && self.newest_of(inode).is_none() {
                untouched.push(inode);
            }
        }
        Some(waiting)
    }

    /// Records the close of a file that has unstored changes. `keep` adds the record of a new place to the journal.
    pub(super) fn close(&mut self, inode: InodeId, user: Option<u32>, keep: impl FnOnce(u64) -> Option<Kept>) {
        let is_last = |number: &u64| *number > self.newest_name && *number >= self.requested;
        let last = numbers_of(&self.closed, inode).next_back().filter(is_last);
        if let Some(close) = last.and_then(|last| self.closes.get_mut(&last)).filter(|close| close.user == user) {
            close.is_covered = false;
            return;
        }
        self.newest += 1;
        let obstacle = self.first_close(inode).and_then(|first| self.stuck.get(&first).copied());
        self.stuck.extend(obstacle.map(|obstacle| (self.newest, obstacle)));
        self.closes.insert(self.newest, Close { inode, user, is_covered: false, kept: keep(self.newest) });
        self.closed.insert((inode, self.newest));
    }

    /// Records whether the next flush of a file has all its changes so far.
    pub(super) fn cover(&mut self, inode: InodeId, is_covered: bool) {
        for number in numbers_of(&self.closed, inode) {
            self.closes.entry(number).and_modify(|close| close.is_covered = is_covered);
        }
    }

    /// Removes the closes of a file that its flush has covered, and returns their records.
    pub(super) fn end_covered(&mut self, inode: InodeId) -> Vec<Option<Kept>> {
        let is_covered = |number: &u64| self.closes.get(number).is_some_and(|close| close.is_covered);
        let ended = Vec::from_iter(numbers_of(&self.closed, inode).filter(is_covered));
        let end = |number| {
            self.closed.remove(&(inode, number));
            self.awaited.remove(&number);
            self.stuck.remove(&number);
            self.closes.remove(&number)?.kept
        };
        ended.into_iter().map(end).collect()
    }

    /// Returns whether an unstored name follows a close or a flush of the file.
    pub(super) fn precedes_name(&self, inode: InodeId) -> bool {
        let is_flush = |number: &u64| self.operations.get(number).is_some_and(|waiting| waiting.flushed().is_some());
        let first = self.first_close(inode).or_else(|| numbers_of(&self.touched, inode).find(is_flush));
        first.is_some_and(|first| self.operations.range(first..).any(|(_, waiting)| waiting.is_name()))
    }

    /// Returns whether an operation on the inode follows a close, and so would wait if that file were stuck.
    pub(super) fn follows_close(&self, inode: InodeId) -> bool {
        self.closes.first_key_value().is_some_and(|(first, _)| self.newest_of(inode) > Some(*first))
    }

    /// Returns whether no name would lack data if a file that has lost its last name were never stored.
    pub(super) fn may_skip(&self, inode: InodeId) -> bool {
        let Some(first) = self.first_close(inode).filter(|first| !self.stuck.contains_key(first)) else { return true };
        self.operations.range(first..).all(|(_, waiting)| !waiting.is_name() || waiting.touches.contains(&inode))
    }

    /// Records that a file cannot be stored now. Returns whether that is new. A file whose flush is in the log only waits
    /// for the leader or for other files.
    pub(super) fn set_stuck(&mut self, inode: InodeId, obstacle: Obstacle) -> bool {
        let is_flush = |number| self.operations.get(&number).is_some_and(|waiting| waiting.flushed().is_some());
        if numbers_of(&self.touched, inode).any(is_flush) {
            return false;
        }
        let mut is_new = false;
        for number in numbers_of(&self.closed, inode) {
            self.awaited.remove(&number);
            is_new |= self.stuck.insert(number, obstacle) != Some(obstacle);
        }
        is_new
    }

    /// Returns whether a requested flush has yet to enter the log.
    pub(super) fn awaits_flush(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the files of the closes below a number whose flush has not been requested yet. The caller requests it.
    pub(super) fn request_flushes(&mut self, below: u64) -> Vec<InodeId> {
        let from = self.requested;
        self.requested = from.max(below);
        let new = || self.closes.range(from..self.requested);
        let is_awaited = |number: &u64| !self.operations.contains_key(number) && !self.stuck.contains_key(number);
        self.awaited.extend(new().map(|(number, _)| *number).filter(is_awaited));
        new().map(|(_, close)| close.inode).collect()
    }

    /// Works like [`Self::request_flushes`] for the closes that a needed operation waits for.
    pub(super) fn request_needed_flushes(&mut self) -> Vec<InodeId> {
        let Some(&last) = self.needed.last().filter(|last| **last >= self.requested) else { return Vec::new() };
        let last_name = self.operations.range(self.requested..=last).rfind(|(_, waiting)| waiting.is_name());
        last_name.map(|(number, _)| *number).map_or_else(Vec::new, |number| self.request_flushes(number))
    }

    /// Records that a task waits for the operations up to a number. Returns whether that is new.
    pub(super) fn need(&mut self, up_to: u64) -> bool {
        self.operations.range(..=up_to).next_back().is_some_and(|(number, _)| self.needed.insert(*number))
    }

    pub(super) fn is_needed(&self) -> bool {
        !self.needed.is_empty()
    }

    fn lacks_space(&self) -> bool {
        self.stuck.values().any(|obstacle| *obstacle == Obstacle::Space)
    }

    /// Returns `None` if a name need not wait for any close up to a number. Otherwise returns whether it would wait for
    /// space.
    pub(super) fn close_before(&self, up_to: u64, name: NextName) -> Option<bool> {
        let (mut waits, mut stuck_inodes) = (None, BTreeSet::<InodeId>::new());
        if !self.stuck.is_empty() {
            self.walk(|_, waiting, is_stuck| {
                stuck_inodes.extend(waiting.touches.iter().filter(|_| is_stuck));
                true
            });
        }
        for (number, close) in self.closes.range(..=up_to).filter(|(_, close)| Some(close.inode) != name.removed) {
            let is_stuck = self.stuck.contains_key(number) || stuck_inodes.contains(&close.inode);
            match self.stuck.get(number) {
                _ if is_stuck && !may_be_same(close.user, name.user) => {}
                Some(Obstacle::Space) if name.is_removal => {}
                Some(Obstacle::Space) => return Some(true),
                _ if self.stuck.is_empty() => return Some(false),
                _ => waits = Some(false),
            }
        }
        waits
    }

    /// Visits the operations in order, and says of each whether it waits for a stuck file. Ends when `visit` returns
    /// false, or at the first name that waits for a flush in progress, whose number it then returns.
    fn walk(&self, mut visit: impl FnMut(u64, &Waiting, bool) -> bool) -> Option<u64> {
        let (mut closes, mut is_flushing, lacks_space) = (self.closes.iter().peekable(), false, self.lacks_space());
        let (mut flushed, mut stuck_inodes) = (BTreeSet::<InodeId>::new(), BTreeSet::<InodeId>::new());
        let mut stuck_users = BTreeSet::<Option<u32>>::new();
        for (&number, waiting) in &self.operations {
            while let Some((place, close)) = closes.next_if(|(place, _)| **place < number) {
                if close.is_covered && flushed.contains(&close.inode) {
                    continue;
                }
                match self.stuck.contains_key(place) || stuck_inodes.contains(&close.inode) {
                    true => _ = stuck_users.insert(close.user),
                    false => is_flushing = true,
                }
            }
            let LoggedOperation { user, mutation, .. } = &waiting.operation;
            let follows_user = waiting.is_name() && !(lacks_space && is_removal(mutation));
            let is_stuck = waiting.touches.iter().any(|inode| stuck_inodes.contains(inode))
                || (follows_user && stuck_users.iter().any(|stuck| may_be_same(*stuck, *user)));
            if is_stuck {
                stuck_inodes.extend(&waiting.touches);
                stuck_users.extend(waiting.is_name().then_some(*user));
            } else if waiting.is_name() && is_flushing {
                return Some(number);
            } else {
                flushed.extend(waiting.flushed());
            }
            if !visit(number, waiting, is_stuck) {
                break;
            }
        }
        None
    }

    /// Returns whether the operations of a goal are stored.
    pub(super) fn is_reached(&self, Goal { up_to, inodes, name }: Goal<'_>) -> bool {
        let is_empty = self.operations.range(..=up_to).next().is_none();
        if is_empty || self.stuck.is_empty() {
            return is_empty;
        }
        let (mut is_reached, inodes) = (true, BTreeSet::from_iter(inodes));
        let name = name.filter(|name| !(name.is_removal && self.lacks_space()));
        let held = self.walk(|number, waiting, is_stuck| {
            let counts = !is_stuck
                || waiting.touches.iter().chain(&waiting.place).any(|inode| inodes.contains(inode))
                || name.is_some_and(|name| waiting.is_name() && may_be_same(name.user, waiting.operation.user));
            is_reached = number > up_to || !counts;
            is_reached && number < up_to
        });
        is_reached && held.is_none_or(|held| held > up_to)
    }

    /// Returns the numbers of the operations in the next batch. There is none unless it is full or ends the wait of a
    /// task, because each batch costs a Raft entry.
    pub(super) fn next_batch(&self) -> Option<Vec<u64>> {
        let (mut batch, mut size, mut released) = (Vec::new(), BatchSize::default(), 0);
        let held = self.walk(|number, waiting, is_stuck| {
            let fits = is_stuck || size.add(waiting.operations()) || batch.is_empty();
            batch.extend((fits && !is_stuck).then_some(number));
            match waiting.operation.mutation {
                Mutation::Release { .. } if fits => released = batch.len(),
                // New files are cheaper if their release shares their batch.
                _ if !fits && !waiting.contents.is_empty() && released > batch.len() / 2 => batch.truncate(released),
                _ => {}
            }
            fits
        });
        let end = held.map_or(Bound::Unbounded, Bound::Excluded);
        self.needed.range((Bound::Included(*batch.first()?), end)).next().map(|_| batch)
    }
}

#[cfg(test)]
mod tests;
