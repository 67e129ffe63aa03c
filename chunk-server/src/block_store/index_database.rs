//! The ordered key-value store underneath an index. The real implementation is RocksDB without a write-ahead log, and
//! simulations substitute an in-memory database.
//!
//! Errors distinguish corruption from all other failures, because only a corrupt index may be discarded. RocksDB
//! detects some corruption only when it reads the affected data, long after the database was opened. In that case, a
//! marker file in the directory causes a rebuild at the next start.
//!
//! Durability: a crash preserves a prefix of the writes, which includes at least all writes before the last completed
//! [`IndexDatabase::flush`]. Each write survives either completely or not at all.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Once;

use cairn_proto::limits::{DATABASE_LOG_FILE_BYTES, DATABASE_LOG_FILES, DATABASE_MANIFEST_BYTES};
use cairn_runtime::synced_position::SyncedPosition;
use cairn_runtime::{durable_file, page_cache};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, Direction, Env, ErrorKind, IteratorMode, Options, ReadOptions,
    ReadTier, WriteBatch, WriteOptions,
};

use super::index_error::IndexError;

const CACHE_BYTES: usize = 64 << 20;
const WRITE_BUFFER_BYTES: usize = 16 << 20;
/// The marker file for a damaged index. It contains a description of the damage.
const DAMAGE_MARK: &str = "damaged.txt";

/// Puts (`Some`) and deletes (`None`).
pub type Writes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// A callback that receives keys and values in order until it returns `Break`.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// An ordered key-value store.
pub trait IndexDatabase: Send + Sync + 'static {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError>;
    /// Returns the value of a key if it can be found without waiting for the disk.
    fn get_cached(&self, key: &[u8]) -> Option<Vec<u8>>;
    /// Applies the writes atomically and in order.
    fn write(&self, writes: Writes) -> Result<(), IndexError>;
    /// Visits keys and values in order, starting at `from`, until the visitor returns `Break`.
    fn scan(&self, from: &[u8], visit: Visit<'_>) -> Result<(), IndexError>;
    /// Makes all earlier writes durable.
    fn flush(&self) -> Result<(), IndexError>;
}

/// A RocksDB database in a directory.
pub struct RocksIndex {
    db: DB,
    writes: WriteOptions,
    cached_reads: ReadOptions,
    directory: PathBuf,
    marked: Once,
    /// The sequence number of the last flushed write.
    synced: SyncedPosition,
}

impl RocksIndex {
    /// Opens the database, or creates it if it does not exist.
    pub fn open(directory: &Path) -> Result<Self, IndexError> {
        let io = |error: std::io::Error| IndexError::Database(format!("{}: {error}", directory.display()));
        match durable_file::read_to_string(&directory.join(DAMAGE_MARK)) {
            Ok(what) => return Err(IndexError::Damaged(what)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(io(error.source)),
        }
        // After a failed sync, the page cache may contain data of the database files that never reached the disk. Drop
        // the cached pages, so that RocksDB reads what is really on the disk.
        page_cache::settle_folder(directory).map_err(io)?;
        let synced = SyncedPosition::of(directory);
        let flushed = synced.read();
        let is_new = flushed == 0 && !directory.join("CURRENT").exists();
        let db = DB::open(&options(), directory).map_err(|error| match of_kind(&error) {
            // A new database has no data that could be damaged.
            IndexError::Damaged(text) if is_new => IndexError::Database(text),
            other => other,
        })?;
        // An earlier state would list deleted replicas, whose space has been reclaimed, as intact.
        if db.latest_sequence_number() < flushed {
            return Err(IndexError::Damaged(format!("the MANIFEST in {} was truncated", directory.display())));
        }
        let mut writes = WriteOptions::default();
        writes.disable_wal(true);
        let mut cached_reads = ReadOptions::default();
        cached_reads.set_read_tier(ReadTier::BlockCache);
        Ok(Self { db, writes, cached_reads, directory: directory.to_owned(), marked: Once::new(), synced })
    }

    /// Classifies an error of the open database. If the error indicates corruption, this method also writes the marker
    /// file that causes a rebuild at the next start.
    fn failed(&self, error: rocksdb::Error) -> IndexError {
        let error = of_kind(&error);
        if let IndexError::Damaged(what) = &error {
            self.marked.call_once(|| {
                if let Err(error) = durable_file::write(&self.directory.join(DAMAGE_MARK), what.as_bytes()) {
                    tracing::warn!(
                        %error,
                        "cannot mark the index as damaged; delete the index directory before the next start"
                    );
                }
            });
        }
        error
    }
}

impl IndexDatabase for RocksIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        self.db.get(key).map_err(|error| self.failed(error))
    }

    fn get_cached(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.db.get_opt(key, &self.cached_reads).ok()?
    }

    fn write(&self, writes: Writes) -> Result<(), IndexError> {
        let mut batch = WriteBatch::default();
        for (key, value) in writes {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        self.db.write_opt(batch, &self.writes).map_err(|error| self.failed(error))
    }

    fn scan(&self, from: &[u8], visit: Visit<'_>) -> Result<(), IndexError> {
        for item in self.db.iterator(IteratorMode::From(from, Direction::Forward)) {
            let (key, value) = item.map_err(|error| self.failed(error))?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), IndexError> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush().map_err(|error| self.failed(error))?;
        self.synced.record(sequence);
        Ok(())
    }
}

/// Classifies a RocksDB error by its text, which begins with the kind of error and continues with the operating
/// system's message.
fn of_kind(error: &rocksdb::Error) -> IndexError {
    let text = error.to_string();
    let says = |what: &str| error.kind() == ErrorKind::IOError && text.contains(what);
    // RocksDB reports some resource and permission errors as corruption. Check for these errors first, because they
    // must not cause a rebuild.
    let is_refused = ["Too many open files", "Permission denied", "Cannot allocate memory"];
    if is_refused.iter().any(|refusal| text.contains(refusal)) {
        IndexError::Database(text)
    } else if says("No space left on device") || says("Disk quota exceeded") {
        IndexError::Full(text)
    } else if error.kind() == ErrorKind::Corruption || says("No such file or directory") {
        // The data is corrupt, or a file that the database references is missing.
        IndexError::Damaged(text)
    } else {
        IndexError::Database(text)
    }
}

/// Provides one thread for flushes and one for compactions for each disk. All databases of a process share these
/// threads, and with only one of each kind, a disk that hangs would stop the indexes of all disks.
pub(crate) fn provide_threads(disks: usize) -> Result<(), IndexError> {
    let mut shared = Env::new().map_err(|error| of_kind(&error))?;
    shared.set_high_priority_background_threads(disks as i32);
    shared.set_low_priority_background_threads(disks as i32);
    Ok(())
}

fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_background_jobs(2);
    options.set_max_open_files(256);
    options.set_max_log_file_size(DATABASE_LOG_FILE_BYTES);
    options.set_keep_log_file_num(DATABASE_LOG_FILES);
    options.set_max_manifest_file_size(DATABASE_MANIFEST_BYTES);
    options.set_compression_type(DBCompressionType::None);
    let mut table = BlockBasedOptions::default();
    table.set_bloom_filter(10.0, false);
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(5);
    options.set_block_based_table_factory(&table);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_disk_gets_a_thread_of_each_kind_and_opening_an_index_removes_none() {
        provide_threads(3).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let _db = DB::open(&options(), directory.path()).unwrap();
        for kind in ["rocksdb:high", "rocksdb:low"] {
            let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
            let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
            assert_eq!(names.filter(|name| name.trim() == kind).count(), 3, "{kind}");
        }
    }

    #[test]
    fn a_cached_lookup_never_reads_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let (index, value) = (RocksIndex::open(directory.path()).unwrap(), Some(vec![2]));
        index.write(vec![(vec![1], value.clone())]).unwrap();
        assert_eq!(index.get_cached(&[1]), value);
        index.flush().unwrap();
        assert_eq!(index.get_cached(&[1]), None);
        assert_eq!(index.get(&[1]).unwrap(), value);
        assert_eq!(index.get_cached(&[1]), value);
    }

    /// Checks the options file that RocksDB writes next to its data, which shows the options that actually took effect.
    #[test]
    fn what_the_database_writes_about_itself_is_bounded() {
        let directory = tempfile::tempdir().unwrap();
        let _index = RocksIndex::open(directory.path()).unwrap();
        let options = std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
        let options = options.filter(|path| path.to_string_lossy().contains("OPTIONS-")).max().unwrap();
        let options = std::fs::read_to_string(options).unwrap();
        for bound in ["max_log_file_size=4194304", "keep_log_file_num=3", "max_manifest_file_size=16777216"] {
            assert!(options.contains(&format!("  {bound}\n")), "{bound}: {options}");
        }
    }
}
