//! A block or a shard whose data has been verified against its hash. The writer accepts only this type, so data that does not
//! match its hash never reaches the disk. The hash is computed by the caller, not on the writer's thread.

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_tree::BlockTree;
use cairn_proto::compression::{Encoding, decode, encode};
use cairn_proto::erasure::Shard;
use cairn_proto::ids::{Generation, PoolId};

use super::free_space::Purpose;
use super::index_entry::IndexEntry;
use super::record::{RecordHeader, groups_bytes, record_bytes};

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
    /// See [`RecordHeader::stored_hash`].
    stored_hash: BlockHash,
    is_trusted: bool,
    purpose: Purpose,
    generation: Generation,
    at_least: Generation,
    moved_from: Option<IndexEntry>,
}

impl PreparedBlock {
    /// Checks the payload of a put. Returns `None` if it does not match the block hash, or if its length is invalid.
    /// No record has the name of a coded block.
    pub fn check(block: BlockId, encoding: Encoding, logical_bytes: u32, data: Bytes) -> Option<Self> {
        if block.pool.shard().is_some() {
            return Self::of_shard(block, Shard::of_payload(logical_bytes, encoding, data)?);
        }
        let logical_bytes = if encoding == Encoding::Plain { data.len() as u32 } else { logical_bytes };
        let is_valid = |length: usize| (1..=cairn_proto::limits::MAX_BLOCK_BYTES).contains(&length);
        if !is_valid(data.len()) || !is_valid(logical_bytes as usize) || block.pool.code().is_some() {
            return None;
        }
        let tree = BlockTree::of(&decode(encoding, &data, logical_bytes)?);
        (tree.hash == block.hash).then(|| Self::hashed(block, encoding, logical_bytes, data, tree))
    }

    /// Checks a shard. Returns `None` unless it is valid for this name.
    pub fn of_shard(name: BlockId, shard: Shard) -> Option<Self> {
        let (code, position) = name.pool.shard().filter(|_| shard.is_valid(&name))?;
        let stored_hash = if position < code.data() { name.hash } else { BlockHash::of(&shard.data) };
        let tree = BlockTree { hash: name.hash, groups: shard.groups.as_chunks().0.to_vec() };
        Some(Self { stored_hash, ..Self::hashed(name, shard.encoding, shard.block_bytes, shard.data, tree) })
    }

    /// Checks the body of a record, which consists of its chaining values and its payload. The chaining values of a
    /// whole block are computed again, so they may be damaged.
    pub(super) fn of_record(header: &RecordHeader, body: &Bytes) -> Option<Self> {
        (body.len() == header.body_bytes()).then_some(())?;
        let data = if header.shard == 0 { body.slice(groups_bytes(header.block_bytes())..) } else { body.clone() };
        let checked = Self::check(header.block, header.encoding, header.logical_bytes, data)?;
        (checked.stored_hash == header.stored_hash).then_some(checked)
    }

    /// Returns whether both the chaining values and the payload of a record are intact.
    pub(super) fn is_intact(header: &RecordHeader, body: &Bytes) -> bool {
        Self::of_record(header, body).is_some_and(|checked| body.starts_with(checked.tree.groups.as_flattened()))
    }

    /// Hashes data that this server has assembled from verified pieces. The length must be valid for a block.
    pub(crate) fn composed(pool: PoolId, data: &Bytes) -> Self {
        Self::verified(pool, data, BlockTree::of(data))
    }

    /// Takes data that has been verified against `tree`.
    pub(crate) fn verified(pool: PoolId, plain: &Bytes, tree: BlockTree) -> Self {
        let (encoding, data) = encode(plain, true);
        Self::hashed(BlockId { pool, hash: tree.hash }, encoding, plain.len() as u32, data, tree)
    }

    fn hashed(block: BlockId, encoding: Encoding, logical_bytes: u32, data: Bytes, tree: BlockTree) -> Self {
        Self {
            block,
            encoding,
            logical_bytes,
            data,
            stored_hash: block.hash,
            is_trusted: false,
            tree,
            purpose: Purpose::Background,
            generation: FIRST_GENERATION,
            at_least: Generation(0),
            moved_from: None,
        }
    }

    /// Marks a shard as coming from a chunk server. Only such a shard replaces a different or a damaged one, because a
    /// client's parity cannot be verified.
    pub fn trusted(self) -> Self {
        Self { is_trusted: true, ..self }
    }

    pub(super) fn is_trusted(&self) -> bool {
        self.is_trusted
    }

    /// Returns what distinguishes valid shards with the same name: the block's length, and the hash of parity.
    pub(super) fn identity(&self) -> (u32, BlockHash) {
        (self.logical_bytes, self.stored_hash)
    }

    /// Returns the size of the block's record in bytes, including padding.
    pub(super) fn record_bytes(&self) -> u64 {
        record_bytes(self.logical_bytes, self.data.len() as u32)
    }

    /// Returns the plain bytes of a whole block.
    pub(crate) fn plain(&self) -> Option<Bytes> {
        decode(self.encoding, &self.data, self.logical_bytes)
    }

    /// Marks the block as an application's, and sets whether it may use the disk's write reserve. That is allowed if
    /// the write has already been acknowledged. A block without this mark counts as background work.
    pub fn for_application(mut self, may_use_reserve: bool) -> Self {
        self.purpose = if may_use_reserve { Purpose::Acknowledged } else { Purpose::Application };
        self
    }

    /// Sets the garbage collection generations. A new replica gets `generation`. Whether the replica is new or already
    /// exists, its generation is then raised to at least `at_least`.
    pub fn stamped(mut self, generation: Generation, at_least: Generation) -> Self {
        (self.generation, self.at_least) = (generation, at_least);
        self
    }

    /// Marks the block as a copy of an existing record on the same disk. The copy replaces `record` only if the block's
    /// index entry still points to `record` when the copy is stored. It may use the write reserve.
    pub(super) fn moved_from(mut self, record: IndexEntry) -> Self {
        (self.moved_from, self.purpose) = (Some(record), Purpose::Acknowledged);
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

    pub(super) fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Returns the block ID.
    pub fn block(&self) -> BlockId {
        self.block
    }

    /// Returns the encoding of the data.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Returns the plain length of the whole block, in bytes.
    pub fn logical_bytes(&self) -> u32 {
        self.logical_bytes
    }

    /// Returns the encoded data, whose length fits in a `u32`.
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// Returns the hash of the block and the hashes of its verification groups (chaining values).
    pub fn tree(&self) -> &BlockTree {
        &self.tree
    }
}
