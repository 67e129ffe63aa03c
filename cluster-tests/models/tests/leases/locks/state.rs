//! The state of the lock model.

use std::time::Duration;

use cairn_client::cluster::LeaseTime;
use cairn_client::lease::{FileLease, LeaseEvent};
use cairn_meta::lease::{LeaseTable, MutationId};
use cairn_proto::ids::LeaseGeneration;

use super::{Locks, Without};
use crate::leases::state::{rules, session};

/// What a mount may still do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) keep_alives: u8,
    pub(super) acquires: u8,
    pub(super) questions: u8,
    /// The number of lock requests of each lock owner.
    pub(super) locks: [u8; 2],
    pub(super) unlocks: u8,
}

/// A mutation. The numbers identify lock owners of the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Command {
    Acquire,
    GiveUp,
    Lock(usize),
    /// A `SetLock` for a lock that was granted locally.
    Report(usize),
    Unlock(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Stage {
    /// Sent, or lost and sent again.
    Sent,
    /// The leader waits for leases.
    Waiting { change: MutationId, is_fenced: bool },
    /// The command is in the Raft log.
    Proposed { change: MutationId, is_fenced: bool },
    /// The command has been applied. A retry would get the same result.
    Answered { is_granted: bool },
}

/// The party that manages the file's locks, as a client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Keeper {
    Cluster,
    /// The client waits for the answer to the question with this number.
    Asked(u8),
    Mount,
    Reporting,
}

/// How a lock owner has received the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Grant {
    Local,
    Recorded,
}

/// An in-flight `LockInTheWay` query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LockCheck {
    pub(super) number: u8,
    /// The leader's answer.
    pub(super) is_free: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Mount {
    pub(super) budget: Budget,
    pub(super) exclusive: FileLease,
    pub(super) exclusive_expiry: Duration,
    /// The in-flight commands, in ascending order.
    pub(super) commands: Vec<(Command, Stage)>,
    pub(super) questions: Vec<LockCheck>,
    /// The lease was recalled or released while the request for it was in flight.
    pub(super) is_overtaken: bool,
    pub(super) owes_give_up: bool,
    /// The tickets of the recalls that the client acknowledges after the release.
    pub(super) tickets: Vec<u64>,
    pub(super) keeper: Keeper,
    /// For each lock owner, whether it believes that it holds the lock.
    pub(super) owners: [Option<Grant>; 2],
}

impl Mount {
    pub(super) fn has_sent(&self, command: Command) -> bool {
        self.commands.iter().any(|(sent, _)| *sent == command)
    }

    pub(super) fn stage(&self, command: Command) -> Stage {
        self.commands.iter().find(|(sent, _)| *sent == command).expect("the command is in flight").1
    }

    pub(super) fn set_stage(&mut self, command: Command, stage: Stage) {
        self.remove(command);
        self.commands.push((command, stage));
        self.commands.sort_unstable();
    }

    pub(super) fn remove(&mut self, command: Command) {
        self.commands.retain(|(sent, _)| *sent != command);
    }
}

/// The state of the whole model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    pub(super) now: Duration,
    /// The state machine: the holder of the lease, the mount and the owner of the recorded lock, and the sessions
    /// that have ended.
    pub(super) holder: Option<usize>,
    pub(super) lock: Option<(usize, usize)>,
    pub(super) ended: [bool; 2],
    /// The leader's term and lease table.
    pub(super) term: u64,
    pub(super) table: LeaseTable,
    pub(super) mounts: [Mount; 2],
}

impl Cluster {
    /// Creates a state in which both sessions have just been opened.
    pub(super) fn new(model: &Locks) -> Self {
        let now = Duration::ZERO;
        let mut table = LeaseTable::new(rules(), 1, now, []);
        (0..2).for_each(|mount| table.open_session(session(mount), now));
        let mut mounts = model.budgets.map(|budget| Mount {
            budget,
            exclusive: FileLease::default(),
            exclusive_expiry: rules().exclusive,
            commands: Vec::new(),
            questions: Vec::new(),
            is_overtaken: false,
            owes_give_up: false,
            tickets: Vec::new(),
            keeper: Keeper::Cluster,
            owners: [None; 2],
        });
        if model.held {
            mounts[0].exclusive.apply(LeaseEvent::Granted);
        }
        if model.locked {
            (mounts[0].keeper, mounts[0].owners[0]) = (Keeper::Mount, Some(Grant::Local));
        }
        let holder = model.held.then_some(0);
        Self { now, holder, lock: None, ended: [false; 2], term: 1, table, mounts }
    }

    /// Returns whether a client may use its exclusive lease now.
    pub(super) fn has_lease(&self, model: &Locks, mount: usize) -> bool {
        let Mount { exclusive, exclusive_expiry, .. } = self.mounts[mount];
        let now = if model.without == Without::Expiry { Duration::ZERO } else { self.now };
        let generation = LeaseGeneration::default();
        exclusive.may_buffer(&LeaseTime { generation, shared_expiry: Duration::ZERO, exclusive_expiry, now })
    }

    /// Returns whether a client may grant the lock locally now.
    pub(super) fn may_grant(&self, model: &Locks, mount: usize) -> bool {
        self.mounts[mount].keeper == Keeper::Mount && self.has_lease(model, mount)
    }

    /// Returns the mount of each lock owner that believes that it holds the lock, unless its session has ended.
    pub(super) fn believers(&self) -> impl Iterator<Item = usize> {
        let live = (0..2).filter(|mount| !self.ended[*mount]);
        live.flat_map(|mount| self.mounts[mount].owners.iter().flatten().map(move |_| mount))
    }
}
