//! The reasons why a client cannot hand over its state, or cannot take over the state of its predecessor.

use cairn_proto::ids::ClusterId;

/// The reason why a handover has failed.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// The client could not reach a state that it can hand over. It continues to serve the mount.
    #[error("the client cannot hand over its session now: {reason}; try again when the cluster is healthy")]
    Unsettled {
        /// What the client was unable to finish.
        reason: String,
    },
    /// The record would exceed its size limit. The client continues to serve the mount.
    #[error("the client's state has {bytes} bytes, but at most {limit} can be handed over; close some files")]
    TooLarge {
        /// The size of the state.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The predecessor uses a format that this program does not know.
    #[error(
        "the previous client's {what} has version {found}, but this program reads version {known}; unmount the \
         file system, and mount it again"
    )]
    UnknownVersion {
        /// The name of the format.
        what: &'static str,
        /// The predecessor's version of the format.
        found: u64,
        /// This program's version of the format.
        known: u64,
    },
    /// The record or the journal is not usable.
    #[error("the previous client's {what} is not usable: {reason}; mount the file system again")]
    Unusable {
        /// The name of the format.
        what: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// The successor is configured for another cluster.
    #[error(
        "the mount belongs to cluster {mounted}, but the certificate belongs to cluster {configured}; use the \
         configuration with which the file system was mounted"
    )]
    OtherCluster {
        /// The cluster of the mount.
        mounted: ClusterId,
        /// The cluster of the successor's certificate.
        configured: ClusterId,
    },
    /// The file of the journal could not be prepared.
    #[error("cannot map the journal of open files into memory: {0}")]
    Memory(#[from] std::io::Error),
}

impl HandoverError {
    /// Returns whether another attempt with the same program and configuration would fail again.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::UnknownVersion { .. } | Self::Unusable { .. } | Self::OtherCluster { .. })
    }
}
