//! The `Chunk` service, through which clients and other chunk servers access the blocks on a chunk server. The payload
//! of a put request and of a get response consists of raw bytes, in the order in which the message lists the blocks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::block_part::BlockPart;
pub use crate::compression::Encoding;
use crate::erasure::{Shard, Stripe};
use crate::extent::Extent;
use crate::ids::{DiskId, Generation, Incarnation, PoolId, TableEpoch};
use crate::protocol::Service;
use crate::protocol::block_gc::{DeleteReplicas, DiskSpace, HeldBlock};
use crate::protocol::classes::Compression;
use crate::protocol::plan::DiskPlace;
use crate::protocol::programs::Program;

/// A request to a chunk server. The response is a [`ChunkReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkRequest {
    /// Stores blocks. The server responds when all of the blocks are on stable storage. It uses one fdatasync for all
    /// waiting requests. The payload is the concatenated data of the blocks.
    Put {
        /// The epoch of the partition table that the sender used to place the blocks.
        table: TableEpoch,
        /// The blocks.
        blocks: Vec<PutBlock>,
        /// The minimum garbage collection generation of each block. If a replica with an older generation exists, the
        /// server durably raises its generation to this value. A value of 0 leaves the replica unchanged. The server
        /// rejects a generation that the leader has not confirmed.
        at_least: Vec<Generation>,
    },
    /// Reads ranges of blocks. For each range that was found, the payload of the response contains the verification
    /// groups (see `GotRange`) followed by the proof. A data shard returns the part of a range that it contains.
    Get {
        /// The ranges.
        ranges: Vec<GetRange>,
    },
    /// Asks which chunk server is at this address. Only the metadata leader sends this.
    Identify,
    /// Asks which blocks are intact and durable on a disk, and which generations their replicas have. The server
    /// reports a block only if the disk owns the block's partition. For this check, the server uses a partition table
    /// that is at least as new as the sender's table.
    Held {
        /// The epoch of the sender's partition table.
        table: TableEpoch,
        /// The disk to query.
        disk: DiskId,
        /// The blocks, each with a minimum generation. If a replica has an older generation, the server durably raises
        /// its generation to the minimum. A minimum of 0 leaves the replica unchanged.
        blocks: Vec<(BlockId, Generation)>,
    },
    /// Reports the progress of garbage collection and lists replicas to delete. Only the metadata leader sends this.
    Collect {
        /// The run ID from an earlier response of the chunk server. A run ID changes each time the chunk server starts.
        /// The sender must have confirmed its own leadership after it received the ID. If the ID is out of date, the
        /// chunk server ignores the generations and deletes nothing.
        run: u64,
        /// The newest generation.
        newest: Generation,
        /// The highest generation among the deletion records that the leader has already removed. A replica with a
        /// lower generation may belong to a deleted block, even though the leader no longer has a record of the
        /// deletion.
        floor: Generation,
        /// Replicas to delete.
        deletes: Vec<DeleteReplicas>,
    },
    /// Lists all blocks on a disk in the order of their IDs, including blocks that the disk does not own. Only the
    /// metadata leader sends this.
    Inventory {
        /// The disk.
        disk: DiskId,
        /// The listing starts after this block.
        after: Option<BlockId>,
        /// The maximum number of blocks to return, at most `MAX_INVENTORY_PAGE`.
        limit: u32,
    },
    /// Asks the server to fetch a block from another disk that owns the block's partition, and to store the block. The
    /// request has no payload. Only the metadata leader sends this. Response: `Put`, with one outcome.
    Fetch {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        block: PutBlock,
        /// As in `Put`.
        at_least: Generation,
        /// The disk to fetch the block from.
        from: DiskId,
    },
    /// Returns the server's program version. Only the metadata leader sends this.
    Describe,
    /// Like `Fetch`, but copies a block from one pool to another. The server fetches the data from the disks that own
    /// the block in the source pool. Only the metadata leader sends this.
    Convert {
        /// The epoch of the partition table in which the disk owns the block.
        table: TableEpoch,
        /// The new block.
        block: BlockId,
        /// The disk on which to store the block.
        disk: DiskId,
        /// The minimum generation of the replica.
        at_least: Generation,
        /// The pool to fetch the data from.
        from: PoolId,
    },
    /// Authenticates a connection to one of the server's local sockets. The server treats the local connection as
    /// belonging to the certificate with which this request was sent.
    AttachLocal(LocalConnection),
    /// Builds a block from inline data and ranges of other blocks. The server stores the block if one of its disks owns
    /// it. Only the metadata leader sends this.
    Compose {
        /// As in `Put`.
        table: TableEpoch,
        /// The pool of the new block.
        pool: PoolId,
        /// The contents of the new block, which start at offset 0 and have no gaps.
        pieces: Vec<Extent>,
        /// The minimum generation of the replica.
        at_least: Generation,
    },
    /// Places a block in the memory of one of its owners, the first owner. The payload is the block's data. The server
    /// responds as soon as it has verified the data. It stores nothing, and may drop the block at any time.
    Stage {
        /// As in `Put`.
        table: TableEpoch,
        /// The block, and the disk of this server that owns it.
        block: PutBlock,
        /// The disks that will be asked to store the block. The server frees the memory once all have taken it.
        takers: Vec<DiskId>,
    },
    /// Stores a staged block, with the same checks and guarantees as `Put`. The request has no payload. The client
    /// sends it to every owner, including the first owner.
    StoreStaged {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        block: PutBlock,
        /// As in `Put`.
        at_least: Generation,
        /// The first owner. The server looks up its address in the partition table.
        from: DiskId,
    },
    /// Takes a staged block from the first owner's memory. Only chunk servers send this.
    GetStaged {
        /// The block.
        block: BlockId,
        /// The disk that will store the block.
        taker: DiskId,
    },
    /// Reads a range of a shard, for decoding. The offsets are those in the shard, and the range is empty if it lies
    /// beyond the shard's end. All chaining values of the block take the place of the proof. Response: `Got`.
    GetShard(GetRange),
    /// Stores a shard that the sender has computed from the verified block. Unlike a client's shard, it replaces a
    /// different shard of the same name. Only chunk servers send this. Response: `Put`, with one outcome.
    PutShard {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        shard: PutBlock,
        /// As in `Put`.
        at_least: Generation,
    },
    /// Reads a block from another pool, and stores its shards on all their owners. The server responds with an error
    /// unless all of them are durable. Only the metadata leader sends this.
    Encode {
        /// The epoch of the partition table that names the owners.
        table: TableEpoch,
        /// The new block, which is in a coded pool.
        block: BlockId,
        /// The minimum generation of the shards.
        at_least: Generation,
        /// The pool to fetch the data from.
        from: PoolId,
    },
    /// Computes a parity shard again, and compares it with the stored one. Only the metadata leader sends this.
    CheckParity {
        /// As in `Put`.
        table: TableEpoch,
        /// The name of the shard.
        shard: BlockId,
        /// The disk that stores it.
        disk: DiskId,
        /// Whether to replace wrong parity.
        repair: bool,
    },
    /// Asks what compression saves on the server's working disks. Only the metadata leader sends this.
    Compression,
    /// Reads a shard from its disk, and verifies its checksum. Only the metadata leader sends this.
    VerifyShard {
        /// The name of the shard.
        shard: BlockId,
        /// The disk that stores it.
        disk: DiskId,
    },
    /// Like `Encode`, but stores nothing if the shards would be larger than the block's replicas.
    EncodeIfSmaller {
        /// As in `Encode`.
        table: TableEpoch,
        /// As in `Encode`.
        block: BlockId,
        /// As in `Encode`.
        at_least: Generation,
        /// As in `Encode`.
        from: PoolId,
    },
    /// Lets the next background write of a block go below the [floor](crate::background_space::floor), because it will
    /// free more space than it takes. Only the metadata leader sends this.
    LendSpace {
        /// The block. A coded block stands for any of its shards.
        block: BlockId,
        /// The disk that will store it.
        disk: DiskId,
    },
    /// Asks where the server's disks are. Only the metadata leader sends this.
    DiskPlaces,
}

crate::requests! {
    ChunkRequest => ChunkReply in Service::Chunk;
    Get -> Vec<GotRange>: { Got(ranges) => ranges }
    Identify -> Incarnation: { Identified { incarnation } => incarnation }
    Put | Fetch | Convert -> Vec<(PutOutcome, Generation)>: { Put(outcomes) => outcomes }
    Held -> Vec<Option<Generation>>: { Held(generations) => generations }
    Collect -> (u64, Vec<bool>, Vec<DiskSpace>): { Collected { run, done, space } => (run, done, space) }
    Inventory -> (Vec<HeldBlock>, bool): { Inventory { blocks, end } => (blocks, end) }
    Describe -> Program: { Described(program) => program }
    AttachLocal -> bool: { Attached(is_attached) => is_attached }
    Compose -> (BlockId, Option<(DiskId, PutOutcome, Generation)>): { Composed { block, stored } => (block, stored) }
    Stage -> Result<(), PutOutcome>: { Staged(result) => result }
    StoreStaged -> Option<(PutOutcome, Generation)>: { StoredStaged(stored) => stored }
    GetStaged -> bool: { GotStaged(is_found) => is_found }
    GetShard -> Vec<GotRange>: { Got(ranges) => ranges }
    PutShard -> Vec<(PutOutcome, Generation)>: { Put(outcomes) => outcomes }
    Encode -> (): { Encoded => () }
    CheckParity -> bool: { ParityChecked { is_wrong } => is_wrong }
    Compression -> Compression: { Compression(compression) => compression }
    EncodeIfSmaller -> bool: { Encoded => true, NotSmaller => false }
    LendSpace -> (): { Lent => () }
    VerifyShard -> ShardState: { ShardVerified(state) => state }
    DiskPlaces -> Vec<DiskPlace>: { DiskPlaces(places) => places }
}

/// Identifies a connection to a local socket. The client and the server each compute this value, and their results must
/// be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LocalConnection {
    /// The random number that the server has sent on the connection.
    pub challenge: u128,
    /// A hash of three values: the name of the client's socket, the identity of the network namespace, and the identity
    /// of the running kernel.
    pub origin: u128,
    /// True for the socket that passes file descriptors of segments, false for the socket that accepts requests.
    pub for_files: bool,
}

/// A block or a shard to store. The data of a shard is preceded by all chaining values of its block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutBlock {
    /// The block ID. The server rejects data that does not match the hash in this ID.
    pub block: BlockId,
    /// The disk on which to store the block.
    pub disk: DiskId,
    /// How the bytes are encoded.
    pub encoding: Encoding,
    /// The plain length of the whole block.
    pub logical_bytes: u32,
    /// The length of the block's data in the payload, at most `MAX_BLOCK_BYTES`. Only a shard may be empty.
    pub stored_bytes: u32,
    /// The client has already acknowledged this data to an application, so the server may use the disk's write reserve.
    pub reserve: bool,
}

impl PutBlock {
    /// Describes a shard, whose payload consists of its `groups` and its `data`.
    pub fn of_shard(name: BlockId, disk: DiskId, shard: &Shard) -> Self {
        let (encoding, logical_bytes) = (shard.encoding, shard.block_bytes);
        let stored_bytes = (shard.groups.len() + shard.data.len()) as u32;
        Self { block: name, disk, encoding, logical_bytes, stored_bytes, reserve: false }
    }

    /// Returns the number of bytes that the server has to verify, or the length in the payload if that is greater.
    pub fn plain_bytes(&self) -> usize {
        let plain = match (self.block.pool.shard(), self.encoding) {
            (_, Encoding::Plain) => 0,
            (None, Encoding::Lz4) => self.logical_bytes,
            (Some((code, position)), Encoding::Lz4) => {
                Stripe { code, block_bytes: self.logical_bytes }.data_range(position).len() as u32
            }
        };
        plain.max(self.stored_bytes) as usize
    }
}

/// A range of a block to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRange {
    /// The block.
    pub block: BlockId,
    /// The disk from which to read the block.
    pub disk: DiskId,
    /// The offset of the first byte.
    pub offset: u32,
    /// The length in bytes, at least 1. The server truncates the range at the end of the block.
    pub length: u32,
}

/// The outcome of storing one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutOutcome {
    /// The block is on stable storage.
    Durable,
    /// The data does not match the block hash, or the disk has a different or a damaged shard of the same name.
    HashMismatch,
    /// The disk is full. The write reserve counts as free space only if the request is allowed to use the reserve.
    NoSpace,
    /// This server does not have the disk, or the disk failed.
    NoDisk,
    /// According to this server's newer partition table, the disk does not own the block's partition.
    NotOwner,
}

/// The outcome of reading one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GotRange {
    /// The range was read. The payload contains all verification groups (`VERIFY_GROUP_BYTES`) that overlap the range.
    /// These groups have a total length of `data_bytes` and start at `data_offset` in the block. A proof of
    /// `proof_bytes` bytes follows the groups ([`crate::block_tree`]).
    Found {
        /// Length of the whole block.
        block_bytes: u32,
        /// The offset of the first group within the block.
        data_offset: u32,
        /// The total length of the groups, in bytes.
        data_bytes: u32,
        /// The length of the proof, in bytes.
        proof_bytes: u32,
    },
    /// The disk does not have the block.
    Missing,
    /// The replica is damaged. The server has added the replica to its repair list.
    Damaged,
    /// This server does not have the disk, or the disk failed.
    NoDisk,
    /// Like `Found`, but the groups are compressed ([`crate::compression`]).
    Compressed {
        /// As in `Found`.
        block_bytes: u32,
        /// As in `Found`.
        data_offset: u32,
        /// The total plain length of the groups, in bytes.
        data_bytes: u32,
        /// The length of the groups in the payload, in bytes.
        compressed_bytes: u32,
        /// As in `Found`.
        proof_bytes: u32,
    },
}

impl GotRange {
    /// Returns the number of bytes of the response's payload that belong to this range.
    pub fn payload_bytes(self) -> usize {
        match self {
            Self::Found { data_bytes: bytes, proof_bytes, .. }
            | Self::Compressed { compressed_bytes: bytes, proof_bytes, .. } => bytes as usize + proof_bytes as usize,
            Self::Missing | Self::Damaged | Self::NoDisk => 0,
        }
    }

    /// Removes this range's bytes from the front of the response's payload. Returns `None` if the range was not found,
    /// or if the payload is too short.
    pub fn take(self, payload: &mut Bytes) -> Option<BlockPart> {
        let (encoding, block_bytes, offset, plain_bytes, proof_bytes) = match self {
            Self::Found { block_bytes, data_offset, data_bytes, proof_bytes } => {
                (Encoding::Plain, block_bytes, data_offset, data_bytes, proof_bytes)
            }
            Self::Compressed { block_bytes, data_offset, data_bytes, proof_bytes, .. } => {
                (Encoding::Lz4, block_bytes, data_offset, data_bytes, proof_bytes)
            }
            Self::Missing | Self::Damaged | Self::NoDisk => return None,
        };
        let mut data = (self.payload_bytes() <= payload.len()).then(|| payload.split_to(self.payload_bytes()))?;
        let proof = data.split_off(data.len() - proof_bytes as usize);
        Some(BlockPart { block_bytes, offset, plain_bytes, encoding, data, proof })
    }
}

/// The response to a [`ChunkRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkReply {
    /// The outcome and the generation of each replica, in the order of the request. The generation is 0 if the replica
    /// was not stored durably.
    Put(Vec<(PutOutcome, Generation)>),
    /// One outcome per range, in the order of the request.
    Got(Vec<GotRange>),
    /// The identity of the chunk server. The server's name is in its certificate.
    Identified {
        /// The incarnation of the server's data directory.
        incarnation: Incarnation,
    },
    /// The generation of each replica, in the order of the request. `None` means that the disk does not own the block's
    /// partition or has no replica of the block.
    Held(Vec<Option<Generation>>),
    /// The result of a `Collect` request.
    Collected {
        /// The run ID, which changes each time the server starts.
        run: u64,
        /// One flag per `DeleteReplicas` in the request. A flag is true if the disk has durably removed all of the
        /// listed replicas.
        done: Vec<bool>,
        /// The space that blocks occupy on each disk.
        space: Vec<DiskSpace>,
    },
    /// A page of the blocks on a disk.
    Inventory {
        /// The replicas, in the order of their block IDs.
        blocks: Vec<HeldBlock>,
        /// True if this is the last page.
        end: bool,
    },
    /// The server's program.
    Described(Program),
    /// Whether the local connection may be used. If not, the client uses the network.
    Attached(bool),
    /// The result of a `Compose` request.
    Composed {
        /// The new block.
        block: BlockId,
        /// The disk, the outcome and the generation of the replica, or `None` if no disk of the server owns the block.
        stored: Option<(DiskId, PutOutcome, Generation)>,
    },
    /// The block is in the server's memory, or the server refuses it for the given reason.
    Staged(Result<(), PutOutcome>),
    /// The outcome and the generation of the replica, or `None` if the first owner did not supply the block.
    StoredStaged(Option<(PutOutcome, Generation)>),
    /// Whether the block was staged. If so, the payload is its data.
    GotStaged(bool),
    /// All shards of the block are durable.
    Encoded,
    /// The result of a `CheckParity` request.
    ParityChecked {
        /// Whether the disk had an intact record with the wrong parity.
        is_wrong: bool,
    },
    /// What compression saves.
    Compression(Compression),
    /// The result of a `VerifyShard` request.
    ShardVerified(ShardState),
    /// The shards would be larger than the replicas, and were not stored.
    NotSmaller,
    /// The server has noted the loan.
    Lent,
    /// Where the disks are.
    DiskPlaces(Vec<DiskPlace>),
}

/// What reading a shard has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardState {
    /// The shard is as it was written.
    Intact,
    /// The shard is corrupt. The server has added it to its repair list.
    Damaged,
    /// The disk does not have the shard.
    Missing,
}
