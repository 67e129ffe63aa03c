//! The empty ranges of a database that is read and written concurrently. When a reader finds a range empty in its
//! snapshot, later commits may already have written keys in that range. This module therefore keeps the keys of recent
//! commits, and excludes these keys from every range that a reader reports. Versions are RocksDB sequence numbers.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::RwLock;

use cairn_meta_namespace::storage::empty_ranges::{EmptyRanges, Split};
use cairn_meta_namespace::storage::scan_range::ScanRange;

/// The cache of empty ranges that an engine and its views share.
pub(super) struct SharedEmptyRanges(RwLock<Inner>);

struct Inner {
    ranges: EmptyRanges,
    /// For each recent commit, the first version in which the commit is visible, and the written keys in ascending
    /// order.
    recent: VecDeque<(u64, Vec<Bytes>)>,
    recent_keys: usize,
    /// `recent` contains all commits after this version.
    complete_after: u64,
    capacity: usize,
}

impl SharedEmptyRanges {
    /// Creates a cache that keeps at most `capacity` ranges and the same number of recent keys.
    pub(super) fn new(capacity: usize) -> Self {
        let ranges = EmptyRanges::new(capacity);
        Self(RwLock::new(Inner { ranges, recent: VecDeque::new(), recent_keys: 0, complete_after: 0, capacity }))
    }

    /// Tells the cache which keys are about to be written. Call this before the write. The keys must be in ascending
    /// order. `version` is the first version in which the keys will be visible.
    pub(super) fn before_put(&self, version: u64, keys: Vec<Bytes>) {
        if keys.is_empty() {
            return;
        }
        let inner = &mut *self.0.write();
        keys.iter().for_each(|key| inner.ranges.exclude(key));
        inner.recent_keys += keys.len();
        inner.recent.push_back((version, keys));
        while inner.recent_keys > inner.capacity
            && let Some((version, keys)) = inner.recent.pop_front()
        {
            inner.recent_keys -= keys.len();
            inner.complete_after = version;
        }
    }

    /// See [`EmptyRanges::split`].
    pub(super) fn split(&self, range: &ScanRange, version: u64) -> Option<Split> {
        self.0.read().ranges.split(range, version)
    }

    /// Records that a range is empty in `version`. Does nothing if `version` is so old that the cache no longer knows
    /// which keys were written since then.
    pub(super) fn found_empty(&self, ScanRange { from, to, .. }: ScanRange, version: u64) {
        let inner = &mut *self.0.write();
        if version < inner.complete_after {
            return;
        }
        inner.ranges.insert(from.clone(), to.clone(), version);
        for (_, keys) in inner.recent.iter().rev().take_while(|(put_in, _)| *put_in > version) {
            let first = keys.partition_point(|key| key[..] < from[..]);
            keys[first..].iter().take_while(|key| key[..] < to[..]).for_each(|key| inner.ranges.exclude(key));
        }
    }
}
