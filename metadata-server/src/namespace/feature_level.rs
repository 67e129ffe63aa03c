//! Feature levels: what `apply` may do and store. All members apply the same log, so a program uses what a
//! level brings only once the cluster is at that level.
//!
//! | level | brings |
//! |---|---|
//! | 1 | the first release |
//! | 2 | room for what is stored from `cairn/2` on; stamps of commands may go back ([`RETURNING_TIME_LEVEL`]) |
//! | 3 | blocks that no file refers to are condemned and deleted ([`BLOCK_GC_LEVEL`]) |
//! | 4 | sessions belong to certificates, which can be revoked and granted less than everything ([`ACCESS_LEVEL`]) |
//! | 5 | mounts hold directories exclusively, and tell of changes in batches ([`OPERATION_LOG_LEVEL`]); chunk servers are drained and removed ([`WEIGHTS_LEVEL`]); machines join with tokens ([`TOKENS_LEVEL`]); blocks are kept for backups ([`BACKUPS_LEVEL`]); folders have numbers of replicas ([`FOLDER_POOLS_LEVEL`]) |
//! | 6 | the keys of members are recorded ([`KEY_RECORDS_LEVEL`]) |
//!
//! Levels 1 to 5 are released and frozen. A new command or record, or a change to what a command does, belongs to level 6.

use super::cluster;
use crate::storage::{ReadView, StorageError};

/// The level that every cluster begins with, whatever the program: members of different versions must make
/// the same first state. The first leader raises it at once if all of them can.
pub const FIRST_FEATURE_LEVEL: u32 = 1;
/// From this level on every member keeps ctimes in order by itself, so that the group's time may return to the
/// truth after wrong clocks led it ahead.
pub const RETURNING_TIME_LEVEL: u32 = 2;
/// From this level on the state records which blocks may be deleted, and how new the replicas are that count.
pub const BLOCK_GC_LEVEL: u32 = 3;
/// From this level on the state records whose sessions are, what certificates may do, and which names an inode has.
pub const ACCESS_LEVEL: u32 = 4;
/// From this level on directories may be held exclusively, and batches and reserved inode numbers are in the log.
pub const OPERATION_LOG_LEVEL: u32 = 5;
/// From this level on the state records how much of the capacity of chunk servers and disks counts, and which servers
/// were removed.
pub const WEIGHTS_LEVEL: u32 = 5;
/// From this level on the state has tokens with which machines join.
pub const TOKENS_LEVEL: u32 = 5;
/// From this level on the state has backups, and the blocks that are kept for them.
pub const BACKUPS_LEVEL: u32 = 5;
/// From this level on folders may have their own numbers of replicas, and blocks belong to their pools.
pub const FOLDER_POOLS_LEVEL: u32 = 5;
/// From this level on the state records keys, and a certificate of the joining authority needs such a record.
pub const KEY_RECORDS_LEVEL: u32 = 6;
/// The newest level that this program applies.
pub const NEWEST_FEATURE_LEVEL: u32 = 6;
/// The newest level that a leader raises a cluster to.
pub const OFFERED_FEATURE_LEVEL: u32 = 6;

/// The level that the state is at.
pub fn in_force(view: &dyn ReadView) -> Result<u32, StorageError> {
    Ok(cluster::cluster(view)?.map_or(FIRST_FEATURE_LEVEL, |record| record.feature_level))
}

/// Refuses a level of a newer program: this one would misread its records, and apply the log in another way
/// than the other members.
pub(crate) fn check(level: u32) -> Result<(), StorageError> {
    match level {
        ..=NEWEST_FEATURE_LEVEL => Ok(()),
        _ => Err(StorageError::TooNew { level, newest: NEWEST_FEATURE_LEVEL }),
    }
}

/// Refuses a state that is at a newer level than this program knows.
pub fn check_state(view: &dyn ReadView) -> Result<(), StorageError> {
    cluster::cluster(view)?.map_or(Ok(()), |record| check(record.feature_level))
}
