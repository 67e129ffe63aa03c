//! The Raft log. A separate RocksDB database stores the entries, the vote, and the committed and purged positions.
//!
//! One thread ([`writer`]) performs all writes in order, and one sync covers all waiting writes. Everything that was
//! reported to openraft as flushed survives a power loss, in order and without holes. A log with a hole or a damaged
//! record fails to open ([`examination`]). A torn write at the end of RocksDB's write-ahead log was never acknowledged
//! and is dropped ([`torn_tail`]).

mod examination;
mod reader;
pub(crate) mod record;
mod shared;
mod space;
mod tail;
#[cfg(test)]
mod tests;
pub(crate) mod torn_tail;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_runtime::durable_file;
use cairn_runtime::service_notify::DiskWait;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use rocksdb::{BlockBasedOptions, Cache, DB, DBCompressionType, DBRecoveryMode, Options};
use tokio::sync::oneshot;

pub(crate) use self::examination::ExaminedLog;
pub use self::reader::LogReader;
use self::shared::Shared;
pub(crate) use self::space::LogSpace;
use self::tail::Tail;
pub(crate) use self::tail::entry_bytes;
use self::writer::{Done, Operation, Writer};
use super::damage;
use super::disk_space::sizes::{Kind, Sizes};
use super::log_writes::{CountingLog, LogWrites};
use super::types::{Entry, LogId, TypeConfig, Vote};

/// The size of the block cache, in bytes. The cache helps when the leader reads old entries for a follower that lags
/// behind.
const CACHE_BYTES: usize = 16 << 20;

/// A function that returns the highest index that may be purged. A restart still needs the entries above that index.
pub type PurgeLimit = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The log of this server.
pub struct RaftLog {
    shared: Arc<Shared>,
    writer: Writer,
    purge_limit: Option<PurgeLimit>,
}

impl RaftLog {
    /// Opens or creates the log in a directory, and reads and verifies every entry.
    pub fn open(directory: &Path) -> io::Result<Self> {
        Self::open_examined(ExaminedLog::of(directory, false)?)
    }

    /// Opens or creates a log that has passed its examination.
    pub(crate) fn open_examined(examined: ExaminedLog) -> io::Result<Self> {
        let (directory, positions) = examined.finish()?;
        // The directory is created here because RocksDB, which could also create it, does not sync the parent
        // directory.
        durable_file::create_directory(&directory).map_err(io::Error::other)?;
        let sizes = Sizes::at(Kind::Log, &directory);
        let db = DB::open(&options(&sizes)?, &directory).map_err(damage::of_database);
        let db = db.map_err(|error| damage::within(&directory, &error))?;
        let next = positions.last.as_ref().map_or(0, |last| last.index + 1);
        let shared = Arc::new(Shared {
            db,
            sizes,
            directory,
            tail: RwLock::new(Tail::new(next)),
            positions: Mutex::new(positions),
            disk: DiskWait::default(),
            writes: Arc::default(),
        });
        let writer = Writer::start(shared.clone())?;
        Ok(Self { shared, writer, purge_limit: None })
    }

    /// Makes the log refuse to purge entries above the index that `limit` returns.
    pub fn limit_purge(&mut self, limit: PurgeLimit) {
        self.purge_limit = Some(limit);
    }

    /// Returns the indicator that shows whether the writer thread is waiting for the disk.
    pub fn disk_wait(&self) -> &DiskWait {
        &self.shared.disk
    }

    /// Returns access to the space that the log takes.
    pub(crate) fn space(&self) -> LogSpace {
        LogSpace(self.shared.clone())
    }

    /// Returns a reader for the log.
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.shared.clone())
    }

    async fn run(&self, operation: impl FnOnce(Done) -> Operation) -> io::Result<()> {
        let (done, finished) = oneshot::channel();
        self.writer.submit(operation(done))?;
        finished.await.map_err(|_| io::Error::other("the raft log's writer thread has exited"))?
    }
}

impl CountingLog for RaftLog {
    fn writes(&self) -> Arc<LogWrites> {
        self.shared.writes.clone()
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let positions = self.shared.positions.lock();
        Ok(LogState { last_purged_log_id: positions.purged, last_log_id: positions.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.run(|done| Operation::SaveVote { vote, done }).await?;
        self.shared.positions.lock().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.positions.lock().committed = committed;
        // The writer thread stores the committed position later. Waking the thread now would add a thread switch to
        // every commit.
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.positions.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut tail = self.shared.tail.write();
            // An empty log accepts any first index, because openraft's test suite starts logs at index 1. A log that
            // starts at an unexpected index is rejected the next time that it is opened.
            if self.shared.positions.lock().last.is_none()
                && let Some(first) = entries.first()
            {
                tail.purge(first.index());
            }
            for entry in &entries {
                if entry.index() != tail.next() {
                    let (index, next) = (entry.index(), tail.next());
                    return Err(io::Error::other(format!(
                        "raft log: cannot append entry {index}, because the next index is {next}"
                    )));
                }
                tail.push(entry.clone());
            }
        }
        if let Some(last) = entries.last() {
            self.shared.positions.lock().last = Some(last.log_id());
        }
        self.writer.submit(Operation::Append { entries, callback })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let next = last.map_or(0, |last| last.index + 1);
        if next >= self.shared.tail.read().next() {
            return Ok(());
        }
        // Wait for the truncation to finish, because a reader must not find the old entries in the database.
        self.run(|done| Operation::Truncate { next, done }).await?;
        self.shared.tail.write().truncate(next);
        let purged = self.shared.positions.lock().purged;
        let before = next.checked_sub(1).filter(|before| purged.is_none_or(|purged| purged.index < *before));
        let last = match before {
            Some(before) => self.reader().try_get_log_entries(before..next).await?.first().map(|entry| entry.log_id()),
            None => purged,
        };
        self.shared.positions.lock().last = last;
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        if let Some(limit) = &self.purge_limit
            && upto.index > limit()
        {
            let limit = limit();
            return Err(io::Error::other(format!(
                "raft log: purging up to entry {} would lose data, because the state machine is durable only up to \
                 entry {limit}",
                upto.index
            )));
        }
        {
            let mut positions = self.shared.positions.lock();
            positions.purged = positions.purged.max(Some(upto));
            positions.last = positions.last.max(Some(upto));
        }
        self.shared.tail.write().purge(upto.index + 1);
        self.run(|done| Operation::Purge { upto, done }).await
    }
}

fn options(sizes: &Sizes) -> io::Result<Options> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_format_version(6);
    let mut options = sizes.options().map_err(io::Error::other)?;
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
    // With this option, RocksDB also detects a missing write-ahead log, unless it is the newest one.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_write_buffer_number(3);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(3);
    Ok(options)
}
