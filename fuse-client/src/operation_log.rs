//! The operation log: changes that this mount has made by itself and the cluster does not have yet, in the order in which
//! programs have seen them. They go out in batches, one at a time, so what survives a crash of the mount is a prefix of
//! what it did.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use cairn_common::client::{Changed, ClientError};
use cairn_common::extent::ExtentContent;
use cairn_common::ids::InodeId;
use cairn_common::protocol::metadata::{LoggedOperation, Mutation, NewNode};
use cairn_common::tunables::{EXTENT_OVERHEAD_BYTES, tunables};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::lease::Delegations;

/// What an operation takes besides names and file data, in bytes.
const OPERATION_BYTES: usize = 96;

/// So long an operation that nobody waits for is kept for others to come along. Whoever changes the same file has to wait
/// for it, and [hurries](OperationLog::hurry) it.
const GATHER: Duration = Duration::from_millis(40);

/// Who waits for an operation to be stored, and for its result.
pub type AnswerTo = oneshot::Sender<Result<Changed, ClientError>>;

/// An operation of the log.
#[derive(Debug)]
pub struct Waiting {
    /// What goes to the cluster.
    pub operation: LoggedOperation,
    /// Inodes that the cluster has otherwise until it is stored.
    pub touches: Vec<InodeId>,
    /// None: its outcome is certain.
    pub answer_to: Option<AnswerTo>,
}

/// How far the log is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Operations up to this number are stored.
    pub stored: u64,
    /// What was not stored is lost.
    pub is_lost: bool,
}

/// Numbers of the newest operations that were made, sent, and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// Made by this mount for a program: [`LogState::newest_made`].
    pub made: u64,
    /// On their way, or stored.
    pub sent: u64,
    /// The cluster has them.
    pub stored: u64,
}

/// What somebody is to do who waits for the log.
pub enum Next<'l> {
    /// Nothing more: it is stored.
    Stored,
    /// Nothing more will be.
    Lost,
    /// Wait for progress: another one sends.
    Wait,
    /// Send these.
    Send(Sending<'l>),
}

/// The log of a mount. Its lock may be taken under that of the lease book.
#[derive(Debug)]
pub struct OperationLog {
    state: Mutex<LogState>,
    progress: watch::Sender<Progress>,
    hurried: Notify,
}

/// What its lock guards.
#[derive(Debug, Default)]
pub struct LogState {
    /// What this mount may change by itself.
    pub held: Delegations,
    /// Numbers of inodes that it may make: ranges of the next one and the first that is not its own.
    pub numbers: VecDeque<(u64, u64)>,
    /// The cluster's feature level knows this log, and what comes with it.
    is_offered: bool,
    /// Somebody wants to know that.
    is_wanted: bool,
    waiting: VecDeque<(Instant, Waiting)>,
    /// Number of the newest operation.
    newest: u64,
    newest_made: u64,
    progress: Progress,
    /// Number of the newest operation that touches an inode.
    touched: HashMap<InodeId, u64>,
    /// Files of which the cluster's answer to a flush is here, and is not in what this mount knows yet.
    unsettled: HashSet<InodeId>,
    /// Counts the calls of `settled`.
    settlements: u64,
    is_sending: bool,
}

/// The answer to a flush of this file is awaited, or being learned from.
#[must_use = "what the answer says is overwritten by older answers otherwise"]
pub struct Settling<'l> {
    log: &'l OperationLog,
    inode: InodeId,
}

/// A batch on its way. If it is dropped before it is [stored](Self::stored), all that was not stored is lost.
pub struct Sending<'l> {
    log: &'l OperationLog,
    /// The operations.
    pub batch: Vec<Waiting>,
    is_stored: bool,
}

impl Default for OperationLog {
    fn default() -> Self {
        Self { state: Mutex::default(), progress: watch::Sender::new(Progress::default()), hurried: Notify::new() }
    }
}

impl OperationLog {
    /// Its state.
    pub fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }

    /// Changes whenever a batch is stored, or all is lost.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// To be kept until the answer to a flush of this file, which is about to go into the log, has been learned from.
    pub fn settling(&self, inode: InodeId) -> Settling<'_> {
        Settling { log: self, inode }
    }

    /// Waits for others to come along with an operation, until somebody stores it or needs it.
    pub async fn gather(&self, number: u64) {
        let mut progress = self.progress();
        tokio::select! {
            () = self.hurried.notified() => {}
            _ = progress.wait_for(|progress| progress.is_lost || progress.stored >= number) => {}
            () = tokio::time::sleep(GATHER) => {}
        }
    }

    /// Takes the lock of a file's changes. If an operation has it that waits for others, that is stored now.
    pub async fn hurry<'f>(&self, lock: &'f tokio::sync::Mutex<()>) -> tokio::sync::MutexGuard<'f, ()> {
        match lock.try_lock() {
            Ok(guard) => guard,
            Err(_) => {
                self.hurried.notify_waiters();
                lock.lock().await
            }
        }
    }

    /// What somebody is to do who waits until the operations up to this number are stored.
    pub fn next(&self, number: u64) -> Next<'_> {
        let mut state = self.state.lock();
        if state.progress.stored >= number {
            return Next::Stored;
        }
        if state.progress.is_lost {
            return Next::Lost;
        }
        if std::mem::replace(&mut state.is_sending, true) {
            return Next::Wait;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some((_, waiting)) = state.waiting.front() {
            bytes += size(&waiting.operation.mutation);
            if batch.len() == tunables().operations_per_batch || (bytes > tunables().batch_bytes && !batch.is_empty()) {
                break;
            }
            batch.extend(state.waiting.pop_front().map(|(_, waiting)| waiting));
        }
        Next::Send(Sending { log: self, batch, is_stored: false })
    }
}

impl LogState {
    /// Whether changes may be made here: numbers are reserved, and nothing was lost.
    pub fn is_on(&self) -> bool {
        !self.progress.is_lost && !self.numbers.is_empty()
    }

    /// Whether somebody has to wait before another operation is made.
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= tunables().log_operations
    }

    /// The answer to a flush says how these files are now: what is changed before that is known would be forgotten.
    pub fn answered(&mut self, files: &[InodeId]) {
        self.unsettled.extend(files);
    }

    /// That is known now, or nobody will know it.
    pub fn settled(&mut self, files: &[InodeId]) {
        self.unsettled.retain(|inode| !files.contains(inode));
        self.settlements += 1;
    }

    /// Returns a number that changes whenever the response to a flush has been applied to its file.
    pub fn settlements(&self) -> u64 {
        self.settlements
    }

    /// Whether one of these files waits for that.
    pub fn is_unsettled(&self, inodes: impl FnOnce() -> Vec<InodeId>) -> bool {
        !self.unsettled.is_empty() && inodes().iter().any(|inode| self.unsettled.contains(inode))
    }

    /// Whether operations are to be stored although nobody asks: they are many, or older than this.
    pub fn is_due(&self, age: Duration) -> bool {
        let is_old = self.waiting.front().is_some_and(|(since, _)| since.elapsed() >= age);
        is_old || self.waiting.len() >= tunables().log_operations_due
    }

    /// Number of the newest operation.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Number of the newest change that this mount has made for a program. Behind it there are only flushes and releases,
    /// which are in no order with the names of other files.
    pub fn newest_made(&self) -> u64 {
        self.newest_made
    }

    /// How far it is.
    pub fn position(&self) -> LogPosition {
        let sent = self.newest - self.waiting.len() as u64;
        LogPosition { made: self.newest_made, sent, stored: self.progress.stored }
    }

    /// How many are not stored.
    pub fn unsent(&self) -> u64 {
        if self.progress.is_lost { 0 } else { self.newest - self.progress.stored }
    }

    /// Number of the newest operation that is not stored and touches an inode.
    pub fn newest_of(&self, inode: InodeId) -> Option<u64> {
        self.touched.get(&inode).copied()
    }

    /// Whether the cluster's feature level is high enough for this log, and for all that came with it. Who asks finds out
    /// soon.
    pub fn is_offered(&mut self) -> bool {
        self.is_wanted = true;
        self.is_offered
    }

    /// Whether more numbers are to be reserved.
    pub fn needs_numbers(&self, min: u64) -> bool {
        (self.is_wanted || !self.held.is_empty()) && self.numbers_left() < min
    }

    /// More numbers were reserved.
    pub fn add_numbers(&mut self, first: InodeId, count: u32) {
        self.is_offered = true;
        self.numbers.push_back((first.0, first.0 + u64::from(count)));
    }

    /// The next reserved number.
    pub fn next_number(&self) -> Option<InodeId> {
        self.numbers.front().map(|(next, _)| InodeId(*next))
    }

    /// It was used.
    pub fn take_number(&mut self) {
        if let Some((next, end)) = self.numbers.front_mut() {
            *next += 1;
            if next == end {
                self.numbers.pop_front();
            }
        }
    }

    /// How many numbers are left.
    pub fn numbers_left(&self) -> u64 {
        self.numbers.iter().map(|(next, end)| end - next).sum()
    }

    /// Adds an operation. Answers its number, and which of the inodes that it touches nothing touched before.
    pub fn append(&mut self, waiting: Waiting) -> (u64, Vec<InodeId>) {
        self.newest += 1;
        let number = self.newest;
        if waiting.answer_to.is_none() && !matches!(waiting.operation.mutation, Mutation::Release { .. }) {
            self.newest_made = number;
        }
        let first = waiting.touches.iter().copied().filter(|inode| self.touched.insert(*inode, number).is_none());
        let first = first.collect();
        self.waiting.push_back((Instant::now(), waiting));
        (number, first)
    }
}

impl Drop for Settling<'_> {
    fn drop(&mut self) {
        self.log.lock().settled(&[self.inode]);
    }
}

impl Sending<'_> {
    /// For each operation, whether none behind it touches the same.
    pub fn newest(&self) -> Vec<bool> {
        let state = self.log.lock();
        let is_newest = |(number, waiting): (u64, &Waiting)| {
            waiting.touches.iter().all(|inode| state.newest_of(*inode) == Some(number))
        };
        (state.progress.stored + 1..).zip(&self.batch).map(is_newest).collect()
    }

    /// The cluster has it. Answers which inodes nothing touches any more.
    pub fn stored(&mut self) -> Vec<InodeId> {
        self.is_stored = true;
        let mut state = self.log.lock();
        state.is_sending = false;
        let mut untouched = Vec::new();
        for waiting in &self.batch {
            state.progress.stored += 1;
            let number = state.progress.stored;
            for inode in &waiting.touches {
                if state.touched.get(inode) == Some(&number) {
                    state.touched.remove(inode);
                    untouched.push(*inode);
                }
            }
        }
        self.log.progress.send_replace(state.progress);
        untouched
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if self.is_stored {
            return;
        }
        let lost = {
            let mut state = self.log.lock();
            state.progress.is_lost = true;
            self.log.progress.send_replace(state.progress);
            self.batch.len() + state.waiting.drain(..).count()
        };
        tracing::error!(operations = lost, "changes that programs have made could not be stored and are lost");
    }
}

/// About what an operation takes in a message, in bytes.
fn size(mutation: &Mutation) -> usize {
    OPERATION_BYTES
        + match mutation {
            Mutation::Create { name, node: NewNode::Symlink(target), .. } => name.as_bytes().len() + target.len(),
            Mutation::Create { name, .. }
            | Mutation::Link { name, .. }
            | Mutation::Unlink { name, .. }
            | Mutation::RemoveDirectory { name, .. } => name.as_bytes().len(),
            Mutation::Rename { name, new_name, .. } => name.as_bytes().len() + new_name.as_bytes().len(),
            Mutation::CommitStored { extents, .. } => {
                let data = extents.iter().map(|new| match &new.extent.content {
                    ExtentContent::Inline(bytes) => bytes.len(),
                    _ => 0,
                });
                data.sum::<usize>() + extents.len() * EXTENT_OVERHEAD_BYTES
            }
            Mutation::Release { opens } => opens.len() * 8,
            _ => 0,
        }
}

#[cfg(test)]
mod tests {
    use cairn_common::clock::Timestamp;
    use cairn_common::name::Name;

    use super::*;

    fn unlink(touches: &[u64]) -> Waiting {
        let mutation = Mutation::Unlink { parent: InodeId(1), name: Name::new(&b"name"[..]).unwrap() };
        let operation = LoggedOperation { time: Timestamp::default(), inode: None, user: None, mutation };
        Waiting { operation, touches: touches.iter().copied().map(InodeId).collect(), answer_to: None }
    }

    #[test]
    fn one_batch_goes_out_at_a_time_and_in_order() {
        let log = OperationLog::default();
        for _ in 0..tunables().operations_per_batch + 1 {
            log.lock().append(unlink(&[7]));
        }
        assert_eq!(log.lock().append(unlink(&[7, 8])).1, [InodeId(8)]);
        let Next::Send(mut first) = log.next(1) else { panic!("nobody sends") };
        assert_eq!(first.batch.len(), tunables().operations_per_batch);
        assert!(first.newest().iter().all(|is_newest| !is_newest));
        assert!(matches!(log.next(1), Next::Wait));
        assert!(first.stored().is_empty(), "later ones touch the inode");
        assert!(matches!(log.next(1), Next::Stored));
        let newest = log.lock().newest();
        let Next::Send(mut rest) = log.next(newest) else { panic!("nobody sends") };
        assert_eq!(rest.stored(), [InodeId(7), InodeId(8)]);
        assert_eq!(log.lock().newest_of(InodeId(7)), None);
    }

    #[test]
    fn what_is_not_stored_is_lost_with_all_behind_it() {
        let log = OperationLog::default();
        log.lock().append(unlink(&[]));
        let Next::Send(sending) = log.next(1) else { panic!("nobody sends") };
        log.lock().append(unlink(&[]));
        drop(sending);
        assert!(matches!(log.next(2), Next::Lost));
        assert!(log.progress().borrow().is_lost && !log.lock().is_on());
    }

    #[test]
    fn numbers_are_used_up() {
        let mut state = LogState::default();
        state.numbers.extend([(5, 7), (9, 10)]);
        let mut taken = Vec::new();
        while let Some(number) = state.next_number() {
            taken.push(number.0);
            state.take_number();
        }
        assert_eq!(taken, [5, 6, 9]);
    }
}
