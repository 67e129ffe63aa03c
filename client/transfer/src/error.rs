//! The errors of this crate. Every message names the cause and the remedy.

use cairn_client::cluster::ClientError;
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
    /// A path does not lead to a directory.
    #[error("there is no directory {path:?}; paths start at the client's root, and symlinks are not followed")]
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
    /// The destination has an unrelated snapshot with the name of the transferred one.
    #[error("the destination has a different snapshot named {name:?}; delete it, or send another snapshot")]
    NameTaken {
        /// The name.
        name: String,
    },
    /// A change of the destination failed.
    #[error("cannot change the destination: {0}; it is incomplete, so remove the cause and try again")]
    Destination(ClientError),
    /// A tree is not what the changes describe.
    #[error(
        "the copy differs from its source in {what}; stop all programs that write to the destination, and send \
        the snapshot again"
    )]
    Differs {
        /// The part that differs.
        what: String,
    },
    /// A snapshot that has already been received is not equal to its source.
    #[error(
        "the snapshot at the destination differs from its source in {what}; delete it, and send it to an empty \
        directory"
    )]
    BadCopy {
        /// The part that differs.
        what: String,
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
