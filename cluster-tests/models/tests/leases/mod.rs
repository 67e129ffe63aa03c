//! A model of the leases on one or two files. It runs the production rules of the leader (`metadata-server/src/lease`)
//! and of the client (`client/src/lease`). Messages can be delayed, or lost and sent again. A client can pause,
//! which means that it takes no step while time passes. The leader can change. The model has its own state machine and
//! service, which follow `namespace/src/affected_inodes.rs`, `namespace/src/ops/{mutate,opens}.rs`,
//! `service/{mutations,queries}.rs` and `filesystem/recalls/`.
//!
//! Time passes in ticks. A shared lease lasts two ticks and an exclusive lease three, and the leader counts one more
//! for each. Clocks do not drift, because the leader's extra margin covers drift.
//!
//! Changes of the data and requests for the exclusive lease wait for their turn. The leader's queue and the holder's
//! turn need no steps of their own, because any message may be late.
//!
//! An idle client may send any request, but renews its leases only by waking up. Its declaration of idleness can arrive
//! at any later time, and the response to its wake-up can be lost.
//!
//! These properties must always hold:
//! - *memory is true*: any value that a client may serve from its cache is the result of the last applied change. This
//!   is stronger than linearizability, because it also holds before the change is answered.
//! - *pages are true*: the same holds for the data that a shared lease or a page lease covers.
//! - *names are true*: the same holds for the entries of a directory, including those that do not exist.
//! - *one actor*: a client that may use an exclusive lease is its holder in the replicated state, and no other client
//!   may then serve the file from its cache.
//! - *no late flush*: data that was written under an exclusive lease is applied under that lease or not at all.
//! - *no circle*: a waiting change has a deadline, or waits for an exclusive lease, which its holder releases or loses
//!   by its silence.
//!
//! File locks have a model of their own in `locks/`.

mod entries;
mod leader;
mod locks;
mod mount;
mod state;
mod steps;

use stateright::{Model, Property};

use crate::check;
use state::{Budget, Cluster, INODES};
use steps::Step;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// The inodes that a change affects stay pinned until the change is applied.
    Pins,
    /// The leader grants a query's lease before it reads the result.
    GrantFirst,
    /// A new leader waits for mounts that have not checked in.
    FailoverWait,
    /// A lease's expiry counts from when the keep-alive was sent. No kernel cache TTL extends beyond it.
    HorizonFromSending,
    /// The response to a request that was sent before a recall is not cached.
    RecallStamp,
    /// A client suspends the cache entries that its own in-flight change affects.
    Busy,
    /// A response with a grant from another lease epoch is not cached.
    Generation,
    /// A change that affects an unpinned inode is rejected.
    NotPinned,
    /// The response to a change grants no lease if another client has acquired the exclusive lease in the meantime.
    ExclusiveInAnswer,
    /// A client flushes dirty data before it releases the lease and acknowledges the recall.
    FlushBeforeAnswer,
    /// A session ends only after it can no longer use any lease.
    EvictLate,
    /// A client keeps a part of a lease only if its acknowledgment says so.
    OpenInAnswer,
    /// A recall names the entry that changes.
    RightName,
    /// The lease table knows which entries a change affects, and grants no lease to a sender whose entry another change
    /// may have overwritten.
    Scopes,
    /// An open acquires no exclusive lease while another client keeps its pages.
    PageCheck,
    /// A session that has ended cannot change anything.
    SessionCheck,
    /// A client declares that it is idle only after its leases have run out.
    IdleAfterExpiry,
    /// A client that wakes up drops the leases that it has lost.
    LostLeases,
    /// A client that wakes up in another lease epoch drops all leases.
    EpochOnWaking,
    /// The leader ignores a declaration of idleness that is older than a keep-alive.
    Numbers,
    /// The replicated record of idleness is removed before a lease is renewed.
    RecordOnWaking,
}

/// The bounds of a run.
#[derive(Clone, Debug)]
struct Leases {
    without: Without,
    mounts: usize,
    ticks: u64,
    /// The number of leader changes.
    failovers: u8,
    /// What each mount may do: queries, changes, exclusive leases, buffered writes.
    budgets: &'static [state::Budget],
    /// Queries read the second file. Changes go through a name, which can move from the first file to the second.
    renames: bool,
    /// The first mount begins with the exclusive lease.
    held: bool,
    /// The number of evictions by an administrator.
    evictions: u8,
    /// The clients have the first file open. A request for the exclusive lease is an open, and the second mount's first
    /// change leaves the data as it is.
    pages: bool,
    /// The number of lookups that follow a query, each of which pays for one recall of entries. Unless this is zero,
    /// the first inode is a directory.
    lookups: u8,
}

impl Model for Leases {
    type State = Cluster;
    type Action = Step;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::new(self)]
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Step>) {
        steps::possible(self, state, actions);
    }

    fn next_state(&self, state: &Cluster, step: Step) -> Option<Cluster> {
        let mut next = state.clone();
        steps::take(self, &mut next, step);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("memory is true", |_, cluster: &Cluster| {
                let told = |mount: usize, inode: usize| cluster.told(mount, inode);
                let is_true = |mount: usize, inode: usize| {
                    told(mount, inode).is_none_or(|value| value == cluster.values[inode])
                        || cluster.mounts[mount].dirty.is_some()
                };
                (0..cluster.mounts.len()).all(|mount| (0..INODES).all(|inode| is_true(mount, inode)))
            }),
            Property::always(PAGES, |_, cluster: &Cluster| {
                let is_true = |mount: usize| cluster.pages(mount).is_none_or(|value| value == cluster.values[0]);
                (0..cluster.mounts.len()).all(|mount| is_true(mount) || cluster.mounts[mount].dirty.is_some())
            }),
            Property::always("one actor", |_, cluster: &Cluster| {
                let mut actors = (0..cluster.mounts.len()).filter(|mount| cluster.may_buffer(*mount));
                let Some(actor) = actors.next() else { return true };
                let silent = |mount: usize| mount == actor || cluster.pages(mount).is_none();
                cluster.holder == Some(actor) && actors.next().is_none() && (0..cluster.mounts.len()).all(silent)
            }),
            Property::always("no late flush", |_, cluster: &Cluster| !cluster.flushed_late),
            Property::always("no circle", |_, cluster: &Cluster| cluster.nobody_waits_for_ever()),
            Property::sometimes("told from memory", |_, cluster: &Cluster| {
                (0..cluster.mounts.len()).any(|mount| cluster.told(mount, 0).or(cluster.told(mount, 1)).is_some())
            }),
        ];
        if self.lookups > 0 {
            properties.push(Property::always(NAMES, |_, cluster: &Cluster| entries::are_true(cluster)));
            properties.push(Property::sometimes("entries are kept", |_, cluster: &Cluster| entries::are_kept(cluster)));
        }
        properties
    }
}

const IDLE: Budget = Budget { keep_alives: 0, queries: 0, changes: 0, acquires: 0, writes: 0, rests: 0 };
const READER: Budget = Budget { queries: 1, ..IDLE };
const WRITER: Budget = Budget { changes: 1, ..IDLE };
const HOLDER: Budget = Budget { acquires: 1, writes: 1, ..IDLE };

/// One mount reads, another changes.
const SHARED: Leases = Leases {
    without: Without::Nothing,
    mounts: 2,
    ticks: 3,
    failovers: 0,
    budgets: &[Budget { keep_alives: 1, ..READER }, WRITER],
    renames: false,
    held: false,
    evictions: 0,
    pages: false,
    lookups: 0,
};

/// Like `SHARED`, with a leader change.
const FAILOVER: Leases = Leases { failovers: 1, ..SHARED };

/// A mount changes what it reads.
const OWN: Leases = Leases { budgets: &[Budget { changes: 1, ..READER }, WRITER], ..SHARED };

/// A name moves from one file to another while a change through that name is in progress.
const RENAMED: Leases = Leases { budgets: &[READER, WRITER], renames: true, ..SHARED };

/// One mount holds an exclusive lease and sends keep-alives, but ignores recalls. Another mount changes the file.
const STUCK: Leases = Leases { held: true, ticks: 4, ..SHARED };

/// One mount requests an exclusive lease while it is being evicted. Another mount changes the file.
const EVICTED: Leases = Leases { budgets: &[Budget { acquires: 1, ..IDLE }, WRITER], evictions: 1, ..SHARED };

/// A mount writes under an exclusive lease, another reads.
const EXCLUSIVE: Leases = Leases { budgets: &[HOLDER, READER], ticks: 5, ..SHARED };

/// Two writers ask for the exclusive lease at the same time.
const TURNS: Leases = Leases { budgets: &[HOLDER, Budget { acquires: 1, ..READER }], ticks: 0, ..SHARED };

#[test]
fn leases_are_coherent_when_writers_take_turns() {
    check::holds("leases: two writers take turns", TURNS);
    let budgets = &[HOLDER, Budget { changes: 1, ..READER }];
    check::holds("leases: a turn and an unbuffered write", Leases { budgets, ..TURNS });
    // Both requests have a fence at the same time, so only the state machine keeps them apart.
    is_needed(TURNS, Without::NotPinned, "one actor");
}

#[test]
fn leases_are_coherent_for_a_reader_and_a_writer() {
    check::holds("leases: a reader and a writer", SHARED);
}

#[test]
fn leases_are_coherent_under_another_leader() {
    check::holds("leases: another leader", FAILOVER);
}

#[test]
fn leases_are_coherent_for_own_changes() {
    check::holds("leases: own changes", OWN);
}

#[test]
fn leases_are_coherent_when_a_name_leads_elsewhere() {
    check::holds("leases: a name that leads elsewhere", RENAMED);
}

#[test]
fn leases_are_coherent_for_an_exclusive_holder_and_a_reader() {
    check::holds("leases: an exclusive holder and a reader", EXCLUSIVE);
}

#[test]
fn leases_are_coherent_when_a_mount_is_evicted() {
    check::holds("leases: an eviction", EVICTED);
}

#[test]
fn leases_are_coherent_when_a_holder_does_not_obey() {
    // CI explores the holder's keep-alive and its query separately.
    let apart: &[&[Budget]] = &[&[Budget { keep_alives: 1, ..IDLE }, WRITER], &[READER, WRITER]];
    for &budgets in if check::is_small() { apart } else { &[STUCK.budgets] } {
        check::holds("leases: a holder that does not obey", Leases { budgets, ..STUCK });
    }
}

fn is_needed(model: Leases, without: Without, property: &'static str) {
    check::breaks(&format!("{without:?}"), Leases { without, ..model }, property);
}

const MEMORY: &str = "memory is true";
const PAGES: &str = "pages are true";
const NAMES: &str = "names are true";

#[test]
fn kept_entries_are_coherent() {
    let budgets = &[READER, Budget { changes: 2, ..IDLE }];
    let changed = Leases { budgets, lookups: 2, ..SHARED };
    check::holds("leases: two entries change in turn", changed.clone());
    is_needed(changed.clone(), Without::RightName, NAMES);
    is_needed(changed.clone(), Without::OpenInAnswer, NAMES);
    is_needed(changed, Without::RecallStamp, NAMES);
    for lookups in [1, 2] {
        let overlapping = Leases { mounts: 3, budgets: &[READER, WRITER, WRITER], ticks: 0, lookups, ..SHARED };
        check::holds("leases: two entries change at once", overlapping);
    }
    let budgets = &[Budget { changes: 1, ..READER }, Budget { changes: 2, ..IDLE }];
    let own = Leases { budgets, ticks: 0, lookups: 2, ..SHARED };
    check::holds("leases: two mounts change one entry", own.clone());
    is_needed(own, Without::Scopes, NAMES);
}

#[test]
fn page_leases_are_coherent() {
    let budgets = &[READER, Budget { changes: 2, ..IDLE }];
    let changed = Leases { budgets, pages: true, ..SHARED };
    check::holds("leases: a change of the data follows one of the attributes", changed.clone());
    is_needed(changed, Without::OpenInAnswer, PAGES);
    let budgets = &[READER, WRITER, Budget { acquires: 1, ..IDLE }];
    let opened = Leases { mounts: 3, budgets, ticks: 0, pages: true, ..SHARED };
    check::holds("leases: an open for writing beside a change of the attributes", opened.clone());
    is_needed(opened, Without::PageCheck, "one actor");
}

#[test]
fn each_rule_of_shared_leases_is_needed() {
    is_needed(SHARED, Without::Pins, MEMORY);
    is_needed(SHARED, Without::GrantFirst, MEMORY);
    is_needed(SHARED, Without::HorizonFromSending, MEMORY);
    is_needed(SHARED, Without::RecallStamp, MEMORY);
    is_needed(OWN, Without::Busy, MEMORY);
    is_needed(RENAMED, Without::NotPinned, MEMORY);
}

#[test]
fn each_rule_of_failover_is_needed() {
    is_needed(FAILOVER, Without::FailoverWait, MEMORY);
    is_needed(FAILOVER, Without::Generation, MEMORY);
}

#[test]
fn each_rule_of_exclusive_leases_is_needed() {
    is_needed(EVICTED, Without::ExclusiveInAnswer, "one actor");
    is_needed(EXCLUSIVE, Without::FlushBeforeAnswer, "no late flush");
    is_needed(EXCLUSIVE, Without::SessionCheck, "no late flush");
}

#[test]
fn leases_are_coherent_for_an_idle_client() {
    let budgets = &[Budget { keep_alives: 2, rests: 1, ..READER }, WRITER];
    let resting = Leases { budgets, ticks: 2, ..SHARED };
    check::holds("leases: an idle reader and a writer", resting.clone());
    is_needed(resting.clone(), Without::IdleAfterExpiry, MEMORY);
    is_needed(resting.clone(), Without::LostLeases, MEMORY);
    is_needed(resting, Without::Numbers, MEMORY);
}

#[test]
fn leases_are_coherent_for_an_idle_client_under_another_leader() {
    // The writer may rest too, because the new leader would otherwise wait for it until the end of the run.
    let budgets = &[Budget { keep_alives: 1, rests: 1, ..READER }, Budget { rests: 1, ..WRITER }];
    let resting = Leases { budgets, ticks: 2, ..FAILOVER };
    check::holds("leases: an idle reader under another leader", resting.clone());
    is_needed(resting.clone(), Without::EpochOnWaking, MEMORY);
    is_needed(resting, Without::RecordOnWaking, MEMORY);
}

#[test]
fn a_session_is_ended_late() {
    is_needed(Leases { evictions: 1, ticks: 0, ..SHARED }, Without::EvictLate, MEMORY);
    if !check::is_small() {
        is_needed(STUCK, Without::EvictLate, MEMORY);
    }
}
