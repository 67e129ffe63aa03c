//! The formats, and the rules by which a logged command writes or decides differently in them. A cluster that serves
//! follows every rule, so the other side of a rule runs only for the commands that an earlier release has logged.
//! Formats 1 to 9 are released, and those commands must keep their effect.

use crate::records::Cluster;
use crate::storage::{ReadView, StorageError};
use crate::{keys, read};

/// The format that `Action::Initialize` creates. Old logs contain that command, so a new cluster is migrated too.
pub(crate) const FIRST_FORMAT: u32 = 1;
/// The newest format, and the only one that is served.
pub const FORMAT: u32 = 10;

/// A behavior of `apply` that the earlier formats lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The state records which blocks may be deleted and which generations are safe.
    BlockGc,
    /// The state records the owners of sessions, and the directory entries of each inode.
    AccessControl,
    /// Directories may be delegated, and an exclusive lease keeps other sessions from taking locks.
    OperationLog,
    /// A block may belong to the pool of a replication factor.
    DirectoryPools,
    /// The state records the keys of certificates, and counts the changes of grants.
    KeyRecords,
    /// The state contains the defragmentation queue. An extent keeps its commit sequence when its data moves to another
    /// block.
    Defragmentation,
    /// The index of directory entries is versioned, and a new access time leaves the commit sequence of an inode
    /// unchanged.
    Snapshots,
    /// The state records the usage of each directory, and which certificates are managers.
    Quotas,
    /// A change of a directory entry may have a condition.
    Objects,
    /// An exclusive lease may become a claim, which decides whether buffered changes may still be stored.
    Claims,
    /// The state records when a directory last received a snapshot.
    BackupRecords,
    /// Extended attributes count towards quotas, and a quota is checked against exact totals.
    StrictQuotas,
    /// Snapshots keep the settings of removed directories.
    Restores,
    /// The leader finds the extents for a copy out of a snapshot, and old versions count towards the limits of all
    /// commands that remove extents in steps. The size of a history includes extended attributes.
    BoundedSnapshotWork,
    /// The state machine enforces the rules for names that a mount obeys, and a directory stops being implicit when
    /// anybody changes it or attaches a setting to it.
    ProtectedNames,
    /// A block may belong to a pool with a disk label or an erasure code.
    StorageClasses,
    /// Files and directories may be immutable or append-only.
    InodeFlags,
    /// Operations break claims even if they change nothing, and leases break none. Claims record reads and locks, and a
    /// session may retain a lock until it has stored its changes.
    DetailedClaims,
    /// The state records when each directory was last renamed.
    RenameTimes,
    /// A waiting block records the age of its data, follows a longer delay, and may gain replicas while it waits.
    RevisedWaiting,
    /// The partitions of a pool without referenced blocks change their owners without a move.
    EmptyPools,
    /// The logged contents of a new file are refused unless the same batch creates the file.
    CheckedContents,
    /// The last version of a name stays in the trash for the whole retention time, however short its life was.
    LastVersions,
    /// The state records when directories have moved, when grants have begun, and when permissions have changed, in
    /// relation to the entries of the trash.
    Stamps,
    /// A rename that is not logged may state that all writes to the file that it replaces are stored.
    StoredTargets,
    /// The state records the names that locked files lose, and whether a file that takes such a name is locked.
    FormerNames,
    /// A retained lock keeps its kind and its ranges. A request that only such locks block is repeated after their
    /// recall, and is not refused. A claim lists the locks that other sessions take.
    ExactLocks,
    /// A directory that gets its inherited class as its own is still converted if a scan has yet to reach it.
    UnscannedClasses,
    /// The version of the access list bounds the inode numbers that have been allocated, so a restore skips fewer.
    BoundedInodeNumbers,
    /// A new session does not cancel a rewrite of defragmentation, because every client finds data that has moved.
    UncheckedClients,
    /// A lock that announces shared memory conflicts with the read locks of other sessions too.
    SharedMemory,
    /// A claim records where its session's own data ends, so that buffered appends can move to the end of the file.
    MovedAppends,
    /// The appointment of a manager or a gateway gives the access list a new version.
    ListedAppointments,
    /// A session may use its reserved inode numbers in any order.
    SkippedNumbers,
}

impl Rule {
    /// Returns the first format that follows this rule.
    pub(crate) const fn level(self) -> u32 {
        match self {
            Self::BlockGc => 3,
            Self::AccessControl => 4,
            Self::OperationLog | Self::DirectoryPools => 5,
            Self::KeyRecords | Self::Defragmentation | Self::Snapshots | Self::Quotas | Self::Objects => 6,
            Self::Claims
            | Self::BackupRecords
            | Self::StrictQuotas
            | Self::Restores
            | Self::BoundedSnapshotWork
            | Self::ProtectedNames
            | Self::StorageClasses
            | Self::InodeFlags => 7,
            Self::DetailedClaims
            | Self::RenameTimes
            | Self::RevisedWaiting
            | Self::EmptyPools
            | Self::CheckedContents => 8,
            Self::LastVersions
            | Self::Stamps
            | Self::StoredTargets
            | Self::FormerNames
            | Self::ExactLocks
            | Self::UnscannedClasses => 9,
            Self::BoundedInodeNumbers
            | Self::MovedAppends
            | Self::ListedAppointments
            | Self::SharedMemory
            | Self::SkippedNumbers
            | Self::UncheckedClients => 10,
        }
    }

    /// Returns whether a state follows this rule. A command asks `State::follows`, which saves the read.
    pub(crate) fn holds_in(self, view: &dyn ReadView) -> Result<bool, StorageError> {
        Ok(format(view)?.unwrap_or(FIRST_FORMAT) >= self.level())
    }
}

/// Returns the format of a state, or `None` before `Action::Initialize`.
pub fn format(view: &dyn ReadView) -> Result<Option<u32>, StorageError> {
    Ok(read::plain::<Cluster>(view, &keys::cluster())?.map(|cluster| cluster.feature_level))
}

/// Refuses the format of a newer release. A server that continued would misread records, and would apply the Raft log
/// differently from the other members.
pub(super) fn check(level: u32) -> Result<(), StorageError> {
    match level {
        ..=FORMAT => Ok(()),
        _ => Err(StorageError::TooNew { level, newest: FORMAT }),
    }
}

/// Refuses a state that has the format of a newer release.
pub fn check_state(view: &dyn ReadView) -> Result<(), StorageError> {
    format(view)?.map_or(Ok(()), check)
}
