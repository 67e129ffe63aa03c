//! The errors of this crate. Every message names the cause and the remedy.

use std::path::PathBuf;

use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::FsError;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The reason why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to a cluster failed.
    #[error("{0}")]
    Cluster(#[from] ClientError),
    /// The client is limited to users other than root, so it would miss files and could not set owners.
    #[error("the client's grant does not include the user root; use a certificate whose grant includes user 0")]
    NotRoot,
    /// The client may not change the destination.
    #[error("the client's grant is read-only; give it write access with `cairnctl grant add`")]
    ReadOnly,
    /// The client may not give a file its owner or its group.
    #[error("the client's grant does not include the user or group {id}, which owns a file; widen its `--users`")]
    ForeignOwner {
        /// The user or the group.
        id: u32,
    },
    /// A flag forbids a change. Nothing has been changed.
    #[error("{path} is immutable or append-only, and would have to change; clear its flags with `chattr -ia`")]
    Protected {
        /// The quoted path below the destination, or a description of another directory.
        path: String,
    },
    /// A path does not lead to a directory.
    #[error(
        "there is no directory {path:?}; paths start at the client's root, symlinks are not followed, and the parent \
        of a new destination must exist"
    )]
    NoDirectory {
        /// The path.
        path: String,
    },
    /// A directory has no snapshot with this name.
    #[error("the directory has no snapshot named {name:?}; `cairnctl snapshot list` shows the names")]
    NoSnapshot {
        /// The name.
        name: String,
    },
    /// A directory has no snapshot that could be sent.
    #[error("the directory has no snapshot; create one with `cairnctl snapshot create`")]
    NoSnapshots,
    /// A snapshot cannot be read.
    #[error("a snapshot has been deleted, or lies outside the client's grant; `cairnctl snapshot list` shows the rest")]
    SnapshotGone,
    /// Two snapshots belong to different directories.
    #[error("the snapshots belong to different directories; choose two snapshots of the same directory")]
    Unrelated,
    /// The destination of a clone has entries.
    #[error("the destination is not empty; choose a new or empty directory")]
    NotEmpty,
    /// The destination of a complete transfer has entries.
    #[error(
        "the destination is not empty, and the transfer is not based on any of its snapshots; choose a new or \
        empty directory"
    )]
    NoCommonSnapshot,
    /// The destination lacks the base of an incremental transfer.
    #[error(
        "the destination does not have the snapshot {name:?} on which the transfer is based; receive that \
        snapshot of the same directory first, or send again with another base"
    )]
    WrongBase {
        /// The name of the base at the source.
        name: String,
    },
    /// Others have changed the destination, and the transfer may not overwrite that. Nothing has been changed.
    #[error(
        "the destination has changes that no transfer has made, and they would be rolled back; check that the source \
        and the destination are not swapped"
    )]
    Changed,
    /// The destination has an unrelated snapshot with the name of the transferred one.
    #[error("the destination has a different snapshot named {name:?}; delete it, or send another snapshot")]
    NameTaken {
        /// The name.
        name: String,
    },
    /// The source and the destination of a transfer are the same directory, or one contains the other.
    #[error(
        "the source and the destination overlap; choose a separate directory, or use `cairnctl snapshot rollback` or \
        `clone`"
    )]
    Overlap,
    /// The destination cannot have the snapshots that the operation needs.
    #[error(
        "the destination has too many snapshots, and at most {limit} are allowed; delete {excess} of them with \
        `cairnctl snapshot delete`"
    )]
    TooManySnapshots {
        /// The most snapshots that a directory can have.
        limit: u64,
        /// The number of snapshots that must be deleted.
        excess: u64,
    },
    /// A quota or the cluster has too little room. Nothing has been changed.
    #[error("{reason}")]
    NoRoom {
        /// The cause and the remedy.
        reason: String,
    },
    /// Another operation has removed the temporary snapshots of this one.
    #[error("another transfer or rollback has begun in the destination; wait until it ends, and run the command again")]
    Superseded,
    /// A change of the destination failed.
    #[error(
        "cannot change the destination{}: {cause}; it is incomplete, so remove the cause and try again",
        .path.as_ref().map_or_else(String::new, |path| format!(" at {path:?}"))
    )]
    Destination {
        /// The path of the file below the destination, if the failure concerns one file.
        path: Option<String>,
        /// The reason.
        cause: ClientError,
    },
    /// A tree is not what the changes describe.
    #[error(
        "the copy differs from its source in {what}; stop all programs that write to the destination, and run \
        the command again"
    )]
    Differs {
        /// The part that differs.
        what: String,
    },
    /// A part of the destination that was not sent is not equal to its source.
    #[error("the copy at the destination differs from its source in {what}; send the snapshot to an empty directory")]
    BadCopy {
        /// The part that differs.
        what: String,
    },
    /// A clone is not equal to its source.
    #[error(
        "the clone differs from its source in {what}; stop all programs that write to it, remove it, and run the \
        command again"
    )]
    BadClone {
        /// The part that differs.
        what: String,
    },
    /// The trash has nothing that a restore has asked for.
    #[error("the trash has nothing to restore at {path:?}: {reason}")]
    NotInTrash {
        /// The path.
        path: String,
        /// The cause and the remedy.
        reason: &'static str,
    },
    /// A restore of the latest removal cannot tell whether an earlier one belongs to it.
    #[error(
        "{earlier:?} was removed shortly before {later:?}, and may or may not belong to the same removal; choose the \
        last one with `--since \"{last}\"`, both with `--since \"{first}\"`, or a line of `cairnctl trash list` with \
        `--id`"
    )]
    SeveralRemovals {
        /// A path that was removed before a pause.
        earlier: PathBuf,
        /// The path that was removed last.
        later: PathBuf,
        /// When the first removal began.
        first: Timestamp,
        /// When the last removal began.
        last: Timestamp,
    },
    /// A restore would let more users reach the files, and may not do so. Nothing has been changed.
    #[error(
        "more users can enter {path:?} than the directory that held the files; restrict it with `chmod`, or choose a \
        private directory with `--to`"
    )]
    MoreOpen {
        /// The directory that would receive the files.
        path: PathBuf,
    },
    /// The period of a search ends before it begins.
    #[error("the time of `--since` is later than that of `--before`, so nothing can match; swap them")]
    ReversedPeriod,
    /// Something that a restore needs has disappeared.
    #[error("an entry has just left the trash, or another program has changed the directory; run the command again")]
    TrashChanged,
    /// A user's file has the name of the directory in which a restore works.
    #[error("the restore needs the name {path:?} for its private directory; rename what has that name")]
    StagingTaken {
        /// The path.
        path: String,
    },
    /// A send file cannot be used.
    #[error("the send file is refused because {reason}")]
    BadFile {
        /// The defect and the remedy.
        reason: &'static str,
    },
    /// A local file cannot be read or written.
    #[error("cannot {doing}: {source}")]
    Io {
        /// The operation, as a phrase that starts with a verb.
        doing: &'static str,
        /// The operating system's reason.
        source: std::io::Error,
    },
    /// A snapshot cannot be created or deleted.
    #[error("{reason}")]
    Admin {
        /// The cause and the remedy.
        reason: String,
    },
}

impl Error {
    /// The error for changes that refer to unknown inodes, or that are not allowed in a file.
    pub(crate) const INCONSISTENT: Self = Self::BadFile { reason: "its records are inconsistent; create it again" };

    /// Converts the error of a read in a snapshot.
    pub(crate) fn of_read(error: impl Into<ClientError>) -> Self {
        match error.into() {
            ClientError::Fs(FsError::Stale) => Self::SnapshotGone,
            error => Self::Cluster(error),
        }
    }

    /// Returns the error for a response that does not match its request.
    pub(crate) fn unexpected(what: &str) -> Self {
        ClientError::Protocol { reason: format!("the result of {what} does not match the request") }.into()
    }
}
