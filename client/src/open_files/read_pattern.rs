//! Finds the sequential streams among the reads of one handle. This module performs no I/O.

use std::ops::Range;

use cairn_proto::tunables::tunables;

/// The number of streams that a handle tracks. A further one replaces the one that was used least recently.
const STREAMS: usize = 4;
/// A read continues a stream if it lies within this many of its own lengths of the stream's end. The kernel's reads,
/// and those of an application with several threads, arrive slightly out of order.
const REORDERED_READS: u64 = 2;

/// The streams of a handle, the most recently used one first. Each can have a read-ahead window of type `W`.
#[derive(Debug)]
pub(crate) struct ReadPattern<W>(Vec<Stream<W>>);

/// A series of reads, each of which continues the earlier ones.
#[derive(Debug)]
pub(crate) struct Stream<W> {
    /// The part of the file that the reads have passed.
    pub(crate) passed: Range<u64>,
    pub(crate) window: Option<W>,
}

impl<W> Default for ReadPattern<W> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// Returns how far a read may lie from the end of its stream.
pub(crate) fn tolerance(read: &Range<u64>) -> u64 {
    REORDERED_READS * (read.end - read.start)
}

impl<W> ReadPattern<W> {
    /// Records a read. Returns its stream, if enough was read before to call it sequential.
    pub(crate) fn observe(&mut self, read: &Range<u64>) -> Option<&mut Stream<W>> {
        let is_continued = |stream: &Stream<W>| {
            let end = stream.passed.end;
            read.start.saturating_sub(end).max(end.saturating_sub(read.end)) <= tolerance(read)
        };
        match self.0.iter().position(is_continued) {
            Some(index) => self.0[..=index].rotate_right(1),
            None => {
                self.0.truncate(STREAMS - 1);
                self.0.insert(0, Stream { passed: read.clone(), window: None });
            }
        }
        let stream = &mut self.0[0];
        stream.passed.end = stream.passed.end.max(read.end);
        (read.start.saturating_sub(stream.passed.start) >= tunables().read_ahead_after_bytes).then_some(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Reads 1 MiB at each of these numbers of MiB, and returns whether the last read was sequential.
    fn is_sequential(starts: impl IntoIterator<Item = u64>) -> bool {
        let mut pattern = ReadPattern::<()>::default();
        let verdicts = starts.into_iter().map(|start| pattern.observe(&(start * MIB..(start + 1) * MIB)).is_some());
        Vec::from_iter(verdicts).pop().expect("a read")
    }

    #[test]
    fn a_stream_is_sequential_after_its_first_mebibyte() {
        let mut pattern = ReadPattern::<()>::default();
        assert!(pattern.observe(&(0..MIB - 1)).is_none());
        assert!(pattern.observe(&(MIB - 1..MIB)).is_none());
        assert!(pattern.observe(&(MIB..MIB + 1)).is_some());
        assert!(pattern.observe(&(1000 * MIB..1100 * MIB)).is_none(), "one read is not a stream");
    }

    #[test]
    fn reads_may_be_two_lengths_out_of_order() {
        assert_eq!([[0, 3], [0, 4]].map(is_sequential), [true, false]);
        assert_eq!([[0, 3, 6, 4], [0, 3, 6, 3]].map(is_sequential), [true, false]);
    }

    #[test]
    fn four_streams_are_tracked_and_the_oldest_one_is_replaced() {
        assert!(is_sequential([0, 100, 200, 300, 1]));
        assert!(!is_sequential([0, 100, 200, 300, 400, 1]));
        assert!(is_sequential([0, 100, 200, 300, 1, 400, 2]));
    }
}
