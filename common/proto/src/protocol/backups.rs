//! Messages for the metadata backups that administrators take.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{BackupId, ClusterId};

/// The header of a backup file, which identifies the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    /// The cluster whose metadata the backup contains.
    pub cluster: ClusterId,
    /// The ID of the backup within that cluster.
    pub backup: BackupId,
    /// The time of the backup. The backup contains exactly the changes that were made before this time.
    pub made: Timestamp,
    /// The leader's Raft term and a log index. The backup contains no change from a log entry after that index.
    pub position: (u64, u64),
}

/// A page of a backup, which contains records in key order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    /// Keys and values, encoded by the codec.
    pub records: Bytes,
    /// The position at which the next page begins, or None if this is the last page.
    pub next: Option<Bytes>,
}

/// A backup whose blocks the cluster retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The ID of the backup.
    pub backup: BackupId,
    /// The time at which the backup was taken.
    pub made: Timestamp,
    /// The time until which the cluster retains the backup's blocks.
    pub until: Timestamp,
    /// Whether the backup file was written completely.
    pub is_complete: bool,
}
