//! Restores data from the same range, a *window*, of enough shards. Everything that is returned has been verified
//! against the block hash.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::shard::{are_whole, verified_groups};
use super::stripe::Stripe;
use crate::block::{BlockHash, BlockId};
use crate::block_part::BlockPart;
use crate::block_tree::covering_groups;

/// A window of one shard. Its chaining values are verified, and so are its bytes unless they are parity.
#[derive(Clone, Debug)]
pub struct ShardWindow {
    /// The position of the shard.
    pub position: u8,
    /// The code, and the length of the block according to this shard.
    stripe: Stripe,
    /// The window. A data shard may end before it does.
    window: Range<u32>,
    groups: Bytes,
    plain: Bytes,
}

impl ShardWindow {
    /// Checks the response to a request for `length` bytes from `offset` in a shard.
    pub fn check(name: &BlockId, (offset, length): (u32, u32), part: &BlockPart) -> Option<Self> {
        let (code, position) = name.pool.shard()?;
        let groups = verified_groups(&name.hash, part.block_bytes, &part.proof)?;
        let stripe = Stripe { code, block_bytes: part.block_bytes };
        let window = covering_groups(stripe.parity_bytes(), offset, length)?;
        let expected = window.end.min(stripe.shard_bytes(position)).saturating_sub(window.start);
        let plain = (part.plain_bytes == expected).then(|| part.plain())??;
        let start = stripe.data_range(position).start + window.start;
        let is_valid = position >= code.data() || are_whole(&name.hash, groups, start, &plain);
        is_valid.then(|| Self { position, stripe, window, groups: part.proof.clone(), plain })
    }
}

/// The same window of all data shards.
#[derive(Debug)]
pub struct Restored {
    /// The code and the length of the block. The length is proven only if the window includes the block's last byte.
    pub stripe: Stripe,
    /// All chaining values of the block.
    pub groups: Bytes,
    /// Whether any data had to be decoded.
    pub is_decoded: bool,
    /// The positions of the parity shards that were part of a failed attempt, and were not used in the end.
    pub suspects: BTreeSet<u8>,
    /// The data of each shard, with its offset in the block.
    pieces: Vec<(u32, Bytes)>,
}

impl Restored {
    /// Returns a range of the block, or `None` if the windows do not contain all of it.
    pub fn range(&self, range: Range<u32>) -> Option<Bytes> {
        let mut bytes = Vec::with_capacity(range.len());
        for (offset, piece) in &self.pieces {
            let skipped = (range.start as usize + bytes.len()).checked_sub(*offset as usize);
            let rest = skipped.and_then(|skipped| piece.get(skipped..)).unwrap_or_default();
            bytes.extend_from_slice(&rest[..rest.len().min(range.len() - bytes.len())]);
        }
        (bytes.len() == range.len()).then(|| bytes.into())
    }
}

/// Restores the data shards' windows from `windows`, which must have different positions and answer the same request.
/// Tries every choice of parity. Returns `None` if no choice yields the block's data.
pub fn restore(hash: &BlockHash, windows: &[ShardWindow]) -> Option<Restored> {
    // A faulty writer may have given some shards a wrong block length, so only shards that agree are combined.
    let lengths: BTreeSet<u32> = windows.iter().map(|window| window.stripe.block_bytes).collect();
    lengths.into_iter().find_map(|length| {
        let agreeing = windows.iter().filter(|window| window.stripe.block_bytes == length);
        let (data, parity): (Vec<_>, Vec<_>) = agreeing.partition(|window| window.position < window.stripe.code.data());
        let missing = usize::from(windows[0].stripe.code.data()).checked_sub(data.len())?;
        let mut suspects = BTreeSet::new();
        for choice in (0..1_u32 << parity.len()).filter(|choice| choice.count_ones() as usize == missing) {
            let chosen = parity.iter().enumerate().filter(|(index, _)| (choice >> index) & 1 == 1);
            let chosen: Vec<&ShardWindow> = chosen.map(|(_, window)| *window).collect();
            if let Some(restored) = attempt(hash, &data, &chosen) {
                suspects.retain(|position| chosen.iter().all(|window| window.position != *position));
                return Some(Restored { suspects, ..restored });
            }
            suspects.extend(chosen.iter().map(|window| window.position));
        }
        None
    })
}

fn attempt(hash: &BlockHash, data: &[&ShardWindow], parity: &[&ShardWindow]) -> Option<Restored> {
    let ShardWindow { stripe, window, groups, .. } = *data.first().or(parity.first())?;
    let start = |position| stripe.data_range(position).start + window.start;
    let mut pieces: Vec<(u32, Bytes)> = data.iter().map(|known| (start(known.position), known.plain.clone())).collect();
    if !parity.is_empty() {
        let given: Vec<(u8, &[u8])> =
            data.iter().chain(parity).map(|known| (known.position, &known.plain[..])).collect();
        for (position, mut decoded) in stripe.decode(window.len(), &given).ok()? {
            decoded.truncate(stripe.shard_bytes(position).saturating_sub(window.start) as usize);
            are_whole(hash, groups.as_chunks().0, start(position), &decoded).then_some(())?;
            pieces.push((start(position), decoded));
        }
    }
    pieces.sort_by_key(|(offset, _)| *offset);
    let is_decoded = !parity.is_empty();
    Some(Restored { stripe: *stripe, groups: groups.clone(), is_decoded, suspects: BTreeSet::new(), pieces })
}
