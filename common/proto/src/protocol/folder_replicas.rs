//! Reports the directories that have their own replication factor. Also reports how far the files in these directories
//! have been converted. The messages are part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// The maximum number of directories with their own replication factor. The paths of all these directories must fit
/// into one message.
pub const MAX_FOLDERS: usize = 1000;
/// The maximum number of inodes in a `MetadataRequest::PoolOf`.
pub const MAX_POOL_OF_INODES: usize = 64;

/// All directories that have their own replication factor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasReport {
    /// The replication factor of the files that are not below any of the listed directories.
    pub default: u8,
    /// The path of each directory, and the replication factor of the files in its subtree.
    pub folders: Vec<(Vec<u8>, u8)>,
    /// The number of files and directories that are waiting to be converted to a new replication factor. More work may
    /// remain than this number suggests, because a directory's entries are added to the queue only when the directory
    /// is processed. A value of 0 means that all data has been converted.
    pub pending: u64,
    /// The number of bytes that the current leader has converted to a new replication factor.
    pub converted_bytes: u64,
    /// The reason why some files cannot be converted to their new replication factor, or `None` if nothing is blocked.
    pub waits_for: Option<String>,
}
