//! Keeps a READ from bringing back bytes that a concurrent write has replaced.
//!
//! Linux copies a write into a page and unlocks the page before it sends the WRITE. The page can be dropped and read
//! again while that WRITE is in progress, and Linux does not copy the write a second time. This module performs no I/O.

use std::ops::Range;

use bytes::Bytes;

use super::page_origins::overlap;

/// The READs that are filling pages of one file, and the WRITEs through those pages that are waiting.
#[derive(Debug, Default)]
pub(crate) struct PageRaces {
    /// The READs that no write has overtaken, by their numbers.
    reads: Vec<(u64, Range<u64>)>,
    begun_reads: u64,
    writes: Vec<(u64, Bytes)>,
}

impl PageRaces {
    /// Records that a READ begins, and returns its number.
    pub(crate) fn begin_read(&mut self, range: Range<u64>) -> u64 {
        self.begun_reads += 1;
        self.reads.push((self.begun_reads, range));
        self.begun_reads
    }

    /// Reverses [`Self::begin_read`]. Returns false if the READ must start again.
    pub(crate) fn end_read(&mut self, number: u64) -> bool {
        let place = self.reads.iter().position(|(other, _)| *other == number);
        place.map(|place| self.reads.swap_remove(place)).is_some()
    }

    /// Records that a write has changed a range, which the READs in progress may have missed.
    pub(crate) fn overtake(&mut self, written: &Range<u64>) {
        self.reads.retain(|(_, read)| read.end <= written.start || written.end <= read.start);
    }

    /// Records that a WRITE has to wait.
    pub(crate) fn begin_write(&mut self, offset: u64, data: Bytes) {
        self.writes.push((offset, data));
    }

    /// Reverses [`Self::begin_write`].
    pub(crate) fn end_write(&mut self, offset: u64) {
        if let Some(place) = self.writes.iter().position(|(other, _)| *other == offset) {
            self.writes.remove(place);
        }
    }

    /// Copies the waiting WRITEs into the result of a READ of `range`. Returns whether there were any.
    pub(crate) fn overlay(&self, range: &Range<u64>, data: &mut Bytes) -> bool {
        let mut has_changed = false;
        for (offset, written) in &self.writes {
            if let Some(Range { start, end }) = overlap(range, &(*offset..offset.saturating_add(written.len() as u64)))
            {
                let part = (start - range.start) as usize..(end - range.start) as usize;
                let mut changed = Vec::from(std::mem::take(data));
                changed.resize(changed.len().max(part.end), 0);
                changed[part].copy_from_slice(&written[(start - offset) as usize..(end - offset) as usize]);
                (*data, has_changed) = (changed.into(), true);
            }
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_overlaps_with_a_write_starts_again() {
        let mut races = PageRaces::default();
        let reads = [0..4, 0..5, 7..9, 8..9].map(|range| races.begin_read(range));
        races.overtake(&(4..8));
        assert_eq!(reads.map(|read| races.end_read(read)), [true, false, false, true]);
    }

    #[test]
    fn a_read_contains_a_write_while_that_is_waiting() {
        let mut races = PageRaces::default();
        races.begin_write(4, Bytes::from("abcd"));
        let read = |races: &PageRaces, range: Range<u64>, stored: &str| {
            let mut data = Bytes::copy_from_slice(stored.as_bytes());
            (races.overlay(&range, &mut data), String::from_utf8(data.to_vec()).unwrap())
        };
        assert_eq!(read(&races, 0..4, "...."), (false, "....".into()));
        assert_eq!(read(&races, 0..6, ".."), (true, "..\0\0ab".into()));
        assert_eq!(read(&races, 6..12, "...."), (true, "cd..".into()));
        races.end_write(4);
        assert_eq!(read(&races, 6..12, "...."), (false, "....".into()));
    }
}
