//! A block whose data has been verified against its hash. The writer accepts only this type, so data that does not
//! match its hash never reaches the disk. The hash is computed by the caller, not on the writer's thread.

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::BlockTree;
use cairn_proto::ids::{Generation, PoolId};
use cairn_proto::protocol::chunk::Encoding;

use super::index_entry::IndexEntry;

/// The generation that a replica gets if the caller does not specify a generation.
const FIRST_GENERATION: Generation = Generation(1);

/// A block that is ready to be stored.
#[derive(Clone, Debug)]
pub struct PreparedBlock {
    block: BlockId,
    encoding: Encoding,
    logical_bytes: u32,
    data: Bytes,
    tree: BlockTree,
    may_use_reserve: bool,
    generation: Generation,
    at_least: Generation,
    moved_from: Option<IndexEntry>,
}

impl PreparedBlock {
    /// Hashes the data. Returns `None` if it does not match the block hash, or if its length is invalid for a block.
    pub fn check(block: BlockId, encoding: Encoding, logical_bytes: u32, data: Bytes) -> Option<Self> {
        if data.is_empty() || data.len() > cairn_proto::limits::MAX_BLOCK_BYTES {
            return None;
        }
        let tree = BlockTree::of(&data);
        (tree.hash == block.hash).then(|| Self::hashed(block, encoding, logical_bytes, data, tree))
    }

    /// Hashes data that this server has assembled from verified pieces. The length must be valid for a block.
    pub(crate) fn composed(pool: PoolId, data: Bytes) -> Self {
        let tree = BlockTree::of(&data);
        Self::hashed(BlockId { pool, hash: tree.hash }, Encoding::Plain, data.len() as u32, data, tree)
    }

    fn hashed(block: BlockId, encoding: Encoding, logical_bytes: u32, data: Bytes, tree: BlockTree) -> Self {
        Self {
            block,
            encoding,
            logical_bytes,
            data,
            tree,
            may_use_reserve: false,
            generation: FIRST_GENERATION,
            at_least: Generation(0),
            moved_from: None,
        }
    }

    /// Sets whether the block may use the disk's write reserve. That is allowed if the write has already been
    /// acknowledged to an application.
    pub fn using_reserve(mut self, may: bool) -> Self {
        self.may_use_reserve = may;
        self
    }

    /// Sets the garbage collection generations. A new replica gets `generation`. Whether the replica is new or already
    /// exists, its generation is then raised to at least `at_least`.
    pub fn stamped(mut self, generation: Generation, at_least: Generation) -> Self {
        (self.generation, self.at_least) = (generation, at_least);
        self
    }

    /// Marks the block as a copy of an existing record on the same disk. The copy replaces `record` only if the block's
    /// index entry still points to `record` when the copy is stored.
    pub(super) fn moved_from(mut self, record: IndexEntry) -> Self {
        self.moved_from = Some(record);
        self
    }

    /// Returns the generation for a new replica.
    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the lowest generation that the replica must have.
    pub(super) fn at_least(&self) -> Generation {
        self.at_least
    }

    /// Returns the record from which the block was copied, if any.
    pub(super) fn origin(&self) -> Option<IndexEntry> {
        self.moved_from
    }

    /// Returns whether the block may use the disk's write reserve.
    pub fn may_use_reserve(&self) -> bool {
        self.may_use_reserve
    }

    /// Returns the block ID.
    pub fn block(&self) -> BlockId {
        self.block
    }

    /// Returns the encoding of the data.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Returns the length of the data after decoding, in bytes.
    pub fn logical_bytes(&self) -> u32 {
        self.logical_bytes
    }

    /// Returns the data, whose length fits in a `u32`.
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// Returns the hash of the data and the hashes of its verification groups (chaining values).
    pub fn tree(&self) -> &BlockTree {
        &self.tree
    }
}
