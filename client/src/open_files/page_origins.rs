//! Records which pages of a file the kernel may have, and what they contained before applications stored into them.
//!
//! The writeback of a memory mapping contains whole pages. If the file has changed since a page was filled, most of
//! these bytes are outdated, and only a comparison with the page's origin finds the bytes that an application has
//! stored ([`super::page_changes`]). This module performs no I/O.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::extent::Extent;
use cairn_proto::ids::DataVersion;
use tokio::time::Instant;

use super::extent_map::ExtentMap;

/// The largest page size that Linux uses on the supported processors.
const LARGEST_PAGE: u64 = 64 << 10;
/// With more outdated ranges than this, the client drops the pages in order to free the record.
const MANY_RANGES: usize = 256;
/// Pages are worth keeping beside writes that bypass them if a READ has filled some within this time.
const RECENT_READ: Duration = Duration::from_secs(60);
/// All offsets of a file.
pub(crate) const WHOLE_FILE: Range<u64> = 0..u64::MAX;

/// The former contents of a range whose pages may differ from the file.
#[derive(Clone, Debug)]
enum Origin {
    /// The extents and the length of an earlier data version, if they are known.
    Version(Option<Arc<(ExtentMap, u64)>>),
    /// The extents that a write has replaced.
    Extents(Vec<Extent>),
    /// The bytes at an offset, which are followed by zeros.
    Copy(u64, Bytes),
    Unknown,
}

/// What the pages of an outdated range contained when they were last clean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Former {
    /// These extents, with zeros between them.
    Extents(Vec<Extent>),
    /// These bytes, followed by zeros.
    Bytes(Bytes),
    /// A write that bypasses the pages is replacing the range, and takes precedence over a concurrent store.
    Overwritten,
    Unknown,
}

#[derive(Clone, Debug)]
struct Outdated {
    end: u64,
    origin: Origin,
    /// The data version that the pages show.
    version: DataVersion,
    /// The number of fills that had begun when this range was recorded.
    fills: u64,
}

/// A change in progress that bypasses the pages.
#[derive(Debug)]
struct Overwritten {
    range: Range<u64>,
    /// What the pages of the range contain, in case the kernel does not drop them in time. A later part overrides an
    /// earlier one.
    contents: Option<Vec<(Range<u64>, Former)>>,
}

/// The state of the record at the start of a fill or of an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageMark {
    fills: u64,
    changes: u64,
    truncations: u64,
    version: DataVersion,
}

/// The record of one file.
#[derive(Debug, Default)]
pub(crate) struct PageOrigins {
    /// The data version and the length that all pages outside `outdated` show, apart from buffered writes.
    current: Option<(DataVersion, u64)>,
    /// A range that contains all pages.
    filled: Range<u64>,
    read_at: Option<Instant>,
    /// Whether a READ has begun since the current writers have opened the file.
    is_read_beside_writer: bool,
    /// Whether a WRITE has followed such a READ, which may then have replaced its page with the old bytes.
    may_have_raced: bool,
    /// Whether the file has been opened since this record was created.
    is_opened: bool,
    /// Ranges that do not overlap, by their start. They are recorded only while the file is open for writing.
    outdated: BTreeMap<u64, Outdated>,
    /// The oldest comes first.
    overwritten: Vec<Overwritten>,
    /// The numbers of truncations that have begun and ended. Linux holds the writebacks of a file back during one.
    truncations: (u64, u64),
    writers: u32,
    appenders: u32,
    fills: u64,
    /// Identifies the last change that has not passed through the pages.
    changes: u64,
    /// The number of values that `changes` has had.
    issued: u64,
    /// The data version and the value of `changes` before the last change, if it was a new data version.
    before_change: Option<(DataVersion, u64)>,
    /// The value of `changes` at the last writeback, and how many writebacks have followed such a change.
    writebacks: Option<(u64, u32)>,
}

pub(super) fn overlap(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    Some(one.start.max(other.start)..one.end.min(other.end)).filter(|both| !both.is_empty())
}

/// Returns what remains of a range without some of its parts, which are ordered by their start.
fn gaps(range: &Range<u64>, parts: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let (mut gaps, mut at) = (Vec::new(), range.start);
    for part in parts.chain(Some(range.end..range.end)) {
        gaps.extend(Some(at..part.start).filter(|gap| !gap.is_empty()));
        at = at.max(part.end);
    }
    gaps
}

impl PageOrigins {
    /// Records a new handle. `keeps_pages` means that the kernel keeps the pages that it had before.
    pub(super) fn opened(&mut self, keeps_pages: bool, writes: bool, appends: bool) {
        if !std::mem::replace(&mut self.is_opened, true) && keeps_pages {
            self.filled = WHOLE_FILE;
        }
        self.writers += u32::from(writes);
        self.appenders += u32::from(appends);
    }

    /// Reverses [`Self::opened`].
    pub(super) fn closed(&mut self, writes: bool, appends: bool) {
        self.writers -= u32::from(writes);
        self.appenders -= u32::from(appends);
        if self.writers == 0 {
            self.outdated.clear();
            self.is_read_beside_writer = false;
        }
    }

    /// Records that a truncation begins or ends.
    pub(crate) fn truncates(&mut self, begins: bool) {
        *if begins { &mut self.truncations.0 } else { &mut self.truncations.1 } += 1;
    }

    pub(crate) fn has_writer(&self) -> bool {
        self.writers > 0
    }

    /// Returns whether the file is open with O_APPEND.
    pub(crate) fn has_appender(&self) -> bool {
        self.appenders > 0
    }

    /// Returns whether the kernel may have a page that contains a byte of the range.
    pub(crate) fn may_have(&self, range: &Range<u64>) -> bool {
        overlap(&self.filled, range).is_some()
    }

    /// Returns whether a READ has recently filled pages.
    pub(crate) fn are_read(&self) -> bool {
        self.read_at.is_some_and(|at| at.elapsed() < RECENT_READ)
    }

    /// Returns whether a READ may have brought back the bytes that a WRITE has replaced in the pages.
    pub(crate) fn may_have_raced(&self) -> bool {
        self.may_have_raced
    }

    /// Works like [`Self::may_have_raced`] for a caller that then has the pages dropped.
    pub(crate) fn take_race(&mut self) -> bool {
        std::mem::take(&mut self.may_have_raced)
    }

    /// Records that a WRITE has passed through the pages.
    pub(crate) fn written(&mut self) {
        self.may_have_raced |= self.is_read_beside_writer;
    }

    /// Returns whether the pages of a range show the file's contents, apart from the stores of applications.
    pub(crate) fn is_current(&self, range: &Range<u64>) -> bool {
        self.within(range).next().is_none() && self.overwritten.iter().all(|it| overlap(&it.range, range).is_none())
    }

    /// Returns the oldest data version that a modified page can show.
    pub(crate) fn oldest_version(&self) -> Option<DataVersion> {
        let (current, _) = self.current.filter(|_| self.writers > 0 && !self.filled.is_empty())?;
        Some(self.outdated.values().map(|part| part.version).min().unwrap_or(current))
    }

    /// Returns a range below `size` that contains all current pages that an application can modify.
    pub(crate) fn current_within(&self, size: u64) -> Option<Range<u64>> {
        let filled = overlap(&self.filled, &(0..size)).filter(|_| self.has_writer())?;
        let current = gaps(&filled, self.within(&filled).map(|(range, _)| range));
        Some(current.first()?.start..current.last()?.end)
    }

    pub(super) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Returns whether the record has grown so much that the pages should be dropped.
    pub(crate) fn is_large(&self) -> bool {
        self.outdated.len() > MANY_RANGES
    }

    pub(crate) fn mark(&self) -> PageMark {
        let version = self.current.map(|(version, _)| version).unwrap_or_default();
        PageMark { fills: self.fills, changes: self.changes, truncations: self.truncations.1, version }
    }

    /// Records that a READ begins to fill pages.
    pub(crate) fn begin_read(&mut self, range: &Range<u64>) {
        self.read_at = Some(Instant::now());
        self.is_read_beside_writer |= self.has_writer();
        self.begin_fill(range);
    }

    /// Records that a WRITE begins to fill pages.
    pub(crate) fn begin_fill(&mut self, range: &Range<u64>) -> PageMark {
        let start = range.start / LARGEST_PAGE * LARGEST_PAGE;
        let end = range.end.checked_next_multiple_of(LARGEST_PAGE).unwrap_or(u64::MAX);
        self.filled = match self.filled.is_empty() {
            true => start..end,
            false => self.filled.start.min(start)..self.filled.end.max(end),
        };
        self.fills += 1;
        self.mark()
    }

    /// Records that the pages of a range contain `data`, followed by zeros. The file had these contents at `mark`, or
    /// has received them since. `needs_copy` means that the file's extents will not reveal them later.
    pub(crate) fn filled_with(&mut self, range: Range<u64>, mark: PageMark, data: &[u8], needs_copy: bool) {
        self.note_contents(&range, data);
        if needs_copy || self.has_changed(mark) {
            let start = range.start;
            self.replace(range, mark.version, || Origin::Copy(start, Bytes::copy_from_slice(data)));
        } else {
            self.cut(&range);
        }
    }

    /// Records that the stores into these pages have been written. Outdated pages remain outdated.
    pub(crate) fn stored(&mut self, offset: u64, mark: PageMark, pages: Bytes) {
        let range = offset..offset.saturating_add(pages.len() as u64);
        self.note_contents(&range, &pages);
        let oldest = self.within(&range).map(|(_, part)| part.version).min();
        if let Some(version) = oldest.or(self.has_changed(mark).then_some(mark.version)) {
            self.replace(range, version, || Origin::Copy(offset, pages));
        }
    }

    /// Returns whether the file has had a change since `mark` that has not passed through the pages.
    pub(crate) fn has_changed(&self, mark: PageMark) -> bool {
        self.changes != mark.changes
    }

    /// Records a data version and its length, which the pages show too.
    pub(super) fn follow(&mut self, version: DataVersion, size: u64) {
        self.current = Some((version, size));
    }

    /// Records that a WRITE has changed the data version from `before` to the next one, so that the
    /// pages show that change. If the client has already seen the new version, this reverses [`Self::saw`].
    pub(super) fn changed_by_kernel(&mut self, before: DataVersion, size: u64, extents: &mut ExtentMap) {
        let (current, after) = (self.mark().version, DataVersion(before.0 + 1));
        if current == before {
            self.follow(after, size);
        }
        // Once a read has cached extents of the new version, those of the old one cannot be restored.
        let is_reversible = current == after && extents.version() != after;
        let Some((_, changes)) = self.before_change.take_if(|(from, _)| *from == before && is_reversible) else {
            return;
        };
        self.changes = changes;
        let mut taken = None;
        self.outdated.retain(|_, part| match &mut part.origin {
            Origin::Version(old) if part.version == before => {
                taken = old.take();
                false
            }
            _ => true,
        });
        if let Some((old, _)) = taken.and_then(Arc::into_inner) {
            *extents = old;
        }
    }

    /// Records that the kernel has cut its pages off at this size.
    pub(crate) fn truncated(&mut self, size: u64) {
        if let Some(version) = self.within(&(size..u64::MAX)).map(|(_, part)| part.version).min() {
            self.replace(size..self.filled.end, version, || Origin::Copy(size, Bytes::new()));
        }
    }

    fn changed(&mut self, from: Option<DataVersion>) {
        self.before_change = from.map(|version| (version, self.changes));
        self.issued += 1;
        self.changes = self.issued;
    }

    /// Records the newest data version and its length. If that version is new, all pages are outdated from now on, and
    /// the record takes the extents of the previous version.
    pub(super) fn saw(&mut self, version: DataVersion, size: u64, extents: &mut ExtentMap) {
        let before = self.current.replace((version, size));
        let Some((before, length)) = before.filter(|(before, _)| *before < version) else { return };
        self.changed(Some(before));
        if self.writers == 0 || self.filled.is_empty() {
            return;
        }
        let origin =
            Origin::Version((extents.version() == before).then(|| Arc::new((std::mem::take(extents), length))));
        let current = gaps(&self.filled, self.within(&self.filled).map(|(range, _)| range));
        current.into_iter().for_each(|range| self.replace(range, before, || origin.clone()));
    }

    /// Records that a change which bypasses the pages begins. `contents` are those of the file in that range, if Linux
    /// leaves the pages unchanged.
    pub(crate) fn begin_overwrite(&mut self, range: Range<u64>, mut contents: Option<Vec<(Range<u64>, Former)>>) {
        contents.iter_mut().for_each(|contents| contents.extend(self.former(&range)));
        self.overwritten.push(Overwritten { range, contents });
    }

    /// Tells the changes in progress that the pages of a range now contain `data`, followed by zeros.
    fn note_contents(&mut self, range: &Range<u64>, data: &[u8]) {
        for Overwritten { range: changed, contents } in &mut self.overwritten {
            if let Some((contents, part)) = contents.as_mut().zip(overlap(changed, range)) {
                let [start, end] = [part.start, part.end].map(|at| (at - range.start).min(data.len() as u64) as usize);
                contents.push((part, Former::Bytes(Bytes::copy_from_slice(&data[start..end]))));
            }
        }
    }

    /// Reverses [`Self::begin_overwrite`].
    pub(crate) fn end_overwrite(&mut self, range: &Range<u64>) {
        if let Some(place) = self.overwritten.iter().position(|other| other.range == *range) {
            self.overwritten.remove(place);
        }
    }

    /// Records that a write has changed a range, and that the kernel may still have its pages.
    pub(crate) fn lapsed(&mut self, range: Range<u64>) {
        self.changed(None);
        let contents = self.overwritten.iter().rfind(|it| it.range == range).and_then(|it| it.contents.clone());
        for (part, former) in [(range, Former::Unknown)].into_iter().chain(contents.into_iter().flatten()) {
            let origin = match former {
                Former::Extents(extents) => Origin::Extents(extents),
                Former::Bytes(bytes) => Origin::Copy(part.start, bytes),
                Former::Overwritten | Former::Unknown => Origin::Unknown,
            };
            self.replace(part, DataVersion::default(), || origin);
        }
    }

    /// Records that the kernel has dropped the pages of a range that it had at `mark`, and has written them back.
    pub(crate) fn dropped(&mut self, range: &Range<u64>, mark: PageMark) {
        if self.truncations.0 != mark.truncations && self.has_writer() {
            // Before Linux 6.16, a page can be dropped while a copy of it still waits to be written.
            return;
        }
        let is_gone = |(_, part): &(Range<u64>, &Outdated)| part.fills <= mark.fills;
        let gone = Vec::from_iter(self.within(range).filter(is_gone).map(|(range, _)| range));
        gone.iter().for_each(|range| self.cut(range));
        if self.fills == mark.fills && range.end >= self.filled.end {
            self.filled.end = self.filled.end.min(range.start);
        }
    }

    /// Keeps the last change from counting as another client's in [`Self::written_back`].
    pub(crate) fn note_own_change(&mut self) {
        self.writebacks = self.writebacks.map(|(_, turns)| (self.changes, turns));
    }

    /// Records a writeback. Returns how many writebacks so far have followed a change by another client that itself
    /// followed a writeback, if this is one of them.
    pub(crate) fn written_back(&mut self) -> Option<u32> {
        let (before, turns) = self.writebacks.unwrap_or((self.changes, 0));
        let is_turn = before != self.changes;
        let turns = turns.saturating_add(is_turn.into());
        self.writebacks = Some((self.changes, turns));
        is_turn.then_some(turns)
    }

    /// Returns whether a mapping of the file has taken turns with another client, so that late pages are likely.
    pub(crate) fn is_contended(&self) -> bool {
        self.has_writer() && self.writebacks.is_some_and(|(_, turns)| turns > 0)
    }

    /// Returns the parts of a range whose pages may differ from the file. A later part overrides an earlier one.
    pub(crate) fn former(&self, range: &Range<u64>) -> Vec<(Range<u64>, Former)> {
        let former = |range: &Range<u64>, part: &Outdated| match &part.origin {
            Origin::Version(Some(old)) if range.start >= old.1 => Former::Bytes(Bytes::new()),
            Origin::Version(Some(old)) => {
                old.0.lookup(part.version, range.start, range.end.min(old.1)).map_or(Former::Unknown, Former::Extents)
            }
            Origin::Extents(all) => {
                Former::Extents(all.iter().filter_map(|it| it.slice(range.start, range.end)).collect())
            }
            Origin::Copy(offset, bytes) => {
                let [start, end] = [range.start, range.end].map(|at| (at - offset).min(bytes.len() as u64) as usize);
                Former::Bytes(bytes.slice(start..end))
            }
            Origin::Version(None) | Origin::Unknown => Former::Unknown,
        };
        let outdated = self.within(range).map(|(range, part)| (range.clone(), former(&range, part)));
        let overwritten = self.overwritten.iter().filter_map(|other| overlap(&other.range, range));
        outdated.chain(overwritten.map(|range| (range, Former::Overwritten))).collect()
    }

    /// Returns the outdated ranges in ascending order, clipped to `range`.
    fn within<'s>(&'s self, range: &'s Range<u64>) -> impl Iterator<Item = (Range<u64>, &'s Outdated)> {
        let first = self.outdated.range(..range.start).next_back();
        let parts = first.into_iter().chain(self.outdated.range(range.start..range.end.max(range.start)));
        parts.filter_map(|(start, part)| Some((overlap(&(*start..part.end), range)?, part)))
    }

    fn replace(&mut self, range: Range<u64>, version: DataVersion, origin: impl FnOnce() -> Origin) {
        if self.writers > 0 && !range.is_empty() {
            self.cut(&range);
            self.outdated
                .insert(range.start, Outdated { end: range.end, origin: origin(), version, fills: self.fills });
        }
    }

    fn cut(&mut self, range: &Range<u64>) {
        let overlaps = |(_, part): &(&u64, &Outdated)| !range.is_empty() && part.end > range.start;
        while let Some((&start, _)) = self.outdated.range(..range.end).next_back().filter(overlaps) {
            let Some(part) = self.outdated.remove(&start) else { return };
            if part.end > range.end {
                self.outdated.insert(range.end, part.clone());
            }
            if start < range.start {
                self.outdated.insert(start, Outdated { end: range.start, ..part });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::extent::ExtentContent;

    use super::*;
    use crate::cluster::extent_page::AllExtents;

    const PAGE: u64 = 4096;

    fn inline(offset: u64, bytes: &'static [u8]) -> Extent {
        Extent { offset, length: bytes.len() as _, content: ExtentContent::Inline(Bytes::from_static(bytes)) }
    }

    /// Returns the record of a writer that has filled the first page from version 1, which contains `old`.
    fn filled() -> (PageOrigins, ExtentMap) {
        let (mut pages, mut extents) = (PageOrigins::default(), ExtentMap::default());
        pages.opened(false, true, false);
        extents.insert_all(DataVersion(1), &AllExtents::complete(vec![inline(0, b"old")]));
        pages.saw(DataVersion(1), 3, &mut extents);
        let mark = pages.begin_fill(&(0..PAGE));
        pages.filled_with(0..PAGE, mark, b"old", false);
        (pages, extents)
    }

    #[test]
    fn pages_keep_their_origin_through_later_changes_until_they_are_dropped() {
        let (mut pages, mut extents) = filled();
        assert!(pages.is_current(&WHOLE_FILE));
        for version in [2, 3] {
            pages.saw(DataVersion(version), 9, &mut extents);
            assert_eq!(pages.former(&(1..9)), [(1..9, Former::Extents(vec![inline(1, b"ld")]))]);
            assert_eq!(pages.oldest_version(), Some(DataVersion(1)));
        }
        pages.dropped(&WHOLE_FILE, pages.mark());
        assert!(pages.is_current(&WHOLE_FILE) && !pages.may_have(&WHOLE_FILE) && pages.oldest_version().is_none());
    }

    #[test]
    fn a_fill_that_a_change_has_overtaken_is_copied_and_outlasts_an_earlier_invalidation() {
        let (mut pages, mut extents) = filled();
        let invalidation = pages.mark();
        let mark = pages.begin_fill(&(PAGE..2 * PAGE));
        pages.saw(DataVersion(2), 9, &mut extents);
        pages.filled_with(PAGE..2 * PAGE, mark, b"read", false);
        pages.dropped(&WHOLE_FILE, invalidation);
        assert_eq!(pages.former(&(PAGE + 2..PAGE + 9)), [(PAGE + 2..PAGE + 9, Former::Bytes("ad".into()))]);
        let mark = pages.begin_fill(&(PAGE..2 * PAGE));
        pages.filled_with(PAGE..2 * PAGE, mark, b"again", false);
        assert!(pages.is_current(&(PAGE..2 * PAGE)) && !pages.is_current(&(0..PAGE + 1)));
    }

    #[test]
    fn a_change_by_the_kernel_outdates_no_page_unless_another_one_follows() {
        for (seen, is_current) in [(1, true), (2, true), (3, false)] {
            let (mut pages, mut extents) = filled();
            let mark = pages.mark();
            (1..=seen).for_each(|version| pages.saw(DataVersion(version), 3, &mut extents));
            pages.changed_by_kernel(DataVersion(1), 3, &mut extents);
            pages.saw(DataVersion(seen.max(2)), 3, &mut extents);
            let kept = [pages.is_current(&WHOLE_FILE), !pages.has_changed(mark), extents.version() == DataVersion(1)];
            assert_eq!(kept, [is_current; 3]);
        }
    }

    #[test]
    fn a_stored_page_becomes_its_own_origin_if_it_is_outdated() {
        let (mut pages, mut extents) = filled();
        pages.stored(0, pages.mark(), "one".into());
        assert!(pages.is_current(&WHOLE_FILE));
        pages.saw(DataVersion(2), 3, &mut extents);
        pages.stored(0, pages.mark(), "two".into());
        assert_eq!(pages.former(&(0..3)), [(0..3, Former::Bytes("two".into()))]);
    }

    #[test]
    fn a_truncation_keeps_the_origin_of_the_remaining_bytes() {
        let (mut pages, mut extents) = filled();
        pages.saw(DataVersion(2), 1, &mut extents);
        pages.truncated(1);
        pages.saw(DataVersion(3), 9, &mut extents);
        let kept = (0..1, Former::Extents(vec![inline(0, b"o")]));
        assert_eq!(pages.former(&(0..9)), [kept, (1..9, Former::Bytes(Bytes::new()))]);
    }

    #[test]
    fn an_append_needs_an_invalidation_only_after_a_fill_that_reaches_the_end() {
        let (mut pages, _) = filled();
        assert!(pages.may_have(&(LARGEST_PAGE - 1..u64::MAX)) && !pages.may_have(&(LARGEST_PAGE..u64::MAX)));
        let before_the_fill = pages.mark();
        pages.begin_fill(&(0..PAGE));
        pages.dropped(&(3..u64::MAX), before_the_fill);
        assert!(pages.may_have(&(9..u64::MAX)));
        pages.dropped(&(9..u64::MAX), pages.mark());
        assert!(!pages.may_have(&(9..u64::MAX)) && pages.may_have(&(8..9)));
    }

    #[test]
    fn the_record_is_large_beyond_its_limit_and_ends_with_the_last_writer() {
        let (mut pages, _) = filled();
        for number in 0..=MANY_RANGES as u64 {
            assert!(!pages.is_large());
            pages.lapsed(2 * number..2 * number + 1);
        }
        assert!(pages.is_large());
        pages.closed(true, false);
        assert!(pages.is_current(&WHOLE_FILE));
    }

    #[test]
    fn only_a_change_between_two_writebacks_is_a_turn() {
        let (mut pages, mut extents) = filled();
        pages.saw(DataVersion(2), 3, &mut extents);
        assert_eq!([pages.written_back(), pages.written_back()], [None, None]);
        pages.saw(DataVersion(3), 3, &mut extents);
        assert_eq!([pages.written_back(), pages.written_back()], [Some(1), None]);
    }
}
