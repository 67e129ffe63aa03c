//! The lease table's record of a mutation in progress: the inodes that it needs and the sessions that it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::RecallScope;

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
    /// time. The wait for an exclusive lease has no limit.
    Wait {
        /// The time of the next poll, on the leader's clock.
        until: Option<Duration>,
    },
}

/// The lease that a recall concerns. Requests wait only for recalls of the first two kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Kind {
    /// The session must drop what it has cached.
    Shared,
    /// The session must also store its buffered changes and release its exclusive lease.
    Exclusive,
    /// The session has released the exclusive lease, and only the acknowledgment is missing.
    Released,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Shared, Self::Exclusive, Self::Released];
}

/// A mutation that has begun and has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingMutation {
    pub(super) sender: SessionId,
    /// Whether the mutation lets the holder of the exclusive lease finish its turn.
    pub(super) in_turn: bool,
    /// Whether no other request waits for a turn.
    pub(super) waits_alone: bool,
    /// Whether the mutation cannot change the data of any file.
    pub(super) keeps_data: bool,
    /// The inodes of which the mutation can change only a part.
    pub(super) scopes: BTreeMap<InodeId, RecallScope>,
    /// The directories in which another session's mutation may change one of the same entries.
    pub(super) rivaled: BTreeSet<InodeId>,
    /// The inodes on which the mutation blocks new leases.
    pub(super) fenced: BTreeSet<InodeId>,
    /// Further inodes on which new leases are blocked, so that the request finds them free when it is repeated.
    pub(super) places: BTreeSet<InodeId>,
    /// The outstanding recalls that the mutation waits for: the session that must respond, the kind and the ticket.
    pub(super) awaits: BTreeSet<(SessionId, Kind, u64)>,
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
            waits_alone: false,
            keeps_data: false,
            scopes: BTreeMap::new(),
            rivaled: BTreeSet::new(),
            fenced: BTreeSet::new(),
            places: BTreeSet::new(),
            awaits: BTreeSet::new(),
            last_names: BTreeMap::new(),
            openers: BTreeSet::new(),
        }
    }

    /// Returns one awaited recall for each session and kind. All such recalls have the same deadline.
    pub(super) fn awaited(&self) -> impl Iterator<Item = (SessionId, Kind, u64)> {
        let next = |&(session, kind, _): &(SessionId, Kind, u64)| {
            self.awaits.range((Bound::Excluded((session, kind, u64::MAX)), Bound::Unbounded)).next().copied()
        };
        std::iter::successors(self.awaits.first().copied(), next)
    }
}
