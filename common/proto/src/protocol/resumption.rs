//! The responses with which a client continues a session after a crash, an expiry or a conflict
//! (`docs/design/acknowledged-changes.md`).

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SessionEpoch};
use crate::protocol::locks::HeldLock;

/// A session that continues in a new epoch. No mutation of an earlier epoch can take effect any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumed {
    /// The new epoch.
    pub epoch: SessionEpoch,
    /// For each request slot, the sequence number of the last mutation that was applied, or 0.
    pub sequences: Vec<u64>,
    /// Whether the cluster has refused a logged operation because of a conflict, and refuses all later ones.
    pub has_conflict: bool,
    /// The addresses of all metadata servers.
    pub servers: Vec<SocketAddr>,
}

/// What the cluster has recorded for a session on one inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The inode.
    pub inode: InodeId,
    /// The number of registrations for reading.
    pub readers: u32,
    /// The number of registrations for writing.
    pub writers: u32,
    /// Whether the session has the exclusive lease, or a claim that `GiveUpExclusive` ends.
    pub is_exclusive: bool,
    /// Whether the session has a claim, and another session has changed or locked the inode since.
    pub is_broken: bool,
    /// The session's locks on the file.
    pub locks: Vec<HeldLock>,
}
