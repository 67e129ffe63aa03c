//! Folders with a number of replicas of their own, and how far their data has followed. A part of the service `Admin`.

use serde::{Deserialize, Serialize};

/// Most folders with a number of their own: their paths are one message.
pub const MAX_FOLDERS: usize = 1000;
/// Most inodes in a `MetadataRequest::PoolOf`.
pub const MAX_POOL_OF_INODES: usize = 64;

/// All of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasReport {
    /// Replicas of all other files.
    pub default: u8,
    /// Paths, and the replicas of files in and below them.
    pub folders: Vec<(Vec<u8>, u8)>,
    /// Files and folders that are still to be looked at, at least: each folder brings more. 0: all data has followed.
    pub pending: u64,
    /// Bytes that this leader has had converted.
    pub converted_bytes: u64,
    /// Why some of it does not go on.
    pub waits_for: Option<String>,
}
