//! Reports the directories that have their own replication factor, and the progress of converting their data to it.
//! This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// The maximum number of directories with their own replication factor. All their paths must fit into one message.
pub const MAX_FOLDERS: usize = 1000;
/// The maximum number of inodes in a `MetadataRequest::PoolOf`.
pub const MAX_POOL_OF_INODES: usize = 64;

/// All directories that have their own replication factor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasReport {
    /// The replication factor of all other files.
    pub default: u8,
    /// The path of each directory, and the replication factor of the files in its subtree.
    pub folders: Vec<(Vec<u8>, u8)>,
    /// The number of files and directories that are queued for conversion. This is a lower bound, because each
    /// directory adds its entries to the queue. 0 means that all data has been converted.
    pub pending: u64,
    /// The number of bytes converted under the current leader.
    pub converted_bytes: u64,
    /// The reason why part of the conversion is blocked, if it is.
    pub waits_for: Option<String>,
}
