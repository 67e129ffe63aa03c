//! Caches the extents of a file that have been queried so far. All cached extents belong to one data version, and a
//! lookup for any other version finds nothing. This module performs no I/O.

use std::collections::BTreeMap;

use cairn_proto::extent::Extent;
use cairn_proto::ids::DataVersion;
use cairn_proto::tunables::tunables;

use crate::extent_page::{AllExtents, ExtentPage};

/// The known extents of a file.
#[derive(Debug, Default)]
pub struct ExtentMap {
    version: DataVersion,
    extents: BTreeMap<u64, Extent>,
    /// The disjoint ranges whose extents are known, as a map from start to end.
    covered: BTreeMap<u64, u64>,
}

impl ExtentMap {
    /// Returns the extents within `[from, to)`, clipped to that range, if the whole range is known for `version`.
    pub fn lookup(&self, version: DataVersion, from: u64, to: u64) -> Option<Vec<Extent>> {
        if version != self.version || self.covered_to(from) < to {
            return None;
        }
        let first = self.extents.range(..from).next_back();
        let parts = first.into_iter().chain(self.extents.range(from..to));
        Some(parts.filter_map(|(_, extent)| extent.slice(from, to)).collect())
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
        if version > self.version || self.extents.len() + extents.len() > tunables().open_file_extents {
            *self = Self { version, ..Self::default() };
        }
        // An extent that spans the boundary between two responses appears in both responses. Each response supplies
        // only its own part of the extent.
        self.cut(from, to);
        let parts = extents.iter().filter_map(|extent| extent.slice(from, to));
        self.extents.extend(parts.map(|extent| (extent.offset, extent)));
        self.cover(from, to);
    }

    /// Applies a commit by this client that wrote these extents. The commit must be the only change between the
    /// versions `before` and `after`.
    pub fn committed(&mut self, before: DataVersion, after: DataVersion, extents: impl IntoIterator<Item = Extent>) {
        if self.version != before {
            return;
        }
        self.version = after;
        for extent in extents {
            let (from, to) = (extent.offset, extent.end());
            self.cut(from, to);
            self.extents.insert(from, extent);
            self.cover(from, to);
        }
        if self.extents.len() > tunables().open_file_extents {
            *self = Self { version: after, ..Self::default() };
        }
    }

    /// Removes the range `[from, to)` from the cached extents.
    fn cut(&mut self, from: u64, to: u64) {
        let first = self.extents.range(..from).next_back().filter(|(_, extent)| extent.end() > from);
        let starts = first.into_iter().chain(self.extents.range(from..to)).map(|(start, _)| *start);
        for start in starts.collect::<Vec<_>>() {
            let Some(old) = self.extents.remove(&start) else { continue };
            let rest = [old.slice(0, from), old.slice(to, u64::MAX)];
            self.extents.extend(rest.into_iter().flatten().map(|extent| (extent.offset, extent)));
        }
    }

    fn cover(&mut self, from: u64, to: u64) {
        let (mut start, mut end) = (from, to);
        let touching: Vec<u64> = self.covered.range(..=end).filter(|(_, e)| **e >= start).map(|(s, _)| *s).collect();
        for other in touching {
            if let Some(other_end) = self.covered.remove(&other) {
                start = start.min(other);
                end = end.max(other_end);
            }
        }
        self.covered.insert(start, end);
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::extent::ExtentContent;

    use super::*;

    fn hole(offset: u64, length: u64) -> Extent {
        Extent { offset, length, content: ExtentContent::Unwritten }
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
        map.committed(DataVersion(1), DataVersion(2), [hole(40, 20), hole(90, 120), hole(300, 10)]);
        assert_eq!(map.lookup(DataVersion(1), 0, 10), None, "the older version is gone");
        let all = vec![hole(0, 40), hole(40, 20), hole(60, 30), hole(90, 120), hole(210, 90), hole(300, 10)];
        assert_eq!(map.lookup(DataVersion(2), 0, u64::MAX), Some(all));
        map.committed(DataVersion(1), DataVersion(3), [hole(0, 1)]);
        assert_eq!(map.lookup(DataVersion(3), 0, 1), None, "made of a version that is not known");
    }

    #[test]
    fn a_local_commit_makes_known_what_it_wrote_and_no_more() {
        let mut map = ExtentMap::default();
        map.insert(DataVersion(1), 0, 10, &[]);
        map.committed(DataVersion(1), DataVersion(2), [hole(20, 10)]);
        assert_eq!(map.lookup(DataVersion(2), 20, 30), Some(vec![hole(20, 10)]));
        assert_eq!(map.lookup(DataVersion(2), 0, 30), None, "nobody has said what is between");
    }
}
