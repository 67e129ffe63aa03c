//! An in-memory Raft log for simulations, with the crash semantics of the real log. [`LogDisk::crash`] discards
//! unsynced changes, and no write is reported as complete before it is synced. A sync takes simulated time, and writes
//! that arrive during a sync wait for the next one, as in a group commit.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use futures::{Stream, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::log::PurgeLimit;
use super::log_writes::{CountingLog, LogWrites};
use super::types::{Entry, LogId, TypeConfig, Vote};

/// Returns the duration of the next sync.
pub type SyncTime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The maximum number of entries in one replication message.
const REPLICATION_ENTRIES: usize = 64;

/// The interval at which an operation checks whether a hanging disk has returned.
const HANG_INTERVAL: Duration = Duration::from_millis(10);

/// What waits while a disk hangs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hang {
    /// No sync of the log ends.
    pub syncs: bool,
    /// No entry is applied. A simulation has only one thread, which the state itself must not block. The entries are
    /// therefore held up on their way from the log to the state machine.
    pub applies: bool,
}

/// The simulated disk, with its synced and unsynced changes. It outlives the individual runs of a server.
pub struct LogDisk {
    state: Mutex<State>,
    sync_time: SyncTime,
    bug: Option<Bug>,
}

/// A bug that can be injected into the log, to check that the tests detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Appends are reported as complete before they are synced.
    AcknowledgesEarly,
    /// A restarted server trusts what it reads from the page cache.
    TrustsCache,
}

#[derive(Default)]
struct State {
    now: Contents,
    durable: Contents,
    unsynced: VecDeque<Change>,
    waiting: Vec<Waiting>,
    syncing: bool,
    run: u64,
    fails: bool,
    hang: Hang,
    /// Whether a sync has failed. After a failed sync, RocksDB accepts no more writes, and after a restart it reads
    /// nothing that follows the failed write.
    has_hole: bool,
}

#[derive(Clone, Default)]
struct Contents {
    entries: BTreeMap<u64, Entry>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

#[derive(Clone)]
enum Change {
    Append(Vec<Entry>),
    Vote(Vote),
    Committed(Option<LogId>),
    Truncate(u64),
    Purge(LogId),
}

enum Waiting {
    Callback(IOFlushed<TypeConfig>),
    Done(oneshot::Sender<io::Result<()>>),
}

/// The log of one run of a server.
#[derive(Clone)]
pub struct MemoryLog {
    disk: Arc<LogDisk>,
    run: u64,
    purge_limit: PurgeLimit,
    writes: Arc<LogWrites>,
}

impl LogDisk {
    /// Creates an empty log.
    pub fn new(sync_time: SyncTime) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), sync_time, bug: None })
    }

    /// Creates an empty log with an injected bug.
    pub fn with_bug(sync_time: SyncTime, bug: Bug) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), sync_time, bug: Some(bug) })
    }

    /// Makes the next sync fail as it does on Linux. The error is reported once and the pages are marked clean, so no
    /// later sync writes them. The pages remain readable from the page cache until the power fails.
    pub fn fail_next_sync(&self) {
        self.state.lock().fails = true;
    }

    /// Returns whether a sync failure has been requested and has not happened yet.
    pub fn is_about_to_fail(&self) -> bool {
        self.state.lock().fails
    }

    /// Makes the disk hang, or work again.
    pub fn set_hang(&self, hang: Hang) {
        self.state.lock().hang = hang;
    }

    async fn wait_while(&self, hangs: fn(Hang) -> bool) {
        while hangs(self.hang()) {
            tokio::time::sleep(HANG_INTERVAL).await;
        }
    }

    fn hang(&self) -> Hang {
        self.state.lock().hang
    }

    /// Erases the disk. Call [`Self::detach`] first.
    pub fn wipe(&self) {
        let mut state = self.state.lock();
        *state = State { run: state.run, ..State::default() };
    }

    /// Simulates a process restart without a power loss. The kernel still writes the unsynced changes. Call
    /// [`Self::detach`] first. The next process sees only what is on the disk. If a sync has failed, the disk lacks
    /// some changes that were still readable from the page cache.
    pub fn restart(&self) {
        let mut state = self.state.lock();
        state.end_run(usize::MAX);
        if self.bug != Some(Bug::TrustsCache) {
            state.now = state.durable.clone();
        }
    }

    /// Invalidates the handles of a process that is about to exit.
    pub fn detach(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.run += 1;
            state.syncing = false;
            std::mem::take(&mut state.waiting)
        };
        // Drop the waiters outside the lock, because they may access the disk again.
        drop(waiting);
    }

    /// Simulates a power loss. Only the first `keep` unsynced changes survive. Call [`Self::detach`] first.
    pub fn crash(&self, keep: usize) {
        let mut state = self.state.lock();
        state.end_run(keep);
        state.now = state.durable.clone();
    }

    /// Returns whether the command with this timestamp would survive a power loss now. A purged command counts as
    /// durable, because it is part of the state.
    pub fn has_durably(&self, stamp: Timestamp) -> bool {
        let state = self.state.lock();
        for entry in state.durable.entries.values().rev() {
            let EntryPayload::Normal(batch) = &entry.payload else { continue };
            let Ok(commands) = batch.commands() else { continue };
            if commands.iter().any(|command| command.time == stamp) {
                return true;
            }
            // Timestamps increase along the log. If this entry is older than `stamp`, no earlier entry can contain the
            // command.
            if commands.iter().all(|command| command.time < stamp) {
                return false;
            }
        }
        state.durable.purged.is_some()
    }

    /// Returns the number of changes that a crash could lose.
    pub fn unsynced(&self) -> usize {
        self.state.lock().unsynced.len()
    }
}

impl State {
    /// Writes the first `keep` unsynced changes to the disk. Writes nothing if an earlier sync has failed, because
    /// RocksDB would not read past the failed write.
    fn end_run(&mut self, keep: usize) {
        let keep = if std::mem::take(&mut self.has_hole) { 0 } else { keep };
        std::mem::take(&mut self.unsynced).into_iter().take(keep).for_each(|change| self.durable.take(change));
    }
}

impl Contents {
    fn take(&mut self, change: Change) {
        match change {
            Change::Append(entries) => self.entries.extend(entries.into_iter().map(|entry| (entry.index(), entry))),
            Change::Vote(vote) => self.vote = Some(vote),
            Change::Committed(committed) => self.committed = committed,
            Change::Truncate(next) => drop(self.entries.split_off(&next)),
            Change::Purge(upto) => {
                self.purged = self.purged.max(Some(upto));
                self.entries = self.entries.split_off(&(upto.index + 1));
            }
        }
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id()).or(self.purged)
    }
}

impl MemoryLog {
    /// Opens the log with the current contents of the disk. The log refuses to purge entries above `purge_limit`.
    pub fn open(disk: Arc<LogDisk>, purge_limit: PurgeLimit) -> Self {
        let run = disk.state.lock().run;
        Self { disk, run, purge_limit, writes: Arc::default() }
    }

    fn write(&self, change: Change, waiting: Option<Waiting>) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        if state.run != self.run {
            return Err(io::Error::other("the server that owns this log has crashed"));
        }
        state.now.take(change.clone());
        state.unsynced.push_back(change);
        state.waiting.extend(waiting);
        self.writes.queue();
        if !std::mem::replace(&mut state.syncing, true) {
            cairn_runtime::task::spawn(sync(self.disk.clone(), self.run, self.writes.clone()));
        }
        Ok(())
    }

    async fn write_through(&self, change: Change) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        self.write(change, Some(Waiting::Done(done)))?;
        synced.await.map_err(|_| io::Error::other("the server that owns this log has crashed"))?
    }
}

fn failed() -> io::Error {
    io::Error::other("fdatasync of the log failed")
}

/// Syncs until there is nothing left to sync.
async fn sync(disk: Arc<LogDisk>, run: u64, writes: Arc<LogWrites>) {
    loop {
        let (count, waiting) = {
            let mut state = disk.state.lock();
            if state.run != run {
                return;
            }
            if state.unsynced.is_empty() {
                state.syncing = false;
                return;
            }
            (state.unsynced.len(), std::mem::take(&mut state.waiting))
        };
        tokio::time::sleep((disk.sync_time)()).await;
        disk.wait_while(|hang| hang.syncs).await;
        writes.end(count as u64);
        let fails = {
            let mut state = disk.state.lock();
            if state.run != run {
                return;
            }
            let fails = std::mem::take(&mut state.fails) || state.has_hole;
            state.has_hole = fails;
            for _ in 0..count {
                if let Some(change) = state.unsynced.pop_front().filter(|_| !fails) {
                    state.durable.take(change);
                }
            }
            fails
        };
        for waiter in waiting {
            match waiter {
                Waiting::Callback(callback) if fails => callback.io_completed(Err(failed())),
                Waiting::Callback(callback) => callback.io_completed(Ok(())),
                Waiting::Done(done) => drop(done.send(if fails { Err(failed()) } else { Ok(()) })),
            }
        }
    }
}

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.disk.state.lock().now.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let entries = Vec::from_iter(self.disk.state.lock().now.entries.range(range).map(|(_, it)| Ok(it.clone())));
        self.disk.wait_while(|hang| hang.applies).await;
        stream::iter(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let state = self.disk.state.lock();
        Ok(state.now.entries.range(start..end).take(REPLICATION_ENTRIES).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.disk.state.lock().now.vote)
    }
}

impl CountingLog for MemoryLog {
    fn writes(&self) -> Arc<LogWrites> {
        self.writes.clone()
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.disk.state.lock();
        Ok(LogState { last_purged_log_id: state.now.purged, last_log_id: state.now.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.write_through(Change::Vote(*vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.write(Change::Committed(committed), None)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.disk.state.lock().now.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if let Some(first) = entries.first() {
            let last = self.disk.state.lock().now.last();
            if last.is_some_and(|last| last.index + 1 != first.index()) {
                return Err(io::Error::other(format!("raft log: entries are missing before entry {}", first.index())));
            }
        }
        if self.disk.bug == Some(Bug::AcknowledgesEarly) {
            self.write(Change::Append(entries), None)?;
            callback.io_completed(Ok(()));
            return Ok(());
        }
        self.write(Change::Append(entries), Some(Waiting::Callback(callback)))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.write_through(Change::Truncate(last.map_or(0, |last| last.index + 1))).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let limit = (self.purge_limit)();
        if upto.index > limit {
            let index = upto.index;
            return Err(io::Error::other(format!(
                "raft log: cannot purge up to entry {index}, because the state is durable only up to entry {limit}"
            )));
        }
        self.write_through(Change::Purge(upto)).await
    }
}
