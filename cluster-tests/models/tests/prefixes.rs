//! A reader keeps the start of a file while another client changes it. The model runs the production `LeaseTable` and
//! `LeaseCache`. Several changes are in progress at once, and recalls, acknowledgments and responses arrive in any order.
//! No time passes, because a prefix expires like any shared lease, which `leases` checks.
//!
//! Always:
//! - *the prefix is true*: the bytes that the reader may serve from an earlier data version are the current ones.
//! - *the version is true*: a whole lease or a page lease covers the current data version.

use std::time::Duration;

use cairn_client::cluster::LeaseTime;
use cairn_client::lease::{CacheLimits, Fact, InFlightRequest, LeaseCache, Prefix};
use cairn_meta::lease::{LeaseRules, LeaseTable, MutationId, Need, Readiness};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, DataVersion, InodeId, SessionId};
use cairn_proto::protocol::metadata::{Attributes, LeaseGrant, NodeKind, RecallOptions, RecallScope, XattrPresence};
use stateright::{Model, Property};

use crate::check;

const FILE: InodeId = InodeId(7);
const READER: SessionId = SessionId(1);
const WRITER: SessionId = SessionId(2);
const NOW: Duration = Duration::ZERO;
const PREFIX: &str = "the prefix is true";
const VERSION: &str = "the version is true";

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// A client keeps a prefix only if it reports the file as open.
    OpenInAnswer,
    /// The response to a request that was sent before a recall is not cached.
    RecallStamp,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Write(usize),
    Append,
    Truncate(usize),
    Chmod,
}

/// The bounds of a run. The reader begins with the whole lease on a file of three bytes, and may send one query.
#[derive(Clone, Copy, Debug)]
struct Prefixes {
    without: Without,
    /// The changes begin in this order, and are applied in any order.
    changes: [Change; 3],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Query {
    Unsent,
    Sent(InFlightRequest),
    /// The lease is granted, and the data version has been read.
    Answered(InFlightRequest, usize),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    /// The contents of each data version.
    versions: Vec<Vec<u8>>,
    table: LeaseTable,
    cache: LeaseCache,
    query: Query,
    /// For each change that has begun, its record until it is applied.
    changes: Vec<Option<MutationId>>,
    /// The ticket and the scope of each recall that is on its way.
    recalls: Vec<(u64, RecallScope, RecallOptions)>,
    /// The ticket of each acknowledgment that is on its way, and whether it reports the file as open.
    acknowledgments: Vec<(u64, bool)>,
    /// Whether a change has needed no recall, although the reader had a prefix.
    was_spared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Query,
    Begin,
    Apply(usize),
    Handle { recall: usize, open: bool },
    Acknowledge(usize),
}

impl State {
    fn time(&self) -> LeaseTime {
        let (generation, expiry) = (self.table.epoch(READER).expect("it was opened"), Duration::from_secs(1));
        LeaseTime { generation, shared_expiry: expiry, exclusive_expiry: expiry, now: NOW }
    }

    fn prefix(&self) -> Option<Prefix> {
        self.cache.clone().prefix(FILE, &self.time())
    }

    fn newest(&self) -> usize {
        self.versions.len() - 1
    }

    fn advance_query(&mut self, without: Without) {
        self.query = match std::mem::replace(&mut self.query, Query::Done) {
            Query::Unsent => Query::Sent(self.cache.begin_request()),
            Query::Sent(request) if self.table.grant(READER, &[FILE], NOW).is_empty() => {
                Query::Answered(request, self.newest())
            }
            Query::Sent(request) => return self.cache.abandoned(request),
            Query::Answered(mut request, version) => {
                if without == Without::RecallStamp {
                    self.cache.abandoned(request);
                    request = self.cache.begin_request();
                }
                let grant = LeaseGrant { generation: self.time().generation, refused: Vec::new() };
                let facts = vec![Fact::Attributes(attributes(version, self.versions[version].len()))];
                return self.cache.answered(request, Some(&grant), CommitSequence(version as u64), facts);
            }
            Query::Done => Query::Done,
        };
    }

    fn begin(&mut self, change: Change) {
        let id = self.table.begin(WRITER);
        match change {
            Change::Write(at) | Change::Truncate(at) => self.table.narrow(id, FILE, RecallScope::DataFrom(at as u64)),
            Change::Append => self.table.narrow(id, FILE, RecallScope::DataFrom(u64::MAX)),
            Change::Chmod => self.table.keep_data(id),
        }
        let need = Need { inode: FILE, change: true, exclusive: None, last_name: false, suspended: true, open: false };
        self.table.need(id, &[need], NOW);
        self.was_spared |= self.prefix().is_some() && matches!(self.table.poll(id, NOW), Readiness::Ready { .. });
        self.changes.push(Some(id));
        let sent = self.table.take_recalls(READER, NOW);
        self.recalls.extend(sent.into_iter().map(|recall| (recall.ticket, recall.scope, recall.options)));
    }

    fn apply(&mut self, change: Change) {
        let (mut bytes, new) = (self.versions[self.newest()].clone(), self.versions.len() as u8 + 1);
        match change {
            Change::Write(at) => {
                bytes.resize(bytes.len().max(at + 1), 0);
                bytes[at] = new;
            }
            Change::Append => bytes.push(new),
            Change::Truncate(size) => bytes.resize(size, 0),
            Change::Chmod => return,
        }
        self.versions.push(bytes);
    }

    /// Follows `handle_recall()` in `filesystem/recalls/mod.rs`.
    fn handle(&mut self, (ticket, scope, options): (u64, RecallScope, RecallOptions), open: bool, without: Without) {
        let kept = match scope {
            RecallScope::DataFrom(offset) => self.cache.recall_data(FILE, offset, NOW),
            _ if options.same_data => self.cache.recall_metadata(FILE, NOW),
            _ => None,
        };
        if kept.is_none() {
            let _ = self.cache.recall(FILE, false, NOW);
        } else if !open && without != Without::OpenInAnswer {
            self.cache.end_partial_lease(FILE);
        }
        self.acknowledgments.push((ticket, open));
    }
}

fn attributes(version: usize, size: usize) -> Attributes {
    let time = Timestamp::default();
    Attributes {
        inode: FILE,
        kind: NodeKind::File,
        mode: 0o644,
        links: 1,
        uid: 0,
        gid: 0,
        device: 0,
        size: size as u64,
        allocated: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        data_version: DataVersion(version as u64),
        xattrs: XattrPresence::default(),
    }
}

impl Model for Prefixes {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut table = LeaseTable::new(LeaseRules::default(), 1, NOW, []);
        [READER, WRITER].into_iter().for_each(|session| table.open_session(session, NOW));
        let mut cache = LeaseCache::new(CacheLimits { inodes: 100, names: 100 });
        let _ = cache.adopt(table.epoch(READER).expect("it was opened"), NOW);
        let (changes, recalls, acknowledgments, was_spared) = Default::default();
        let (versions, query) = (vec![vec![1; 3]], Query::Unsent);
        let mut state = State { versions, table, cache, query, changes, recalls, acknowledgments, was_spared };
        (0..3).for_each(|_| state.advance_query(Without::Nothing));
        vec![State { query: Query::Unsent, ..state }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.query != Query::Done).then_some(Step::Query));
        steps.extend((state.changes.len() < self.changes.len()).then_some(Step::Begin));
        steps.extend((0..state.changes.len()).map(Step::Apply));
        steps.extend(
            (0..state.recalls.len()).flat_map(|recall| [true, false].map(|open| Step::Handle { recall, open })),
        );
        steps.extend((0..state.acknowledgments.len()).map(Step::Acknowledge));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Query => next.advance_query(self.without),
            Step::Begin => next.begin(self.changes[state.changes.len()]),
            Step::Apply(number) => {
                let id = next.changes[number].take()?;
                let Readiness::Ready { .. } = next.table.poll(id, NOW) else { return None };
                next.apply(self.changes[number]);
                next.table.finish(id, &[], NOW);
            }
            Step::Handle { recall, open } => {
                let recall = next.recalls.remove(recall);
                next.handle(recall, open, self.without);
            }
            Step::Acknowledge(number) => {
                let (ticket, open) = next.acknowledgments.remove(number);
                next.table.recall_done(READER, ticket, open, NOW);
            }
        }
        next.table.drain();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(PREFIX, |_, state: &State| {
                state.prefix().is_none_or(|Prefix { version, end }| {
                    let since = &state.versions[version.0 as usize..];
                    since.iter().all(|bytes| bytes.get(..end as usize) == Some(&since[0][..end as usize]))
                })
            }),
            Property::always(VERSION, |_, state: &State| {
                let leased = state.cache.clone().leased_version(FILE, &state.time());
                leased.is_none_or(|version| version.0 == state.newest() as u64)
            }),
            Property::sometimes("a change beyond the prefix needs no recall", |_, state: &State| state.was_spared),
        ]
    }
}

const OVERWRITTEN: Prefixes =
    Prefixes { without: Without::Nothing, changes: [Change::Write(2), Change::Write(1), Change::Write(1)] };

#[test]
fn a_prefix_has_the_current_bytes() {
    use Change::{Append, Chmod, Truncate, Write};
    check::holds("prefixes: overwrites", OVERWRITTEN);
    check::holds(
        "prefixes: appends and a truncation",
        Prefixes { changes: [Append, Truncate(1), Append], ..OVERWRITTEN },
    );
    check::holds("prefixes: a page lease", Prefixes { changes: [Write(4), Append, Chmod], ..OVERWRITTEN });
    check::holds("prefixes: a page lease first", Prefixes { changes: [Chmod, Write(2), Write(2)], ..OVERWRITTEN });
}

#[test]
fn each_rule_of_prefixes_is_needed() {
    for (without, property) in [(Without::OpenInAnswer, PREFIX), (Without::RecallStamp, VERSION)] {
        check::breaks(&format!("{without:?}"), Prefixes { without, ..OVERWRITTEN }, property);
    }
}
