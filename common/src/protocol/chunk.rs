//! Service `Chunk`: blocks on a chunk server, for mounts and for other chunk servers. The payload of
//! a put and of a get answer is raw bytes, in the order of the message.

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::{DiskId, Generation, Incarnation, PartitionId, PoolId, TableEpoch};
use crate::protocol::block_gc::{DeleteReplicas, DiskSpace, HeldBlock};
use crate::protocol::programs::Program;
use crate::protocol::{Versioned, WireVersion};

/// How a block's bytes are encoded on the wire and on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    /// As the program wrote them.
    Plain,
}

/// A request. Answered by [`ChunkReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkRequest {
    /// Stores blocks; answered when each is on stable storage (one fdatasync for all who wait).
    /// Payload: the blocks' bytes one after another. Answer: `Put`.
    Put {
        /// Table that the sender placed them by.
        table: TableEpoch,
        /// The blocks.
        blocks: Vec<PutBlock>,
    },
    /// Reads ranges of blocks. Answer: `Got`; payload: for each range that is there, its groups
    /// (see `GotRange`) and then its proof.
    Get {
        /// The ranges.
        ranges: Vec<GetRange>,
    },
    /// Whether blocks are here, durable and whole as far as is known. Answer: `Has`.
    Has {
        /// The disk asked about.
        disk: DiskId,
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Names of the blocks of a partition, in order. Answer: `Listed`.
    List {
        /// The disk asked about.
        disk: DiskId,
        /// The partition.
        partition: PartitionId,
        /// Number of partitions that the sender counts by.
        partitions: u32,
        /// Names after this one only.
        after: Option<BlockId>,
        /// Most names to answer.
        limit: u32,
    },
    // From here on: cairn/2.
    /// Who answers at this address. Of the metadata leader only. Answer: `Identified`.
    Identify,
    /// Like `Put`, but the answer tells how new the replicas are. Answer: `PutNewer`.
    PutNewer {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        blocks: Vec<PutBlock>,
        /// For each block: an older replica that is there is raised to this generation, durably. 0: it stays as
        /// it is. A generation that the leader has not confirmed to the server is refused.
        at_least: Vec<Generation>,
    },
    /// Which blocks a disk has whole and on stable storage, and how new they are. Only an owner has any, by a table
    /// that is no older than the sender's. Answer: `Held`.
    Held {
        /// The sender's table.
        table: TableEpoch,
        /// The disk asked about.
        disk: DiskId,
        /// The blocks; older replicas are raised to the generation, durably. 0: they stay as they are.
        blocks: Vec<(BlockId, Generation)>,
    },
    /// How far collection has come, and replicas to delete. Of the metadata leader only. Answer: `Collected`.
    Collect {
        /// The server's run as it told the leader, who made sure afterwards that it still leads. With another one
        /// nothing is taken in and nothing deleted.
        run: u64,
        /// The newest generation.
        newest: Generation,
        /// Every generation below may have lost blocks of which no record is left.
        floor: Generation,
        /// Replicas to delete.
        deletes: Vec<DeleteReplicas>,
    },
    /// What a disk holds, whether it owns that or not, in the order of names. Of the metadata leader only.
    /// Answer: `Inventory`.
    Inventory {
        /// The disk.
        disk: DiskId,
        /// Blocks behind this one only.
        after: Option<BlockId>,
        /// Most blocks to answer, at most `MAX_INVENTORY_PAGE`.
        limit: u32,
    },
    /// Stores a block that another owner has: for senders whose link is thin. Without payload.
    /// Answer: `PutNewer`, with one outcome.
    Fetch {
        /// As in `Put`.
        table: TableEpoch,
        /// As in `Put`.
        block: PutBlock,
        /// As in `PutNewer`.
        at_least: Generation,
        /// The disk that has it.
        from: DiskId,
    },
    /// The program that the server runs. Of the metadata leader only. Answer: `Described`.
    Describe,
    /// As `Fetch`, from the owners of the same bytes in another pool. Of the metadata leader. Answer: `PutNewer`.
    Convert {
        /// The table by which the disk owns the block.
        table: TableEpoch,
        /// The new block.
        block: BlockId,
        /// The disk to store it on.
        disk: DiskId,
        /// The replica must be as new.
        at_least: Generation,
        /// The pool that has the bytes.
        from: PoolId,
    },
    // From here on: cairn/3.
    /// Gives a connection to one of the server's local sockets the certificate of this request. Answer: `Attached`.
    AttachLocal(LocalConnection),
}

/// Identifies a connection to a local socket. Both ends compute this, and their results must be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LocalConnection {
    /// The random number that the server has sent on the connection.
    pub challenge: u128,
    /// A hash of the name of the client's socket, the network namespace and the running kernel.
    pub origin: u128,
    /// True for the socket that passes descriptors of segments, false for the socket that takes requests.
    pub for_files: bool,
}

/// A block to store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutBlock {
    /// Its name: the server refuses bytes that do not hash to it.
    pub block: BlockId,
    /// The disk to store it on.
    pub disk: DiskId,
    /// How the bytes are encoded.
    pub encoding: Encoding,
    /// Length of the decoded bytes.
    pub logical_bytes: u32,
    /// Length of its bytes in the payload, 1 to `MAX_BLOCK_BYTES`.
    pub stored_bytes: u32,
    /// The bytes were acknowledged to a program already: they may use the disk's write reserve.
    pub reserve: bool,
}

/// A range of a block to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRange {
    /// The block.
    pub block: BlockId,
    /// The disk to read it from.
    pub disk: DiskId,
    /// First byte.
    pub offset: u32,
    /// Bytes; at least 1. Cut at the end of the block.
    pub length: u32,
}

/// What became of a block of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutOutcome {
    /// On stable storage.
    Durable,
    /// The bytes do not hash to the name.
    HashMismatch,
    /// The disk is full: but for its write reserve, if the put may not use that.
    NoSpace,
    /// This server does not have the disk, or the disk failed.
    NoDisk,
    /// The disk does not own the block's partition by this server's newer table.
    NotOwner,
}

/// What became of a range of a get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GotRange {
    /// The payload has `data_bytes` bytes from `data_offset` on: the whole verification groups
    /// (`VERIFY_GROUP_BYTES`) that the range touches, then `proof_bytes` of proof
    /// ([`crate::block_tree`]).
    Found {
        /// Length of the whole block.
        block_bytes: u32,
        /// Where the groups begin in the block.
        data_offset: u32,
        /// Bytes of the groups.
        data_bytes: u32,
        /// Bytes of the proof.
        proof_bytes: u32,
    },
    /// Not here.
    Missing,
    /// Here but damaged; the server has put it on its list for repair.
    Damaged,
    /// This server does not have the disk, or the disk failed.
    NoDisk,
}

/// Answer to a [`ChunkRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkReply {
    /// One outcome a block, in the order of the request.
    Put(Vec<PutOutcome>),
    /// One outcome a range, in the order of the request.
    Got(Vec<GotRange>),
    /// One answer a block, in the order of the request.
    Has(Vec<bool>),
    /// Names of blocks.
    Listed {
        /// In order.
        blocks: Vec<BlockId>,
        /// No more behind these.
        end: bool,
    },
    // From here on: cairn/2.
    /// The chunk server itself; its name is in its certificate.
    Identified {
        /// This life of its data folder.
        incarnation: Incarnation,
    },
    /// Outcome and generation of each replica, in the order of the request. The generation is 0 where nothing is
    /// durable.
    PutNewer(Vec<(PutOutcome, Generation)>),
    /// Generation of each replica, in the order of the request; None: the disk does not own it, or has it not.
    Held(Vec<Option<Generation>>),
    /// What became of a `Collect`.
    Collected {
        /// Another number with each start of the server.
        run: u64,
        /// For each of the deletes: the disk has no such replica any more, on stable storage.
        done: Vec<bool>,
        /// What blocks take on each disk.
        space: Vec<DiskSpace>,
    },
    /// What a disk holds.
    Inventory {
        /// In the order of their names.
        blocks: Vec<HeldBlock>,
        /// No more behind these.
        end: bool,
    },
    /// The server's program.
    Described(Program),
    // From here on: cairn/3.
    /// Whether the local connection may be used. If not, the client uses the network.
    Attached(bool),
}

impl Versioned for ChunkRequest {
    fn wire_version(&self) -> WireVersion {
        match self {
            Self::Put { .. } | Self::Get { .. } | Self::Has { .. } | Self::List { .. } => WireVersion::V1,
            Self::Identify
            | Self::PutNewer { .. }
            | Self::Held { .. }
            | Self::Collect { .. }
            | Self::Inventory { .. }
            | Self::Fetch { .. }
            | Self::Convert { .. }
            | Self::Describe => WireVersion::V2,
            Self::AttachLocal(_) => WireVersion::V3,
        }
    }
}
