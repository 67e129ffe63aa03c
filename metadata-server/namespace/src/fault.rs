//! The reasons why an operation stops: an error for the application, a missing mutation fence, or a server failure.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;

use crate::storage::StorageError;

/// The reason why an operation was not performed. None of its changes are kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// The operation returns an error to the application.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// The command would affect these inodes, but lacks a required mutation fence or conflicts with another session's
    /// exclusive lease.
    #[error("the mutation affects inodes outside its fence: {0:?}")]
    OutsideFence(Vec<InodeId>),
    /// The storage failed or is corrupt, and the server must stop.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Fault {
    /// Separates the application's result from a server failure. Use this only for work that needs no mutation fence.
    pub(crate) fn split<T>(result: Result<T, Self>) -> Result<Result<T, FsError>, StorageError> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Self::Fs(error)) => Ok(Err(error)),
            Err(Self::OutsideFence(inodes)) => {
                Err(corrupt(format!("a read unexpectedly requires a mutation fence on {inodes:?}")))
            }
            Err(Self::Storage(error)) => Err(error),
        }
    }
}

/// Returns the error for an inconsistency in the state.
pub(crate) fn corrupt(what: impl Into<String>) -> StorageError {
    StorageError::Corrupt(what.into())
}
