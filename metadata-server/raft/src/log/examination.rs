//! Reads and verifies a whole log before it is opened. A refusal leaves all files as they were found.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use cairn_proto::clock::Timestamp;
use cairn_runtime::page_cache;
use cairn_runtime::synced_position::SyncedPosition;
use rocksdb::{DBRecoveryMode, Options};
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::reader;
use super::shared::Positions;
use super::torn_tail::{self, TornWrite};
use crate::damage::{self, damage};

/// A log that is intact in itself, or does not exist yet. No other process can open it meanwhile.
pub(crate) struct ExaminedLog {
    pub(crate) positions: Positions,
    /// The time of the last command.
    pub(crate) newest: Option<Timestamp>,
    directory: PathBuf,
    write_ahead_logs: Vec<PathBuf>,
    torn: Option<TornWrite>,
    _lock: Option<File>,
}

impl ExaminedLog {
    /// Examines the log in a directory. Unless `is_created`, its creation may not have begun or ended.
    pub(crate) fn of(directory: &Path, is_created: bool) -> io::Result<Self> {
        drop(lock(directory)?);
        // An earlier process may have left data that is only in the page cache. The log may trust only data that has
        // reached the disk.
        page_cache::settle_folder(directory).map_err(|error| damage::within(directory, &error))?;
        // Closing any descriptor of the file releases the lock, so it can be held only from here on.
        let lock = lock(directory)?;
        let logs = if directory.try_exists()? { torn_tail::write_ahead_logs(directory)? } else { Vec::new() };
        let synced = SyncedPosition::of(directory).read();
        let mut log = Self {
            positions: Positions::default(),
            newest: None,
            directory: directory.to_owned(),
            torn: torn_tail::find(&logs)?,
            write_ahead_logs: logs,
            _lock: lock,
        };
        if !is_created && synced == 0 && log.write_ahead_logs.is_empty() {
            return Ok(log);
        }
        damage::require(&directory.join("CURRENT"))?;
        if log.write_ahead_logs.is_empty() {
            return Err(damage(format!("the write-ahead log {}/*.log is missing", directory.display())));
        }
        torn_tail::check_manifest(&damage::manifest(directory))?;
        let mut options = Options::default();
        options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
        options.set_track_and_verify_wals_in_manifest(true);
        let db = damage::open_read_only(&options, directory).map_err(|error| damage::in_database(directory, &error))?;
        if db.latest_sequence_number() < synced {
            return Err(log.lacks("writes that were synced"));
        }
        (log.positions, log.newest) = reader::recover(&db).map_err(|error| damage::in_database(directory, &error))?;
        Ok(log)
    }

    /// Returns the error for a log that should contain `what`.
    pub(crate) fn lacks(&self, what: &str) -> io::Error {
        let files = self.write_ahead_logs.iter().map(|file| format!("{} or ", file.display()));
        let (files, manifest) = (String::from_iter(files), damage::manifest(&self.directory));
        damage(format!("the raft log lacks {what}: {files}{} was truncated or replaced", manifest.display()))
    }

    /// Removes the torn write, and releases the directory for RocksDB.
    pub(super) fn finish(self) -> io::Result<(PathBuf, Positions)> {
        self.torn.map_or(Ok(()), TornWrite::discard).map_err(|error| damage::within(&self.directory, &error))?;
        Ok((self.directory, self.positions))
    }
}

/// Takes RocksDB's own lock, because the files of a running server can look damaged.
fn lock(directory: &Path) -> io::Result<Option<File>> {
    let path = directory.join("LOCK");
    let file = match File::options().write(true).open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(|error| damage::within(&path, &error))?,
    };
    match rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::AGAIN | Errno::ACCESS) => Err(io::Error::other(format!(
            "{} is locked by another process. If the server is running, stop it first",
            path.display()
        ))),
        Err(error) => Err(damage::within(&path, &error.into())),
    }
}
