//! The requests with which a client returns a directory to a snapshot, or receives a snapshot, in spite of quotas
//! (`docs/design/restores.md`). The grant must allow writing and must include the user root.

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SnapshotId};
use crate::protocol::quotas::Usage;

/// A request about a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreRequest {
    /// Asks what a restore of this directory has to take into account.
    Survey(InodeId),
    /// Exempts the session's changes below a directory from quotas, until `End`, the next `Begin`, or the end of the
    /// session. The error is `NotFound` if there is no such directory within the grant.
    Begin {
        /// The directory.
        directory: InodeId,
        /// How far the directory's usage will rise at most. The quotas on and above the granted directory yield only as
        /// far as this amount requires.
        growth: Usage,
    },
    /// Ends the exemption, if the session has one.
    End,
    /// Lists those of some directories in a snapshot to which more belongs than a copy of their contents has. The error
    /// is `Stale` if the snapshot has been deleted.
    Attachments {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The directories, at most `MAX_LEASES_PER_MESSAGE`.
        directories: Vec<InodeId>,
    },
    /// Gives a directory those settings of another directory that it lacks: the last quota, schedule and replication
    /// factor. The error is `Stale` if the snapshot does not show the original, and `NotFound` unless the copy lies
    /// strictly below the granted directory.
    CopySettings {
        /// A snapshot that contains the original.
        snapshot: SnapshotId,
        /// The original, which may have been removed.
        original: InodeId,
        /// The copy.
        copy: InodeId,
    },
}

crate::requests! {
    RestoreRequest => RestoreReply;
    Survey -> Survey: { Survey(survey) => survey }
    Begin | End | CopySettings -> (): { Done => () }
    Attachments -> Vec<Attachments>: { Attachments(found) => found }
}

/// The response to a [`RestoreRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreReply {
    /// The request succeeded and has no result.
    Done,
    /// The result of a survey.
    Survey(Survey),
    /// The directories that have any attachment.
    Attachments(Vec<Attachments>),
}

/// What a restore of one directory has to take into account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// Whether a directory strictly below may have a quota.
    pub has_nested_quotas: bool,
}

/// What belongs to a directory apart from its contents and attributes, or belonged to it when it was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachments {
    /// The directory.
    pub directory: InodeId,
    /// Whether it has a quota, a schedule or a replication factor.
    pub settings: bool,
    /// Whether it has snapshots.
    pub snapshots: bool,
    /// Whether it is the directory of a grant.
    pub grants: bool,
    /// Whether it is a bucket.
    pub bucket: bool,
}
