//! The part of a block or a shard that a chunk server has returned, before it is verified.

use bytes::Bytes;

use crate::compression::{Encoding, decode};

/// Whole verification groups, as the server has sent them.
#[derive(Clone, Debug)]
pub struct BlockPart {
    /// The length of the whole block, according to the server.
    pub block_bytes: u32,
    /// The offset of the first group.
    pub offset: u32,
    /// The length of the groups after decoding.
    pub plain_bytes: u32,
    /// The encoding of `data`.
    pub encoding: Encoding,
    /// The encoded groups.
    pub data: Bytes,
    /// The proof, or all chaining values in the response to `GetShard`.
    pub proof: Bytes,
}

impl BlockPart {
    /// Returns the decoded groups, or `None` if they cannot be decoded.
    pub fn plain(&self) -> Option<Bytes> {
        decode(self.encoding, &self.data, self.plain_bytes)
    }
}
