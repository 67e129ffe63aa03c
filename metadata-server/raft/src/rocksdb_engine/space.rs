//! Decides when the state is compacted on a disk with little free space.

use rocksdb::{DB, LiveFile};

use crate::disk_space::sizes::AMPLE_BYTES;

/// A compaction of this size always runs, because nothing else returns the space of deleted records.
const SMALL_COMPACTION_BYTES: u64 = 32 << 20;
/// Unless it is urgent, the whole state is compacted only if one in this many keys is a tombstone.
const KEYS_PER_TOMBSTONE: u64 = 16;

/// Returns whether the next compaction fits into the free space. It may not if another program has filled the disk
/// since the files were written. It would then fill the rest, and the log could not be written.
pub(super) fn may_compact(db: &DB, free_bytes: u64) -> bool {
    free_bytes >= AMPLE_BYTES || fits(&db.live_files().unwrap_or_default(), free_bytes)
}

fn fits(files: &[LiveFile], free_bytes: u64) -> bool {
    let flushed: usize = files.iter().filter(|file| file.level == 0).map(|file| file.size).sum();
    let largest = files.iter().map(|file| file.size).max().unwrap_or(0);
    (flushed + 2 * largest) as u64 <= free_bytes.max(SMALL_COMPACTION_BYTES)
}

/// Compacts the whole state if it has enough tombstones. RocksDB does that in steps of limited size.
pub(super) fn reclaim(db: &DB, free_bytes: u64, is_urgent: bool) {
    let files = db.live_files().unwrap_or_default();
    let unflushed = db.property_int_value("rocksdb.num-deletes-active-mem-table").ok().flatten().unwrap_or(0);
    let tombstones = unflushed + files.iter().map(|file| file.num_deletions).sum::<u64>();
    let keys: u64 = files.iter().map(|file| file.num_entries).sum();
    let tolerated = if is_urgent { 0 } else { keys / KEYS_PER_TOMBSTONE };
    if tombstones > tolerated && fits(&files, free_bytes) {
        db.compact_range::<&[u8], &[u8]>(None, None);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_meta_namespace::storage::{Mark, StorageEngine};
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use rocksdb::Cache;

    use super::*;
    use crate::rocksdb_engine::RocksEngine;

    #[test]
    fn only_a_large_compaction_waits_for_space() {
        let file = |level, mib: usize| LiveFile {
            column_family_name: String::new(),
            name: String::new(),
            size: mib << 20,
            level,
            start_key: None,
            end_key: None,
            num_entries: 0,
            num_deletions: 0,
        };
        assert!(fits(&[file(0, 8), file(0, 8), file(6, 8)], 0));
        assert_eq!([33, 34].map(|mib| fits(&[file(0, 8), file(0, 8), file(6, 9)], mib << 20)), [false, true]);
    }

    #[test]
    fn a_few_removals_return_their_space_only_if_that_is_urgent() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &Cache::new_lru_cache(1 << 20)).unwrap();
        let (mut dice, key) = (StdRng::seed_from_u64(1), |number: u64| Bytes::from(format!("key {number:03}")));
        let records = (0..160).map(|number| {
            let mut value = vec![0; 10_000];
            dice.fill_bytes(&mut value);
            (key(number), Some(Bytes::from(value)))
        });
        engine.commit(records.collect(), &Mark { index: 1, detail: Bytes::new() }).unwrap();
        engine.flush().unwrap();
        let records_left = |removed: std::ops::Range<u64>, is_urgent| {
            let mark = Mark { index: 1 + removed.end, detail: Bytes::new() };
            engine.commit(removed.map(|number| (key(number), None)).collect(), &mark).unwrap();
            engine.reclaim(0, is_urgent);
            engine.footprint().stored_bytes / 10_000
        };
        assert_eq!(records_left(0..10, false), 160);
        assert_eq!(records_left(10..11, false), 149);
        assert_eq!(records_left(11..12, true), 148);
    }
}
