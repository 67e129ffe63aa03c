//! An in-memory LRU cache of verified block data. The unit of caching is a verification group, which is the smallest
//! part of a block that can be verified against the block hash. Blocks never change, so entries never become stale.
//! Each group has its own allocation, because a slice of a block would keep the whole block in memory. Read-ahead
//! reserves its memory here, so that one limit applies to both.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use parking_lot::Mutex;

const GROUP: u32 = VERIFY_GROUP_BYTES as u32;

/// The memory overhead of one cached group in bytes, which accounts for the group's entries in the cache's two maps.
const ENTRY_BYTES: usize = 192;

type Key = (BlockId, u32);

/// The cache of verified block data.
#[derive(Debug)]
pub struct BlockCache {
    inner: Mutex<Inner>,
    limit: usize,
}

#[derive(Debug, Default)]
struct Inner {
    groups: HashMap<Key, (Bytes, u64)>,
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

    /// Inserts verified bytes that begin at `offset`, which must be a multiple of the group size.
    pub fn insert(&self, block: BlockId, offset: u32, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        let first = offset / GROUP;
        for (index, start) in (0..bytes.len()).step_by(VERIFY_GROUP_BYTES).enumerate() {
            let group = Bytes::copy_from_slice(&bytes[start..(start + VERIFY_GROUP_BYTES).min(bytes.len())]);
            inner.put((block, first + index as u32), group);
        }
        inner.shrink_to(self.limit);
    }

    /// Returns the most bytes that can be reserved.
    pub fn budget(&self) -> usize {
        self.limit / 3 * 2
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

    /// Copies a block's data from `offset` into `target`, up to the first byte that is not cached. Returns the number of
    /// bytes.
    pub fn copy(&self, block: BlockId, offset: u32, target: &mut [u8]) -> usize {
        let mut inner = self.inner.lock();
        let mut done = 0;
        while done < target.len() {
            let at = offset + done as u32;
            let within = (at % GROUP) as usize;
            let Some(group) = inner.touch((block, at / GROUP)).filter(|group| within < group.len()) else { break };
            let length = (group.len() - within).min(target.len() - done);
            target[done..done + length].copy_from_slice(&group[within..within + length]);
            done += length;
        }
        done
    }

    /// Returns the offset of the first group in a range that is not cached, or the end of the range. The groups before
    /// it count as used.
    pub fn cached_until(&self, block: BlockId, range: Range<u32>) -> u32 {
        let (mut inner, end) = (self.inner.lock(), range.end);
        range.step_by(VERIFY_GROUP_BYTES).find(|at| inner.touch((block, at / GROUP)).is_none()).unwrap_or(end)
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
        self.inner.lock().groups.contains_key(&(block, offset / GROUP))
    }
}

impl Inner {
    fn put(&mut self, key: Key, group: Bytes) {
        self.clock += 1;
        self.bytes += cost(&group);
        if let Some((old, stamp)) = self.groups.insert(key, (group, self.clock)) {
            self.bytes -= cost(&old);
            self.by_age.remove(&stamp);
        }
        self.by_age.insert(self.clock, key);
    }

    fn touch(&mut self, key: Key) -> Option<Bytes> {
        self.clock += 1;
        let (group, stamp) = self.groups.get_mut(&key)?;
        self.by_age.remove(stamp);
        *stamp = self.clock;
        self.by_age.insert(self.clock, key);
        Some(group.clone())
    }

    fn shrink_to(&mut self, limit: usize) {
        while self.bytes + self.reserved > limit
            && let Some((_, key)) = self.by_age.pop_first()
        {
            self.bytes -= self.groups.remove(&key).map_or(0, |(group, _)| cost(&group));
        }
    }
}

fn cost(group: &Bytes) -> usize {
    group.len() + ENTRY_BYTES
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
