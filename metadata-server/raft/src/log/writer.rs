//! The thread that writes the Raft log. The thread puts all queued operations into one RocksDB batch in order of
//! arrival, and one sync of the write-ahead log covers them all. An append or a vote is reported as complete only after
//! that sync. Every write is synced before the next one begins, so a power loss can tear only the last write
//! ([`super::torn_tail`] relies on this). After a failed write the thread writes nothing more, because the contents of
//! the disk are unknown until a restart reads them back.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_runtime::synced_position::SyncedPosition;
use openraft::storage::IOFlushed;
use rocksdb::{WriteBatch, WriteOptions};
use tokio::sync::oneshot;

use super::record::{self, COMMITTED, ENTRY_END, PURGED, VOTE, entry_key};
use super::shared::Shared;
use super::tail::entry_bytes;
use crate::log_writes::LogWrites;
use crate::metrics;
use crate::stalls::{self, Activity};
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// How long the thread delays storing a new committed position, in order to combine it with the write of the next
/// operation. If no operation arrives within this time, the position is written separately.
const COMMITTED_WAIT: Duration = Duration::from_secs(1);
/// An idle log stores its committed position again after this time. Otherwise a hanging disk would go unnoticed until
/// the next change needs it.
const IDLE_PROBE: Duration = Duration::from_secs(2);
/// A batch takes no further operations once it has this many bytes.
const BATCH_BYTES: usize = 8 << 20;

/// Reports the completion of an operation.
pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// An operation for the writer thread, which executes operations in queue order.
pub(super) enum Operation {
    /// Appends entries after the last one.
    Append { entries: Vec<Entry>, callback: IOFlushed<TypeConfig> },
    /// Saves the vote.
    SaveVote { vote: Vote, done: Done },

    /// Removes the entries `next..`.
    Truncate { next: u64, done: Done },
    /// Removes all entries up to and including `upto`.
    Purge { upto: LogId, done: Done },
}

/// The handle of the writer thread. Dropping the handle stops the thread.
pub(super) struct Writer {
    queue: Option<Sender<Operation>>,
    thread: Option<JoinHandle<()>>,
    writes: Arc<LogWrites>,
}

impl Writer {
    pub(super) fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let (queue, operations) = channel();
        let committed = shared.positions.lock().committed;
        let writes = shared.writes.clone();
        let (position, sequence) = (SyncedPosition::of(&shared.directory), shared.db.latest_sequence_number());
        let thread = Thread { shared, failed: None, committed, synced: Instant::now(), position, sequence };
        let run = move || thread.run(&operations);
        let thread = std::thread::Builder::new().name("raft-log".into()).spawn(run)?;
        Ok(Self { queue: Some(queue), thread: Some(thread), writes })
    }

    pub(super) fn submit(&self, operation: Operation) -> io::Result<()> {
        let gone = || io::Error::other("the raft log's writer thread has exited");
        self.writes.queue();
        self.queue.as_ref().ok_or_else(gone)?.send(operation).map_err(|_| gone())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Thread {
    shared: Arc<Shared>,
    failed: Option<String>,
    /// The committed position that was written last. An outdated position only makes a restart slower.
    committed: Option<LogId>,
    /// When the last write ended.
    synced: Instant,
    /// Records `sequence` after the next write. Any damage within the newest write thus counts as a torn write.
    position: SyncedPosition,
    /// RocksDB's sequence number after the last write that contained an operation.
    sequence: u64,
}

/// A caller to notify once the batch is written.
enum Waiting {
    Callback(IOFlushed<TypeConfig>),
    Done(Done),
}

#[derive(Default)]
struct Batch {
    writes: WriteBatch,
    bytes: usize,
    appended: u64,
    waiting: Vec<Waiting>,
    /// After this batch is written, the database contains the entries below this index.
    written: Option<u64>,
}

impl Thread {
    fn run(mut self, operations: &Receiver<Operation>) {
        crate::runtime::raise_priority();
        loop {
            match operations.recv_timeout(COMMITTED_WAIT) {
                Ok(first) => self.write(Some(first), operations),
                Err(RecvTimeoutError::Timeout) => self.write(None, operations),
                Err(RecvTimeoutError::Disconnected) => return self.write(None, operations),
            }
        }
    }

    fn write(&mut self, first: Option<Operation>, operations: &Receiver<Operation>) {
        let mut batch = Batch::default();
        // The committed position is read before the queue is drained. The entries up to that position, and any
        // truncation that preceded those entries, have been queued by now. The position therefore never reaches the
        // disk before the entries that it covers.
        let committed = self.shared.positions.lock().committed;
        let mut next = first.or_else(|| operations.try_recv().ok());
        let mut result = Ok(());
        while let Some(operation) = next {
            result = result.and_then(|()| batch.add(operation));
            next = if batch.bytes < BATCH_BYTES && result.is_ok() { operations.try_recv().ok() } else { None };
        }
        let is_due = self.committed != committed || (self.failed.is_none() && self.synced.elapsed() >= IDLE_PROBE);
        if batch.bytes < BATCH_BYTES && is_due {
            self.committed = committed;
            result = result
                .and_then(|()| record::encode(COMMITTED, &committed))
                .map(|value| batch.writes.put(COMMITTED, value));
        }
        let Batch { writes, appended, waiting, written, .. } = batch;
        // A write of the position alone counts like an operation.
        if waiting.is_empty() {
            self.shared.writes.queue();
        }
        let result = result.and_then(|()| self.commit(writes, appended, !waiting.is_empty()));
        self.shared.writes.end(waiting.len().max(1) as u64);
        if let Err(error) = &result {
            tracing::error!(%error, folder = %self.shared.directory.display(), "cannot write the raft log");
            if self.failed.is_none() && waiting.is_empty() {
                self.shared.writes.unreported_failure.get_or_init(|| format!("cannot write the raft log: {error}"));
            }
            self.failed.get_or_insert_with(|| error.to_string());
        } else if let Some(written) = written {
            self.shared.tail.write().set_written(written);
        }
        for waiter in waiting {
            let result = result.as_ref().map(|_| ()).map_err(|e| io::Error::new(e.kind(), e.to_string()));
            match waiter {
                Waiting::Callback(callback) => callback.io_completed(result),
                Waiting::Done(done) => drop(done.send(result)),
            }
        }
    }

    fn commit(&mut self, writes: WriteBatch, appended: u64, has_operations: bool) -> io::Result<()> {
        if writes.is_empty() {
            return Ok(());
        }
        if let Some(failure) = &self.failed {
            return Err(io::Error::other(format!("an earlier write to the raft log failed: {failure}")));
        }
        let mut options = WriteOptions::default();
        options.set_sync(true);
        let start = Instant::now();
        let _waiting = (self.shared.disk.begin(), stalls::begin(Activity::Log));
        self.shared.db.write_opt(writes, &options).map_err(io::Error::other)?;
        metrics::log_synced(start.elapsed(), appended);
        self.synced = Instant::now();
        self.position.record(self.sequence);
        if has_operations {
            self.sequence = self.shared.db.latest_sequence_number();
        }
        Ok(())
    }
}

impl Batch {
    fn add(&mut self, operation: Operation) -> io::Result<()> {
        match operation {
            Operation::Append { entries, callback } => {
                self.waiting.push(Waiting::Callback(callback));
                for entry in &entries {
                    let key = entry_key(entry.log_id.index);
                    self.writes.put(key, record::encode(&key, entry)?);
                    self.bytes += entry_bytes(entry);
                    self.written = Some(entry.log_id.index + 1);
                }
                self.appended += entries.len() as u64;
            }
            Operation::SaveVote { vote, done } => {
                self.waiting.push(Waiting::Done(done));
                self.writes.put(VOTE, record::encode(VOTE, &vote)?);
            }

            Operation::Truncate { next, done } => {
                self.waiting.push(Waiting::Done(done));
                self.writes.delete_range(&entry_key(next)[..], ENTRY_END);
                self.written = Some(next);
            }
            Operation::Purge { upto, done } => {
                self.waiting.push(Waiting::Done(done));
                self.writes.put(PURGED, record::encode(PURGED, &upto)?);
                self.writes.delete_range(entry_key(0), entry_key(upto.index + 1));
            }
        }
        Ok(())
    }
}
