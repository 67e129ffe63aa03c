//! A cache of key ranges that contain nothing but tombstones, so that scans can jump over these ranges. A cached range
//! may be dropped at any time, which makes scans slower but never changes a result. The owner of the cache must call
//! [`EmptyRanges::exclude`] before a new key becomes visible.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::scan_range::{ScanRange, successor};

/// Disjoint key ranges, by their first key.
pub struct EmptyRanges {
    ranges: BTreeMap<Vec<u8>, Empty>,
    capacity: usize,
    insertions: u64,
}

struct Empty {
    to: Vec<u8>,
    /// The range is empty in this version of the data and in all later ones.
    since: u64,
    /// The position of the range in the order of insertion. The oldest ranges are evicted first, because compaction has
    /// most likely removed their tombstones.
    insertion: u64,
}

/// The two parts of a scan's range that remain when the first empty range is cut out.
pub struct Split {
    /// The keys before the empty range.
    pub near: ScanRange,
    /// The keys after the empty range.
    pub far: ScanRange,
}

impl EmptyRanges {
    /// Creates a set that remembers at most `capacity` ranges.
    pub fn new(capacity: usize) -> Self {
        Self { ranges: BTreeMap::new(), capacity, insertions: 0 }
    }

    /// Splits a scan range at the first cached range that the scan reaches. The scan range must not be empty. The scan
    /// must not skip a cached range that became empty only after `version`. Such a range is included in
    /// [`Split::near`].
    pub fn split(&self, range: &ScanRange, version: u64) -> Option<Split> {
        let (from, to) = (&range.from[..], &range.to[..]);
        let (start, empty) = if range.reverse {
            let last = self.ranges.range::<[u8], _>((Unbounded, Excluded(to))).next_back();
            last.filter(|(_, empty)| &empty.to[..] > from)?
        } else {
            self.containing(from).or_else(|| self.ranges.range::<[u8], _>((Included(from), Excluded(to))).next())?
        };
        let (entry, exit) = if range.reverse { (&empty.to, start) } else { (start, &empty.to) };
        Some(Split { near: range.until(if empty.since <= version { entry } else { exit }), far: range.beyond(exit) })
    }

    /// Records that `[from, to)` is empty from version `since` on. Overlapping and adjacent ranges are merged.
    pub fn insert(&mut self, mut from: Vec<u8>, mut to: Vec<u8>, mut since: u64) {
        if from >= to {
            return;
        }
        while let Some((start, _)) =
            self.ranges.range::<[u8], _>((Unbounded, Included(&to[..]))).next_back().filter(|(_, last)| last.to >= from)
        {
            let start = start.clone();
            let Some(merged) = self.ranges.remove(&start) else { break };
            (from, to, since) = (from.min(start), to.max(merged.to), since.max(merged.since));
        }
        self.store(from, to, since);
    }

    /// Removes a key from the range that contains it, if there is one.
    pub fn exclude(&mut self, key: &[u8]) {
        let Some(start) = self.containing(key).map(|(start, _)| start.clone()) else { return };
        let Some(Empty { to, since, .. }) = self.ranges.remove(&start) else { return };
        self.store(start, key.to_vec(), since);
        self.store(successor(key), to, since);
    }

    fn containing(&self, key: &[u8]) -> Option<(&Vec<u8>, &Empty)> {
        self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back().filter(|(_, empty)| &empty.to[..] > key)
    }

    fn store(&mut self, from: Vec<u8>, to: Vec<u8>, since: u64) {
        if from >= to {
            return;
        }
        self.insertions += 1;
        self.ranges.insert(from, Empty { to, since, insertion: self.insertions });
        if self.ranges.len() > self.capacity {
            let mut ages: Vec<u64> = self.ranges.values().map(|empty| empty.insertion).collect();
            let (_, median, _) = ages.select_nth_unstable(self.capacity / 2);
            self.ranges.retain(|_, empty| empty.insertion > *median);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bounds of a full scan before and after the first empty range.
    fn split(ranges: &EmptyRanges, reverse: bool, version: u64) -> Option<[Vec<u8>; 4]> {
        let Split { near, far } = ranges.split(&ScanRange::new(&[0], &[255], reverse), version)?;
        Some([near.from, near.to, far.from, far.to])
    }

    #[test]
    fn ranges_merge_and_are_split_by_new_keys() {
        let mut ranges = EmptyRanges::new(8);
        ranges.insert(vec![10], vec![20], 1);
        ranges.insert(vec![30], vec![40], 2);
        ranges.insert(vec![20], vec![35], 1);
        assert_eq!(split(&ranges, false, 2), Some([vec![0], vec![10], vec![40], vec![255]]));
        assert_eq!(split(&ranges, false, 1), Some([vec![0], vec![40], vec![40], vec![255]]), "an older view reads it");
        ranges.exclude(&[25]);
        assert_eq!(split(&ranges, false, 2), Some([vec![0], vec![10], vec![25], vec![255]]));
        assert_eq!(split(&ranges, true, 2), Some([vec![40], vec![255], vec![0], vec![25, 0]]));
    }

    #[test]
    fn a_full_cache_evicts_its_oldest_ranges() {
        let mut ranges = EmptyRanges::new(8);
        let mut insert = |start: u8| {
            ranges.insert(vec![start], vec![start + 1], 0);
            ranges.ranges.keys().map(|start| start[0]).collect::<Vec<_>>()
        };
        assert_eq!((1..=8).map(|number| insert(2 * number).len()).last(), Some(8));
        assert_eq!(insert(18), [12, 14, 16, 18]);
    }
}
