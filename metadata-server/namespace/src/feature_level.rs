//! Feature levels define what `apply` may do and store. All members apply the same Raft log, so a server uses the
//! features of a level only once the whole cluster has reached that level.
//!
//! Level 1 is the level of the first version of Cairn. From level 2 on, the state may contain data from the protocol
//! version `cairn/2`. [`Feature`] lists what else each level adds. Levels 1 to 9 are released and must not change. A
//! new command or record, or a change to a command's behaviour, needs level 10.

use super::records::Cluster;
use super::{keys, read};
use crate::storage::{ReadView, StorageError};

/// The level at which every cluster starts. The level does not depend on the software version, because members with
/// different versions must create the same initial state. The first leader raises the level immediately if all members
/// support a higher level.
pub const FIRST_FEATURE_LEVEL: u32 = 1;
/// The newest feature level that this software version supports.
pub const NEWEST_FEATURE_LEVEL: u32 = 10;
/// The newest level that a leader raises a cluster to.
pub const OFFERED_FEATURE_LEVEL: u32 = 10;

/// A behaviour of the state machine that is enabled from a certain level on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Every member ensures that an inode's ctime never decreases, regardless of the timestamps of commands. It is
    /// therefore safe to set cluster time back after wrong clocks have moved it ahead.
    ReturningTime,
    /// Unreferenced blocks are deleted. The state records which blocks may be deleted and which generations are safe.
    BlockGc,
    /// The state records session owners, revocations, certificate grants, and the directory entries of each inode.
    AccessControl,
    /// Directories may be delegated, and the Raft log may contain batches of mutations and reservations of inode
    /// numbers.
    OperationLog,
    /// The state records the placement weights of chunk servers and disks, and the removed servers.
    Weights,
    /// The state contains the tokens with which machines join.
    Tokens,
    /// The state records backups and the blocks that are retained for them.
    Backups,
    /// A directory may have its own replication factor, and its blocks belong to the matching pool.
    DirectoryPools,
    /// The state records the keys of certificates. A certificate from the joining CA is admitted only if its key is
    /// recorded.
    KeyRecords,
    /// The log may contain access times that follow the `strictatime` rule.
    StrictAccessTimes,
    /// The state records the position of the inventory, so that a new leader continues the round.
    InventoryPosition,
    /// The state contains the defragmentation queue. An extent keeps its commit sequence when its data moves to another
    /// block.
    Defragmentation,
    /// Directories may have snapshots and schedules. The index of directory entries is versioned, and a new access time
    /// leaves the commit sequence of an inode unchanged.
    Snapshots,
    /// The state records the usage of each directory, the quotas, and which certificates are managers.
    Quotas,
    /// The log may contain conditional changes of directory entries, and inodes may have labels. The state records the
    /// access keys and buckets of S3 gateways.
    Objects,
    /// Single leases may be revoked, and a session may be resumed. The state records the claims that decide whether
    /// the changes that a client has buffered may still be stored.
    Claims,
    /// Snapshots may have holds, and a snapshot with a hold cannot be deleted.
    Holds,
    /// File ranges that a snapshot shares wait outside the defragmentation queue.
    DeferredDefrag,
    /// The state records the directories that receive snapshots, and when they last did.
    BackupRecords,
    /// Extended attributes count towards quotas, and a quota is checked against exact totals.
    StrictQuotas,
    /// The state records which sessions are idle.
    IdleSessions,
    /// A session that restores a snapshot may exceed quotas until it has finished.
    Restores,
    /// The leader finds the extents for a copy out of a snapshot, and old versions count towards the limits of all
    /// commands that remove extents in steps. The size of a history includes extended attributes.
    BoundedSnapshotWork,
    /// The state machine enforces the rules for names that a mount obeys, and a directory stops being implicit when
    /// anybody changes it or attaches a setting to it.
    ProtectedNames,
    /// Buckets may allow anonymous reads and have lifecycle rules, and access keys may have restrictions.
    BucketSettings,
    /// Blocks may be compressed, disks may have labels, and a directory may have a storage class with a label or an
    /// erasure code.
    StorageClasses,
    /// A rename may leave a whiteout.
    Whiteouts,
    /// Files and directories may be immutable or append-only.
    InodeFlags,
    /// Operations break claims even if they change nothing, and leases break none. Claims record reads and locks, and a
    /// session may retain a lock until it has stored its changes.
    DetailedClaims,
    /// The state records when each directory was last renamed.
    RenameTimes,
    /// A waiting block records the age of its data, follows a longer delay, may gain replicas while it waits, and may
    /// stay in replicas for good.
    RevisedWaiting,
    /// The partitions of a pool without referenced blocks change their owners without a move.
    EmptyPools,
    /// The logged contents of a new file are refused unless the same batch creates the file.
    CheckedContents,
    /// Removed names and their inodes may be kept in the trash.
    Trash,
    /// The last version of a name stays in the trash for the whole retention time, however short its life was. Under
    /// pressure, the leader chooses the entries that expire.
    LastVersions,
    /// The state records when directories have moved, when grants have begun, and when permissions have changed, in
    /// relation to the entries of the trash. Mounts may show `.cairn-trash`.
    Stamps,
    /// A session may retain all locks on a file in place of its exclusive lease.
    RetainedFiles,
    /// A rename that is not logged may state that all writes to the file that it replaces are stored.
    StoredTargets,
    /// A commit may depend on the contents that it replaces.
    MergedCommits,
    /// The state records the names that locked files lose, and whether a file that takes such a name is locked.
    FormerNames,
    /// A retained lock keeps its kind and its ranges, and refuses no request by itself. A claim lists the locks that other
    /// sessions take.
    ExactLocks,
    /// The locks and the leases of a session may expire before the session does.
    LockExpiry,
    /// The state records which servers are in maintenance.
    Maintenance,
    /// A directory that gets its inherited class as its own is still converted if a scan has yet to reach it.
    UnscannedClasses,
    /// A published file may keep the permissions of the file that it replaces, and single bits of a mode may change.
    KeptPermissions,
    /// A grant may be extended without ending the sessions of its certificate.
    ExtendedGrants,
    /// The version of the access list bounds the inode numbers that have been allocated, so a restore skips fewer.
    BoundedInodeNumbers,
}

impl Feature {
    /// Returns the first level that has this feature.
    pub const fn level(self) -> u32 {
        match self {
            Self::ReturningTime => 2,
            Self::BlockGc => 3,
            Self::AccessControl => 4,
            Self::OperationLog | Self::Weights | Self::Tokens | Self::Backups | Self::DirectoryPools => 5,
            Self::KeyRecords
            | Self::InventoryPosition
            | Self::StrictAccessTimes
            | Self::Defragmentation
            | Self::Snapshots
            | Self::Quotas
            | Self::Objects => 6,
            Self::Claims
            | Self::Holds
            | Self::DeferredDefrag
            | Self::BackupRecords
            | Self::StrictQuotas
            | Self::IdleSessions
            | Self::Restores
            | Self::BoundedSnapshotWork
            | Self::ProtectedNames
            | Self::BucketSettings
            | Self::Whiteouts
            | Self::InodeFlags
            | Self::StorageClasses => 7,
            Self::DetailedClaims
            | Self::RenameTimes
            | Self::RevisedWaiting
            | Self::EmptyPools
            | Self::CheckedContents
            | Self::Trash => 8,
            Self::FormerNames
            | Self::LastVersions
            | Self::Stamps
            | Self::MergedCommits
            | Self::RetainedFiles
            | Self::StoredTargets
            | Self::ExactLocks
            | Self::LockExpiry
            | Self::Maintenance
            | Self::UnscannedClasses => 9,
            Self::KeptPermissions | Self::ExtendedGrants | Self::BoundedInodeNumbers => 10,
        }
    }
}

/// The features that are enabled in one state. Any command may raise the feature level, so a `Features` value must not
/// be reused for a later command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// The feature level.
    pub level: u32,
}

impl Features {
    /// Reads the features of a state.
    pub fn read(view: &dyn ReadView) -> Result<Self, StorageError> {
        read::plain(view, &keys::cluster()).map(Self::of)
    }

    /// Returns the features of a cluster record. The record is `None` before the cluster is initialized.
    pub(crate) fn of(cluster: Option<Cluster>) -> Self {
        Self { level: cluster.map_or(FIRST_FEATURE_LEVEL, |cluster| cluster.feature_level) }
    }

    /// Returns whether a feature is enabled.
    pub fn has(self, feature: Feature) -> bool {
        self.level >= feature.level()
    }
}

/// Rejects a feature level that only a newer software version supports. If the running version continued at such a
/// level, it would misread records, and would apply the Raft log differently from the other members.
pub(crate) fn check(level: u32) -> Result<(), StorageError> {
    match level {
        ..=NEWEST_FEATURE_LEVEL => Ok(()),
        _ => Err(StorageError::TooNew { level, newest: NEWEST_FEATURE_LEVEL }),
    }
}

/// Rejects a state whose feature level is newer than this software version supports.
pub fn check_state(view: &dyn ReadView) -> Result<(), StorageError> {
    check(Features::read(view)?.level)
}
