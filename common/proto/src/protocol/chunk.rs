//! The `Chunk` service, through which clients and other chunk servers access the blocks on a chunk server. The payload
//! of a put request and of a get response consists of raw bytes, in the order in which the message lists the blocks.

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::extent::Extent;
use crate::ids::{DiskId, Generation, Incarnation, PartitionId, PoolId, TableEpoch};
use crate::protocol::Service;
use crate::protocol::block_gc::{DeleteReplicas, DiskSpace, HeldBlock};
use crate::protocol::programs::Program;

/// How a block's bytes are encoded on the wire and on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    /// The bytes are exactly as the application wrote them.
    Plain,
}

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
    },
    /// Reads ranges of blocks. For each range that was found, the payload of the response contains the verification
    /// groups (see `GotRange`) followed by the proof.
    Get {
        /// The ranges.
        ranges: Vec<GetRange>,
    },
    /// Asks whether blocks are stored durably on a disk and are not known to be damaged.
    Has {
        /// The disk to query.
        disk: DiskId,
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Lists the block IDs of a partition in ascending order.
    List {
        /// The disk to query.
        disk: DiskId,
        /// The partition.
        partition: PartitionId,
        /// The total number of partitions that the sender assumes.
        partitions: u32,
        /// The listing starts after this block.
        after: Option<BlockId>,
        /// The maximum number of blocks to return.
        limit: u32,
    },
    // The following variants were added in cairn/2.
    /// Asks which chunk server is at this address. Only the metadata leader sends this.
    Identify,
    /// Like `Put`, but the response includes the generations of the replicas.
    PutNewer {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        blocks: Vec<PutBlock>,
        /// The minimum garbage collection generation of each block. If a replica with an older generation exists, the
        /// server durably raises its generation to this value. A value of 0 leaves the replica unchanged. The server
        /// rejects a generation that the leader has not confirmed.
        at_least: Vec<Generation>,
    },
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
    /// request has no payload. The leader and clients of releases before 0.4.0 use this request. Response: `PutNewer`,
    /// with one outcome.
    Fetch {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        block: PutBlock,
        /// As in `PutNewer`.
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
    // The following variants were added in cairn/3.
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
    // The following variants were added in cairn/4.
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
    /// Stores a staged block, with the same checks and guarantees as `PutNewer`. The request has no payload. The client
    /// sends it to every owner, including the first owner.
    StoreStaged {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        block: PutBlock,
        /// As in `PutNewer`.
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
}

crate::requests! {
    ChunkRequest => ChunkReply in Service::Chunk;
    V1 Put -> Vec<PutOutcome>: { Put(outcomes) => outcomes }
    V1 Get -> Vec<GotRange>: { Got(ranges) => ranges }
    V1 Has -> Vec<bool>: { Has(found) => found }
    V1 List -> (Vec<BlockId>, bool): { Listed { blocks, end } => (blocks, end) }
    V2 Identify -> Incarnation: { Identified { incarnation } => incarnation }
    V2 PutNewer | Fetch | Convert -> Vec<(PutOutcome, Generation)>: { PutNewer(outcomes) => outcomes }
    V2 Held -> Vec<Option<Generation>>: { Held(generations) => generations }
    V2 Collect -> (u64, Vec<bool>, Vec<DiskSpace>): { Collected { run, done, space } => (run, done, space) }
    V2 Inventory -> (Vec<HeldBlock>, bool): { Inventory { blocks, end } => (blocks, end) }
    V2 Describe -> Program: { Described(program) => program }
    V3 AttachLocal -> bool: { Attached(is_attached) => is_attached }
    V3 Compose -> (BlockId, Option<(DiskId, PutOutcome, Generation)>): { Composed { block, stored } => (block, stored) }
    V4 Stage -> Result<(), PutOutcome>: { Staged(result) => result }
    V4 StoreStaged -> Option<(PutOutcome, Generation)>: { StoredStaged(stored) => stored }
    V4 GetStaged -> bool: { GotStaged(is_found) => is_found }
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

/// A block to store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutBlock {
    /// The block ID. The server rejects data that does not match the hash in this ID.
    pub block: BlockId,
    /// The disk on which to store the block.
    pub disk: DiskId,
    /// How the bytes are encoded.
    pub encoding: Encoding,
    /// Length of the decoded bytes.
    pub logical_bytes: u32,
    /// The length of the block's data in the payload, from 1 to `MAX_BLOCK_BYTES`.
    pub stored_bytes: u32,
    /// The client has already acknowledged this data to an application, so the server may use the disk's write reserve.
    pub reserve: bool,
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
    /// The data does not match the block hash.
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
}

/// The response to a [`ChunkRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkReply {
    /// One outcome per block, in the order of the request.
    Put(Vec<PutOutcome>),
    /// One outcome per range, in the order of the request.
    Got(Vec<GotRange>),
    /// One result per block, in the order of the request.
    Has(Vec<bool>),
    /// A page of block IDs.
    Listed {
        /// The block IDs in ascending order.
        blocks: Vec<BlockId>,
        /// True if this is the last page.
        end: bool,
    },
    // The following variants were added in cairn/2.
    /// The identity of the chunk server. The server's name is in its certificate.
    Identified {
        /// The incarnation of the server's data directory.
        incarnation: Incarnation,
    },
    /// The outcome and the generation of each replica, in the order of the request. The generation is 0 if the replica
    /// was not stored durably.
    PutNewer(Vec<(PutOutcome, Generation)>),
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
    // The following variants were added in cairn/3.
    /// Whether the local connection may be used. If not, the client uses the network.
    Attached(bool),
    /// The result of a `Compose` request.
    Composed {
        /// The new block.
        block: BlockId,
        /// The disk, the outcome and the generation of the replica, or `None` if no disk of the server owns the block.
        stored: Option<(DiskId, PutOutcome, Generation)>,
    },
    // The following variants were added in cairn/4.
    /// The block is in the server's memory, or the server refuses it for the given reason.
    Staged(Result<(), PutOutcome>),
    /// The outcome and the generation of the replica, or `None` if the first owner did not supply the block.
    StoredStaged(Option<(PutOutcome, Generation)>),
    /// Whether the block was staged. If so, the payload is its data.
    GotStaged(bool),
}
