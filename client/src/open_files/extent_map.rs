//! Caches the extents of a file that have been queried so far. All cached extents belong to one data version, and a
//! lookup for any other version finds nothing. The cost of a call grows with the number of extents that the call
//! returns, skips or replaces. It grows only logarithmically with the size of the cache. This module performs no I/O.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::DataVersion;
use cairn_proto::tunables::{EXTENT_OVERHEAD_BYTES, tunables};

use crate::cluster::extent_page::{AllExtents, ExtentPage};

/// The known extents of a file.
#[derive(Debug, Default)]
pub struct ExtentMap {
    version: DataVersion,
    /// The extents by offset. Each extent lies within one covered range.
    extents: BTreeMap<u64, Extent>,
    /// The ranges whose extents are known, as a map from start to end. The ranges neither overlap nor touch.
    covered: BTreeMap<u64, u64>,
    /// The sum of [`weight`] over all extents.
    extents_weight: usize,
    /// The offset at which the next eviction begins.
    hand: u64,
    /// The ranges that the last SEEK_HOLE (index 0) and the last SEEK_DATA (index 1) skipped. Without these ranges,
    /// every SEEK_HOLE in a fragmented file without holes would walk to the end of the file.
    skipped: [Range<u64>; 2],
    /// The cache of an earlier version. A read can see this client's own changes before they have been applied here.
    previous: Option<Box<Self>>,
    /// A change whose response has overtaken that of the change before it, and the version to which it has led.
    early: Option<Box<(DataVersion, ExtentChange)>>,
}

/// A change of a file's data by this client. Each change leads to the next data version.
#[derive(Clone, Debug)]
pub(crate) enum ExtentChange {
    /// These extents were committed.
    Wrote(Vec<Extent>),
    /// These ranges were set to zeros. Readers treat unwritten extents like holes, so the cache does not tell them apart.
    Zeroed([Range<u64>; 2]),
    /// This range has received extents that the client has not seen.
    Copied(Range<u64>),
}

/// The number of a mount's changes of one file that can be in flight together: a change of a range, and the commit of a
/// recall. With more of them, the cache may lose extents.
const CHANGES_IN_FLIGHT: u64 = 2;

/// Returns how much an extent counts toward the limit `open_file_extents`.
fn weight(extent: &Extent) -> usize {
    match &extent.content {
        ExtentContent::Inline(bytes) => 1 + bytes.len() / EXTENT_OVERHEAD_BYTES,
        ExtentContent::Block(_) | ExtentContent::Unwritten => 1,
    }
}

/// Searches `range` for the first offset that contains data or, if `data` is false, that lies in a hole. `extents` must
/// be exactly the extents that overlap the range. Returns `Break` with the offset, or `Continue` with the end of the
/// range if there is no such offset.
pub fn seek_among<'e>(
    extents: impl IntoIterator<Item = &'e Extent>,
    range: Range<u64>,
    data: bool,
) -> ControlFlow<u64, u64> {
    let mut at = range.start;
    for extent in extents.into_iter().filter(|extent| !matches!(extent.content, ExtentContent::Unwritten)) {
        if data {
            return ControlFlow::Break(extent.offset.max(at));
        }
        if extent.offset > at {
            break;
        }
        at = extent.end();
    }
    if !data && at < range.end { ControlFlow::Break(at) } else { ControlFlow::Continue(range.end) }
}

impl ExtentMap {
    /// Returns the data version of the extents.
    pub(super) fn version(&self) -> DataVersion {
        self.version
    }

    /// Returns the extents within `[from, to)`, clipped to that range. Returns `None` if part of the range is not known
    /// for `version`.
    pub fn lookup(&self, version: DataVersion, from: u64, to: u64) -> Option<Vec<Extent>> {
        let is_known = version == self.version && self.covered_to(from) >= to;
        is_known.then(|| self.overlapping(from, to).filter_map(|extent| extent.slice(from, to)).collect())
    }

    /// Returns the first `most` extents of a range, clipped to it, and the offset up to which no extent is missing from
    /// them. They end at the first offset that is not known for `version`.
    pub fn first_known(&self, version: DataVersion, range: Range<u64>, most: usize) -> (Vec<Extent>, u64) {
        let from = range.start;
        let to = if version == self.version { range.end.min(self.covered_to(from)) } else { from };
        let mut known = self.overlapping(from, to).filter_map(|extent| extent.slice(from, to));
        let first = Vec::from_iter(known.by_ref().take(most));
        (first, known.next().map_or(to, |next| next.offset))
    }

    /// Returns the first offset at or after `from` that is not known for `version`, if it lies within `range` and at most
    /// `most` extents lead up to it.
    pub(super) fn unknown_within(
        &self,
        version: DataVersion,
        from: u64,
        range: Range<u64>,
        most: usize,
    ) -> Option<u64> {
        let to = self.covered_to(from);
        (version == self.version && range.contains(&to) && self.overlapping(from, to).nth(most).is_none()).then_some(to)
    }

    /// Works like [`seek_among`] on the known range that begins at `from`. Returns `None` if that offset is not known
    /// for `version`.
    pub fn seek(&self, version: DataVersion, from: u64, data: bool) -> Option<ControlFlow<u64, u64>> {
        if version != self.version {
            return None;
        }
        let skipped = &self.skipped[usize::from(data)];
        if skipped.contains(&from) {
            return Some(ControlFlow::Break(skipped.end));
        }
        let to = self.covered_to(from);
        let to = if from < skipped.start { to.min(skipped.start) } else { to };
        (from < to).then(|| seek_among(self.overlapping(from, to), from..to, data))
    }

    /// Records that a seek began at `skipped.start` and stopped at `skipped.end`.
    pub fn sought(&mut self, version: DataVersion, skipped: Range<u64>, data: bool) {
        let last = &mut self.skipped[usize::from(data)];
        let is_known = last.start <= skipped.start && last.end == skipped.end;
        if version == self.version && !skipped.is_empty() && !is_known {
            *last = skipped;
        }
    }

    /// Returns how many additional (spare) extents a query that begins at `from` should prefetch. A known range that
    /// reaches up to `from` indicates sequential access. The more extents that range has before `from`, the more spare
    /// extents are requested.
    pub fn spare_for(&self, version: DataVersion, from: u64) -> usize {
        let run = self.covered.range(..=from).next_back().filter(|(_, end)| version == self.version && **end >= from);
        let passed = |start: u64| self.extents.range(start..from).take(tunables().extents_per_message).count();
        run.map_or(0, |(start, _)| passed(*start)).max(tunables().spare_extents)
    }

    /// Returns all extents of the file, if all extents are known for `version` and their number does not exceed `most`.
    pub fn all(&self, version: DataVersion, most: usize) -> Option<AllExtents> {
        if self.extents.len() > most { None } else { self.lookup(version, 0, u64::MAX).map(AllExtents::complete) }
    }

    fn covered_to(&self, from: u64) -> u64 {
        match self.covered.range(..=from).next_back() {
            Some((_, end)) if *end > from => *end,
            _ => from,
        }
    }

    fn overlapping(&self, from: u64, to: u64) -> impl Iterator<Item = &Extent> {
        let first = self.extents.range(..from).next_back().filter(|(_, extent)| extent.end() > from);
        first.into_iter().chain(self.extents.range(from..to.max(from))).map(|(_, extent)| extent)
    }

    /// Stores the extents of a part of the file.
    pub fn insert_page(&mut self, page: &ExtentPage) {
        self.insert(page.version(), page.covered().start, page.covered().end, page.extents());
    }

    /// Stores the extents of the whole file.
    pub fn insert_all(&mut self, version: DataVersion, all: &AllExtents) {
        self.insert(version, 0, u64::MAX, all.as_slice());
    }

    fn insert(&mut self, version: DataVersion, from: u64, to: u64, extents: &[Extent]) {
        if version < self.version {
            return;
        }
        if version > self.version {
            let (early, old) = (self.early.take(), Self { previous: None, ..std::mem::take(self) });
            let previous = old.may_reach(version).then(|| Box::new(old));
            *self = Self { version, previous, early, ..Self::default() };
        }
        // The response replaces everything in its range, because responses may divide the same bytes into different
        // extents. Eviction comes before the insertion, so that the new extents stay cached even if they alone exceed
        // the limit.
        self.cut(from, to);
        self.make_room(extents.iter().map(weight).sum::<usize>() + 1);
        extents.iter().filter_map(|extent| extent.slice(from, to)).for_each(|extent| self.put(extent));
        self.cover(from, to);
    }

    /// Moves to a later version, in which the bytes below the offset that `unchanged` returns for the present version are
    /// the same. Does nothing if there are no such bytes.
    pub(crate) fn carry_over(&mut self, version: DataVersion, unchanged: impl FnOnce(DataVersion) -> u64) {
        let end = if self.version < version && !self.covered.is_empty() { unchanged(self.version) } else { 0 };
        if end > 0 {
            self.forget(end, u64::MAX);
            (self.version, self.skipped, self.previous, self.early) = (version, Default::default(), None, None);
        }
    }

    /// Returns whether the changes in flight can lead from the known extents to a later version.
    fn may_reach(&self, version: DataVersion) -> bool {
        !self.covered.is_empty() && self.version < version && version.0 <= self.version.0 + CHANGES_IN_FLIGHT
    }

    /// Applies the change that has led to the version `after`. Changes may be reported in another order than the
    /// cluster has applied them.
    pub(crate) fn changed(&mut self, after: DataVersion, change: ExtentChange) {
        let precedes = |map: &Self| map.version.0 + 1 == after.0;
        let is_newest = self.early.as_ref().is_none_or(|early| early.0 <= after);
        if precedes(self) && is_newest && self.previous.as_ref().is_some_and(|old| old.may_reach(after)) {
            // The change that has led to this version may still be in flight.
            self.apply(change.clone());
            self.early = Some(Box::new((after, change)));
            return;
        } else if precedes(self) {
            self.previous = None;
            self.apply(change);
        } else if let Some(old) = self.previous.as_mut().filter(|old| precedes(old)) {
            old.apply(change);
        } else {
            if self.may_reach(after) || self.previous.as_ref().is_some_and(|old| old.may_reach(after)) {
                self.early = Some(Box::new((after, change)));
            }
            return;
        }
        if let Some(old) = self.previous.take_if(|old| old.version == self.version) {
            let mut newer = std::mem::replace(self, *old);
            self.early = newer.early.take();
            for (from, to) in newer.covered.iter().map(|(from, to)| (*from, *to)) {
                self.insert(after, from, to, &newer.lookup(after, from, to).unwrap_or_default());
            }
        }
        if let Some(early) = self.early.take() {
            self.changed(early.0, early.1);
        }
    }

    fn apply(&mut self, change: ExtentChange) {
        self.version.0 += 1;
        self.skipped = Default::default();
        match change {
            ExtentChange::Wrote(extents) => {
                for extent in extents {
                    let (from, to) = (extent.offset, extent.end());
                    self.cut(from, to);
                    self.put(extent);
                    self.cover(from, to);
                }
            }
            ExtentChange::Zeroed(ranges) => {
                for range in ranges.into_iter().filter(|range| !range.is_empty()) {
                    self.cut(range.start, range.end);
                    self.cover(range.start, range.end);
                }
            }
            ExtentChange::Copied(range) => self.forget(range.start, range.end),
        }
        self.make_room(0);
    }

    /// Returns how much the whole cache counts toward the limit `open_file_extents`.
    fn total_weight(&self) -> usize {
        self.extents_weight + self.covered.len()
    }

    /// Evicts entries until new entries with the weight `needed` fit. Each step evicts either one extent or one known
    /// range that has no extents. Eviction sweeps through the file in ascending order, and then starts again at the
    /// beginning.
    fn make_room(&mut self, needed: usize) {
        while !self.covered.is_empty() && self.total_weight() + needed > tunables().open_file_extents {
            let around = self.covered.range(..=self.hand).next_back().filter(|(_, end)| **end > self.hand);
            let Some((&start, &end)) = around.or_else(|| self.covered.range(self.hand..).next()) else {
                self.hand = 0;
                continue;
            };
            let from = start.max(self.hand);
            let to = self.overlapping(from, end).next().map_or(end, Extent::end);
            self.forget(from, to);
            self.hand = to;
        }
    }

    /// Makes the range `[from, to)` unknown.
    fn forget(&mut self, from: u64, to: u64) {
        self.cut(from, to);
        let overlaps = |(_, end): &(&u64, &u64)| from < to && **end > from;
        while let Some((&start, &end)) = self.covered.range(..to).next_back().filter(overlaps) {
            self.covered.remove(&start);
            self.covered.extend([(start, from), (to, end)].into_iter().filter(|(start, end)| start < end));
        }
    }

    /// Adds an extent in a range that has no cached extent.
    fn put(&mut self, extent: Extent) {
        self.extents_weight += weight(&extent);
        self.extents.insert(extent.offset, extent);
    }

    /// Removes the range `[from, to)` from the cached extents.
    fn cut(&mut self, from: u64, to: u64) {
        let starts: Vec<u64> = self.overlapping(from, to).map(|extent| extent.offset).collect();
        for start in starts {
            let Some(old) = self.extents.remove(&start) else { continue };
            self.extents_weight -= weight(&old);
            [old.slice(0, from), old.slice(to, u64::MAX)].into_iter().flatten().for_each(|rest| self.put(rest));
        }
    }

    fn cover(&mut self, from: u64, to: u64) {
        if from >= to {
            return;
        }
        let (mut start, mut end) = (from, to);
        while let Some((&first, &last)) = self.covered.range(..=to).next_back().filter(|(_, end)| **end >= from) {
            self.covered.remove(&first);
            (start, end) = (start.min(first), end.max(last));
        }
        self.covered.insert(start, end);
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::tunables::Tunables;
    use proptest::prelude::*;

    use super::*;

    fn hole(offset: u64, length: u64) -> Extent {
        Extent { offset, length, content: ExtentContent::Unwritten }
    }

    const VERSION: DataVersion = DataVersion(1);

    fn inline(offset: u64, bytes: &[u8]) -> Extent {
        Extent { offset, length: bytes.len() as u64, content: ExtentContent::Inline(bytes.to_vec().into()) }
    }

    #[test]
    fn only_the_unchanged_start_is_carried_over_and_only_to_a_later_version() {
        let (mut map, later) = (ExtentMap::default(), DataVersion(5));
        map.insert_all(VERSION, &AllExtents::complete(vec![inline(0, b"abcd")]));
        map.sought(VERSION, 0..4, false);
        map.carry_over(later, |_| 0);
        map.carry_over(DataVersion(0), |_| 3);
        assert!(map.all(VERSION, 1).is_some());
        map.carry_over(later, |_| 3);
        assert_eq!([3, 4].map(|to| map.lookup(later, 0, to)), [Some(vec![inline(0, b"abc")]), None]);
        assert_eq!((map.seek(later, 0, false), map.lookup(later, 4, 9)), (Some(ControlFlow::Continue(3)), None));
    }

    #[test]
    fn two_changes_and_a_read_of_their_result_may_arrive_in_any_order() {
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        // Step 3 is a read between the two changes.
        for order in orders.into_iter().chain([[3, 0, 1], [3, 1, 0], [1, 3, 0]]) {
            let (mut map, last) = (ExtentMap::default(), DataVersion(3));
            map.insert(VERSION, 0, 3, &[inline(0, b"abc")]);
            for step in order {
                match step {
                    0 => map.changed(DataVersion(2), ExtentChange::Zeroed([1..3, 0..0])),
                    1 => map.changed(last, ExtentChange::Wrote(vec![inline(1, b"B")])),
                    2 => map.insert(last, 3, 4, &[inline(3, b"d")]),
                    _ => map.insert(DataVersion(2), 3, 4, &[inline(3, b"d")]),
                }
            }
            let all = vec![inline(0, b"a"), inline(1, b"B"), inline(3, b"d")];
            assert_eq!(map.lookup(last, 0, 4), Some(all), "{order:?}");
        }
    }

    #[test]
    fn two_changes_after_that_of_another_client_may_arrive_in_any_order() {
        for order in [[3, 4], [4, 3]] {
            let mut map = ExtentMap::default();
            [VERSION, DataVersion(2)].into_iter().for_each(|version| map.insert(version, 0, 1, &[inline(0, b"a")]));
            order.into_iter().for_each(|after| map.changed(DataVersion(after), ExtentChange::Wrote(Vec::new())));
            assert_eq!(map.lookup(DataVersion(4), 0, 1), Some(vec![inline(0, b"a")]), "{order:?}");
        }
    }

    #[test]
    fn a_change_that_has_overtaken_two_others_is_not_kept() {
        let mut map = ExtentMap::default();
        map.insert(VERSION, 0, 1, &[inline(0, b"a")]);
        [4, 2, 3].into_iter().for_each(|after| map.changed(DataVersion(after), ExtentChange::Wrote(Vec::new())));
        assert_eq!(map.version(), DataVersion(3));
    }

    /// Divides `[from, to)` of a file into extents of at most `longest` bytes. Zeros are holes or unwritten extents.
    fn divided(file: &[u8], (from, to): (usize, usize), longest: usize) -> Vec<Extent> {
        let runs = file[from..to].chunk_by(|one, next| (*one == 0) == (*next == 0));
        let (mut at, mut extents) = (from as u64, Vec::new());
        for piece in runs.flat_map(|run| run.chunks(longest)) {
            if piece[0] != 0 {
                extents.push(inline(at, piece));
            } else if at.is_multiple_of(2) {
                extents.push(hole(at, piece.len() as u64));
            }
            at += piece.len() as u64;
        }
        extents
    }

    proptest! {
        /// Every step caches a page with its own extent boundaries, commits, copies, or seeks.
        #[test]
        fn the_cache_agrees_with_the_file_and_keeps_its_limit(
            mut file in prop::collection::vec(prop_oneof![1 => Just(0u8), 5 => 1u8..], 80),
            limit in 1usize..60,
            steps in prop::collection::vec((0u8..7, 0usize..60, 1usize..=20, 1usize..8), 1..40),
        ) {
            Tunables { open_file_extents: limit, ..Tunables::PRODUCTION }.install();
            let (mut map, mut version) = (ExtentMap::default(), VERSION);
            let seek = |file: &[u8], at: usize, data: bool| {
                (at..file.len()).find(|at| (file[*at] != 0) == data).unwrap_or(file.len()) as u64
            };
            let mut allowed = limit;
            for (kind, from, length, longest) in steps {
                let to = from + length;
                match kind {
                    0 | 6 => {
                        file[from..to].fill(longest as u8);
                        version.0 += 1;
                        let change = match kind {
                            0 => ExtentChange::Wrote(divided(&file, (from, to), longest)),
                            _ => ExtentChange::Copied(from as u64..to as u64),
                        };
                        map.changed(version, change);
                    }
                    1 | 2 => map.sought(version, from as u64..seek(&file, from, kind == 1), kind == 1),
                    _ => {
                        let page = divided(&file, (from, to), longest);
                        map.insert(version, from as u64, to as u64, &page);
                        allowed = limit.max(page.len() + 1);
                        prop_assert_eq!(map.lookup(version, from as u64, to as u64), Some(page));
                    }
                }
                prop_assert_eq!(map.extents_weight, map.extents.len());
                prop_assert!(map.total_weight() <= allowed);
                for at in 0..file.len() {
                    if let Some(known) = map.lookup(version, at as u64, at as u64 + 1) {
                        let data = known.into_iter().filter(|extent| extent.content != ExtentContent::Unwritten);
                        let expected = (file[at] != 0).then(|| inline(at as u64, &file[at..=at]));
                        prop_assert_eq!(Vec::from_iter(data), Vec::from_iter(expected));
                    }
                    for data in [false, true] {
                        let expected = seek(&file, at, data);
                        match map.seek(version, at as u64, data) {
                            Some(ControlFlow::Break(found)) => prop_assert_eq!(found, expected),
                            Some(ControlFlow::Continue(next)) => prop_assert!((at as u64) < next && next <= expected),
                            None => {}
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn eviction_removes_only_as_much_as_necessary() {
        Tunables { open_file_extents: 100, ..Tunables::PRODUCTION }.install();
        let known_of_300 = |page: fn(u64) -> Vec<Extent>| {
            let mut map = ExtentMap::default();
            let starts = || (0..300).map(|number| number * 10_000);
            starts().for_each(|from| map.insert(VERSION, from, from + 5000, &page(from)));
            starts().filter(|from| map.lookup(VERSION, *from, from + 5000).is_some()).count()
        };
        assert_eq!(known_of_300(|_| Vec::new()), 100, "a range without extents counts");
        assert_eq!(known_of_300(|from| vec![hole(from, 5000)]), 50);
        assert_eq!(known_of_300(|from| vec![inline(from, &[1; 8 * EXTENT_OVERHEAD_BYTES])]), 10, "inline data counts");
    }

    #[test]
    fn the_end_of_a_known_range_is_found_only_within_both_limits() {
        let mut map = ExtentMap::default();
        map.insert(VERSION, 0, 10, &Vec::from_iter((0..10).map(|offset| hole(offset, 1))));
        assert_eq!(
            [9..10, 10..11, 11..12].map(|range| map.unknown_within(VERSION, 2, range, 8)),
            [None, Some(10), None]
        );
        assert_eq!(map.unknown_within(VERSION, 2, 10..11, 7), None);
        assert_eq!(map.unknown_within(DataVersion(2), 2, 10..11, 8), None);
    }

    #[test]
    fn only_a_query_that_continues_a_known_range_requests_many_spare_extents() {
        let (few, most) = (tunables().spare_extents, tunables().extents_per_message);
        let mut map = ExtentMap::default();
        let extents: Vec<Extent> = (0..5000).map(|offset| hole(offset, 1)).collect();
        map.insert(VERSION, 0, 5000, &extents);
        assert_eq!([1, 100, 5000, 5001].map(|from| map.spare_for(VERSION, from)), [few, 100, most, few]);
        assert_eq!(map.spare_for(DataVersion(2), 5000), few);
    }

    #[test]
    fn the_first_known_extents_end_at_the_limit_or_at_an_unknown_offset() {
        let mut map = ExtentMap::default();
        map.insert(VERSION, 0, 100, &[hole(0, 10), hole(20, 10), hole(40, 10)]);
        map.insert(VERSION, 200, 300, &[hole(200, 10)]);
        assert_eq!(map.first_known(VERSION, 5..300, 2), (vec![hole(5, 5), hole(20, 10)], 40));
        assert_eq!(map.first_known(VERSION, 5..300, 3), (vec![hole(5, 5), hole(20, 10), hole(40, 10)], 100));
        assert_eq!(map.first_known(VERSION, 15..25, 3), (vec![hole(20, 5)], 25));
        assert_eq!(map.first_known(VERSION, 150..300, 3), (Vec::new(), 150));
        assert_eq!(map.first_known(DataVersion(2), 5..300, 3), (Vec::new(), 5));
    }

    #[test]
    fn answers_only_what_was_queried_and_only_of_its_version() {
        let mut map = ExtentMap::default();
        map.insert(DataVersion(5), 0, 100, &[hole(10, 20)]);
        map.insert(DataVersion(5), 100, 200, &[hole(150, 100)]);
        assert_eq!(map.lookup(DataVersion(5), 15, 160), Some(vec![hole(15, 15), hole(150, 10)]));
        assert_eq!(map.lookup(DataVersion(5), 150, 201), None, "behind what was queried");
        assert_eq!(map.lookup(DataVersion(6), 0, 10), None);
        map.insert(DataVersion(6), 0, 10, &[]);
        assert_eq!(map.lookup(DataVersion(5), 0, 10), None, "the older version is gone");
        map.insert(DataVersion(5), 0, 10, &[hole(0, 1)]);
        assert_eq!(map.lookup(DataVersion(6), 0, 10), Some(vec![]), "a late answer changes nothing");
    }

    #[test]
    fn an_extent_across_the_border_of_two_answers_is_there_once() {
        let mut map = ExtentMap::default();
        map.insert(DataVersion(1), 0, 100, &[hole(50, 100)]);
        map.insert(DataVersion(1), 100, 200, &[hole(100, 50)]);
        assert_eq!(map.lookup(DataVersion(1), 0, 200), Some(vec![hole(50, 50), hole(100, 50)]));
    }

    #[test]
    fn a_local_commit_writes_over_what_was_known() {
        let mut map = ExtentMap::default();
        map.insert(DataVersion(1), 0, u64::MAX, &[hole(0, 100), hole(200, 100)]);
        map.changed(DataVersion(2), ExtentChange::Wrote(vec![hole(40, 20), hole(90, 120), hole(300, 10)]));
        assert_eq!(map.lookup(DataVersion(1), 0, 10), None, "the older version is gone");
        let all = vec![hole(0, 40), hole(40, 20), hole(60, 30), hole(90, 120), hole(210, 90), hole(300, 10)];
        assert_eq!(map.lookup(DataVersion(2), 0, u64::MAX), Some(all));
        map.changed(DataVersion(4), ExtentChange::Wrote(vec![hole(0, 1)]));
        assert_eq!(map.lookup(DataVersion(4), 0, 1), None, "made of a version that is not known");
    }

    #[test]
    fn a_local_commit_makes_known_what_it_wrote_and_no_more() {
        let mut map = ExtentMap::default();
        map.insert(DataVersion(1), 0, 10, &[]);
        map.changed(DataVersion(2), ExtentChange::Wrote(vec![hole(20, 10)]));
        assert_eq!(map.lookup(DataVersion(2), 20, 30), Some(vec![hole(20, 10)]));
        assert_eq!(map.lookup(DataVersion(2), 0, 30), None, "nobody has said what is between");
    }
}
