//! The part of a journal that holds records of variable size: the changes that the client has acknowledged and the
//! cluster has not stored yet. The memory is divided into slabs. All slots of a slab have the same size, which is a
//! power of two, so a long-lived record never keeps the space of other records from being reused.
//!
//! The client can die between any two stores. A record therefore becomes valid with the store of its sequence number,
//! which comes last, and invalid when that word is cleared.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use parking_lot::Mutex;

use super::mapped_words::MappedWords;

/// The number of slabs.
const SLABS: usize = 256;
/// The number of words in a slab. A slab holds the largest message, and therefore any logged operation.
const SLAB_WORDS: usize = 1 << 20;
/// The number of slabs in use at which file data is refused. A write can bypass the buffers, but other changes cannot.
const DATA_SLABS: usize = 192;
/// The number of words before the first slab, which fill whole pages on every architecture.
const HEADER_WORDS: usize = 1 << 13;
/// The size of a store in words. Only the pages in use take memory.
pub(super) const STORE_WORDS: usize = HEADER_WORDS + SLABS * SLAB_WORDS;

/// The word with the smallest valid sequence number.
const FIRST: usize = 0;
/// The word with the largest sequence number that has been assigned.
const LAST: usize = 1;
/// The first of the two words that each slab has: the size of its slots, and the number of slots that have been used.
const SLAB_TABLE: usize = 2;
/// The words before the bytes of a record: its sequence number, its length in bytes, and its head.
const RECORD_WORDS: usize = 2 + HEAD_WORDS;
const HEAD_WORDS: usize = 3;

/// The words that say what the bytes of a record mean.
pub(super) type Head = [u64; HEAD_WORDS];

/// Identifies a record. The record stays valid until this value is passed to [`ChangeStore::remove`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    slab: u32,
    slot: u32,
    sequence: u64,
}

/// The records of a journal.
#[derive(Debug)]
pub(super) struct ChangeStore {
    words: MappedWords,
    slabs: Mutex<Slabs>,
}

/// The use of the slabs, which only the process that changes the store knows.
#[derive(Debug, Default)]
struct Slabs {
    all: Vec<Slab>,
    /// The slabs that have a free slot, each after the size of its slots.
    with_room: BTreeSet<(usize, usize)>,
    /// The slabs without records. The most recently used one comes last.
    empty: Vec<usize>,
    /// The smallest sequence number that this process has assigned since it last started over.
    first: u64,
    /// The newest sequence number at the last call of `trim`.
    last_at_trim: u64,
}

#[derive(Debug, Default)]
struct Slab {
    records: usize,
    free: Vec<u32>,
    /// Whether the slab's pages take memory.
    is_resident: bool,
}

impl ChangeStore {
    /// Uses a mapping of [`STORE_WORDS`] words. Records can be added only after [`Self::start_over`].
    pub(super) fn new(words: MappedWords) -> Self {
        Self { words, slabs: Mutex::default() }
    }

    fn slot_words(&self, slab: usize) -> &AtomicU64 {
        &self.words[SLAB_TABLE + 2 * slab]
    }

    fn used(&self, slab: usize) -> &AtomicU64 {
        &self.words[SLAB_TABLE + 2 * slab + 1]
    }

    fn slot(&self, slab: usize, slot: usize) -> &[AtomicU64] {
        let size = self.slot_words(slab).load(Acquire) as usize;
        &self.words[HEADER_WORDS + slab * SLAB_WORDS + slot * size..][..size]
    }

    /// Replaces all records with those that `add` adds. Until `add` returns, the earlier records stay valid too.
    pub(super) fn start_over(&self, add: impl FnOnce()) {
        let first = self.words[LAST].load(Acquire).saturating_add(1);
        let (earlier, empty): (Vec<_>, Vec<_>) = (0..SLABS).rev().partition(|slab| self.used(*slab).load(Acquire) > 0);
        let all = (0..SLABS).map(|_| Slab { is_resident: true, ..Slab::default() }).collect();
        *self.slabs.lock() = Slabs { all, empty, first, ..Slabs::default() };
        add();
        self.words[FIRST].store(first, Release);
        earlier.iter().for_each(|slab| self.used(*slab).store(0, Release));
        self.slabs.lock().empty.extend(earlier);
    }

    /// Adds a record. Returns `None` if there is no room for it.
    pub(super) fn add(&self, head: Head, bytes: &[u8], is_data: bool) -> Option<Kept> {
        let size = (RECORD_WORDS + bytes.len().div_ceil(8)).next_power_of_two();
        let kept = self.allocate(size, if is_data { DATA_SLABS } else { SLABS })?;
        let slot = self.slot(kept.slab as usize, kept.slot as usize);
        let (whole, rest) = bytes.as_chunks::<8>();
        let (start, body) = slot.split_at(RECORD_WORDS);
        start[1..]
            .iter()
            .zip([bytes.len() as u64].into_iter().chain(head))
            .for_each(|(to, word)| to.store(word, Relaxed));
        body.iter().zip(whole).for_each(|(to, word)| to.store(u64::from_ne_bytes(*word), Relaxed));
        if !rest.is_empty() {
            let last = std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
            body[whole.len()].store(u64::from_ne_bytes(last), Relaxed);
        }
        start[0].store(kept.sequence, Release);
        Some(kept)
    }

    fn allocate(&self, size: usize, slab_limit: usize) -> Option<Kept> {
        let slabs = &mut *self.slabs.lock();
        let slab = match slabs.with_room.range((size, 0)..=(size, SLABS)).next() {
            Some((_, slab)) => *slab,
            None if size > SLAB_WORDS || SLABS - slabs.empty.len() >= slab_limit => return None,
            None => {
                let slab = slabs.empty.pop()?;
                self.slot_words(slab).store(size as u64, Release);
                slabs.with_room.insert((size, slab));
                slab
            }
        };
        let state = &mut slabs.all[slab];
        let slot = state.free.pop().unwrap_or_else(|| {
            // The slot may contain bytes from a time when the slab had slots of another size.
            let slot = self.used(slab).load(Acquire);
            self.slot(slab, slot as usize)[0].store(0, Release);
            self.used(slab).store(slot + 1, Release);
            slot as u32
        });
        (state.records, state.is_resident) = (state.records + 1, true);
        if state.records == SLAB_WORDS / size {
            slabs.with_room.remove(&(size, slab));
        }
        Some(Kept { slab: slab as u32, slot, sequence: self.words[LAST].fetch_add(1, Release) + 1 })
    }

    /// Removes a record, unless [`Self::start_over`] has done so.
    pub(super) fn remove(&self, kept: Kept) {
        let (slabs, slab) = (&mut *self.slabs.lock(), kept.slab as usize);
        if kept.sequence < slabs.first {
            return;
        }
        let slot = self.slot(slab, kept.slot as usize);
        slot[0].store(0, Release);
        let state = &mut slabs.all[slab];
        state.records -= 1;
        if state.records > 0 {
            state.free.push(kept.slot);
            slabs.with_room.insert((slot.len(), slab));
        } else {
            state.free.clear();
            self.used(slab).store(0, Release);
            slabs.with_room.remove(&(slot.len(), slab));
            slabs.empty.push(slab);
        }
    }

    /// Returns the memory of the empty slabs to the system, if no record has been added since the previous call.
    pub(super) fn trim(&self) {
        let Slabs { all, empty, last_at_trim, .. } = &mut *self.slabs.lock();
        let last = self.words[LAST].load(Acquire);
        if std::mem::replace(last_at_trim, last) != last {
            return;
        }
        for slab in empty.iter().filter(|slab| std::mem::take(&mut all[**slab].is_resident)) {
            self.words.discard(HEADER_WORDS + slab * SLAB_WORDS, SLAB_WORDS);
        }
    }

    /// Returns the sequence number of the newest record.
    pub(super) fn last(&self) -> u64 {
        self.words[LAST].load(Acquire)
    }

    /// Returns all records in the order in which they were added, or `None` if the store is damaged.
    pub(super) fn records(&self) -> Option<Vec<(Head, Vec<u8>)>> {
        self.records_after(0)
    }

    /// Works like [`Self::records`] for those that are newer than a sequence number.
    pub(super) fn records_after(&self, sequence: u64) -> Option<Vec<(Head, Vec<u8>)>> {
        let first = self.words[FIRST].load(Acquire).max(sequence.saturating_add(1));
        let mut records = Vec::new();
        for slab in 0..SLABS {
            let (size, used) = (self.slot_words(slab).load(Acquire), self.used(slab).load(Acquire));
            if used > 0 && (size < RECORD_WORDS as u64 || size.checked_mul(used)? > SLAB_WORDS as u64) {
                return None;
            }
            for slot in (0..used as usize).map(|slot| self.slot(slab, slot)) {
                let word = |at: usize| slot[at].load(Acquire);
                if word(0) < first {
                    continue;
                }
                let length = usize::try_from(word(1)).ok()?;
                let body = slot[RECORD_WORDS..].get(..length.div_ceil(8))?;
                let mut bytes: Vec<u8> = body.iter().flat_map(|word| word.load(Relaxed).to_ne_bytes()).collect();
                bytes.truncate(length);
                records.push((word(0), (std::array::from_fn(|at| word(2 + at)), bytes)));
            }
        }
        records.sort_unstable_by_key(|(sequence, _)| *sequence);
        Some(records.into_iter().map(|(_, record)| record).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::MetadataExt;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rustix::fs::{MemfdFlags, memfd_create};

    use super::*;

    fn open(file: &File) -> ChangeStore {
        ChangeStore::new(MappedWords::of(file, 0, STORE_WORDS).unwrap())
    }

    fn started() -> (File, ChangeStore) {
        let file = File::from(memfd_create("changes", MemfdFlags::CLOEXEC).unwrap());
        file.set_len(STORE_WORDS as u64 * 8).unwrap();
        let store = open(&file);
        store.start_over(|| {});
        (file, store)
    }

    #[test]
    fn another_process_reads_exactly_the_records_that_were_not_removed() {
        let (file, store) = started();
        let (mut dice, mut model) = (StdRng::seed_from_u64(55), Vec::new());
        for step in 0..4000 {
            if dice.random_bool(if step % 400 < 200 { 0.7 } else { 0.2 }) || model.is_empty() {
                let bits = dice.random_range(1..13);
                let length = dice.random_range(0..1 << bits);
                let bytes: Vec<u8> = (0..length).map(|_| dice.random()).collect();
                model.push((store.add([step, 1, 2], &bytes, true).unwrap(), ([step, 1, 2], bytes)));
            } else {
                store.remove(model.remove(dice.random_range(0..model.len())).0);
            }
            if step % 50 == 0 {
                store.trim();
                store.trim();
                assert_eq!(open(&file).records().unwrap(), Vec::from_iter(model.iter().map(|(_, kept)| kept.clone())));
            }
        }
    }

    #[test]
    fn starting_over_keeps_the_earlier_records_until_the_new_ones_exist() {
        let (file, old) = started();
        let earlier = old.add([1; 3], b"earlier", false).unwrap();
        let new = open(&file);
        new.start_over(|| {
            new.add([2; 3], b"later", false).unwrap();
            assert_eq!(open(&file).records().unwrap().len(), 2);
        });
        new.remove(earlier);
        assert_eq!(open(&file).records().unwrap(), [([2; 3], b"later".to_vec())]);
    }

    #[test]
    fn data_leaves_room_for_other_records_and_no_record_exceeds_a_slab() {
        let (_file, store) = started();
        let data: Vec<Kept> = std::iter::from_fn(|| store.allocate(SLAB_WORDS, DATA_SLABS)).collect();
        assert_eq!((data.len(), store.add([0; 3], b"data", true)), (DATA_SLABS, None));
        store.remove(data[0]);
        let largest = vec![7; (SLAB_WORDS - RECORD_WORDS) * 8 + 1];
        assert_eq!(store.add([0; 3], &largest, true), None);
        assert!(store.add([0; 3], &largest[1..], true).is_some());
        assert_eq!(std::iter::from_fn(|| store.allocate(SLAB_WORDS, SLABS)).count(), SLABS - DATA_SLABS);
    }

    #[test]
    fn an_idle_store_returns_its_memory() {
        let (file, store) = started();
        let resident = || file.metadata().unwrap().blocks() * 512;
        let before = resident();
        store.remove(store.add([0; 3], &vec![7; 4 << 20], true).unwrap());
        store.trim();
        assert!(resident() >= before + (2 << 20), "the store was in use since the previous call");
        store.trim();
        assert!(resident() <= before, "{} bytes are resident", resident());
    }

    #[test]
    fn damaged_words_never_make_the_reader_panic() {
        let (mut dice, mut accepted) = (StdRng::seed_from_u64(56), 0);
        for _ in 0..500 {
            let (_file, store) = started();
            store.add([1, 2, 3], b"some bytes", true).unwrap();
            let value = [dice.random_range(0..40), dice.random(), u64::MAX][dice.random_range(0..3)];
            let word = [0, HEADER_WORDS][dice.random_range(0..2)] + dice.random_range(0..6);
            store.words[word].store(value, Release);
            accepted += u32::from(store.records().is_some());
        }
        assert!((50..450).contains(&accepted), "{accepted} damaged stores were accepted");
    }
}
