//! The operation log holds this client's local changes until the cluster has stored them. The changes are in the order
//! in which applications saw them. The client sends the changes in batches, one batch at a time. The changes that
//! survive a client crash are therefore a prefix of the changes that the client made.

use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::DropGuard;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::{Changed, ClientError};
use crate::open_files::{FileLock, Locked};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation};
use cairn_proto::tunables::tunables;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::batches::{batch_length, fitting};
use super::conflicts::Conflicts;
use crate::handover::{BufferedOperation, Change, JournalLink, Kept, LogProgress};
use crate::lease::DelegatedInodes;

/// The number of batches that the contents of new files may fill. An fsync waits for them, so further contents stay in
/// their buffers until a background flush.
const BATCHES_OF_CONTENTS: u64 = 3;

/// How long the client delays an operation so that other operations can join the same batch. The delay applies only if
/// no application is waiting for the operation. Another call that changes the same file would have to wait for the
/// delayed operation, so such a call [ends the delay](OperationLog::hurry).
const GATHER: Duration = Duration::from_millis(40);

/// The channel that delivers an operation's result to the task that is waiting for the operation to be stored.
pub(super) type AnswerTo = oneshot::Sender<Result<Changed, ClientError>>;

/// An operation in the log.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The operation as it is sent to the cluster.
    pub(super) operation: LoggedOperation,
    /// The inodes whose state in the cluster is outdated until this operation is stored.
    pub(super) touches: Vec<InodeId>,
    /// The channel for the result, or `None` if the operation's outcome is known in advance.
    pub(super) answer_to: Option<AnswerTo>,
}

/// The progress of storing the operation log in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Operations up to this number are stored.
    pub(super) stored: u64,
    /// Whether the log has stopped, so that only a successor can store the remaining operations.
    pub(super) is_lost: bool,
}

/// The numbers of the newest operations that have been made, sent and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The newest operation that this client made for an application.
    pub made: u64,
    /// The newest operation that is in flight or stored.
    pub sent: u64,
    /// The newest operation that the cluster has stored.
    pub stored: u64,
}

/// The next step for a task that waits for operations to be stored.
pub(super) enum Next<'l> {
    /// The operations are stored, so nothing remains to be done.
    Stored,
    /// The log has stopped, and this `Filesystem` stores nothing more.
    Lost,
    /// Another task is sending a batch, so this task must wait for progress.
    Wait,
    /// This task must send the batch.
    Send(Sending<'l>),
}

/// The client's operation log. The lock of this log may be taken while the lock of the `LeaseManager` is held.
#[derive(Debug)]
pub(super) struct OperationLog {
    state: Mutex<LogState>,
    progress: watch::Sender<Progress>,
    /// The number of tasks that wait in [`Self::hurry`].
    hurrying: watch::Sender<usize>,
    /// What a successor needs to know about the batch that is in flight.
    pub(super) replay_progress: Arc<LogProgress>,
}

/// The state that the log's lock protects.
#[derive(Debug, Default)]
pub(super) struct LogState {
    /// The delegations under which this client may make changes locally.
    pub(super) held: DelegatedInodes,
    /// What the delegations have been worth.
    pub(super) conflicts: Conflicts,
    /// The inode numbers that are reserved for this client. Each pair is a range: the next free number and the
    /// exclusive end.
    pub(super) numbers: VecDeque<(u64, u64)>,
    /// Whether the client has had a use for the log. Until then, it reserves no inode numbers.
    is_wanted: bool,
    waiting: VecDeque<(Instant, Waiting)>,
    /// The number of the newest operation.
    newest: u64,
    newest_made: u64,
    progress: Progress,
    /// For each inode, the number of the newest operation that affects it.
    touched: HashMap<InodeId, u64>,
    /// The files for which the response to a flush has arrived but has not been applied to the client's state yet.
    unsettled: HashSet<InodeId>,
    /// Counts the flushes whose results have been applied to their files.
    settlements: u64,
    /// The bytes that the unstored operations may add to a quota, each after the operation's number.
    added: VecDeque<(u64, u64)>,
    /// The sum of the bytes in `added`.
    added_bytes: u64,
    /// The files that were recently created for writing, each with the number of its create.
    pub(super) new_files: Vec<(InodeId, u64)>,
    /// The numbers of the newest operations that must share a batch.
    inseparable: Range<u64>,
    is_sending: bool,
    journal: JournalLink,
    /// The journal's records of the operations, each after the operation's number.
    kept: VecDeque<(u64, Kept)>,
}

/// A batch of operations that is in flight. If this value is dropped before the batch is [stored](Self::stored), the
/// log stops.
pub(super) struct Sending<'l> {
    log: &'l OperationLog,
    /// The operations.
    pub(super) batch: Vec<Waiting>,
    is_stored: bool,
}

impl OperationLog {
    /// Creates an empty log, which is also kept in the journal.
    pub(super) fn new(journal: JournalLink) -> Self {
        Self {
            replay_progress: Arc::new(LogProgress::new(journal.clone())),
            state: Mutex::new(LogState { journal, ..LogState::default() }),
            progress: watch::Sender::new(Progress::default()),
            hurrying: watch::Sender::new(0),
        }
    }

    /// Locks the state of the log.
    pub(super) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }

    /// Returns a receiver that is notified whenever a batch is stored or the log stops.
    pub(super) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Returns a guard for a flush of this file that is about to enter the operation log. The caller keeps the guard
    /// until the response to the flush has been applied.
    pub(super) fn settling(&self, inode: InodeId) -> impl Send {
        DropGuard::new(inode, move |inode| self.lock().settled(&[inode]))
    }

    /// Waits briefly so that other operations can join the same batch as the operation `number`. Returns early if
    /// another task stores or needs that operation.
    pub(super) async fn gather(&self, number: u64) {
        let (mut progress, mut hurrying) = (self.progress(), self.hurrying.subscribe());
        tokio::select! {
            _ = hurrying.wait_for(|tasks| *tasks > 0) => {}
            _ = progress.wait_for(|progress| progress.is_lost || progress.stored >= number) => {}
            () = tokio::time::sleep(GATHER) => {}
        }
    }

    /// Acquires the lock that orders a file's changes. If the task that holds the lock is waiting in [`Self::gather`],
    /// that wait ends, and the task's operation is stored immediately.
    pub(super) async fn hurry<'f, L>(&self, lock: FileLock<'f, L>) -> Locked<'f, L> {
        if let Some(guard) = lock.try_lock() {
            return guard;
        }
        self.hurrying.send_modify(|tasks| *tasks += 1);
        let _hurrying = DropGuard::new((), |()| self.hurrying.send_modify(|tasks| *tasks -= 1));
        lock.lock().await
    }

    /// Stops the log, and waits until no batch is in flight. The session must have ended.
    pub(super) async fn stop(&self) {
        loop {
            let mut progress = self.progress();
            {
                let mut state = self.state.lock();
                state.progress.is_lost = true;
                if !state.is_sending {
                    return self.stopped(&mut state);
                }
            }
            drop(progress.changed().await);
        }
    }

    /// Wakes all tasks that wait for operations, which will not be stored by this `Filesystem`.
    fn stopped(&self, state: &mut LogState) {
        (state.progress.is_lost, state.is_sending) = (true, false);
        state.waiting.iter_mut().for_each(|(_, waiting)| waiting.answer_to = None);
        self.progress.send_replace(state.progress);
    }

    /// Returns the next step for a task that waits until the operations up to this number are stored.
    pub(super) fn next(&self, number: u64) -> Next<'_> {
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
        let length = batch_length(state.waiting.iter().map(|(_, waiting)| &waiting.operation));
        let batch: Vec<Waiting> = state.waiting.drain(..length).map(|(_, waiting)| waiting).collect();
        Next::Send(Sending { log: self, batch, is_stored: false })
    }
}

impl LogState {
    /// Returns whether changes may be made locally. Local changes require reserved inode numbers, and are not allowed
    /// after the log has stopped.
    pub(super) fn is_on(&self) -> bool {
        !self.progress.is_lost && !self.numbers.is_empty()
    }

    /// Returns the conflicts, for a caller that may add a record.
    pub(super) fn swept_conflicts(&mut self, now: Duration) -> &mut Conflicts {
        self.conflicts.sweep(&self.held, now);
        &mut self.conflicts
    }

    /// Returns whether a caller must wait before it adds another operation.
    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= tunables().log_operations
    }

    /// Returns how many bytes further operations may add to the usage of directories before the log is stored.
    pub(super) fn room(&self) -> u64 {
        tunables().log_added_bytes.saturating_sub(self.added_bytes)
    }

    /// Records that the next operation adds up to this many bytes to the usage of a directory.
    pub(super) fn charge_next(&mut self, bytes: u64) {
        self.added.extend((bytes > 0).then_some((self.newest + 1, bytes)));
        self.added_bytes += bytes;
    }

    /// Returns whether a task that waits for this operation would now send a batch.
    pub(super) fn would_send(&self, number: u64) -> bool {
        self.progress.stored < number && !self.is_sending
    }

    /// Appends the contents of a new file, which add `bytes` to a quota, if they can share a batch with the operation
    /// `create`. Returns whether they could.
    pub(super) fn append_contents(&mut self, create: u64, contents: Vec<LoggedOperation>, bytes: u64) -> bool {
        let first = if create < self.inseparable.end { self.inseparable.start } else { create };
        let Some(index) = first.checked_sub(self.position().sent + 1).filter(|_| first <= create) else { return false };
        let earlier = self.waiting.range(index as usize..).map(|(_, waiting)| &waiting.operation);
        let length = earlier.len() + contents.len();
        let limit = tunables().log_added_bytes.min(BATCHES_OF_CONTENTS * tunables().batch_bytes as u64);
        if self.added_bytes + bytes > limit || fitting(earlier.chain(&contents)) < length {
            return false;
        }
        self.charge_next(bytes);
        for operation in contents {
            self.append(Waiting { touches: Vec::from_iter(operation.inode), operation, answer_to: None });
        }
        self.inseparable = first..self.newest + 1;
        self.settlements += 1;
        true
    }

    /// Records that the response to a flush has arrived with the current state of these files. The files must not be
    /// changed locally until the response has been applied, because applying the response would overwrite the change.
    pub(super) fn answered(&mut self, files: &[InodeId]) {
        self.unsettled.extend(files);
    }

    /// Records that the response has been applied to these files, or never will be.
    pub(super) fn settled(&mut self, files: &[InodeId]) {
        self.unsettled.retain(|inode| !files.contains(inode));
        self.settlements += 1;
    }

    /// Returns a number that changes whenever the response to a flush has been applied to its file.
    pub(super) fn settlements(&self) -> u64 {
        self.settlements
    }

    /// Returns whether any of these files has a response that has not been applied yet.
    pub(super) fn is_unsettled(&self, inodes: impl FnOnce() -> Vec<InodeId>) -> bool {
        !self.unsettled.is_empty() && inodes().iter().any(|inode| self.unsettled.contains(inode))
    }

    /// Returns whether operations should be stored even though no caller is waiting for them. That is the case if there
    /// are many operations or if the oldest operation has reached `age`.
    pub(super) fn is_due(&self, age: Duration) -> bool {
        let is_old = self.waiting.front().is_some_and(|(since, _)| since.elapsed() >= age);
        is_old || self.waiting.len() >= tunables().log_operations_due
    }

    /// Returns the number of the newest operation.
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    /// Returns the current position of the log.
    pub(super) fn position(&self) -> LogPosition {
        let sent = self.newest - self.waiting.len() as u64;
        LogPosition { made: self.newest_made, sent, stored: self.progress.stored }
    }

    /// Returns the number of operations that are waiting to be stored.
    pub(super) fn unsent(&self) -> u64 {
        if self.progress.is_lost { 0 } else { self.newest - self.progress.stored }
    }

    /// Returns the number of the newest unstored operation that affects an inode.
    pub(super) fn newest_of(&self, inode: InodeId) -> Option<u64> {
        self.touched.get(&inode).copied()
    }

    /// Records that the client has a use for the log, and returns whether the log [is on](Self::is_on) already.
    pub(super) fn start(&mut self) -> bool {
        self.is_wanted = true;
        self.is_on()
    }

    /// Returns whether more inode numbers should be reserved.
    pub(super) fn needs_numbers(&self, min: u64) -> bool {
        (self.is_wanted || !self.held.is_empty()) && self.numbers_left() < min
    }

    /// Adds a range of newly reserved inode numbers.
    pub(super) fn add_numbers(&mut self, first: InodeId, count: u32) {
        self.numbers.push_back((first.0, first.0 + u64::from(count)));
    }

    /// Returns the next reserved inode number.
    pub(super) fn next_number(&self) -> Option<InodeId> {
        self.numbers.front().map(|(next, _)| InodeId(*next))
    }

    /// Marks the next reserved inode number as used.
    pub(super) fn take_number(&mut self) {
        if let Some((next, end)) = self.numbers.front_mut() {
            *next += 1;
            if next == end {
                self.numbers.pop_front();
            }
        }
    }

    /// Returns how many reserved inode numbers are left.
    pub(super) fn numbers_left(&self) -> u64 {
        self.numbers.iter().map(|(next, end)| end - next).sum()
    }

    /// Appends an operation. Returns the operation's number and a list of inodes. The list has each affected inode for
    /// which no earlier operation is waiting to be stored.
    pub(super) fn append(&mut self, mut waiting: Waiting) -> (u64, Vec<InodeId>) {
        self.newest += 1;
        let number = self.newest;
        if waiting.answer_to.is_none() && !matches!(waiting.operation.mutation, Mutation::Release { .. }) {
            self.newest_made = number;
        }
        if waiting.is_replayed() {
            self.kept
                .extend(self.journal.keep(|| Change::Operation(waiting.buffered(number))).map(|kept| (number, kept)));
        }
        let first = waiting.touches.iter().copied().filter(|inode| self.touched.insert(*inode, number).is_none());
        let first = first.collect();
        if self.progress.is_lost {
            waiting.answer_to = None;
        }
        self.waiting.push_back((Instant::now(), waiting));
        (number, first)
    }

    /// Returns the operations that a successor may have to store. A batch that is in flight is missing, so the caller
    /// waits for [`OperationLog::stop`] first.
    pub(super) fn buffered(&self) -> Vec<BufferedOperation> {
        let numbered = (self.newest + 1 - self.waiting.len() as u64..).zip(&self.waiting);
        let replayed = numbered.filter(|(_, (_, waiting))| waiting.is_replayed());
        replayed.map(|(number, (_, waiting))| waiting.buffered(number)).collect()
    }
}

impl Waiting {
    /// Returns whether a successor stores the operation. It does not need the releases, because it finds out which
    /// registrations the session has.
    fn is_replayed(&self) -> bool {
        !matches!(self.operation.mutation, Mutation::Release { .. })
    }

    fn buffered(&self, number: u64) -> BufferedOperation {
        BufferedOperation { number, operation: self.operation.clone(), touches: self.touches.clone() }
    }
}

impl Sending<'_> {
    /// Returns the number of the last operation before the batch.
    pub(super) fn begins_after(&self) -> u64 {
        self.log.lock().progress.stored
    }

    /// Returns one flag for each operation in the batch. The flag is true if no later operation in the log affects any
    /// of the same inodes.
    pub(super) fn newest(&self) -> Vec<bool> {
        let state = self.log.lock();
        let is_newest = |(number, waiting): (u64, &Waiting)| {
            waiting.touches.iter().all(|inode| state.newest_of(*inode) == Some(number))
        };
        (state.progress.stored + 1..).zip(&self.batch).map(is_newest).collect()
    }

    /// Records that the cluster has stored the batch. Returns the inodes whose operations are now all stored.
    pub(super) fn stored(&mut self) -> Vec<InodeId> {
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
        let stored = state.progress.stored;
        while let Some((_, bytes)) = state.added.pop_front_if(|(number, _)| *number <= stored) {
            state.added_bytes -= bytes;
        }
        self.log.replay_progress.settle(stored);
        while let Some((_, kept)) = state.kept.pop_front_if(|(number, _)| *number <= stored) {
            state.journal.forget(kept);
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
        let (mut state, now) = (self.log.lock(), Instant::now());
        self.batch.drain(..).rev().for_each(|waiting| state.waiting.push_front((now, waiting)));
        self.log.stopped(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::Timestamp;
    use cairn_proto::name::Name;
    use cairn_proto::tunables::Tunables;

    use super::*;

    fn unlink(touches: &[u64]) -> Waiting {
        let mutation = Mutation::Unlink { parent: InodeId(1), name: Name::new(&b"name"[..]).unwrap() };
        let operation = LoggedOperation { time: Timestamp::default(), inode: None, user: None, mutation };
        Waiting { operation, touches: touches.iter().copied().map(InodeId).collect(), answer_to: None }
    }

    #[test]
    fn one_batch_goes_out_at_a_time_and_in_order() {
        let log = OperationLog::new(JournalLink::default());
        let per_batch = tunables().operations_per_batch / tunables().unlink_cost;
        for _ in 0..=per_batch {
            log.lock().append(unlink(&[7]));
        }
        assert_eq!(log.lock().append(unlink(&[7, 8])).1, [InodeId(8)]);
        let Next::Send(mut first) = log.next(1) else { panic!("nobody sends") };
        assert_eq!(first.batch.len(), per_batch);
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
    fn a_batch_takes_more_of_other_operations_than_of_unlinks() {
        let mutation = Mutation::RemoveDirectory { parent: InodeId(1), name: Name::new(&b"name"[..]).unwrap() };
        let operation = LoggedOperation { mutation, ..unlink(&[]).operation };
        assert_eq!(batch_length(std::iter::repeat(&operation)), tunables().operations_per_batch);
    }

    /// Tries every sequence of seven creates, contents and batches for four files.
    #[test]
    fn contents_always_share_the_batch_of_their_create() {
        Tunables { operations_per_batch: 5, unlink_cost: 1, ..Tunables::PRODUCTION }.install();
        let of_file = |file, mutation| LoggedOperation { inode: Some(file), mutation, ..unlink(&[]).operation };
        let send = |log: &OperationLog| {
            let newest = log.lock().newest();
            let Next::Send(mut sending) = log.next(newest) else { return false };
            let batch = Vec::from_iter(sending.batch.iter().map(|waiting| &waiting.operation));
            let has_create = |file| batch.iter().any(|other| other.inode == file && !other.is_contents());
            assert!((1..=5).contains(&batch.len()) && batch.iter().all(|operation| has_create(operation.inode)));
            sending.stored();
            true
        };
        let mut outcomes = HashSet::new();
        for order in 0..5u64.pow(7) {
            let (log, mut creates) = (OperationLog::new(JournalLink::default()), HashMap::new());
            for inode in (0..7).map(|step| InodeId(order / 5u64.pow(step) % 5)) {
                if inode == InodeId(0) {
                    send(&log);
                } else if let Some(&create) = creates.get(&inode) {
                    let mutation = Mutation::SetAttributes { inode, changes: Default::default() };
                    outcomes.insert(log.lock().append_contents(create, vec![of_file(inode, mutation)], 0));
                } else {
                    let operation = of_file(inode, unlink(&[]).operation.mutation);
                    creates.insert(inode, log.lock().append(Waiting { operation, ..unlink(&[]) }).0);
                }
            }
            while send(&log) {}
        }
        assert_eq!(outcomes.len(), 2);
    }

    #[test]
    fn a_failed_batch_stops_the_log_and_remains_for_a_successor() {
        let log = OperationLog::new(JournalLink::default());
        log.lock().append(unlink(&[]));
        let Next::Send(sending) = log.next(1) else { panic!("nobody sends") };
        log.lock().append(unlink(&[]));
        drop(sending);
        assert!(matches!(log.next(2), Next::Lost));
        assert!(log.progress().borrow().is_lost && !log.lock().is_on());
        assert_eq!(Vec::from_iter(log.lock().buffered().iter().map(|buffered| buffered.number)), [1, 2]);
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
