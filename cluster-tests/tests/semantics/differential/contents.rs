//! Compares the contents of a file on a mount with those on ext4, without reading gigabytes of holes.

use std::fs::File;
use std::ops::Range;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::differential::operation::read;

/// The size of one read. Holes that are shorter are read like data.
const CHUNK: u64 = 1 << 20;

/// Compares the result of one read.
pub(crate) fn compare_read(reference: &File, mounted: &File, offset: u64, length: u64) -> Result<(), String> {
    let expected = read(reference, offset, length).expect("a read on ext4");
    let found = read(mounted, offset, length).map_err(|error| format!("reading {length} at {offset}: {error}"))?;
    if expected == found {
        return Ok(());
    }
    let mut differing = (offset..).zip(expected.iter().zip(&found)).filter(|(_, (one, two))| one != two);
    Err(match differing.next() {
        Some((at, (one, two))) => {
            format!("byte {at} is {one} on ext4 and {two} on Cairn; {} more of this read differ", differing.count())
        }
        None => format!("reading {length} at {offset}: ext4 returns {}, Cairn {}", expected.len(), found.len()),
    })
}

/// Compares every range in which either file system has data.
pub(crate) fn compare_all(reference: &File, mounted: &File) -> Result<(), String> {
    let size = size_of(reference);
    let data = data_ranges(reference, 0..size);
    for (offset, length) in data.iter().flat_map(chunks) {
        compare_read(reference, mounted, offset, length)?;
    }
    let starts = [0].into_iter().chain(data.iter().map(|range| range.end));
    for (mut at, end) in starts.zip(data.iter().map(|range| range.start).chain([size])) {
        while at < end {
            compare_read(reference, mounted, at, 4096)?;
            at = match seek(mounted, SeekFrom::Data(at)) {
                Ok(found) if found >= at => found,
                Err(Errno::NXIO) => end,
                result => return Err(format!("SEEK_DATA from {at} returns {result:?}")),
            };
            if at < end {
                compare_read(reference, mounted, at, CHUNK)?;
                at += CHUNK;
            }
        }
    }
    compare_read(reference, mounted, size.saturating_sub(1), 4096)
}

/// Checks SEEK_DATA and SEEK_HOLE. A file system may report zeros as data, so the offsets need not equal those of
/// ext4. They must lie within the file, and what they report as a hole must contain only zeros.
pub(crate) fn check_seeks(reference: &File, mounted: &File, offset: u64) -> Result<(), String> {
    let size = size_of(reference);
    let (data, hole) = (seek(mounted, SeekFrom::Data(offset)), seek(mounted, SeekFrom::Hole(offset)));
    let is_data_valid = match data {
        Ok(found) => (offset..size).contains(&found) && count_pieces(reference, offset..found) == 0,
        Err(error) => error == Errno::NXIO && count_pieces(reference, offset..size) == 0,
    };
    let is_hole_valid = match hole {
        Ok(found) => {
            offset < size && (offset..=size).contains(&found) && count_pieces(reference, found..found + 1) == 0
        }
        Err(error) => error == Errno::NXIO && offset >= size,
    };
    // The offset itself is either data or a hole.
    let is_consistent = offset >= size || (data == Ok(offset)) != (hole == Ok(offset));
    if is_data_valid && is_hole_valid && is_consistent {
        return Ok(());
    }
    Err(format!("from {offset} of {size} bytes, SEEK_DATA returns {data:?} and SEEK_HOLE returns {hole:?}"))
}

/// Counts the runs of written bytes in a range of the file on ext4. Cairn needs at least one extent for each.
pub(crate) fn count_pieces(reference: &File, range: Range<u64>) -> u64 {
    let mut pieces = 0;
    for range in data_ranges(reference, range) {
        let mut previous = 0;
        for (offset, length) in chunks(&range) {
            for byte in read(reference, offset, length).expect("a read on ext4") {
                pieces += u64::from(previous == 0 && byte != 0);
                previous = byte;
            }
        }
    }
    pieces
}

pub(crate) fn size_of(reference: &File) -> u64 {
    reference.metadata().expect("fstat on ext4").len()
}

/// The parts of a range in which ext4 has data, joined across short holes.
fn data_ranges(reference: &File, within: Range<u64>) -> Vec<Range<u64>> {
    let (mut ranges, mut at) = (Vec::<Range<u64>>::new(), within.start);
    while at < within.end {
        let start = match seek(reference, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            result => result.expect("SEEK_DATA on ext4"),
        };
        if start >= within.end {
            break;
        }
        at = seek(reference, SeekFrom::Hole(start)).expect("SEEK_HOLE on ext4").min(within.end);
        match ranges.last_mut() {
            Some(last) if start - last.end < CHUNK => last.end = at,
            _ => ranges.push(start..at),
        }
    }
    ranges
}

/// The offsets and lengths of the reads that cover a range.
fn chunks(range: &Range<u64>) -> impl Iterator<Item = (u64, u64)> + use<> {
    let end = range.end;
    range.clone().step_by(CHUNK as usize).map(move |offset| (offset, CHUNK.min(end - offset)))
}

/// The comparison can fail.
#[test]
fn differences_are_noticed() {
    use std::os::unix::fs::FileExt;

    let sparse = |offsets: &[u64]| {
        let file = tempfile::tempfile().expect("temporary file");
        file.set_len(8 << 30).expect("truncate");
        offsets.iter().for_each(|offset| file.write_all_at(b"x", *offset).expect("write"));
        file
    };
    let (one, two) = (sparse(&[7]), sparse(&[7, 5 << 30]));
    assert_eq!(compare_all(&two, &sparse(&[7, 5 << 30])), Ok(()));
    assert!(compare_all(&two, &one).is_err(), "missing data");
    assert!(compare_all(&one, &two).is_err(), "data in a hole");
    assert_eq!(check_seeks(&two, &two, 1 << 30), Ok(()));
    assert!(check_seeks(&two, &one, 1 << 30).is_err(), "data that is reported as a hole");
    assert_eq!(count_pieces(&two, 0..u64::MAX), 2);
}
