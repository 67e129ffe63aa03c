//! Feature levels define what `apply` may do and store. All members apply the same log, so a server uses the features
//! of a level only once the whole cluster has reached that level.
//!
//! | level | features |
//! |---|---|
//! | 1 | The first release. |
//! | 2 | The state may contain data from `cairn/2`. Command timestamps may go backwards ([`RETURNING_TIME_LEVEL`]). |
//! | 3 | Blocks that no file references are condemned and deleted ([`BLOCK_GC_LEVEL`]). |
//! | 4 | Sessions belong to certificates, which can be revoked or given restricted grants ([`ACCESS_LEVEL`]). |
//! | 5 | Clients hold directory delegations and send their changes in batches ([`OPERATION_LOG_LEVEL`]). |
//! | 5 | Chunk servers can be drained and removed ([`WEIGHTS_LEVEL`]). Machines join with tokens ([`TOKENS_LEVEL`]). |
//! | 5 | Blocks are retained for backups ([`BACKUPS_LEVEL`]). |
//! | 5 | Directories have their own replication factors ([`FOLDER_POOLS_LEVEL`]). |
//! | 6 | The keys of members are recorded ([`KEY_RECORDS_LEVEL`]). |
//!
//! Levels 1 to 5 are released and frozen. A new command or record, or a change to a command's behaviour, belongs to
//! level 6.

use super::cluster;
use crate::storage::{ReadView, StorageError};

/// The level at which every cluster starts, regardless of the release, because members with different releases must
/// create the same initial state. The first leader raises it immediately if all members support a higher level.
pub const FIRST_FEATURE_LEVEL: u32 = 1;
/// From this level on, every member keeps ctimes in order independently of command timestamps. Cluster time may
/// therefore return to the correct time after wrong clocks have moved it ahead.
pub const RETURNING_TIME_LEVEL: u32 = 2;
/// From this level on, the state records which blocks may be deleted and which replica generations are safe.
pub const BLOCK_GC_LEVEL: u32 = 3;
/// From this level on, the state records session owners, certificate grants, and the directory entries of each inode.
pub const ACCESS_LEVEL: u32 = 4;
/// From this level on, directories may be delegated, and the log may contain batches and inode number reservations.
pub const OPERATION_LOG_LEVEL: u32 = 5;
/// From this level on, the state records the placement weights of chunk servers and disks, and the removed servers.
pub const WEIGHTS_LEVEL: u32 = 5;
/// From this level on, the state contains the tokens with which machines join.
pub const TOKENS_LEVEL: u32 = 5;
/// From this level on, the state records backups and the blocks that are retained for them.
pub const BACKUPS_LEVEL: u32 = 5;
/// From this level on, a directory may have its own replication factor, and its blocks belong to the matching pool.
pub const FOLDER_POOLS_LEVEL: u32 = 5;
/// From this level on, the state records keys, and a certificate from the joining CA needs such a record.
pub const KEY_RECORDS_LEVEL: u32 = 6;
/// The newest level that this release can apply.
pub const NEWEST_FEATURE_LEVEL: u32 = 6;
/// The newest level that a leader raises a cluster to.
pub const OFFERED_FEATURE_LEVEL: u32 = 6;

/// Returns the feature level of the state.
pub fn in_force(view: &dyn ReadView) -> Result<u32, StorageError> {
    Ok(cluster::cluster(view)?.map_or(FIRST_FEATURE_LEVEL, |record| record.feature_level))
}

/// Rejects a level from a newer release. This release would misread its records and would apply the log differently
/// from the other members.
pub(crate) fn check(level: u32) -> Result<(), StorageError> {
    match level {
        ..=NEWEST_FEATURE_LEVEL => Ok(()),
        _ => Err(StorageError::TooNew { level, newest: NEWEST_FEATURE_LEVEL }),
    }
}

/// Rejects a state whose level is newer than this release supports.
pub fn check_state(view: &dyn ReadView) -> Result<(), StorageError> {
    cluster::cluster(view)?.map_or(Ok(()), |record| check(record.feature_level))
}
