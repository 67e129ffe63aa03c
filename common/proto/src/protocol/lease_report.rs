//! The report on leases, which is part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SessionId};

/// Selects the leases to report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeasesOf {
    /// A summary of all sessions.
    Cluster,
    /// The leases on one slash-separated path, from the root of the file system. The request fails with `Invalid` if
    /// the path does not exist.
    Path(Vec<u8>),
    /// The leases of one session. The request fails with `Invalid` if there is no such session.
    Session(SessionId),
}

/// A report of the leases that the leader has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    /// The total number of shared leases of all sessions.
    pub leases: u64,
    /// The number of inodes that cannot get new leases because a mutation of the inode is in progress.
    pub pinned: u64,
    /// The number of recalls that clients have not acknowledged.
    pub recalls: u64,
    /// The selected sessions.
    pub sessions: Vec<SessionLeaseStatus>,
    /// The leases on the inode, if the request selected a path.
    pub inode: Option<InodeLeaseStatus>,
    /// The leases of the session, if the request selected a session. At most `MAX_LEASES_PER_MESSAGE` shared leases and
    /// as many exclusive leases are listed.
    pub held: Vec<HeldLease>,
}

/// A session and its leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLeaseStatus {
    /// The session ID.
    pub session: SessionId,
    /// Host and mount point.
    pub client: String,
    /// The milliseconds since the session's last message, or `None` if the current leader has received no message from
    /// the session.
    pub silent_ms: Option<u64>,
    /// The number of files that the session has open.
    pub open_files: u64,
    /// Whether the client has confirmed to the current leader that it has dropped the leases of previous generations.
    pub checked_in: bool,
    /// The remaining validity of the session's shared leases according to the leader's clock, in milliseconds. A value
    /// of 0 means that the leases have expired.
    pub valid_ms: u64,
    /// The number of inodes on which the session has a shared lease.
    pub shared: u64,
    /// The number of inodes on which the session has an exclusive lease.
    pub exclusive: u64,
    /// The number of recalls that the client has not acknowledged.
    pub recalls: u64,
}

/// The leases on one inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeLeaseStatus {
    /// The inode.
    pub inode: InodeId,
    /// Sessions with a shared lease.
    pub shared: Vec<SessionId>,
    /// The session with the exclusive lease.
    pub exclusive: Option<SessionId>,
    /// A mutation in progress prevents new leases.
    pub pinned: bool,
    /// Clients are contending for the inode, so the leader temporarily grants no leases on it.
    pub contended: bool,
}

/// A lease of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLease {
    /// The inode.
    pub inode: InodeId,
    /// True for an exclusive lease, false for a shared lease.
    pub exclusive: bool,
}
