//! The production engine, based on RocksDB. RocksDB's write-ahead log is disabled, because the Raft log serves that
//! purpose. Every batch records the applied position in the Raft log (the batch's mark). A batch is always in a single
//! memtable, and memtables are flushed in order. After a crash, the database therefore contains all batches up to some
//! point and no later batch. The state becomes durable only through [`StorageEngine::flush`], a checkpoint, or
//! RocksDB's own flushes. Each flush syncs the table file and the manifest.

pub(crate) mod examination;
#[cfg(test)]
mod model_tests;
mod shared_empty_ranges;
mod space;
#[cfg(test)]
mod tombstone_tests;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use cairn_proto::limits::DATABASE_LOG_FILES;
use cairn_proto::tunables::tunables;
use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, DBRawIterator, ErrorKind, Options,
    ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteOptions,
};

use self::shared_empty_ranges::SharedEmptyRanges;
use crate::disk_space::sizes::{self, Kind, Sizes};
use cairn_meta_namespace::storage::empty_ranges::Split;
use cairn_meta_namespace::storage::engine::{
    Changes, Footprint, MARK_KEY, Mark, OpenEngine, StorageEngine, reject_reserved,
};
use cairn_meta_namespace::storage::is_background;
use cairn_meta_namespace::storage::scan_range::{ScanRange, successor};
use cairn_meta_namespace::storage::skipping_scan::{self, Pass, Tombstoned};
use cairn_meta_namespace::storage::{ReadView, StorageError, Visit};

/// The size of a window of consecutive keys. If half of the keys in such a window are tombstones, the table file is
/// compacted without delay. The cache of empty ranges is not enough to keep scans fast, because that cache is bounded
/// and does not survive a restart.
const TOMBSTONE_WINDOW_KEYS: usize = 16_384;
/// The number of keys after which a background scan stops adding blocks to the cache. A shorter scan is really a
/// lookup, and still fills the cache. Otherwise lookups of neighbouring keys would each read and decompress the same
/// block.
const CACHED_BACKGROUND_KEYS: usize = 16;
/// The size of the block cache while the server is stopped, in bytes.
const OFFLINE_CACHE_BYTES: usize = 64 << 20;

/// An engine that keeps the state in a RocksDB directory.
pub struct RocksEngine {
    database: Arc<Database>,
    /// The state after the last commit. All readers share it, because RocksDB takes its global mutex to create a
    /// snapshot, and again to release it.
    current: RwLock<Arc<RocksView>>,
    last: Mutex<Option<Mark>>,
    durable: AtomicU64,
    sizes: Sizes,
}

/// The open database, which views keep alive. A retired database removes its directory when it is dropped.
struct Database {
    // `drop` closes the database explicitly before it removes the directory.
    db: Option<DB>,
    directory: PathBuf,
    retired: AtomicBool,
    empty_ranges: SharedEmptyRanges,
}

impl RocksEngine {
    /// Opens or creates the database in a directory. Blocks are cached in `cache`, which several engines may share.
    pub fn open(directory: &Path, cache: &Cache) -> Result<Self, StorageError> {
        Self::open_with(directory, cache, 1)
    }

    fn open_with(directory: &Path, cache: &Cache, compaction_threads: usize) -> Result<Self, StorageError> {
        let sizes = Sizes::at(Kind::State, directory);
        let db = options(&sizes, cache, compaction_threads).and_then(|options| DB::open(&options, directory));
        let db = db.map_err(|e| context(directory, &e))?;
        let last = db.get(MARK_KEY).map_err(|e| context(directory, &e))?;
        let last = last.map(|bytes| Mark::decode(&bytes)).transpose()?;
        // Without a write-ahead log, everything in the database at this point has been flushed.
        let durable = AtomicU64::new(last.as_ref().map_or(0, |mark| mark.index));
        let empty_ranges = SharedEmptyRanges::new(tunables().empty_ranges);
        let database =
            Database { db: Some(db), directory: directory.to_owned(), retired: AtomicBool::new(false), empty_ranges };
        let database = Arc::new(database);
        let current = RwLock::new(Arc::new(RocksView::new(database.clone())));
        Ok(Self { database, current, last: Mutex::new(last), durable, sizes })
    }

    /// Returns a function that opens the state of a stopped server.
    pub fn offline_opener() -> OpenEngine {
        let cache = Cache::new_lru_cache(OFFLINE_CACHE_BYTES);
        Arc::new(move |directory| Ok(Arc::new(Self::open(directory, &cache)?)))
    }

    /// Returns a function that opens engines which share a new cache, and which run up to `compaction_threads`
    /// compactions at once.
    pub fn sized_opener(cache_bytes: usize, compaction_threads: usize) -> OpenEngine {
        let cache = Cache::new_hyper_clock_cache(cache_bytes, 0);
        Arc::new(move |directory| Ok(Arc::new(Self::open_with(directory, &cache, compaction_threads)?)))
    }
}

impl StorageEngine for RocksEngine {
    fn view(&self) -> Box<dyn ReadView + Send + Sync> {
        Box::new(SharedView(self.current.read().clone()))
    }

    fn commit(&self, changes: Changes, mark: &Mark) -> Result<(), StorageError> {
        reject_reserved(&changes)?;
        let deleted_runs = deleted_runs(&changes);
        let (mut batch, mut put) = (WriteBatch::default(), Vec::new());
        for (key, change) in changes {
            match change {
                Some(value) => {
                    batch.put(&key, value);
                    put.push(key);
                }
                None => batch.delete(key),
            }
        }
        // Every commit also writes the key that stores the applied position (the mark). A scan can include that key, so
        // the cache of empty ranges must be told about it like any other written key.
        put.insert(0, Bytes::from_static(MARK_KEY));
        batch.put(MARK_KEY, mark.encode());
        let mut without_log = WriteOptions::default();
        without_log.disable_wal(true);
        // The lock orders the commits and keeps `last` consistent with the database.
        let mut last = self.last.lock();
        self.database.empty_ranges.before_put(self.database.open().latest_sequence_number() + 1, put);
        self.database.open().write_opt(batch, &without_log).map_err(|e| self.database.error(&e))?;
        // The view is published before this call returns, and thus before any response is sent or any fence is lifted.
        let view = Arc::new(RocksView::new(self.database.clone()));
        let previous = std::mem::replace(&mut *self.current.write(), view.clone());
        *last = Some(mark.clone());
        drop((last, previous));
        // Add the deleted ranges to the cache of empty ranges now. Otherwise the first scan would step over all
        // tombstones of many large commits.
        deleted_runs.into_iter().try_for_each(|run| view.record_if_empty(run))
    }

    fn mark(&self) -> Option<Mark> {
        self.last.lock().clone()
    }

    fn flush(&self) -> Result<u64, StorageError> {
        let reached = self.last.lock().as_ref().map_or(0, |mark| mark.index);
        if reached > self.durable.load(Ordering::Acquire) {
            self.database.open().flush().map_err(|e| self.database.error(&e))?;
            self.durable.fetch_max(reached, Ordering::AcqRel);
        }
        Ok(self.durable_index())
    }

    fn durable_index(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    fn checkpoint(&self, directory: &Path) -> Result<Option<Mark>, StorageError> {
        // No commit may happen between reading the mark and making the copy.
        let last = self.last.lock();
        let checkpoint = Checkpoint::new(self.database.open()).map_err(|e| self.database.error(&e))?;
        // Flushes the memtable, links the table files, copies and syncs the manifest.
        checkpoint.create_checkpoint(directory).map_err(|e| context(directory, &e))?;
        self.durable.fetch_max(last.as_ref().map_or(0, |mark| mark.index), Ordering::AcqRel);
        Ok(last.clone())
    }

    fn retire(&self) {
        self.database.retired.store(true, Ordering::Release);
    }

    fn footprint(&self) -> Footprint {
        sizes::footprint(self.database.open())
    }

    fn fit(&self, free_bytes: u64) {
        self.sizes.fit(self.database.open(), free_bytes, space::may_compact(self.database.open(), free_bytes));
    }

    fn reclaim(&self, free_bytes: u64, is_urgent: bool) {
        space::reclaim(self.database.open(), free_bytes, is_urgent);
    }
}

impl Database {
    fn open(&self) -> &DB {
        // Invariant: `db` is taken in `drop` only.
        #[allow(clippy::expect_used)]
        self.db.as_ref().expect("the database is open until it is dropped")
    }

    fn error(&self, error: &rocksdb::Error) -> StorageError {
        context(&self.directory, error)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        drop(self.db.take());
        if self.retired.load(Ordering::Acquire)
            && let Err(error) = std::fs::remove_dir_all(&self.directory)
        {
            tracing::warn!(folder = %self.directory.display(), %error, "cannot remove a replaced state directory");
        }
    }
}

/// Returns the key ranges of consecutive deletes. Long ranges are split into pieces with the same number of keys, and
/// neighbouring pieces overlap by one key.
fn deleted_runs(changes: &Changes) -> Vec<ScanRange> {
    let (mut runs, mut current) = (Vec::new(), None);
    for (key, change) in changes {
        current = match (change, current) {
            (Some(_), _) => None,
            (None, None) => Some((key, 1)),
            (None, Some((first, count))) if count < tunables().skipped_tombstones => Some((first, count + 1)),
            (None, Some((first, _))) => {
                runs.push(ScanRange::new(first, &successor(key), false));
                Some((key, 1))
            }
        };
    }
    runs
}

fn context(directory: &Path, error: &rocksdb::Error) -> StorageError {
    StorageError::Engine(format!("{}: {error}", directory.display()))
}

/// Returns how many background jobs RocksDB needs in order to run `compactions` compactions at once. RocksDB reserves a
/// quarter of the jobs, and at least one, for flushes.
fn background_jobs(compactions: usize) -> usize {
    compactions + (compactions.saturating_sub(1) / 3).max(1)
}

fn options(sizes: &Sizes, cache: &Cache, compaction_threads: usize) -> Result<Options, rocksdb::Error> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(16 << 10);
    table.set_format_version(6);
    // The Bloom filter speeds up lookups of missing names, which are as frequent as lookups of existing names.
    table.set_bloom_filter(10.0, false);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);

    // The blocks of a deleted table file are removed from the cache. Otherwise even a small state would fill a large
    // cache over time.
    let mut options = sizes.options()?.get_options_from_string("uncache_aggressiveness=10000")?;
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_paranoid_checks(true);
    options.set_atomic_flush(true);
    options.set_max_write_buffer_number(4);
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_target_file_size_multiplier(2);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_bottommost_compression_type(DBCompressionType::Zstd);
    options.add_compact_on_deletion_collector_factory(TOMBSTONE_WINDOW_KEYS, TOMBSTONE_WINDOW_KEYS / 2, 0.0);
    options.set_max_background_jobs(background_jobs(compaction_threads) as i32);
    options.set_bytes_per_sync(1 << 20);
    options.set_keep_log_file_num(DATABASE_LOG_FILES);
    Ok(options)
}

/// A RocksDB snapshot, with a reference that keeps its database open.
struct RocksView {
    // This field is declared before the database so that it is dropped first.
    snapshot: SnapshotWithThreadMode<'static, DB>,
    database: Arc<Database>,
}

impl RocksView {
    fn new(database: Arc<Database>) -> Self {
        let db: *const DB = database.open();
        // SAFETY: the `DB` lives inside the `Arc<Database>` that this view holds. It does not move, because the value
        // of an `Arc` has a stable address and no `&mut` reference to it exists before it is dropped. It lives as long
        // as `database`, and `snapshot` is declared, and therefore dropped, before `database`.
        let db: &'static DB = unsafe { &*db };
        Self { snapshot: SnapshotWithThreadMode::new(db), database }
    }

    fn iterator(&self, range: &ScanRange, max_skipped: Option<usize>, fills_cache: bool) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(&range.from[..]);
        options.set_iterate_upper_bound(&range.to[..]);
        // Zero means no limit.
        options.set_max_skippable_internal_keys(max_skipped.unwrap_or(0) as u64);
        options.fill_cache(fills_cache);
        self.snapshot.raw_iterator_opt(options)
    }

    /// Records a range of deleted keys as empty. Does nothing if the range also contains keys that were not deleted.
    fn record_if_empty(&self, range: ScanRange) -> Result<(), StorageError> {
        // The limit on skipped keys must be larger than the number of deleted keys. Besides the new tombstones, RocksDB
        // counts the values that the tombstones hide, and any older tombstones in the range.
        let max_skipped = 8 * (tunables().skipped_tombstones + 1);
        let mut is_empty = true;
        let pass = self.pass(&range, Some(max_skipped), &mut |_, _| {
            is_empty = false;
            ControlFlow::Break(())
        })?;
        if is_empty && pass == Pass::Finished {
            self.found_empty(range);
        }
        Ok(())
    }
}

impl Tombstoned for RocksView {
    fn pass(&self, range: &ScanRange, max_skipped: Option<usize>, visit: Visit<'_>) -> Result<Pass, StorageError> {
        let (mut iterator, mut visited) = (self.iterator(range, max_skipped, true), 0);
        if range.reverse {
            iterator.seek_to_last()
        } else {
            iterator.seek_to_first()
        }
        while let Some((key, value)) = iterator.item() {
            if visit(key, value).is_break() {
                return Ok(Pass::Finished);
            }
            visited += 1;
            if visited == CACHED_BACKGROUND_KEYS && is_background() {
                // Both iterators read the same snapshot, so the new iterator finds the key that was just visited.
                let key = key.to_vec();
                iterator = self.iterator(range, max_skipped, false);
                if range.reverse { iterator.seek_for_prev(key) } else { iterator.seek(key) }
            }
            if range.reverse { iterator.prev() } else { iterator.next() }
        }
        match iterator.status() {
            Ok(()) => Ok(Pass::Finished),
            Err(error) if max_skipped.is_some() && error.kind() == ErrorKind::Incomplete => Ok(Pass::SkipLimitReached),
            Err(error) => Err(read_error(&error)),
        }
    }

    fn split(&self, range: &ScanRange) -> Option<Split> {
        self.database.empty_ranges.split(range, self.snapshot.sequence_number())
    }

    fn found_empty(&self, range: ScanRange) {
        self.database.empty_ranges.found_empty(range, self.snapshot.sequence_number());
    }
}

fn read_error(error: &rocksdb::Error) -> StorageError {
    StorageError::Engine(error.to_string())
}

/// One reader's reference to a snapshot.
struct SharedView(Arc<RocksView>);

impl ReadView for SharedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.0.snapshot.get_pinned(key) {
            Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            Err(error) => Err(read_error(&error)),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        skipping_scan::scan(&*self.0, ScanRange::new(from, to, false), visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        skipping_scan::scan(&*self.0, ScanRange::new(from, to, true), visit)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::{Duration, Instant};

    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use cairn_meta_namespace::storage::in_background;
    use cairn_meta_namespace::test_kit::scans::scanned;

    /// Waits until no compaction is pending, and returns the sizes of the table files by name.
    fn settled_tables(engine: &RocksEngine) -> BTreeMap<String, usize> {
        let (db, begun) = (engine.database.open(), Instant::now());
        let properties = ["rocksdb.compaction-pending", "rocksdb.num-running-compactions"];
        while properties.iter().any(|name| db.property_int_value(*name).unwrap() != Some(0)) {
            assert!(begun.elapsed() < Duration::from_secs(120), "compactions do not end");
            std::thread::sleep(Duration::from_millis(20));
        }
        db.live_files().unwrap().into_iter().map(|file| (file.name, file.size)).collect()
    }

    #[test]
    fn new_records_do_not_make_it_rewrite_the_old_ones() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &Cache::new_lru_cache(1 << 20)).unwrap();
        let (mut dice, mut index) = (StdRng::seed_from_u64(1), 0u64);
        // Imitate the creation of files: write records of several kinds, each after the last record of its kind.
        let mut flush = |records: usize| {
            let mut changes = Changes::new();
            for kind in (1..=4u8).cycle().take(records) {
                let mut value = vec![0; 4096];
                dice.fill_bytes(&mut value);
                index += 1;
                changes.insert([&[kind][..], &index.to_be_bytes()].concat().into(), Some(value.into()));
            }
            engine.commit(changes, &Mark { index, detail: Bytes::new() }).unwrap();
            engine.flush().unwrap();
            settled_tables(&engine)
        };
        let before = (0..16).map(|_| flush(3072)).last().unwrap();
        let after = (0..8).map(|_| flush(1024)).last().unwrap();
        let kept: usize = after.iter().filter(|(name, _)| before.contains_key(*name)).map(|(_, size)| size).sum();
        let all: usize = before.values().sum();
        assert!(kept > all / 3, "{kept} of {all} bytes were left alone");
    }

    #[test]
    fn the_views_of_one_commit_share_a_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &Cache::new_lru_cache(1 << 20)).unwrap();
        let snapshots = || engine.database.open().property_int_value("rocksdb.num-snapshots").unwrap();
        let mut views = Vec::new();
        for index in 1..=3u64 {
            let value = Some(Bytes::from(index.to_string()));
            let changes = Changes::from([(Bytes::from_static(b"key"), value.clone())]);
            engine.commit(changes, &Mark { index, detail: Bytes::new() }).unwrap();
            views.extend((0..10).map(|_| (engine.view(), value.clone())));
            assert_eq!(snapshots(), Some(index));
        }
        for (view, value) in views {
            assert_eq!(view.get(b"key").unwrap(), value);
        }
        assert_eq!(snapshots(), Some(1), "no old state is kept without a reader");
    }

    /// Writes a table file of about 4 MiB.
    fn write_table(engine: &RocksEngine, index: u64) {
        let record = |number: u32| (Bytes::from(format!("key {number:04}")), Some(Bytes::from(vec![7; 1024])));
        engine.commit((0..4096).map(record).collect(), &Mark { index, detail: Bytes::new() }).unwrap();
        engine.flush().unwrap();
    }

    fn keys(view: &dyn ReadView, reverse: bool, limit: usize) -> Vec<Vec<u8>> {
        scanned(view, b"k", b"l", reverse, limit).into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn only_the_start_of_a_background_scan_is_cached() {
        for reverse in [false, true] {
            let (directory, cache) = (tempfile::tempdir().unwrap(), Cache::new_lru_cache(64 << 20));
            let engine = RocksEngine::open(directory.path(), &cache).unwrap();
            write_table(&engine, 1);
            let (view, empty) = (engine.view(), cache.get_usage());
            in_background(|| keys(&*view, reverse, 1));
            assert!(cache.get_usage() > empty + (8 << 10), "a lookup is cached");
            let found = in_background(|| keys(&*view, reverse, usize::MAX));
            assert!(cache.get_usage() < empty + (128 << 10), "{} bytes are cached", cache.get_usage());
            assert_eq!(found.len(), 4096);
            assert_eq!(found, keys(&*view, reverse, usize::MAX));
            assert!(cache.get_usage() > 4 << 20, "the scan of a request is cached");
        }
    }

    #[test]
    fn a_background_scan_finds_the_same_keys_among_tombstones_and_newer_versions() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &Cache::new_lru_cache(1 << 20)).unwrap();
        let key = |number: usize| Bytes::from(format!("key {number:06}"));
        let commit = |changes| engine.commit(changes, &Mark { index: 1, detail: Bytes::new() }).unwrap();
        // The scans change their iterators at the keys on either side of the deleted keys.
        let deleted = CACHED_BACKGROUND_KEYS..CACHED_BACKGROUND_KEYS + 2 * tunables().skipped_tombstones;
        commit((0..deleted.end + CACHED_BACKGROUND_KEYS).map(|number| (key(number), Some(Bytes::new()))).collect());
        commit(deleted.clone().map(|number| (key(number), None)).collect());
        let view = engine.view();
        for _ in deleted.clone() {
            commit([deleted.start - 1, deleted.end].map(|number| (key(number), Some(Bytes::new()))).into());
        }
        for reverse in [false, true] {
            let found = in_background(|| keys(&*view, reverse, usize::MAX));
            assert_eq!(found.len(), 2 * CACHED_BACKGROUND_KEYS);
            assert_eq!(found, keys(&*view, reverse, usize::MAX));
        }
    }

    #[test]
    fn the_blocks_of_deleted_table_files_leave_the_cache() {
        let (directory, cache) = (tempfile::tempdir().unwrap(), Cache::new_lru_cache(64 << 20));
        let engine = RocksEngine::open(directory.path(), &cache).unwrap();
        write_table(&engine, 1);
        keys(&*engine.view(), false, usize::MAX);
        assert!(cache.get_usage() > 4 << 20);
        write_table(&engine, 2);
        engine.database.open().compact_range::<&[u8], &[u8]>(None, None);
        let begun = Instant::now();
        while cache.get_usage() > 1 << 20 {
            assert!(begun.elapsed() < Duration::from_secs(60), "{} bytes stay cached", cache.get_usage());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[test]
    fn background_jobs_allow_one_compaction_for_each_thread() {
        for threads in 1..=64 {
            let jobs = background_jobs(threads);
            assert_eq!(jobs - (jobs / 4).max(1), threads);
        }
    }

    #[test]
    fn many_tombstones_are_compacted_away_after_one_flush() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &Cache::new_lru_cache(1 << 20)).unwrap();
        for (index, value) in [(1, Some(Bytes::from_static(b"x"))), (2, None)] {
            let keys = (0..TOMBSTONE_WINDOW_KEYS).map(|number| Bytes::from(format!("key {number}")));
            let changes = keys.map(|key| (key, value.clone())).collect();
            engine.commit(changes, &Mark { index, detail: Bytes::new() }).unwrap();
            engine.flush().unwrap();
        }
        let begun = Instant::now();
        while engine.database.open().live_files().unwrap().iter().any(|file| file.num_deletions > 0) {
            assert!(begun.elapsed() < Duration::from_secs(60), "the tombstones stay");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
