//! The sizes of a block's shards, and the Reed-Solomon code. This is the only file that uses the coding library.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use reed_solomon_simd::engine::DefaultEngine;
use reed_solomon_simd::rate::{HighRateDecoder, HighRateEncoder, RateDecoder, RateEncoder};

use crate::block_tree::group_count;
use crate::limits::VERIFY_GROUP_BYTES;
use crate::pools::Code;

/// The library codes each run of this many bytes independently, so any aligned range of the shards decodes alone.
const UNIT_BYTES: u32 = 64;
/// Parity is computed for this many bytes of each shard at a time, so that the work stays in the processor's cache.
const SLICE_BYTES: usize = 32 << 10;

/// A block of a certain length under a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stripe {
    /// The code.
    pub code: Code,
    /// The length of the block.
    pub block_bytes: u32,
}

impl Stripe {
    /// Returns the range of the block that a shard contains. It is empty for a parity shard, and for some data shards
    /// of a block that has fewer groups than the code has data shards.
    pub fn data_range(self, position: u8) -> Range<u32> {
        let start = |position: u8| {
            let group = u64::from(position) * u64::from(group_count(self.block_bytes)) / u64::from(self.code.data());
            (group * VERIFY_GROUP_BYTES as u64).min(self.block_bytes.into()) as u32
        };
        start(position)..start(position + 1)
    }

    /// Returns the bytes of a data shard.
    pub(super) fn data_of(self, position: u8, block: &Bytes) -> Bytes {
        let range = self.data_range(position);
        block.slice(range.start as usize..range.end as usize)
    }

    /// Returns the plain length of a shard.
    pub fn shard_bytes(self, position: u8) -> u32 {
        if position < self.code.data() { self.data_range(position).len() as u32 } else { self.parity_bytes() }
    }

    /// Returns the length of a parity shard, which no data shard exceeds.
    pub fn parity_bytes(self) -> u32 {
        let longest = (0..self.code.data()).map(|position| self.data_range(position).len() as u32).max();
        longest.unwrap_or(0).next_multiple_of(UNIT_BYTES)
    }

    /// Returns the data shards that overlap a range of the block, each with the overlap.
    pub fn split(self, range: Range<u32>) -> impl Iterator<Item = (u8, Range<u32>)> {
        let overlap = move |position| {
            let held = self.data_range(position);
            (position, held.start.max(range.start)..held.end.min(range.end))
        };
        (0..self.code.data()).map(overlap).filter(|(_, overlap)| !overlap.is_empty())
    }

    /// Computes the parity shards of the block, which must not be empty.
    pub(super) fn parity(self, block: &[u8]) -> Result<Vec<Vec<u8>>, reed_solomon_simd::Error> {
        let (data, count) = (usize::from(self.code.data()), usize::from(self.code.parity()));
        let length = self.parity_bytes() as usize;
        let mut parity: Vec<Vec<u8>> = (0..count).map(|_| Vec::with_capacity(length)).collect();
        let mut encoder = HighRateEncoder::new(data, count, length.min(SLICE_BYTES), DefaultEngine::new(), None)?;
        for from in (0..length).step_by(SLICE_BYTES) {
            let width = SLICE_BYTES.min(length - from);
            encoder.reset(data, count, width)?;
            for held in (0..self.code.data()).map(|position| self.data_range(position)) {
                let rest = block[held.start as usize..held.end as usize].get(from..).unwrap_or_default();
                encoder.add_original_shard(padded(&rest[..rest.len().min(width)], width))?;
            }
            let encoded = encoder.encode()?;
            parity.iter_mut().zip(encoded.recovery_iter()).for_each(|(all, slice)| all.extend_from_slice(slice));
        }
        Ok(parity)
    }

    /// Decodes the missing data shards from the same `width` bytes of enough other shards. Wrong parity yields wrong
    /// data without an error, so the caller must verify the result.
    pub(super) fn decode(
        self,
        width: usize,
        shards: &[(u8, &[u8])],
    ) -> Result<Vec<(u8, Bytes)>, reed_solomon_simd::Error> {
        let (data, parity) = (usize::from(self.code.data()), usize::from(self.code.parity()));
        let mut decoder = HighRateDecoder::new(data, parity, width, DefaultEngine::new(), None)?;
        for (position, bytes) in shards {
            match usize::from(*position).checked_sub(data) {
                None => decoder.add_original_shard(usize::from(*position), padded(bytes, width))?,
                Some(index) => decoder.add_recovery_shard(index, bytes)?,
            }
        }
        let decoded = decoder.decode()?;
        Ok(decoded
            .restored_original_iter()
            .map(|(index, bytes)| (index as u8, Bytes::copy_from_slice(bytes)))
            .collect())
    }
}

fn padded(bytes: &[u8], width: usize) -> Cow<'_, [u8]> {
    let mut padded = Cow::Borrowed(bytes);
    if bytes.len() < width {
        padded.to_mut().resize(width, 0);
    }
    padded
}
