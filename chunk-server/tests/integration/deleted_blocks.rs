//! Deleting replicas and giving their space back: what is deleted stays deleted, what is not is never touched,
//! whenever the power fails.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use crate::support::{
    UUID, bytes, crash_seeds, is_found, name_of, open_in_memory, open_index, prepared, quiet, read_whole,
};
use bytes::Bytes;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex, Operation};
use cairn_chunk::block_store::options::Threads;
use cairn_chunk::block_store::{DiskStore, PreparedBlock, ReadOutcome, StoreOptions};
use cairn_proto::block::BlockId;
use cairn_proto::ids::Generation;
use cairn_proto::protocol::chunk::PutOutcome;
use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Small segments, and everything on the thread of the test: each seed is one sequence of operations.
fn options() -> StoreOptions {
    StoreOptions { segment_bytes: 200_000, threads: Threads::Callers, ..quiet() }
}

fn open(disk: &FaultyDisk, index: &ForgetfulIndex) -> Option<DiskStore> {
    DiskStore::open_on(disk.open(), open_index(index), UUID, options()).ok()
}

fn put(store: &DiskStore, blocks: Vec<PreparedBlock>) -> Vec<(PutOutcome, Generation)> {
    store.put_stamped(blocks).now_or_never().expect("it is done on this thread")
}

/// What the test knows of a block.
#[derive(Clone)]
struct Known {
    data: Bytes,
    /// The generation that a put was answered with; 0: none since it was deleted.
    generation: Generation,
    /// A delete was answered, and no put was tried since.
    is_deleted: bool,
    /// An operation on it failed: either way is right.
    is_open: bool,
}

struct Run {
    rng: StdRng,
    disk: FaultyDisk,
    index: ForgetfulIndex,
    blocks: BTreeMap<BlockId, Known>,
    newest: Generation,
    /// Planted: flushes do nothing while a store is open.
    forgets_flushes: bool,
}

impl Run {
    fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            disk: FaultyDisk::default(),
            index: ForgetfulIndex::default(),
            blocks: BTreeMap::new(),
            newest: Generation(1),
            forgets_flushes: false,
        }
    }

    fn some(&mut self) -> Vec<BlockId> {
        let share = self.rng.random_range(0.1..0.9);
        self.blocks.keys().copied().filter(|_| self.rng.random_bool(share)).collect()
    }

    fn put_some(&mut self, store: &DiskStore) {
        let mut names = self.some();
        names.truncate(5);
        for _ in 0..self.rng.random_range(1..6) {
            let length = [100, 4096, 16 << 10, 60_000][self.rng.random_range(0..4)];
            let data = bytes(length, self.rng.random());
            let known = Known { data, generation: Generation(0), is_deleted: false, is_open: false };
            names.push(name_of(&known.data));
            self.blocks.insert(name_of(&known.data), known);
        }
        let at_least = if self.rng.random_bool(0.3) { self.newest } else { Generation(0) };
        let blocks =
            names.iter().map(|name| prepared(&self.blocks[name].data).stamped(self.newest, at_least)).collect();
        for (name, (outcome, generation)) in names.iter().zip(put(store, blocks)) {
            let known = self.blocks.get_mut(name).unwrap();
            known.is_deleted = false;
            match outcome {
                PutOutcome::Durable => {
                    assert!(generation >= at_least && generation >= known.generation && generation.0 > 0);
                    (known.generation, known.is_open) = (generation, false);
                }
                _ => known.is_open = known.generation.0 == 0,
            }
        }
    }

    fn delete_some(&mut self, store: &DiskStore) {
        // Some of them are put again before the delete comes.
        self.newest.0 += 1;
        let condemned = self.newest;
        let names = self.some();
        if self.rng.random_bool(0.3) {
            self.put_some(store);
        }
        let is_answered = store.delete(&names, condemned).is_ok();
        for name in names {
            let known = self.blocks.get_mut(&name).unwrap();
            if known.generation >= condemned {
                continue;
            }
            known.generation = Generation(0);
            (known.is_deleted, known.is_open) = (is_answered, !is_answered);
        }
    }

    fn check(&self, store: &DiskStore, what: &str) {
        for (name, known) in &self.blocks {
            let outcome = read_whole(store, &known.data);
            assert!(matches!(outcome, ReadOutcome::Found { .. } | ReadOutcome::Missing), "{what}: {outcome:?}");
            let held = store.held(&[(*name, Generation(0))])[0];
            assert_eq!(held.is_some(), is_found(&outcome), "{what}");
            if known.is_open {
                continue;
            }
            assert!(is_found(&outcome) || known.generation.0 == 0, "{what}: {name} was lost");
            assert!(held.is_none_or(|held| held >= known.generation), "{what}: {name} is older than was said");
            assert!(!(is_found(&outcome) && known.is_deleted), "{what}: {name} is back");
        }
        assert_eq!(store.report().damaged_blocks, 0, "{what}: neither a crash nor a hole is damage");
    }

    fn round(&mut self, round: usize) {
        if self.rng.random_bool(0.3) {
            // During recovery.
            self.disk.fail_power_after(self.rng.random_range(0..6));
            drop(open(&self.disk, &self.index));
            self.restart();
        }
        let store = open(&self.disk, &self.index).expect("the disk opens");
        self.check(&store, &format!("after start {round}"));
        self.index.ignore_flushes(self.forgets_flushes);
        self.disk.fail_power_after(self.rng.random_range(0..60));
        for step in 0..6 {
            match self.rng.random_bool(0.6) {
                true => self.put_some(&store),
                false => self.delete_some(&store),
            }
            if self.disk.is_off() || store.failure().is_some() {
                break;
            }
            self.check(&store, &format!("round {round}, step {step}"));
        }
        if self.rng.random_bool(0.7) {
            // Killed: what the store does when it is closed changes nothing any more.
            self.index.crash();
        }
        drop(store);
        self.index.ignore_flushes(false);
        self.restart();
    }

    fn restart(&mut self) {
        self.index.crash();
        let power_fails = self.rng.random_bool(0.7);
        self.disk.restart(power_fails.then_some(&mut self.rng));
    }

    /// All is deleted: the disk is empty but for the segment that grows.
    fn empty(&mut self) {
        let store = open(&self.disk, &self.index).expect("the disk opens");
        self.newest.0 += 1;
        let all: Vec<BlockId> = self.blocks.keys().copied().collect();
        store.delete(&all, self.newest).unwrap();
        store.reclaim();
        assert_eq!((store.report().blocks, store.usage().live_bytes), (0, 0));
        assert!(self.disk.open().list().unwrap().len() <= 1, "{:?}", self.disk.open().list().unwrap());
        // What a killed process left in it goes with it, when it has grown.
        assert!(self.disk.taken_bytes() <= options().segment_bytes, "{} bytes are left", self.disk.taken_bytes());
    }
}

#[test]
fn deleted_blocks_stay_deleted_and_others_stay_over_crashes_at_any_moment() {
    for seed in crash_seeds(60) {
        let mut run = Run::new(seed);
        if seed % 4 == 3 {
            run.disk.forbid_holes();
        }
        if seed % 4 == 2 {
            run.disk.keep_space_of_holes();
        }
        for round in 0..10 {
            run.round(round);
        }
        run.empty();
    }
}

/// The proof that the test above can fail: a hole is punched before the index without its record is durable.
#[test]
fn without_a_flush_of_the_index_holes_are_damage() {
    let is_noticed = (0..20).any(|seed| {
        std::panic::catch_unwind(|| {
            let mut run = Run::new(seed);
            for round in 0..4 {
                run.forgets_flushes = true;
                run.round(round);
            }
        })
        .is_err()
    });
    assert!(is_noticed, "the test does not notice a missing flush");
}

#[test]
fn a_rebuilt_index_does_not_bring_deleted_blocks_back() {
    for has_holes in [true, false] {
        let disk = FaultyDisk::default();
        if !has_holes {
            disk.forbid_holes();
        }
        let store = open(&disk, &ForgetfulIndex::default()).unwrap();
        let blocks: Vec<Bytes> = (0..20).map(|seed| bytes(5000, seed)).collect();
        put(&store, blocks.iter().map(prepared).collect());
        let names: Vec<BlockId> = blocks.iter().map(|block| name_of(block)).collect();
        let gone: Vec<BlockId> = names.iter().copied().step_by(2).collect();
        store.delete(&gone, Generation(2)).unwrap();
        drop(store);
        let store = open(&disk, &ForgetfulIndex::default()).unwrap();
        let is_here: Vec<bool> = names.iter().map(|name| store.has(name)).collect();
        assert_eq!(is_here, [false, true].repeat(10), "holes: {has_holes}");
        assert_eq!(store.recovered().damaged, 0);
    }
}

#[test]
fn deletes_spare_what_is_as_new_as_they_are() {
    let (disk, index) = (FaultyDisk::default(), ForgetfulIndex::default());
    let store = open(&disk, &index).unwrap();
    let data = bytes(5000, 1);
    let name = name_of(&data);
    let stamped = |newest, at_least| prepared(&data).stamped(Generation(newest), Generation(at_least));
    let durable = |generation| vec![(PutOutcome::Durable, Generation(generation))];
    assert_eq!(put(&store, vec![stamped(2, 0)]), durable(2));
    assert_eq!(put(&store, vec![stamped(9, 0)]), durable(2), "what is here is not newer because it is put again");
    assert_eq!(put(&store, vec![stamped(9, 5)]), durable(5), "but when somebody needs it to be");
    index.crash();
    let store = open(&disk, &index).unwrap();
    store.delete(&[name], Generation(5)).unwrap();
    assert_eq!(store.held(&[(name, Generation(0))]), [Some(Generation(5))], "raised durably");
    assert_eq!(store.held(&[(name, Generation(7))]), [Some(Generation(7))]);
    store.set_base(Generation(8)).unwrap();
    store.set_base(Generation(20)).unwrap();
    assert_eq!(store.held(&[(name, Generation(0))]), [Some(Generation(8))], "the base is set once");
    store.delete(&[name], Generation(8)).unwrap();
    assert!(store.has(&name));
    store.delete(&[name], Generation(9)).unwrap();
    assert!(!store.has(&name));
    assert_eq!(store.held(&[(name, Generation(0))]), [None]);
}

/// Whoever asks next must not rely on what a crash would take back.
#[test]
fn a_generation_that_no_flush_has_kept_is_not_answered() {
    let (disk, index, data) = (FaultyDisk::default(), ForgetfulIndex::default(), bytes(5000, 1));
    let name = name_of(&data);
    let store = open(&disk, &index).unwrap();
    put(&store, vec![prepared(&data)]);
    for (wanted, put_again) in [(5, false), (7, true)] {
        let wanted = Generation(wanted);
        index.refuse_flushes(true);
        assert_eq!(store.held(&[(name, wanted)]), [None], "not durable");
        index.refuse_flushes(false);
        let answered = match put_again {
            true => put(&store, vec![prepared(&data)])[0],
            false => (PutOutcome::Durable, store.held(&[(name, Generation(0))])[0].unwrap()),
        };
        assert_eq!(answered, (PutOutcome::Durable, wanted));
        index.crash();
        assert_eq!(store.held(&[(name, Generation(0))]), [Some(wanted)], "the machine has lost power");
    }
}

/// Where there are no holes, or records are too small for them, segments are rewritten.
#[test]
fn mostly_dead_segments_are_rewritten() {
    for has_holes in [true, false] {
        let disk = FaultyDisk::default();
        if !has_holes {
            disk.forbid_holes();
        }
        let index = ForgetfulIndex::default();
        let store = open(&disk, &index).unwrap();
        let blocks: Vec<Bytes> = (0..600).map(|seed| bytes(1500, seed)).collect();
        put(&store, blocks.iter().map(prepared).collect());
        let before = disk.taken_bytes();
        let names: Vec<BlockId> = blocks.iter().map(|block| name_of(block)).collect();
        let (kept, gone): (Vec<_>, Vec<_>) = names.iter().enumerate().partition(|(index, _)| index % 5 == 0);
        let gone: Vec<BlockId> = gone.into_iter().map(|(_, name)| *name).collect();
        store.delete(&gone, Generation(2)).unwrap();
        assert!(disk.taken_bytes() < before / 2, "{} of {before} bytes, holes: {has_holes}", disk.taken_bytes());
        index.crash();
        drop(store);
        let store = open(&disk, &index).unwrap();
        assert!(kept.iter().all(|(index, _)| is_found(&read_whole(&store, &blocks[*index]))));
        assert!(gone.iter().all(|name| !store.has(name)));
        assert_eq!(store.usage().live_bytes, 120 * cairn_chunk::block_store::record::record_bytes(1500, 1500));
    }
}

/// Stores 200 blocks, 20 in each segment, on a disk whose holes free nothing. The disk is then full if `is_full`. Deletes
/// the first `deleted` blocks of each segment, and returns the bytes that this has freed.
fn freed_without_holes(deleted: usize, is_full: bool) -> u64 {
    let record = cairn_chunk::block_store::record::record_bytes(70_000, 70_000);
    let (disk, index) = (FaultyDisk::default(), ForgetfulIndex::default());
    disk.keep_space_of_holes();
    let (segment_bytes, reserve) = (20 * record, 160 * record);
    let capacity_bytes = if is_full { 200 * record + reserve } else { 0 };
    let options = StoreOptions { segment_bytes, capacity_bytes, reserve_bytes: Some(reserve), ..options() };
    let open = || open_in_memory(&disk, &index, options);
    let store = open();
    let blocks: Vec<Bytes> = (0..200).map(|seed| bytes(70_000, seed)).collect();
    put(&store, blocks.iter().map(prepared).collect());
    assert_eq!((disk.length(), store.report().free_bytes == 0), (200 * record, is_full));
    let gone: Vec<BlockId> = blocks.chunks(20).flat_map(|some| &some[..deleted]).map(|block| name_of(block)).collect();
    store.delete(&gone, Generation(2)).unwrap();
    let usage = store.usage();
    assert_eq!(usage.live_bytes + usage.dead_bytes, disk.length(), "holes are not counted as free");
    drop(store);
    let store = open();
    assert_eq!(store.usage().dead_bytes, usage.dead_bytes, "nor are they after a restart");
    assert!(blocks.chunks(20).flat_map(|some| &some[deleted..]).all(|block| is_found(&read_whole(&store, block))));
    200 * record - disk.length()
}

#[test]
fn where_holes_free_nothing_only_removed_segments_count() {
    assert_eq!(freed_without_holes(9, false), 0, "a disk with room does not copy more than it frees");
    assert!(freed_without_holes(11, false) >= 9 * 11 * 70_000);
    assert_eq!(freed_without_holes(2, true), 0, "a tenth is not worth the copying");
    assert!(
        freed_without_holes(3, true) >= 15 * 70_000,
        "a full disk copies until it has more free bytes than dead ones"
    );
}

#[test]
fn a_restart_does_not_search_holes_for_dead_records() {
    let (disk, index) = (FaultyDisk::default(), ForgetfulIndex::default());
    disk.keep_space_of_holes();
    let options = StoreOptions { segment_bytes: 8 << 20, ..options() };
    let open = || open_in_memory(&disk, &index, options);
    let store = open();
    let blocks: Vec<Bytes> = (0..8).map(|seed| bytes(1 << 20, seed)).collect();
    put(&store, blocks.iter().map(prepared).collect());
    store.delete(&[1, 3, 4].map(|number| name_of(&blocks[number])), Generation(2)).unwrap();
    drop(store);
    let store = open();
    let read_before = disk.read_bytes();
    store.reclaim();
    assert_eq!(disk.read_bytes(), read_before);
}

/// Acknowledged writes need the reserve, and a rewritten segment is removed only after the next flush of the index.
#[test]
fn rewriting_borrows_from_the_reserve_for_one_segment_at_a_time() {
    let record = cairn_chunk::block_store::record::record_bytes(70_000, 70_000);
    let (disk, index) = (FaultyDisk::default(), ForgetfulIndex::default());
    disk.forbid_holes();
    let (segment_bytes, reserve_bytes) = (5 * record, Some(40 * record));
    let options = StoreOptions { segment_bytes, capacity_bytes: 90 * record, reserve_bytes, ..options() };
    let store = open_in_memory(&disk, &index, options);
    let blocks: Vec<Bytes> = (0..50).map(|seed| bytes(70_000, seed)).collect();
    put(&store, blocks.iter().map(prepared).collect());
    let gone: Vec<BlockId> = blocks.chunks(5).flat_map(|some| &some[..3]).map(|block| name_of(block)).collect();
    store.forget(&gone, Generation(2)).unwrap();
    store.flush_index().unwrap();
    index.refuse_flushes(true);
    store.reclaim();
    assert_eq!(store.report().room_bytes, 38 * record);
    index.refuse_flushes(false);
    store.flush_index().unwrap();
    store.reclaim();
    assert_eq!(store.report().room_bytes, 70 * record);
}

/// The process that deleted them had no time for their space.
#[test]
fn space_that_was_not_given_back_is_found_after_a_restart() {
    let (disk, index) = (FaultyDisk::default(), ForgetfulIndex::default());
    let options = StoreOptions { segment_bytes: 8 << 20, ..options() };
    let open = || open_in_memory(&disk, &index, options);
    let store = open();
    let blocks: Vec<Bytes> = (0..12).map(|seed| bytes(1 << 20, seed)).collect();
    put(&store, blocks.iter().map(prepared).collect());
    let before = disk.taken_bytes();
    disk.fail(Operation::Write, ErrorKind::StorageFull, true);
    store.delete(&[name_of(&blocks[1]), name_of(&blocks[3]), name_of(&blocks[4])], Generation(2)).unwrap();
    assert_eq!(disk.taken_bytes(), before);
    drop(store);
    disk.restart(None);
    let store = open();
    store.reclaim();
    assert!(disk.taken_bytes() < before - (5 << 19), "{} of {before}", disk.taken_bytes());
    let is_here: Vec<bool> = blocks.iter().map(|block| is_found(&read_whole(&store, block))).collect();
    assert_eq!(is_here.iter().filter(|here| **here).count(), 9);
}
