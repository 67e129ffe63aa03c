//! The lease table's record of a mutation in progress: the inodes that it needs and the sessions that it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};

/// Identifies a request that is in progress on one leader: either a mutation, or a query that recalls an exclusive
/// lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MutationId(pub u64);

/// Describes how a mutation or a query needs to access one inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Need {
    /// The inode.
    pub inode: InodeId,
    /// If true, the inode is modified: it gets a mutation fence, and its shared leases are recalled. If false, the
    /// inode is only read, which requires that no other session holds an exclusive lease on the inode.
    pub change: bool,
    /// The session that holds the exclusive lease according to the replicated state.
    pub exclusive: Option<SessionId>,
    /// The mutation removes the last link to the inode, so the recall asks whether the session has the file open.
    pub last_name: bool,
    /// The client that sent the mutation does not use its cache entry for the inode until the mutation ends. That
    /// client's leases therefore need not be recalled.
    pub suspended: bool,
    /// The client that sent the mutation has reported that it has the file open.
    pub open: bool,
}

/// Whether a mutation may be proposed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Readiness {
    /// No other session holds a conflicting lease, so the caller can propose the mutation now.
    Ready {
        /// If the mutation removes the last link to a file, these are the sessions that have, or may have, the file
        /// open.
        keep_open: Vec<SessionId>,
    },
    /// The caller must poll again when it receives `Output::Wake`. If `until` is set, the caller must also poll at that
    /// time.
    Wait {
        /// The time of the next poll, on the leader's clock.
        until: Option<Duration>,
    },
}

/// A mutation that has begun and has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingMutation {
    pub(super) sender: SessionId,
    /// Whether the sender is a streaming writer that is willing to wait for its turn.
    pub(super) in_turn: bool,
    /// The inodes on which the mutation blocks new leases.
    pub(super) fenced: BTreeSet<InodeId>,
    /// The IDs (tickets) of the recalls that the mutation waits for, each with the session that must respond.
    pub(super) awaits: BTreeMap<u64, SessionId>,
    /// The [`Need`] for each file whose last link the mutation removes.
    pub(super) last_names: BTreeMap<InodeId, Need>,
    /// The sessions that have reported that they have one of the files of `last_names` open.
    pub(super) openers: BTreeSet<SessionId>,
}

impl PendingMutation {
    pub(super) fn new(sender: SessionId) -> Self {
        Self {
            sender,
            in_turn: false,
            fenced: BTreeSet::new(),
            awaits: BTreeMap::new(),
            last_names: BTreeMap::new(),
            openers: BTreeSet::new(),
        }
    }
}
