//! The state of the state machine, the leader and the clients, and the messages in flight between them.

use std::time::Duration;

use cairn_client::cluster::LeaseTime;
use cairn_client::lease::{CacheLimits, FileLease, InFlightRequest, LeaseCache, LeaseEvent, LocalMutation};
use cairn_meta::lease::{LeaseExpiry, LeaseRules, LeaseTable, MutationId, Readiness, Renewal};
use cairn_proto::ids::{CommitSequence, InodeId, LeaseGeneration, SessionId};

use super::Leases;
use super::entries::Entries;

/// The number of files.
pub(super) const INODES: usize = 2;
const TICK: Duration = Duration::from_millis(20);

/// What a mount may still do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    /// The number of keep-alives after the initial one.
    pub(super) keep_alives: u8,
    pub(super) queries: u8,
    pub(super) changes: u8,
    pub(super) acquires: u8,
    pub(super) writes: u8,
    /// The number of idle periods.
    pub(super) rests: u8,
}

pub(super) fn rules() -> LeaseRules {
    LeaseRules {
        shared: 2 * TICK,
        exclusive: 3 * TICK,
        recall_timeout: TICK,
        redeliver: 100 * TICK,
        // Contention affects only performance, so this threshold is never reached.
        hot_recalls: 100,
        quiet: Duration::ZERO,
        max_leases: 100,
        max_total: 100,
    }
}

pub(super) fn session(mount: usize) -> SessionId {
    SessionId(mount as u64 + 1)
}

pub(super) fn inode(number: usize) -> InodeId {
    InodeId(number as u64 + 1)
}

/// An in-flight keep-alive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum KeepAlive {
    Sent { carried: LeaseGeneration, at: Duration },
    Answered { carried: LeaseGeneration, at: Duration, renewal: Renewal, lost: Vec<InodeId> },
}

/// A session that is being evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Eviction {
    /// The time at which the session's leases expire.
    pub(super) until: LeaseExpiry,
    /// The leader has seen that the leases have expired.
    pub(super) is_due: bool,
}

/// An in-flight query.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Query {
    pub(super) request: InFlightRequest,
    pub(super) stage: QueryStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum QueryStage {
    /// Sent, or lost and sent again.
    Sent,
    /// The lease is granted. With `Without::GrantFirst`, `read` holds the value that was read before the grant.
    Granted {
        refused: bool,
        read: Option<(u8, CommitSequence)>,
    },
    /// The query waits for the recall of another client's exclusive lease.
    Recalling(MutationId),
    Answered {
        value: u8,
        entries: Entries,
        sequence: CommitSequence,
        refused: bool,
        generation: LeaseGeneration,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Command {
    Change(u8),
    /// A change that leaves the data as it is.
    Chmod,
    Acquire,
    Flush(u8),
    GiveUp,
}

/// An in-flight command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Work {
    pub(super) command: Command,
    pub(super) own: Option<LocalMutation>,
    /// The cache's record of the request, if the command may acquire an exclusive lease.
    pub(super) request: Option<InFlightRequest>,
    pub(super) stage: Stage,
    /// The inodes that the command changed, once it is applied.
    pub(super) outcome: Option<Vec<InodeId>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// Sent, or lost and sent again.
    Sent,
    /// The leader waits for leases.
    Waiting {
        change: MutationId,
        pinned: Vec<InodeId>,
    },
    /// The command is in the Raft log.
    Proposed {
        change: MutationId,
        pinned: Vec<InodeId>,
    },
    /// Applied, not answered.
    Applied {
        change: MutationId,
    },
    Answered {
        sequence: CommitSequence,
        held: Vec<(InodeId, u8)>,
        generation: LeaseGeneration,
        exclusive: bool,
    },
    /// The session is over.
    SessionEnded,
}

/// A client can have two commands in flight: its own, and one that handles a recall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Own = 0,
    Recall = 1,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Mount {
    pub(super) budget: Budget,
    pub(super) cache: LeaseCache,
    pub(super) checked_in: LeaseGeneration,
    pub(super) adopted: LeaseGeneration,
    pub(super) shared_expiry: Duration,
    pub(super) exclusive_expiry: Duration,
    pub(super) keep_alive: Option<KeepAlive>,
    /// The number of the last keep-alive or declaration of idleness.
    pub(super) number: u64,
    /// The leader may regard the client as idle, so its next keep-alive must ask for the lost leases.
    pub(super) is_idle: bool,
    /// An in-flight declaration of idleness, with its lease epoch and number. The client does not wait for it.
    pub(super) declaration: Option<(LeaseGeneration, u64)>,
    pub(super) query: Option<Query>,
    pub(super) work: [Option<Work>; 2],
    /// The in-flight acknowledgments of a directory's recalls, each with whether the client has kept entries.
    pub(super) acknowledgments: Vec<(u64, bool)>,
    /// The ticket of the exclusive recall that the client is handling.
    pub(super) obeying: Option<u64>,
    /// A recall overtook the grant of an exclusive lease, so the client still has to release that lease.
    pub(super) owes_give_up: bool,
    pub(super) exclusive: FileLease,
    pub(super) dirty: Option<u8>,
    /// The client knows that its session has ended.
    pub(super) is_over: bool,
}

/// The state of the whole model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    pub(super) ticks: u64,
    /// The state machine: each file's value, the file that the name refers to, the exclusive holder of the first file,
    /// and the sessions that have ended or are idle.
    pub(super) values: [u8; INODES],
    pub(super) entries: Entries,
    pub(super) name: usize,
    pub(super) sequence: u64,
    pub(super) holder: Option<usize>,
    pub(super) ended: Vec<bool>,
    pub(super) idle: Vec<bool>,
    /// The leader's term and lease table.
    pub(super) term: u64,
    pub(super) table: LeaseTable,
    /// The sessions that are being evicted.
    pub(super) evicting: Vec<Option<Eviction>>,
    /// Evictions that an administrator may still ask for.
    pub(super) evictions: u8,
    pub(super) mounts: Vec<Mount>,
    pub(super) flushed_late: bool,
}

impl Cluster {
    /// Creates a state in which every client has just received the response to its first keep-alive.
    pub(super) fn new(model: &Leases) -> Self {
        let mut table = LeaseTable::new(rules(), 1, Duration::ZERO, []);
        let mounts = (0..model.mounts).map(|mount| {
            table.open_session(session(mount), Duration::ZERO);
            let generation = table.epoch(session(mount)).expect("it was opened");
            table.keep_alive(session(mount), generation, Duration::ZERO, Duration::ZERO);
            let mut cache = LeaseCache::new(CacheLimits { inodes: 100, names: 100 });
            let _ = cache.adopt(generation, Duration::ZERO);
            Mount {
                budget: model.budgets[mount],
                cache,
                checked_in: generation,
                adopted: generation,
                shared_expiry: rules().shared,
                exclusive_expiry: rules().exclusive,
                keep_alive: None,
                number: 0,
                is_idle: false,
                declaration: None,
                query: None,
                work: [None, None],
                acknowledgments: Vec::new(),
                obeying: None,
                owes_give_up: false,
                exclusive: FileLease::default(),
                dirty: None,
                is_over: false,
            }
        });
        let mut mounts: Vec<Mount> = mounts.collect();
        if model.held {
            mounts[0].exclusive.apply(LeaseEvent::Granted);
        }
        table.drain();
        Self {
            ticks: 0,
            values: [0; INODES],
            entries: [1, 0],
            name: 0,
            sequence: 1,
            holder: model.held.then_some(0),
            ended: vec![false; model.mounts],
            idle: vec![false; model.mounts],
            term: 1,
            table,
            evicting: vec![None; model.mounts],
            evictions: model.evictions,
            mounts,
            flushed_late: false,
        }
    }

    pub(super) fn now(&self) -> Duration {
        TICK * self.ticks as u32
    }

    pub(super) fn time(&self, mount: usize) -> LeaseTime {
        let Mount { adopted, shared_expiry, exclusive_expiry, .. } = self.mounts[mount];
        LeaseTime { generation: adopted, shared_expiry, exclusive_expiry, now: self.now() }
    }

    /// Returns the value that a client may serve from its cache now.
    pub(super) fn told(&self, mount: usize, number: usize) -> Option<u8> {
        let mut cache = self.mounts[mount].cache.clone();
        cache.attributes(inode(number), &self.time(mount)).map(|attributes| attributes.size as u8)
    }

    /// Returns the value of the first file that a client's kernel may serve from its pages now.
    pub(super) fn pages(&self, mount: usize) -> Option<u8> {
        self.mounts[mount].cache.clone().leased_version(inode(0), &self.time(mount)).map(|version| version.0 as u8)
    }

    /// Returns whether a client may use its exclusive lease now.
    pub(super) fn may_buffer(&self, mount: usize) -> bool {
        self.mounts[mount].exclusive.may_buffer(&self.time(mount))
    }

    /// Returns whether every waiting request has a deadline, or waits for an exclusive lease.
    pub(super) fn nobody_waits_for_ever(&self) -> bool {
        let works = self.mounts.iter().flat_map(|mount| mount.work.iter().flatten());
        let changes = works.filter_map(|work| match work.stage {
            Stage::Waiting { change, .. } => Some(change),
            _ => None,
        });
        let queries = self.mounts.iter().filter_map(|mount| match mount.query.as_ref()?.stage {
            QueryStage::Recalling(change) => Some(change),
            _ => None,
        });
        changes.chain(queries).all(|change| {
            let mut table = self.table.clone();
            match table.poll(change, self.now()) {
                Readiness::Wait { until: None } => table.blocked_since(change).is_some(),
                Readiness::Wait { until: Some(_) } | Readiness::Ready { .. } => true,
            }
        })
    }
}
