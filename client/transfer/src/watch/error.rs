//! The reasons why a feed cannot continue.

use std::path::PathBuf;

use cairn_client::cluster::ClientError;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::holds::HoldError;

use crate::error::Error;

pub(super) type Result<T> = std::result::Result<T, WatchError>;

/// The reason why a feed has no next batch.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// There is no snapshot to follow.
    #[error("no snapshot contains the directory")]
    NoSnapshots,
    /// The feed has begun with temporary snapshots, and cannot get further ones.
    #[error(
        "this feed uses temporary snapshots; give an administrator's --config, omit --scheduled, and update all \
        metadata servers"
    )]
    NoAdministrator,
    /// No later snapshot will contain the directory.
    #[error("the directory has been removed, or has left the tree whose snapshots were being followed")]
    DirectoryGone,
    /// The position belongs to another directory than the path.
    #[error("the path leads to another directory than the one that was being watched")]
    OtherDirectory,
    /// The directory has another path, and the user does not want to follow it.
    #[error("the directory has been moved to {}", ShellPath(.0))]
    Moved(PathBuf),
    /// A snapshot of the position is missing, so the changes since then are unknown.
    #[error("the last snapshot no longer exists, because its hold has ended or the metadata has been restored")]
    Gap,
    /// The cluster does not respond. The call may be repeated.
    #[error("{0}")]
    Unavailable(String),
    /// The feed can continue only in a new session.
    #[error("the cluster has ended the session")]
    SessionEnded,
    /// A snapshot cannot be held.
    #[error(transparent)]
    Hold(HoldError),
    /// Any other failure.
    #[error(transparent)]
    Other(Error),
}

impl From<Error> for WatchError {
    fn from(error: Error) -> Self {
        match error {
            Error::SnapshotGone => Self::Gap,
            Error::Cluster(ClientError::TimedOut { .. }) => Self::Unavailable(error.to_string()),
            Error::Cluster(ClientError::SessionEnded { .. }) => Self::SessionEnded,
            error => Self::Other(error),
        }
    }
}

impl From<ClientError> for WatchError {
    fn from(error: ClientError) -> Self {
        Error::Cluster(error).into()
    }
}
