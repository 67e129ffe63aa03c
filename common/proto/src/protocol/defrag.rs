//! Reports the progress of defragmentation. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// The leader stops counting the queue at this length.
pub const MAX_COUNTED: u64 = 100_000;

/// The state of defragmentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefragStatus {
    /// False if an administrator has switched defragmentation off.
    pub enabled: bool,
    /// The number of file ranges and blocks that wait to be examined, at most [`MAX_COUNTED`].
    pub queued: u64,
    /// The reason why the queued work cannot proceed.
    pub waits_for: Option<String>,
    /// The work that was done since this server became the leader.
    pub done: DefragWork,
}

/// An amount of completed defragmentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefragWork {
    /// The number of small extents that were merged.
    pub merged_extents: u64,
    /// The number of partly unused blocks whose remaining data was moved to a new block.
    pub relocated_blocks: u64,
    /// The total size of the new blocks, without their replicas.
    pub written_bytes: u64,
}
