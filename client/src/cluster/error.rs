//! The errors of client calls. Each variant maps to one errno (`client/src/calls/errno.rs`).

use std::net::SocketAddr;
use std::time::Duration;

use cairn_net::membership::leader::LeaderError;
use cairn_net::transport::TransportError;
use cairn_proto::block::BlockId;
use cairn_proto::ids::SessionId;
use cairn_proto::protocol::{FsError, ServiceError, UnexpectedReply};

/// The error of a failed call. Only `Fs`, `NoSpace` and `ReadOnly` guarantee that nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The cluster executed the operation, and its result is this file system error.
    #[error("{0}")]
    Fs(#[from] FsError),
    /// No quorum responded before the timeout. A mutation may still take effect later, but at most once.
    #[error("{what}: no answer within {waited:?}; last tried: {tried}")]
    TimedOut {
        /// A description of the operation.
        what: &'static str,
        /// How long the client waited.
        waited: Duration,
        /// The last server that was tried, and the outcome of that attempt.
        tried: String,
    },
    /// The cluster ended the session, so everything that depended on the session is invalid.
    #[error("session {session} was ended by the cluster (the client was unresponsive for too long, or was evicted)")]
    SessionEnded {
        /// The session.
        session: SessionId,
    },
    /// No server accepts the certificate or the protocol of this process, or the certificate's role is not authorized
    /// for the operation.
    #[error("refused by the cluster: {reason}")]
    Refused {
        /// The server that refused, and its reason.
        reason: String,
    },
    /// Every owner of a block was asked, and none has an intact replica.
    #[error("no replica of block {block} is readable: {tried}")]
    NoReplica {
        /// The block.
        block: BlockId,
        /// Each disk that was tried, with its response.
        tried: String,
    },
    /// The disks of too many owners are full.
    #[error("no space: {reason}")]
    NoSpace {
        /// A description of the disks that are full.
        reason: String,
    },
    /// The cluster and the client disagree about the last mutation in one of the session's request slots, which
    /// indicates a bug. A request slot numbers its mutations so that the cluster can detect retries. The affected slot
    /// is not used again.
    #[error("slot out of sequence: {reason}")]
    OutOfSequence {
        /// The server's error message.
        reason: String,
    },
    /// The call would change a snapshot.
    #[error("snapshots are read-only")]
    ReadOnly,
    /// A flag of the file forbids the changes that were made through a mapping.
    #[error("the file is immutable or append-only, so the changes to its memory mapping were discarded")]
    MappingProtected,
    /// A server's response does not match the request, which indicates a bug.
    #[error("unexpected response: {reason}")]
    Protocol {
        /// A description of the unexpected response.
        reason: String,
    },
}

impl From<UnexpectedReply> for ClientError {
    fn from(error: UnexpectedReply) -> Self {
        Self::Protocol { reason: error.to_string() }
    }
}

impl ClientError {
    /// Returns whether a flush that has failed with this error can succeed later, so that its data must be kept. Quotas
    /// and full metadata disks can refuse only data that has outlasted its lease, because the write reserve was exhausted
    /// at the recall.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::TimedOut { .. }
                | Self::NoSpace { .. }
                | Self::Fs(FsError::QuotaExceeded | FsError::NoSpace)
                | Self::SessionEnded { .. }
        )
    }

    /// Converts the error of a request to the metadata leader.
    pub(super) fn of_call(what: &'static str, error: LeaderError) -> Self {
        let (reason, error) = match error {
            LeaderError::TimedOut { waited, tried } => return Self::TimedOut { what, waited, tried },
            LeaderError::Refused(error) => (error.to_string(), error),
        };
        match error {
            TransportError::Refused { error, .. } => match error {
                ServiceError::SessionEnded { session } => Self::SessionEnded { session },
                ServiceError::Forbidden { .. } => Self::Refused { reason },
                ServiceError::NoSpace { .. } => Self::NoSpace { reason },
                ServiceError::BadSequence => Self::OutOfSequence { reason: format!("{what}: {reason}") },
                _ => Self::Protocol { reason: format!("{what}: {reason}") },
            },
            _ => Self::Refused { reason },
        }
    }

    /// Returns whether a mutation that has failed with this error may have been applied, or may still be.
    pub(super) fn leaves_outcome_unknown(&self) -> bool {
        match self {
            Self::TimedOut { .. } | Self::NoReplica { .. } | Self::OutOfSequence { .. } => true,
            Self::Fs(_) | Self::SessionEnded { .. } | Self::Refused { .. } | Self::NoSpace { .. } => false,
            Self::ReadOnly | Self::MappingProtected | Self::Protocol { .. } => false,
        }
    }
}

/// Checks that a chunk server's response has one outcome for each of `count` blocks.
pub(super) fn one_per_block<T>(
    address: SocketAddr,
    outcomes: Result<Vec<T>, UnexpectedReply>,
    count: usize,
) -> Result<Vec<T>, TransportError> {
    let outcomes = outcomes.ok().filter(|outcomes| outcomes.len() == count);
    outcomes.ok_or_else(|| TransportError::invalid(address, "the results do not match the blocks that were sent"))
}
