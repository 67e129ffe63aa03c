//! Errors that are sent over the network: failures of file operations, and reasons why a server did not execute a
//! request.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::{Generation, SessionId, TableEpoch};
use crate::printable::Printable;

/// The error of a file operation that was executed and failed. Each variant maps to one errno
/// (`client/src/calls/errno.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum FsError {
    /// ENOENT
    #[error("no such file or directory")]
    NotFound,
    /// EEXIST
    #[error("file exists")]
    Exists,
    /// ENOTDIR
    #[error("not a directory")]
    NotDirectory,
    /// EISDIR
    #[error("is a directory")]
    IsDirectory,
    /// ENOTEMPTY
    #[error("directory not empty")]
    NotEmpty,
    /// ENAMETOOLONG
    #[error("file name too long")]
    NameTooLong,
    /// EINVAL
    #[error("invalid argument")]
    Invalid,
    /// EPERM
    #[error("operation not permitted")]
    NotPermitted,
    /// EACCES
    #[error("permission denied")]
    AccessDenied,
    /// EMLINK
    #[error("too many links")]
    TooManyLinks,
    /// EXDEV
    #[error("cross-device link")]
    CrossDevice,
    /// ESTALE: the inode no longer exists.
    #[error("stale file handle")]
    Stale,
    /// ENODATA: no such extended attribute.
    #[error("no such attribute")]
    NoAttribute,
    /// ERANGE
    #[error("result too large for the buffer")]
    Range,
    /// E2BIG: the value of an extended attribute is too large.
    #[error("argument too large")]
    TooBig,
    /// EFBIG
    #[error("file too large")]
    FileTooBig,
    /// ENOSPC
    #[error("no space left")]
    NoSpace,
    /// EOPNOTSUPP
    #[error("operation not supported")]
    NotSupported,
    /// ENXIO: SEEK_DATA or SEEK_HOLE beyond the end.
    #[error("no such offset")]
    NoSuchOffset,
    /// The owners of the block's partition have changed since the block was stored. The client stores the block again
    /// using a newer partition table, and never returns this error to an application.
    #[error("the owners of a block have changed")]
    PutAgain,
    /// EIO: no replica could supply the data, or the state is inconsistent.
    #[error("input/output error")]
    Io,
    /// EAGAIN: another owner holds a conflicting lock.
    #[error("another owner holds a conflicting lock")]
    Locked,
    /// EDEADLK: the holders of the conflicting locks are themselves waiting for the owner that requests this lock.
    #[error("deadlock detected")]
    Deadlock,
    /// ENOLCK: there are too many locks, or too many waiting lock requests.
    #[error("no locks available")]
    NoLocks,
    /// The replicas of a block may have been deleted, or may be deleted soon. The client stores the block again with at
    /// least the given garbage collection generation, and never returns this error to an application.
    #[error("replicas of a block are older than {0}")]
    PutNewer(Generation),
    /// The client stored a block in a pool that keeps fewer replicas than the file requires. The client stores the
    /// block in the default pool instead, and never returns this error to an application.
    #[error("a block has fewer replicas than its directory requires")]
    TooFewReplicas,
    /// EDQUOT
    #[error("quota exceeded")]
    QuotaExceeded,
    /// EIO: the change was buffered under a lease that has expired, and another client has made a
    /// conflicting change since.
    #[error("another client has made a conflicting change")]
    Conflict,
}

/// The reason in [`ServiceError::Unavailable`] by which a client recognizes that the leader will serve after a migration.
pub const MIGRATING: &str = "the leader is migrating the metadata";

/// The reason why a server did not execute a request. Nothing was changed unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ServiceError {
    /// This metadata server is not the leader. The caller should try the given leader or another server.
    #[error("this server is not the metadata leader (leader: {leader:?})")]
    NotLeader {
        /// The leader's address, if known.
        leader: Option<SocketAddr>,
    },
    /// The request cannot be served now, for example because no quorum responded in time. A mutation may or may not be
    /// applied later, so the caller must retry with the same slot and sequence number.
    #[error("unavailable: {}", Printable(.reason))]
    Unavailable {
        /// The operation that was attempted.
        reason: String,
    },
    /// The session has ended, or the request carries an outdated session epoch. Such a request cannot change anything.
    #[error("session {session} was ended by the cluster")]
    #[serde(rename = "SessionFenced")] // The name in the released formats.
    SessionEnded {
        /// The session.
        session: SessionId,
    },
    /// The sequence number is invalid. It must equal the number of the slot's last mutation (for a retry), or be one
    /// higher.
    #[error("slot sequence out of order")]
    BadSequence,
    /// The sender's partition table differs from this server's. The sender should fetch the table again.
    #[error("the server has partition table epoch {have}, but the sender used a different one")]
    StaleTable {
        /// The epoch that the server has.
        have: TableEpoch,
    },
    /// The peer is not allowed to make this request.
    #[error("refused: {}", Printable(.reason))]
    Forbidden {
        /// A description of the peer's role and of the rejected request.
        reason: String,
    },
    /// The request is not a valid message.
    #[error("invalid request: {}", Printable(.reason))]
    Invalid {
        /// A description of what is invalid.
        reason: String,
    },
    /// The disk is full.
    #[error("no space: {}", Printable(.reason))]
    NoSpace {
        /// A description of the full disk.
        reason: String,
    },
    /// The server had an internal error. Its log has the details.
    #[error("server error: {}", Printable(.reason))]
    Internal {
        /// A description of the failure.
        reason: String,
    },
}
