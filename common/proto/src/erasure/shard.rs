//! A whole shard, as it is sent to a chunk server and stored there.

use blake3::hazmat::ChainingValue;
use bytes::Bytes;

use super::stripe::Stripe;
use crate::block::{BlockHash, BlockId};
use crate::block_tree::{BlockTree, CHAINING_VALUE_BYTES, group_is_whole, root_of, stored_group_count};
use crate::compression::{Encoding, decode, encode};
use crate::limits::{MAX_BLOCK_BYTES, VERIFY_GROUP_BYTES};
use crate::pools::Code;

/// One shard of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    /// The length of the whole block.
    pub block_bytes: u32,
    /// All chaining values of the block.
    pub groups: Bytes,
    /// The encoding of `data`. Parity is always plain.
    pub encoding: Encoding,
    /// The encoded bytes of the shard.
    pub data: Bytes,
}

impl Shard {
    /// Divides a block into its shards, in the order of their positions. Returns `None` if the block is empty.
    pub fn all(code: Code, block: &Bytes, tree: &BlockTree, may_compress: bool) -> Option<Vec<Self>> {
        let stripe = Stripe { code, block_bytes: block.len() as u32 };
        let groups = Bytes::copy_from_slice(tree.groups.as_flattened());
        let data = (0..code.data()).map(|position| encode(&stripe.data_of(position, block), may_compress));
        let parity = stripe.parity(block).ok()?.into_iter().map(|parity| (Encoding::Plain, parity.into()));
        let shard = |(encoding, data)| Self { block_bytes: stripe.block_bytes, groups: groups.clone(), encoding, data };
        Some(data.chain(parity).map(shard).collect())
    }

    /// Computes one shard of a block, and compresses it if that is worthwhile. Returns `None` if the block is empty.
    pub fn one(code: Code, position: u8, block: &Bytes, tree: &BlockTree) -> Option<Self> {
        let stripe = Stripe { code, block_bytes: block.len() as u32 };
        let (encoding, data) = match position.checked_sub(code.data()) {
            Some(index) => (Encoding::Plain, stripe.parity(block).ok()?.into_iter().nth(index.into())?.into()),
            None => encode(&stripe.data_of(position, block), true),
        };
        let groups = Bytes::copy_from_slice(tree.groups.as_flattened());
        Some(Self { block_bytes: stripe.block_bytes, groups, encoding, data })
    }

    /// Returns whether all parity among the `shards` of a block decodes to the right data, when it has to replace as
    /// many data shards as possible.
    pub fn survive_losses(block: &BlockId, shards: &[Self]) -> bool {
        let (Some(code), Some(first)) = (block.pool.code(), shards.first()) else { return false };
        let stripe = Stripe { code, block_bytes: first.block_bytes };
        let plain = |(position, shard): (u8, &Self)| decode(shard.encoding, &shard.data, stripe.shard_bytes(position));
        let Some(plain) = (0..).zip(shards).map(plain).collect::<Option<Vec<Bytes>>>() else { return false };
        let lost = code.data() - code.parity()..code.data();
        let given: Vec<(u8, &[u8])> =
            (0..).zip(plain.iter().map(|bytes| &bytes[..])).filter(|(at, _)| !lost.contains(at)).collect();
        let decoded = stripe.decode(stripe.parity_bytes() as usize, &given);
        decoded.is_ok_and(|decoded| {
            decoded.iter().all(|(position, bytes)| bytes.starts_with(&plain[usize::from(*position)]))
        })
    }

    /// Splits the payload of a put, which consists of the chaining values and the data.
    pub fn of_payload(block_bytes: u32, encoding: Encoding, mut payload: Bytes) -> Option<Self> {
        let groups = stored_group_count(block_bytes) as usize * CHAINING_VALUE_BYTES;
        let groups = (groups <= payload.len()).then(|| payload.split_to(groups))?;
        Some(Self { block_bytes, groups, encoding, data: payload })
    }

    /// Returns whether this can be the shard with the given name. The bytes of a parity shard cannot be verified.
    pub fn is_valid(&self, name: &BlockId) -> bool {
        let Some((code, position)) = name.pool.shard() else { return false };
        let Some(groups) = verified_groups(&name.hash, self.block_bytes, &self.groups) else { return false };
        let stripe = Stripe { code, block_bytes: self.block_bytes };
        let plain = decode(self.encoding, &self.data, stripe.shard_bytes(position));
        plain.is_some_and(|plain| match position < code.data() {
            true => are_whole(&name.hash, groups, stripe.data_range(position).start, &plain),
            false => self.encoding == Encoding::Plain,
        })
    }
}

/// Returns the chaining values if they belong to a block with this hash and with as many groups as `block_bytes` has.
pub(super) fn verified_groups<'g>(hash: &BlockHash, block_bytes: u32, bytes: &'g [u8]) -> Option<&'g [ChainingValue]> {
    let (groups, []) = bytes.as_chunks::<CHAINING_VALUE_BYTES>() else { return None };
    let is_valid = (1..=MAX_BLOCK_BYTES).contains(&(block_bytes as usize))
        && groups.len() == stored_group_count(block_bytes) as usize
        && (groups.is_empty() || root_of(groups, block_bytes) == *hash);
    is_valid.then_some(groups)
}

/// Returns whether `data` consists of the block's groups from `offset` on.
pub(super) fn are_whole(hash: &BlockHash, groups: &[ChainingValue], offset: u32, data: &[u8]) -> bool {
    let mut all = (offset..).step_by(VERIFY_GROUP_BYTES).zip(data.chunks(VERIFY_GROUP_BYTES));
    all.all(|(offset, group)| group_is_whole(hash, groups, offset, group))
}
