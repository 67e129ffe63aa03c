//! Tells which names do not exist in a directory that is too large to cache completely. The client fetches the entries
//! of such a directory in ranges of names. A name in such a range does not exist unless it is cached, or was dropped
//! from the cache to save memory. A Bloom filter of fixed size remembers the dropped names.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound::{Included, Unbounded};

use cairn_proto::limits::NAME_MAX_BYTES;
use cairn_proto::name::Name;
use cairn_proto::tunables::tunables;

/// A bound that is larger than every name.
const END: &[u8] = &[u8::MAX; NAME_MAX_BYTES + 1];
/// The Bloom filter has this many 64-bit words for each name that a directory may have in the cache, which makes 4 MiB
/// in total. When the filter holds a million names, it wrongly reports about one new name in a thousand as dropped.
const WORDS_PER_NAME: usize = 4;
/// The number of words that take as much memory as one cached name.
const WORDS_OF_A_NAME: usize = 12;

/// The ranges of names in which the client has seen every entry of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct NameRanges {
    /// Maps the first name of each range to its last name. The ranges do not overlap.
    ranges: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The Bloom filter of the dropped names. It is empty until a name is dropped.
    dropped: Vec<u64>,
}

impl NameRanges {
    /// Adds a range that includes its bounds. `None` extends the range to the start or the end of the directory.
    pub(super) fn add(&mut self, first: Option<&Name>, last: Option<&Name>) {
        // It is always safe to forget ranges. The number of ranges reaches this limit only if the directory's entries
        // keep changing.
        if self.ranges.len() >= tunables().names_per_directory / 2 {
            self.ranges.clear();
        }
        let (mut first, mut last) =
            (first.map_or(&[][..], Name::as_bytes).to_vec(), last.map_or(END, Name::as_bytes).to_vec());
        while let Some((from, to)) = self.last_from(&last).filter(|(_, to)| **to >= first) {
            let (from, to) = (from.clone(), to.clone());
            self.ranges.remove(&from);
            (first, last) = (first.min(from), last.max(to));
        }
        self.ranges.insert(first, last);
    }

    /// Returns the last range that begins at or before `name`.
    fn last_from(&self, name: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.ranges.range::<[u8], _>((Unbounded, Included(name))).next_back()
    }

    /// Returns whether a name lies in one of the ranges.
    pub(super) fn covers(&self, name: &Name) -> bool {
        self.last_from(name.as_bytes()).is_some_and(|(_, last)| name.as_bytes() <= &last[..])
    }

    /// Returns whether a name that is not cached is certain not to exist.
    pub(super) fn excludes(&self, name: &Name) -> bool {
        self.covers(name) && self.bits_of(name).is_none_or(|(word, bits)| self.dropped[word] & bits != bits)
    }

    /// Records that the name of an existing entry has left the cache.
    pub(super) fn note_dropped(&mut self, name: &Name) {
        if !self.covers(name) {
            return;
        }
        if self.dropped.is_empty() {
            self.dropped = vec![0; WORDS_PER_NAME * tunables().names_per_directory];
        }
        if let Some((word, bits)) = self.bits_of(name) {
            self.dropped[word] |= bits;
        }
    }

    /// Returns the word of the filter that represents a name, and the name's bits in that word. Returns `None` if the
    /// filter is empty.
    fn bits_of(&self, name: &Name) -> Option<(usize, u64)> {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        let hash = hasher.finish();
        let word = ((hash >> 32) as usize).checked_rem(self.dropped.len())?;
        Some((word, (0..5).fold(0, |bits, part| bits | (1 << ((hash >> (6 * part)) & 63)))))
    }

    /// Returns the memory usage, as a number of cached names.
    pub(super) fn weight(&self) -> usize {
        self.ranges.len() + self.dropped.len() / WORDS_OF_A_NAME
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::tunables::Tunables;

    use super::*;
    use crate::samples::name;

    #[test]
    fn ranges_include_their_bounds_and_merge_only_if_they_overlap() {
        let mut ranges = NameRanges::default();
        let covered = |ranges: &NameRanges| ('a'..='i').filter(|one| ranges.covers(&name(one))).collect::<String>();
        ranges.add(Some(&name('b')), Some(&name('c')));
        ranges.add(Some(&name('d')), Some(&name('e')));
        ranges.add(Some(&name('h')), None);
        assert_eq!((covered(&ranges).as_str(), ranges.weight()), ("bcdehi", 3));
        assert!(!ranges.covers(&name("ca")) && ranges.covers(&Name::new(vec![u8::MAX; NAME_MAX_BYTES]).unwrap()));
        ranges.add(None, Some(&name('d')));
        assert_eq!((covered(&ranges).as_str(), ranges.weight()), ("abcdehi", 2));
    }

    #[test]
    fn the_number_of_ranges_is_bounded() {
        Tunables { names_per_directory: 6, ..Tunables::PRODUCTION }.install();
        let mut ranges = NameRanges::default();
        let mut add = |one: char| {
            ranges.add(Some(&name(one)), Some(&name(one)));
            ranges.weight()
        };
        assert_eq!(['a', 'b', 'c', 'd'].map(&mut add), [1, 2, 3, 1]);
    }

    #[test]
    fn the_filter_keeps_every_dropped_name_and_few_others() {
        Tunables { names_per_directory: 1000, ..Tunables::PRODUCTION }.install();
        let mut ranges = NameRanges::default();
        ranges.add(None, None);
        (0..8000).for_each(|number| ranges.note_dropped(&name(number)));
        assert!((0..8000).all(|number| !ranges.excludes(&name(number))));
        let mistaken = (8000..18_000).filter(|number| !ranges.excludes(&name(number))).count();
        assert!(mistaken < 25, "{mistaken} of 10,000 new names look like dropped names");
    }
}
