//! An in-memory LRU cache of verified block data. Blocks never change, so entries never become stale. An entry is one
//! verification group or a run of them, and has its own allocation, because a slice of a block would keep the whole
//! block in memory. Read-ahead reserves its memory here, so that one limit applies to both.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use parking_lot::Mutex;

const GROUP: u32 = VERIFY_GROUP_BYTES as u32;

/// The memory overhead of one entry in bytes, which accounts for its place in the cache's two maps.
const ENTRY_BYTES: usize = 192;

/// A block, and the offset at which an entry begins.
type Key = (BlockId, u32);

/// The cache of verified block data.
#[derive(Debug)]
pub struct BlockCache {
    inner: Mutex<Inner>,
    limit: usize,
}

#[derive(Debug, Default)]
struct Inner {
    /// Entries may overlap, but none lies within another. The last one that begins before a byte thus reaches furthest.
    entries: BTreeMap<Key, (Bytes, u64)>,
    by_age: BTreeMap<u64, Key>,
    clock: u64,
    /// The value of `clock` at the last check for use.
    checked: u64,
    bytes: usize,
    /// The bytes that read-ahead has reserved.
    reserved: usize,
}

impl BlockCache {
    /// Creates an empty cache that uses at most `limit` bytes of memory.
    pub fn new(limit: usize) -> Self {
        Self { inner: Mutex::default(), limit }
    }

    /// Copies verified bytes that begin at `offset`, which must be a multiple of the group size. Each group is evicted
    /// separately.
    pub fn insert(&self, block: BlockId, offset: u32, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        for (index, group) in bytes.chunks(VERIFY_GROUP_BYTES).enumerate() {
            inner.put((block, offset + index as u32 * GROUP), Bytes::copy_from_slice(group));
        }
        inner.shrink_to(self.limit);
    }

    /// Works like [`Self::insert`] for bytes that fill an allocation of their own. They are not copied, and are evicted
    /// together.
    pub fn adopt(&self, block: BlockId, offset: u32, bytes: Bytes) {
        let mut inner = self.inner.lock();
        inner.put((block, offset), bytes);
        inner.shrink_to(self.limit);
    }

    /// Returns the most bytes that can be reserved.
    pub fn budget(&self) -> usize {
        Self::budget_of(self.limit)
    }

    /// Returns the budget of a cache with this limit.
    pub(crate) fn budget_of(limit: usize) -> usize {
        limit / 3 * 2
    }

    /// Takes memory away from the cache. Returns false if that would exceed the budget.
    pub fn reserve(&self, bytes: usize) -> bool {
        let mut inner = self.inner.lock();
        let fits = inner.reserved + bytes <= self.budget();
        if fits {
            inner.reserved += bytes;
            inner.shrink_to(self.limit);
        }
        fits
    }

    /// Reverses [`Self::reserve`].
    pub fn release(&self, bytes: usize) {
        self.inner.lock().reserved -= bytes;
    }

    /// Copies a block's data from `offset` into `target`, up to the first byte that is not cached. Returns the number
    /// of bytes.
    pub fn copy(&self, block: BlockId, offset: u32, target: &mut [u8]) -> usize {
        let mut inner = self.inner.lock();
        let mut done = 0;
        while done < target.len() {
            let Some(rest) = inner.touch((block, offset + done as u32)) else { break };
            let length = rest.len().min(target.len() - done);
            target[done..done + length].copy_from_slice(&rest[..length]);
            done += length;
        }
        done
    }

    /// Returns a range of a block without copying it, if one entry contains all of it.
    pub fn slice(&self, block: BlockId, offset: u32, length: usize) -> Option<Bytes> {
        let mut inner = self.inner.lock();
        let (bytes, start) = inner.touch_entry((block, offset))?;
        Some(bytes.slice_ref(bytes.get(start..start + length)?))
    }

    /// Returns the offset of the first group in a range that is not cached, or the end of the range. The groups before
    /// it count as used.
    pub fn cached_until(&self, block: BlockId, range: Range<u32>) -> u32 {
        let (mut inner, mut at) = (self.inner.lock(), range.start);
        while at < range.end
            && let Some(rest) = inner.touch((block, at))
        {
            at += rest.len() as u32;
        }
        at.min(range.end)
    }

    /// Empties the cache if it has not been used since the previous call.
    pub fn clear_if_unused(&self) {
        let mut inner = self.inner.lock();
        if inner.checked == inner.clock {
            *inner = Inner { reserved: inner.reserved, ..Inner::default() };
        }
        inner.checked = inner.clock;
    }

    /// Returns whether the group at `offset` of a block is cached.
    pub fn has(&self, block: BlockId, offset: u32) -> bool {
        let inner = self.inner.lock();
        let last = inner.entries.range((block, 0)..=(block, offset)).next_back();
        last.is_some_and(|((_, start), (bytes, _))| ((offset - start) as usize) < bytes.len())
    }
}

impl Inner {
    fn put(&mut self, (block, start): Key, bytes: Bytes) {
        if self.touch((block, start)).is_some_and(|rest| rest.len() >= bytes.len()) {
            return;
        }
        let end = start + bytes.len() as u32;
        while let Some((&key, (old, _))) = self.entries.range((block, start)..(block, end)).next()
            && key.1 + old.len() as u32 <= end
        {
            self.remove(key);
        }
        self.clock += 1;
        self.bytes += cost(&bytes);
        self.entries.insert((block, start), (bytes, self.clock));
        self.by_age.insert(self.clock, (block, start));
    }

    /// Returns the rest of the entry that contains an offset of a block, and makes that entry the newest.
    fn touch(&mut self, key: Key) -> Option<&[u8]> {
        self.touch_entry(key).map(|(bytes, start)| &bytes[start..])
    }

    /// Works like [`Self::touch`], but returns the whole entry and the position of the offset in it.
    fn touch_entry(&mut self, (block, offset): Key) -> Option<(&Bytes, usize)> {
        self.clock += 1;
        let (key, (bytes, stamp)) = self.entries.range_mut((block, 0)..=(block, offset)).next_back()?;
        let start = (offset - key.1) as usize;
        if start >= bytes.len() {
            return None;
        }
        self.by_age.remove(stamp);
        *stamp = self.clock;
        self.by_age.insert(self.clock, *key);
        Some((&*bytes, start))
    }

    fn remove(&mut self, key: Key) {
        if let Some((bytes, stamp)) = self.entries.remove(&key) {
            self.bytes -= cost(&bytes);
            self.by_age.remove(&stamp);
        }
    }

    fn shrink_to(&mut self, limit: usize) {
        while self.bytes + self.reserved > limit
            && let Some((_, key)) = self.by_age.pop_first()
        {
            self.remove(key);
        }
    }
}

fn cost(entry: &Bytes) -> usize {
    entry.len() + ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    use super::*;

    fn id(number: u8) -> BlockId {
        BlockId { pool: PoolId(1), hash: BlockHash([number; 32]) }
    }

    #[test]
    fn a_cache_is_emptied_after_a_whole_interval_without_use() {
        let cache = BlockCache::new(1 << 20);
        cache.insert(id(1), 0, b"bytes");
        cache.clear_if_unused();
        assert_eq!(cache.copy(id(1), 0, &mut [0; 5]), 5);
        cache.clear_if_unused();
        assert!(cache.has(id(1), 0));
        cache.clear_if_unused();
        assert!(!cache.has(id(1), 0));
    }

    #[test]
    fn only_a_range_within_one_entry_is_shared() {
        let (cache, bytes) = (BlockCache::new(1 << 20), Bytes::from(b"bytes".to_vec()));
        cache.adopt(id(1), GROUP, bytes.clone());
        assert_eq!(cache.slice(id(1), GROUP + 1, 4).unwrap().as_ptr_range(), bytes[1..].as_ptr_range());
        assert_eq!([cache.slice(id(1), GROUP + 1, 5), cache.slice(id(1), GROUP - 1, 2)], [None, None]);
    }

    /// An allocation that is counted for as long as any part of it is referenced.
    struct Counted {
        bytes: Vec<u8>,
        alive: Arc<AtomicUsize>,
    }

    impl Counted {
        fn some(bytes: usize, alive: &Arc<AtomicUsize>) -> Bytes {
            alive.fetch_add(bytes, Ordering::Relaxed);
            Bytes::from_owner(Self { bytes: vec![7; bytes], alive: alive.clone() })
        }
    }

    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            self.alive.fetch_sub(self.bytes.len(), Ordering::Relaxed);
        }
    }

    /// One group of each block is read repeatedly. That group stays cached, and the rest of its block is evicted.
    #[test]
    fn what_it_holds_alive_is_within_its_limit() {
        const BLOCK: usize = 4 << 20;
        const LIMIT: usize = 6 << 20;
        let (cache, alive) = (BlockCache::new(LIMIT), Arc::new(AtomicUsize::new(0)));
        for number in 0..16 {
            cache.insert(id(number), 0, &Counted::some(BLOCK, &alive));
            for used in 0..=number {
                assert_eq!(cache.copy(id(used), 0, &mut [0; 4096]), 4096, "what was used last stays");
            }
            let held = alive.load(Ordering::Relaxed) + cache.inner.lock().bytes;
            assert!(held <= LIMIT, "{held} bytes are held alive after {} blocks", number + 1);
        }
    }

    #[test]
    fn adopted_ranges_may_overlap_and_are_counted_for_as_long_as_they_are_alive() {
        let (cache, alive) = (BlockCache::new(12 * VERIFY_GROUP_BYTES), Arc::new(AtomicUsize::new(0)));
        let adopt = |number, first: u32, groups: usize| {
            cache.adopt(id(number), first * GROUP, Counted::some(groups * VERIFY_GROUP_BYTES, &alive));
            alive.load(Ordering::Relaxed) / VERIFY_GROUP_BYTES
        };
        assert_eq!([adopt(1, 1, 1), adopt(1, 3, 3), adopt(1, 0, 4), adopt(1, 2, 1)], [1, 4, 7, 7]);
        assert_eq!(cache.copy(id(1), 5, &mut vec![0; 8 * VERIFY_GROUP_BYTES]), 6 * VERIFY_GROUP_BYTES - 5);
        assert_eq!(cache.cached_until(id(1), 2 * GROUP..8 * GROUP), 6 * GROUP);
        assert_eq!([adopt(2, 0, 4), adopt(3, 0, 1)], [11, 8]);
        assert!(!cache.has(id(1), 2 * GROUP) && cache.has(id(1), 3 * GROUP));
    }

    #[test]
    fn keeps_what_was_used_last_within_its_limit() {
        let cache = BlockCache::new(2 * (VERIFY_GROUP_BYTES + ENTRY_BYTES));
        let bytes = Bytes::from(vec![7; VERIFY_GROUP_BYTES]);
        cache.insert(id(1), 0, &bytes);
        cache.insert(id(2), 0, &bytes);
        let mut out = [0; 10];
        assert_eq!(cache.copy(id(1), 5, &mut out), 10);
        assert_eq!(out, [7; 10]);
        cache.insert(id(3), 0, &bytes);
        assert!(cache.has(id(1), 0) && !cache.has(id(2), 0) && cache.has(id(3), 0));
        assert_eq!(cache.copy(id(1), GROUP - 5, &mut out), 5, "ends in a group that is not here");
    }

    #[test]
    fn reservations_take_up_to_two_thirds_of_the_memory_from_the_cache() {
        let group = VERIFY_GROUP_BYTES + ENTRY_BYTES;
        let cache = BlockCache::new(3 * group);
        cache.insert(id(1), 0, &vec![7; 3 * VERIFY_GROUP_BYTES]);
        assert_eq!(cache.cached_until(id(1), 0..4 * GROUP), 3 * GROUP);
        assert!(!cache.reserve(2 * group + 1) && cache.reserve(2 * group) && !cache.reserve(1));
        assert_eq!([0, 1, 2].map(|index| cache.has(id(1), index * GROUP)), [false, false, true]);
        cache.clear_if_unused();
        cache.clear_if_unused();
        assert!(!cache.reserve(1));
        cache.release(group);
        assert!(cache.reserve(group));
    }
}
