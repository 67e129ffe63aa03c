//! Finds the bytes that applications have stored into mapped pages, by comparing the pages with their origin
//! ([`super::page_origins`]). Only those bytes are written, so that outdated pages undo nothing. This module performs
//! no I/O.

use std::ops::Range;

use bytes::Bytes;

/// The smallest page size of Linux.
const PAGE: usize = 4096;
/// A page with more separate changes than this is written from its first change to its last, if that is allowed. Each
/// change would otherwise become an extent.
const MOST_CHANGES: usize = 16;

/// The pages of one writeback, beside the file.
pub(crate) struct PageChanges {
    /// The pages, as far as they lie within the file.
    pages: Vec<u8>,
    /// The file's current contents.
    current: Vec<u8>,
    /// What the pages contained when they were last clean.
    former: Vec<u8>,
    /// The ranges in which `former` is not known.
    unknown: Vec<Range<usize>>,
}

/// The result of the comparison, by offsets within the writeback.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Compared {
    /// The bytes to write, in ascending order.
    pub(crate) writes: Vec<(usize, Bytes)>,
    /// Whether the writes also contain current bytes of the file. They would then undo a later change of those bytes.
    pub(crate) fills_gaps: bool,
    /// The pages in which a store may compete with another change of the same byte.
    pub(crate) conflicts: Vec<Range<usize>>,
}

impl PageChanges {
    /// Begins with pages that were filled from `current`. A store beyond the end of `current` has been truncated.
    pub(crate) fn new(pages: &[u8], current: Vec<u8>) -> Self {
        Self { pages: pages[..current.len()].to_vec(), former: current.clone(), current, unknown: Vec::new() }
    }

    /// Returns the former contents of a range, which the caller must fill. They start as zeros.
    pub(crate) fn former(&mut self, range: Range<usize>) -> &mut [u8] {
        self.former[range.clone()].fill(0);
        &mut self.former[range]
    }

    /// Records that the former contents of a range are not known.
    pub(crate) fn unknown(&mut self, range: Range<usize>) {
        self.unknown.push(range);
    }

    /// Leaves a range of the file as it is.
    pub(crate) fn ignore(&mut self, range: Range<usize>) {
        self.pages[range.clone()].copy_from_slice(&self.current[range]);
    }

    pub(crate) fn compare(mut self, may_fill_gaps: bool) -> Compared {
        for at in self.unknown.iter().cloned().flatten() {
            // Any difference from the file may then be a store or another client's change.
            let differs = |byte: &u8| ![self.pages[at], self.current[at]].contains(byte);
            self.former[at] = (0..3).find(differs).unwrap_or_default();
        }
        let mut compared = Compared::default();
        let (pages, current, former) = (self.pages.chunks(PAGE), self.current.chunks(PAGE), self.former.chunks(PAGE));
        for (number, ((page, current), former)) in pages.zip(current).zip(former).enumerate() {
            let is_stored = |at: usize| page[at] != former[at] && page[at] != current[at];
            let mut changes: Vec<Range<usize>> = Vec::new();
            for at in (0..page.len()).filter(|at| is_stored(*at)) {
                match changes.last_mut() {
                    Some(last) if last.end == at => last.end += 1,
                    _ => changes.push(at..at + 1),
                }
            }
            if changes.iter().any(|change| change.clone().any(|at| current[at] != former[at])) {
                compared.conflicts.push(number * PAGE..(number + 1) * PAGE);
                continue;
            }
            if may_fill_gaps && changes.len() > MOST_CHANGES {
                compared.fills_gaps = true;
                changes[0].end = changes[changes.len() - 1].end;
                changes.truncate(1);
            }
            for change in changes {
                let merged = change.clone().map(|at| if is_stored(at) { page[at] } else { current[at] });
                compared.writes.push((number * PAGE + change.start, merged.collect()));
            }
        }
        compared.writes = join_adjacent(compared.writes);
        compared
    }
}

fn join_adjacent(writes: Vec<(usize, Bytes)>) -> Vec<(usize, Bytes)> {
    let runs = writes.chunk_by(|(at, bytes), (next, _)| at + bytes.len() == *next);
    runs.map(|run| (run[0].0, run.iter().flat_map(|(_, bytes)| bytes.iter().copied()).collect())).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn compare(former: &[u8], pages: &[u8], current: &[u8]) -> Compared {
        let mut changes = PageChanges::new(pages, current.to_vec());
        changes.former(0..current.len()).copy_from_slice(&former[..current.len()]);
        changes.compare(true)
    }

    fn writes(writes: &[(usize, &'static str)]) -> Compared {
        Compared { writes: writes.iter().map(|(at, text)| (*at, Bytes::from(*text))).collect(), ..Compared::default() }
    }

    #[test]
    fn only_stores_within_the_file_are_written() {
        assert_eq!(compare(b"......", b"AA.A.A", b"..B.."), writes(&[(0, "AA"), (3, "A")]));
        assert_eq!(compare(b"..", b"X.", b"XB"), writes(&[]), "both have made the same change");
    }

    #[test]
    fn a_byte_that_both_have_changed_makes_its_page_a_conflict() {
        let (former, mut pages, mut current) = ([0; PAGE + 2], [0; PAGE + 2], [0; PAGE + 2]);
        (pages[0], pages[PAGE], pages[PAGE + 1], current[PAGE + 1]) = (b'A', 1, 1, 2);
        let conflicts = Vec::from_iter(Some(PAGE..2 * PAGE));
        assert_eq!(compare(&former, &pages, &current), Compared { conflicts, ..writes(&[(0, "A")]) });
    }

    #[test]
    fn without_its_origin_a_range_must_equal_the_file_unless_it_is_ignored() {
        for (unknown, is_ignored, is_conflict) in [(2..3, false, false), (1..3, false, true), (1..3, true, false)] {
            let mut changes = PageChanges::new(b"A\x01.", b".\0.".to_vec());
            changes.unknown(unknown.clone());
            changes.ignore(if is_ignored { unknown } else { 0..0 });
            assert_eq!(changes.compare(true).conflicts.len(), usize::from(is_conflict));
        }
    }

    #[test]
    fn many_changes_of_a_page_become_one_write_if_gaps_may_be_filled() {
        let many = MOST_CHANGES + 1;
        for (count, may_fill_gaps, written) in
            [(MOST_CHANGES, true, MOST_CHANGES), (many, true, 1), (many, false, many)]
        {
            let compared = PageChanges::new(&b"A.".repeat(count), b"..".repeat(count)).compare(may_fill_gaps);
            assert_eq!((compared.writes.len(), compared.fills_gaps), (written, written == 1));
        }
    }

    proptest! {
        #[test]
        fn the_changes_of_both_sides_survive(changes in prop::collection::vec((0..3 * PAGE, any::<bool>()), 0..90)) {
            let [former, mut pages, mut file, mut both] = [(); 4].map(|()| vec![0; 3 * PAGE]);
            for (at, is_stored) in changes.into_iter().collect::<std::collections::BTreeMap<_, _>>() {
                (if is_stored { &mut pages } else { &mut file })[at] = 1 + u8::from(is_stored);
                both[at] = 1 + u8::from(is_stored);
            }
            for (at, bytes) in compare(&former, &pages, &file).writes {
                file[at..at + bytes.len()].copy_from_slice(&bytes);
            }
            prop_assert_eq!(file, both);
        }
    }
}
