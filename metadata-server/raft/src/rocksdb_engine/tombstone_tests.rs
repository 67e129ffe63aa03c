//! Scans over deleted keys: they return what a plain map would, and their cost does not grow with the number of
//! tombstones. The cost is counted in steps, not measured in time.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use cairn_proto::tunables::Tunables;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rocksdb::perf::set_perf_stats;
use rocksdb::{Cache, PerfContext, PerfMetric, PerfStatsLevel};
use tempfile::TempDir;

use super::RocksEngine;
use cairn_meta_namespace::storage::engine::Changes;
use cairn_meta_namespace::storage::*;
use cairn_meta_namespace::test_kit::scans::{Counting, scanned};

fn key(number: u32) -> Bytes {
    [&[1][..], &number.to_be_bytes()].concat().into()
}

/// The first keys of a range, in the order of the scan.
fn first(view: &dyn ReadView, range: Range<u32>, reverse: bool, limit: usize) -> Vec<u32> {
    let found = scanned(view, &key(range.start), &key(range.end), reverse, limit);
    found.iter().map(|(key, _)| u32::from_be_bytes(key[1..].try_into().unwrap())).collect()
}

struct Database {
    engine: RocksEngine,
    _folder: TempDir,
}

impl Database {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self { engine: RocksEngine::open(folder.path(), &Cache::new_lru_cache(1 << 20)).unwrap(), _folder: folder }
    }

    fn commit(&self, changes: Changes) {
        let index = self.engine.mark().map_or(1, |mark| mark.index + 1);
        self.engine.commit(changes, &Mark { index, detail: Bytes::new() }).unwrap();
    }

    fn put(&self, numbers: Range<u32>) {
        self.commit(numbers.map(|number| (key(number), Some(Bytes::new()))).collect());
    }

    fn delete(&self, numbers: Range<u32>) {
        self.commit(numbers.map(|number| (key(number), None)).collect());
    }
}

/// The tombstones that RocksDB steps over on this thread.
fn skipped_during(work: impl FnOnce()) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counts = PerfContext::default();
    counts.reset();
    work();
    counts.metric(PerfMetric::InternalDeleteSkippedCount)
}

#[test]
fn the_first_scan_after_large_deletions_jumps_over_them() {
    for reverse in [false, true] {
        let database = Database::new();
        database.put(0..40_002);
        (0..10).for_each(|step| database.delete(1 + 4000 * step..4001 + 4000 * step));
        let expected = if reverse { [40_001, 0] } else { [0, 40_001] };
        let skipped = skipped_during(|| assert_eq!(first(&*database.engine.view(), 0..50_000, reverse, 9), expected));
        assert!(skipped < 1000, "{skipped} of 40,000 tombstones, reverse: {reverse}");
    }
}

#[test]
fn a_queue_is_scanned_at_a_constant_cost() {
    for reverse in [false, true] {
        let database = Database::new();
        let mut skipped = 0;
        for number in 0..2000 {
            // New keys arrive at the end that the scan reaches last.
            let number = if reverse { 2000 - number } else { number };
            database.put(number..number + 1);
            skipped += skipped_during(|| assert_eq!(first(&*database.engine.view(), 0..9000, reverse, 9), [number]));
            database.delete(number..number + 1);
        }
        assert!(skipped < 2000 * 50, "{skipped} tombstones in 2,000 scans, reverse: {reverse}");
    }
}

#[test]
fn a_transaction_that_fills_a_deleted_range_steps_over_each_tombstone_once() {
    let database = Database::new();
    database.put(0..3000);
    (0..3000).for_each(|number| database.delete(number..number + 1));
    let view = database.engine.view();
    let mut tx = Transaction::new(&*view);
    let skipped = skipped_during(|| {
        for number in 2000..3000 {
            assert_eq!(first(&tx, 0..number, true, 1), Vec::from_iter((number > 2000).then(|| number - 1)));
            tx.put(key(number), Bytes::new());
        }
    });
    assert!(skipped < 3100, "{skipped} steps over 3,000 tombstones");
}

#[test]
fn a_transaction_steps_over_its_own_deletes_once() {
    for reverse in [false, true] {
        let view = memory::MemoryView::new((0..5002).map(|number| (key(number), Bytes::new())).collect());
        let base = Counting(&view, Cell::new(0));
        let mut tx = Transaction::new(&base);
        (1..5001).for_each(|number| tx.delete(key(number)));
        for _ in 0..100 {
            assert_eq!(first(&tx, 0..9000, reverse, 9), if reverse { [5001, 0] } else { [0, 5001] });
        }
        assert!(base.1.get() < 10_000, "{} steps in 100 scans, reverse: {reverse}", base.1.get());
    }
}

#[test]
fn a_range_that_an_old_view_finds_empty_does_not_hide_newer_keys() {
    // With the small capacity, the commit that has put the key is no longer known.
    for empty_ranges in [2, 1000] {
        Tunables { empty_ranges, ..Tunables::PRODUCTION }.install();
        let database = Database::new();
        (0..100).for_each(|number| database.delete(number..number + 1));
        let old = database.engine.view();
        database.put(50..51);
        database.put(200..210);
        assert!(first(&*old, 0..100, false, 9).is_empty());
        assert_eq!(first(&*database.engine.view(), 0..100, false, 9), [50]);
    }
}

const KEYS: u32 = 200;

fn below(dice: &mut StdRng, bound: u32) -> u32 {
    dice.next_u32() % bound
}

fn compare(view: &dyn ReadView, model: &BTreeSet<u32>, dice: &mut StdRng, seed: u64) {
    for reverse in [false, true] {
        let from = below(dice, KEYS).saturating_sub(50);
        let (range, limit) = (from..from + below(dice, 2 * KEYS), [1, 3, usize::MAX][below(dice, 3) as usize]);
        let mut expected: Vec<u32> = model.range(range.clone()).copied().collect();
        if reverse {
            expected.reverse();
        }
        expected.truncate(limit);
        assert_eq!(first(view, range.clone(), reverse, limit), expected, "seed {seed}, {range:?}, reverse: {reverse}");
    }
}

#[test]
fn old_views_and_transactions_read_like_a_map_with_any_limits() {
    for seed in 0..32 {
        Tunables::small(seed).install();
        let (database, dice) = (Database::new(), &mut StdRng::seed_from_u64(seed));
        let (mut model, mut views) = (BTreeSet::new(), Vec::new());
        for round in 0..100 {
            let view = database.engine.view();
            let (mut tx, before) = (Transaction::new(&*view), model.clone());
            for _ in 0..below(dice, 5) {
                let (savepoint, saved) = (tx.savepoint(), model.clone());
                let (from, puts) = (below(dice, KEYS), below(dice, 2) == 0);
                for number in from..=from + below(dice, if puts { 6 } else { 80 }) {
                    if puts {
                        tx.put(key(number), Bytes::new());
                        model.insert(number);
                    } else {
                        tx.delete(key(number));
                        model.remove(&number);
                    }
                }
                compare(&tx, &model, dice, seed);
                if below(dice, 4) == 0 {
                    tx.roll_back(savepoint);
                    model = saved;
                } else {
                    tx.keep(savepoint);
                }
                compare(&tx, &model, dice, seed);
            }
            database.commit(tx.into_changes());
            if round % 40 == 39 {
                database.engine.flush().unwrap();
            }
            views.push((view, before));
            if views.len() > 4 {
                views.remove(below(dice, 4) as usize);
            }
            views.iter().for_each(|(view, model)| compare(&**view, model, dice, seed));
            compare(&*database.engine.view(), &model, dice, seed);
        }
    }
}
