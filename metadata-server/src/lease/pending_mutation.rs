//! A mutation that the leader is working on, as the lease table sees it: what it needs, and whom it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_common::ids::{InodeId, SessionId};

/// A mutation, or a query that recalls an exclusive lease, that one leader is working on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MutationId(pub u64);

/// What a mutation or a query needs of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Need {
    /// The inode.
    pub inode: InodeId,
    /// The inode changes: it gets a mutation fence, and shared leases on it are recalled. False: the answer only shows
    /// it, and nobody else may hold it exclusively.
    pub change: bool,
    /// The session that holds it exclusively in the state.
    pub exclusive: Option<SessionId>,
    /// Its last name goes: the recall asks sessions whether they have it open.
    pub last_name: bool,
    /// The sender has suspended its cache entry: its own leases on the inode need no recall.
    pub suspended: bool,
    /// The sender has said that it has the file open.
    pub open: bool,
}

/// Whether a mutation may be proposed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Readiness {
    /// Nobody else holds anything that it needs: propose it now.
    Ready {
        /// Sessions that have, or may have, the inode open whose last name goes.
        keep_open: Vec<SessionId>,
    },
    /// Poll again when woken (`Output::Wake`), and at this time if there is one.
    Wait {
        /// On the leader's clock.
        until: Option<Duration>,
    },
}

/// A mutation that was begun and not finished.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingMutation {
    pub(super) sender: SessionId,
    /// Inodes with its fence.
    pub(super) fenced: BTreeSet<InodeId>,
    /// Tickets that must be answered, and by whom.
    pub(super) awaits: BTreeMap<u64, SessionId>,
    /// What it needs of the files whose last name it removes.
    pub(super) last_names: BTreeMap<InodeId, Need>,
    /// Who said that it has the inode open whose last name goes.
    pub(super) openers: BTreeSet<SessionId>,
}

impl PendingMutation {
    pub(super) fn new(sender: SessionId) -> Self {
        Self {
            sender,
            fenced: BTreeSet::new(),
            awaits: BTreeMap::new(),
            last_names: BTreeMap::new(),
            openers: BTreeSet::new(),
        }
    }
}
