//! Compresses the verification groups of a block one by one, so that each group can be read and verified alone.
//!
//! Compressed data begins with a table that has the length of each frame as a little-endian `u16`. The frames follow. A
//! frame is one group in the LZ4 block format, or the plain group if it has the group's length. Any run of groups is
//! therefore represented by its part of the table and its frames.

use std::ops::Range;

use bytes::Bytes;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use serde::{Deserialize, Serialize};

use crate::limits::{MAX_BLOCK_BYTES, VERIFY_GROUP_BYTES};

/// Data stays plain unless compression saves at least 1/`LEAST_SAVING` of it.
const LEAST_SAVING: usize = 8;
/// The size of an entry of the table.
const ENTRY_BYTES: usize = 2;

/// How a block's bytes are encoded on the wire and on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    /// The bytes are exactly as the application wrote them.
    Plain,
    /// The bytes are compressed as this module describes.
    Lz4,
}

/// Returns the plain form of encoded data, or `None` unless that has the stated length.
pub fn decode(encoding: Encoding, data: &Bytes, plain_bytes: u32) -> Option<Bytes> {
    match encoding {
        Encoding::Plain => (data.len() == plain_bytes as usize).then(|| data.clone()),
        Encoding::Lz4 => decompress(data, plain_bytes as usize).map(Bytes::from),
    }
}

/// Returns the compressed form of data if `may_compress` is set and compression is worthwhile, or else the data itself.
pub fn encode(plain: &Bytes, may_compress: bool) -> (Encoding, Bytes) {
    match may_compress.then(|| compress(plain)).flatten() {
        Some(compressed) => (Encoding::Lz4, compressed.into()),
        None => (Encoding::Plain, plain.clone()),
    }
}

/// Returns the size of the table for this many plain bytes.
pub fn table_bytes(plain_bytes: usize) -> usize {
    plain_bytes.div_ceil(VERIFY_GROUP_BYTES) * ENTRY_BYTES
}

fn lengths(table: &[u8]) -> impl Iterator<Item = usize> {
    table.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| usize::from(u16::from_le_bytes(*entry)))
}

/// Compresses data that begins at the start of a group. Returns `None` if that saves too little.
pub fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    let groups = || plain.chunks(VERIFY_GROUP_BYTES);
    let mut frame = vec![0; get_maximum_output_size(plain.len().min(VERIFY_GROUP_BYTES))];
    // Groups that do not shrink are copied only after the result is known to be worth keeping.
    let (mut table, mut shrunk) = (Vec::with_capacity(table_bytes(plain.len())), Vec::new());
    for group in groups() {
        let length = compress_into(group, &mut frame).ok()?.min(group.len());
        table.extend((length as u16).to_le_bytes());
        if length < group.len() {
            shrunk.extend_from_slice(&frame[..length]);
        }
    }
    let total = table.len() + lengths(&table).sum::<usize>();
    if plain.is_empty() || total + plain.len().div_ceil(LEAST_SAVING) > plain.len() {
        return None;
    }
    let (mut compressed, mut shrunk) = (Vec::with_capacity(total), &shrunk[..]);
    compressed.extend_from_slice(&table);
    for (group, length) in groups().zip(lengths(&table)) {
        compressed.extend_from_slice(if length < group.len() { shrunk.split_off(..length)? } else { group });
    }
    Some(compressed)
}

/// Decompresses data. Returns `None` unless it yields exactly `plain_bytes`, which must not exceed a block.
pub fn decompress(compressed: &[u8], plain_bytes: usize) -> Option<Vec<u8>> {
    let (table, mut frames) = compressed.split_at_checked(table_bytes(plain_bytes))?;
    if plain_bytes > MAX_BLOCK_BYTES || lengths(table).sum::<usize>() != frames.len() {
        return None;
    }
    let mut plain = vec![0; plain_bytes];
    for (group, length) in plain.chunks_mut(VERIFY_GROUP_BYTES).zip(lengths(table)) {
        let frame = frames.split_off(..length)?;
        if length == group.len() {
            group.copy_from_slice(frame);
        } else if length > group.len() || decompress_into(frame, group).ok()? != group.len() {
            return None;
        }
    }
    Some(plain)
}

/// Finds a range of whole groups in compressed data whose table is `table`. Returns the part of the table for these
/// groups, and the position of their frames in the compressed data.
pub fn locate<'t>(table: &'t [u8], plain: &Range<u32>) -> Option<(&'t [u8], Range<usize>)> {
    let (before, rest) =
        table.get(..table_bytes(plain.end as usize))?.split_at_checked(table_bytes(plain.start as usize))?;
    let start = table.len() + lengths(before).sum::<usize>();
    Some((rest, start..start + lengths(rest).sum::<usize>()))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, RngExt, SeedableRng};

    use super::*;

    const GROUP: usize = VERIFY_GROUP_BYTES;

    /// Returns random bytes whose first `zeros` are zeros.
    fn data(length: usize, zeros: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        StdRng::seed_from_u64(1).fill_bytes(&mut bytes[zeros..]);
        bytes
    }

    #[test]
    fn every_run_of_groups_decompresses_alone() {
        let plain = data(5 * GROUP + 7, 2 * GROUP + 100);
        let compressed = compress(&plain).unwrap();
        assert_eq!(decompress(&compressed, plain.len()).unwrap(), plain);
        for (first, last) in (0..6).flat_map(|first| (first..6).map(move |last| (first, last))) {
            let range = first * GROUP..plain.len().min((last + 1) * GROUP);
            let (table, frames) = locate(&compressed[..12], &(range.start as u32..range.end as u32)).unwrap();
            assert_eq!(decompress(&[table, &compressed[frames]].concat(), range.len()).unwrap(), plain[range]);
        }
    }

    #[test]
    fn data_stays_plain_unless_an_eighth_is_saved() {
        assert_eq!(compress(&data(8 * GROUP, GROUP - 200)), None);
        assert!(compress(&data(8 * GROUP, GROUP + 400)).is_some());
        assert_eq!((compress(&[]), compress(&[0])), (None, None));
    }

    /// This format is stored.
    #[test]
    fn the_format_is_permanent() {
        assert_eq!(
            decompress(b"\x0b\x00\x1fa\x01\x00\x07\x50bcdef", 32).unwrap(),
            [&[b'a'; 27][..], b"bcdef"].concat()
        );
        assert_eq!(decompress(b"\x02\x00ab", 2).unwrap(), b"ab");
    }

    #[test]
    fn a_frame_never_yields_more_or_less_than_its_group() {
        for wrong in [GROUP - 1, GROUP + 1] {
            let frame = lz4_flex::block::compress(&vec![0; wrong]);
            assert_eq!(decompress(&[&(frame.len() as u16).to_le_bytes()[..], &frame].concat(), GROUP), None);
        }
        let zeros = |length| decompress(&compress(&vec![0; length]).unwrap(), length);
        assert!(zeros(MAX_BLOCK_BYTES).is_some() && zeros(MAX_BLOCK_BYTES + 1).is_none());
    }

    #[test]
    fn damaged_data_has_the_stated_length_or_is_refused() {
        let (compressed, mut rng) = (compress(&b"some text ".repeat(4000)).unwrap(), StdRng::seed_from_u64(2));
        for _ in 0..2000 {
            let mut damaged = compressed.clone();
            damaged[rng.random_range(0..compressed.len())] = rng.random();
            damaged.truncate(compressed.len() - rng.random_range(0..2));
            assert!(decompress(&damaged, 40_000).is_none_or(|plain| plain.len() == 40_000));
        }
    }
}
