//! Messages that the leader and chunk servers exchange for garbage collection of blocks. They are part of the `Chunk`
//! service.

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::{DiskId, Generation};

/// The maximum number of blocks in one [`DeleteReplicas`], and in one `Discard` request of a client.
pub const MAX_DELETES: usize = 1024;
/// The maximum number of blocks in one page of an inventory.
pub const MAX_INVENTORY_PAGE: u32 = 4096;

/// The replicas to delete from one disk, because the leader has marked their blocks for deletion (condemned them).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteReplicas {
    /// The disk.
    pub disk: DiskId,
    /// Replicas of this generation or a newer one are kept.
    pub condemned: Generation,
    /// The blocks, at most [`MAX_DELETES`].
    pub blocks: Vec<BlockId>,
}

/// A replica that is stored on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBlock {
    /// The block.
    pub block: BlockId,
    /// The generation of the replica.
    pub generation: Generation,
    /// The stored size in bytes, excluding header and padding.
    pub stored_bytes: u32,
    /// The replica was found to be damaged and counts as missing.
    pub is_damaged: bool,
}

/// The space that blocks occupy on a disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The disk.
    pub disk: DiskId,
    /// The space occupied by live blocks.
    pub live_bytes: u64,
    /// The space of deleted blocks that has not been reclaimed yet.
    pub dead_bytes: u64,
    /// The space returned to the local file system since the server started.
    pub returned_bytes: u64,
}
