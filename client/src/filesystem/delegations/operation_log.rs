//! The operation log holds this client's local changes until the cluster has stored them. One task sends them in batches,
//! one batch at a time and in the [order](super::order) in which applications saw them. The changes that survive a client
//! crash are therefore a prefix of the changes that the client made.

use std::collections::{HashSet, VecDeque};
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::LoggedOperation;
use cairn_proto::tunables::tunables;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::batches::BatchSize;
use super::conflicts::Conflicts;
use super::order::{Order, Waiting};
use crate::handover::{Buffered, BufferedOperation, Change, JournalLink, Kept, LogProgress, SentOrder};
use crate::lease::DelegatedInodes;
use crate::open_files::{FileLock, Locked};

/// The number of batches that the contents of new files may fill. An fsync waits for them, so further contents stay in
/// their buffers until a flush.
const BATCHES_OF_CONTENTS: u64 = 3;

/// How long the client delays an operation so that other operations can join the same batch. The delay applies only if
/// no application is waiting for the operation. Another call that changes the same file would have to wait for the
/// delayed operation, so such a call [ends the delay](OperationLog::hurry).
const GATHER: Duration = Duration::from_millis(40);

/// How far the cluster has stored the operations that this client has made for applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The number of the newest one.
    pub made: u64,
    /// None after this number is in flight or stored.
    pub sent: u64,
    /// All up to this number are stored.
    pub stored: u64,
}

/// The client's operation log. The lock of this log may be taken while the lock of the `LeaseManager` is held.
#[derive(Debug)]
pub(super) struct OperationLog {
    state: Mutex<LogState>,
    /// Changes when an operation or a close no longer delays anybody, and when the log stops.
    pub(super) progress: watch::Sender<()>,
    /// Changes when there may be a batch to send.
    pub(super) work: watch::Sender<()>,
    /// Changes when closed files must be flushed.
    pub(super) flush_requests: watch::Sender<()>,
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
    numbers: VecDeque<(u64, u64)>,
    /// Whether the client has had a use for the log. Until then, it reserves no inode numbers.
    is_wanted: bool,
    /// Operations enter and leave it only through this module.
    pub(super) order: Order,
    /// The closed files that operations wait for, and whose flush has not begun.
    pub(super) requested: Vec<InodeId>,
    /// The number of unstored operations, including the contents of new files.
    length: usize,
    /// The bytes that those operations may add to a quota.
    added_bytes: u64,
    /// The batch that has no response yet, with its record in the journal.
    sent: Option<(SentOrder, Option<Kept>)>,
    newest_sent: u64,
    is_sending: bool,
    /// Whether the log has stopped, so that only a successor can store the remaining operations.
    is_lost: bool,
    /// The files for which the response to a flush has arrived but has not been applied to the client's state yet.
    unsettled: HashSet<InodeId>,
    /// Counts the flushes whose results have been applied to their files.
    settlements: u64,
    /// The files that were recently created for writing, each with the number of its create.
    pub(super) new_files: Vec<(InodeId, u64)>,
    journal: JournalLink,
}

/// A batch that is in flight. If this value is dropped before the batch has [ended](Self::end), the log stops.
pub(super) struct Sending<'l> {
    log: &'l OperationLog,
    /// The number of each operation. The contents of a new file have that of its create.
    pub(super) numbers: Vec<u64>,
    /// The position that the log has reached when the batch is stored.
    pub(super) up_to: u64,
    has_ended: bool,
}

/// An operation that has its result.
pub(super) struct Ended {
    pub(super) number: u64,
    pub(super) waiting: Waiting,
    /// Whether no later operation affects any of the same inodes.
    pub(super) is_newest: bool,
}

impl OperationLog {
    /// Creates an empty log, which is also kept in the journal.
    pub(super) fn new(journal: JournalLink) -> Self {
        Self {
            replay_progress: Arc::new(LogProgress::new(journal.clone())),
            state: Mutex::new(LogState { journal, ..LogState::default() }),
            progress: watch::Sender::new(()),
            work: watch::Sender::new(()),
            flush_requests: watch::Sender::new(()),
            hurrying: watch::Sender::new(0),
        }
    }

    /// Locks the state of the log.
    pub(super) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }

    /// Returns a guard for a flush of this file that is about to enter the operation log. The caller keeps the guard
    /// until the response to the flush has been applied.
    pub(super) fn settling(&self, inode: InodeId) -> impl Send {
        DropGuard::new(inode, move |inode| self.lock().settled(&[inode]))
    }

    /// Waits briefly so that other operations can join a batch. Returns early if another task needs a file's lock.
    pub(super) async fn gather(&self) {
        let mut hurrying = self.hurrying.subscribe();
        tokio::select! {
            biased;
            _ = hurrying.wait_for(|tasks| *tasks > 0) => {}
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

    /// Wakes the tasks that wait for operations or closes, and the task that sends them.
    pub(super) fn announce(&self, state: &LogState) {
        self.progress.send_replace(());
        if state.order.is_needed() {
            self.work.send_replace(());
        }
    }

    /// Has the closed files flushed that `choose` returns.
    pub(super) fn request_flushes(&self, choose: impl FnOnce(&mut Order) -> Vec<InodeId>) {
        let mut state = self.state.lock();
        let files = choose(&mut state.order);
        if !files.is_empty() {
            state.requested.extend(files);
            self.flush_requests.send_replace(());
        }
    }

    /// Stops the log, and waits until no batch is in flight. The session must have ended.
    pub(super) async fn stop(&self) {
        let mut progress = self.progress.subscribe();
        loop {
            {
                let mut state = self.state.lock();
                state.is_lost = true;
                if !state.is_sending {
                    return self.stopped(&mut state);
                }
            }
            drop(progress.changed().await);
        }
    }

    /// Wakes all tasks that wait for operations, which will not be stored by this `Filesystem`.
    fn stopped(&self, state: &mut LogState) {
        (state.is_lost, state.is_sending) = (true, false);
        state.order.drop_answers();
        self.progress.send_replace(());
    }

    /// Returns the next batch with its operations, if one is to be sent now.
    pub(super) fn next_batch(&self) -> Option<(Sending<'_>, Vec<LoggedOperation>)> {
        let state = &mut *self.state.lock();
        let batch = (!state.is_lost && !state.is_sending).then(|| state.order.next_batch())??;
        let all = || batch.iter().filter_map(|number| state.order.operations().get_key_value(number));
        let numbered = all().flat_map(|(number, waiting)| waiting.operations().map(|it| (*number, it.clone())));
        let (numbers, operations) = numbered.unzip();
        let has_names = all().any(|(_, waiting)| waiting.is_name());
        let sent = SentOrder { stored: self.replay_progress.stored(), numbers: batch };
        let (up_to, last) = (sent.stored + sent.numbers.len() as u64, sent.numbers.last().copied().unwrap_or_default());
        let kept = has_names.then(|| state.journal.keep(|| Change::Batch(sent.clone()))).flatten();
        (state.sent, state.is_sending, state.newest_sent) = (Some((sent, kept)), true, state.newest_sent.max(last));
        Some((Sending { log: self, numbers, up_to, has_ended: false }, operations))
    }
}

impl LogState {
    /// Returns whether changes may be made locally. Local changes require reserved inode numbers, and are not allowed
    /// after the log has stopped.
    pub(super) fn is_on(&self) -> bool {
        !self.is_lost && !self.numbers.is_empty()
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Returns the conflicts, for a caller that may add a record.
    pub(super) fn swept_conflicts(&mut self, now: Duration) -> &mut Conflicts {
        self.conflicts.sweep(&self.held, now);
        &mut self.conflicts
    }

    /// Returns whether a caller must wait before it adds another operation.
    pub(super) fn is_full(&self) -> bool {
        self.length >= tunables().log_operations
    }

    /// Returns how many bytes further operations may add to the usage of directories before the log is stored.
    pub(super) fn room(&self) -> u64 {
        tunables().log_added_bytes.saturating_sub(self.added_bytes)
    }

    fn is_in_flight(&self, number: u64) -> bool {
        self.sent.as_ref().is_some_and(|(sent, _)| sent.numbers.binary_search(&number).is_ok())
    }

    /// Adds the contents of a new file, which add `bytes` to a quota, to the operation `create`. Returns false if that
    /// operation has been sent, or if a later one affects the file.
    pub(super) fn append_contents(
        &mut self,
        (file, create): (InodeId, u64),
        contents: Vec<LoggedOperation>,
        bytes: u64,
    ) -> bool {
        let limit = tunables().log_added_bytes.min(BATCHES_OF_CONTENTS * tunables().batch_bytes as u64);
        if self.added_bytes + bytes > limit || self.is_in_flight(create) || self.order.newest_of(file) != Some(create) {
            return false;
        }
        let fits = |waiting: &&mut Waiting| BatchSize::default().add(waiting.operations().chain(&contents));
        let Some(waiting) = self.order.get_mut(create).filter(fits) else { return false };
        for operation in &contents {
            let buffered = || BufferedOperation { number: create, operation: operation.clone(), touches: vec![file] };
            waiting.kept.extend(self.journal.keep(|| Change::Operation(buffered())));
        }
        (self.length, self.added_bytes) = (self.length + contents.len(), self.added_bytes + bytes);
        waiting.added += bytes;
        waiting.contents.extend(contents);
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
        files.iter().for_each(|inode| _ = self.unsettled.remove(inode));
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
        let oldest = self.order.operations().iter().find(|(number, _)| !self.is_in_flight(**number));
        let in_flight = self.sent.as_ref().map_or(0, |(sent, _)| sent.numbers.len());
        oldest.is_some_and(|(_, waiting)| waiting.since.elapsed() >= age)
            || self.length - in_flight >= tunables().log_operations_due
    }

    /// Returns the current position of the log.
    pub(super) fn position(&self) -> LogPosition {
        let (made, unstored) = (self.order.newest_name(), self.order.operations().iter());
        let oldest = unstored.take_while(|(number, _)| **number <= made).find(|(_, waiting)| waiting.is_name());
        let stored = oldest.map_or(self.order.newest(), |(number, _)| number - 1);
        LogPosition { made, sent: self.newest_sent.max(stored), stored }
    }

    /// Returns the number of operations that are waiting to be stored.
    pub(super) fn unsent(&self) -> u64 {
        if self.is_lost { 0 } else { self.length as u64 }
    }

    /// Returns the number of the newest unstored operation that affects an inode.
    pub(super) fn newest_of(&self, inode: InodeId) -> Option<u64> {
        self.order.newest_of(inode)
    }

    /// Records that the client has a use for the log, and returns whether the log [is on](Self::is_on) already.
    pub(super) fn start(&mut self) -> bool {
        self.is_wanted = true;
        self.is_on()
    }

    /// Returns whether more inode numbers should be reserved.
    pub(super) fn needs_numbers(&self, min: u64) -> bool {
        let left: u64 = self.numbers.iter().map(|(next, end)| end - next).sum();
        (self.is_wanted || !self.held.is_empty()) && left < min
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

    /// Adds an operation. Returns its number, and the inodes that no other unstored operation affects.
    ///
    /// A successor needs no releases, because it finds out which registrations the session has. Of a flush it needs only
    /// the place, because the file's buffers keep their changes until the cluster has responded.
    pub(super) fn append(&mut self, mut waiting: Waiting) -> (u64, Vec<InodeId>) {
        (self.length, self.added_bytes) = (self.length + 1, self.added_bytes + waiting.added);
        waiting.answer_to.take_if(|_| self.is_lost);
        let (number, first) = self.order.add(waiting);
        if let Some(waiting) = self.order.get_mut(number) {
            let kept = match waiting.flushed() {
                Some(file) => self.journal.keep(|| Change::Flush(number, file)),
                None if waiting.is_name() => self.journal.keep(|| {
                    let (operation, touches) = (waiting.operation.clone(), waiting.touches.clone());
                    Change::Operation(BufferedOperation { number, operation, touches })
                }),
                None => None,
            };
            waiting.kept.extend(kept);
        }
        (number, first)
    }

    /// Records the close of a file that has unstored changes.
    pub(super) fn close(&mut self, file: InodeId, user: Option<u32>) {
        self.order.close(file, user, |number| self.journal.keep(|| Change::Flush(number, file)));
    }

    /// Removes the closes that a file's flush has covered, and returns whether there were any.
    pub(super) fn end_covered(&mut self, file: InodeId) -> bool {
        let ended = self.order.end_covered(file);
        ended.iter().flatten().for_each(|kept| self.journal.forget(*kept));
        !ended.is_empty()
    }

    /// Returns the operations that a successor may have to store, and the places of the flushes between them.
    pub(super) fn buffered(&self) -> Buffered {
        let mut operations = Vec::new();
        for (&number, waiting) in self.order.operations().iter().filter(|(_, waiting)| waiting.is_name()) {
            for operation in waiting.operations().cloned() {
                let file = operation.inode.filter(|_| operation.is_contents());
                let touches = file.map_or_else(|| waiting.touches.clone(), |file| vec![file]);
                operations.push(BufferedOperation { number, operation, touches });
            }
        }
        let mut buffered = Buffered { operations, flushes: self.order.flush_places(), ..Buffered::default() };
        buffered.arrange(&self.sent.as_ref().map(|(sent, _)| sent.clone()).unwrap_or_default());
        buffered
    }
}

impl Sending<'_> {
    /// Ends the batch, and removes the operations with these numbers, which have their results. The others are sent again.
    /// Also returns the inodes that no operation affects any more.
    pub(super) fn end(mut self, is_stored: bool, numbers: &[u64]) -> (Vec<Ended>, Vec<InodeId>) {
        self.has_ended = true;
        let (state, mut untouched) = (&mut *self.log.lock(), Vec::new());
        self.log.replay_progress.settle(if is_stored { self.up_to } else { 0 });
        let mut ended = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let Some(waiting) = state.order.remove(number, &mut untouched) else { continue };
            state.length -= 1 + waiting.contents.len();
            state.added_bytes -= waiting.added;
            waiting.kept.iter().for_each(|kept| state.journal.forget(*kept));
            if let Some(file) = waiting.flushed().filter(|_| is_stored) {
                state.end_covered(file);
            }
            let is_newest = waiting.touches.iter().all(|inode| state.newest_of(*inode).is_none());
            ended.push(Ended { number, waiting, is_newest });
        }
        if let Some((_, Some(kept))) = state.sent.take() {
            state.journal.forget(kept);
        }
        state.is_sending = false;
        self.log.progress.send_replace(());
        (ended, untouched)
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.log.stopped(&mut self.log.lock());
        }
    }
}
