//! The recalls that a session has not acknowledged yet. A session can have very many, so every operation uses an index
//! and touches only the recalls that it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{LeaseRecall, RecallOptions, RecallScope};

use super::pending_mutation::{Kind, MutationId};

/// A request in which the leader asks a session to release its lease on an inode.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recall {
    kind: Kind,
    /// The last link to the file is being removed, so the response must say whether an application has the file open.
    pub(super) last_name: bool,
    /// What the client must drop besides the attributes.
    pub(super) scope: RecallScope,
    pub(super) options: RecallOptions,
    pub(super) issued: Duration,
    /// The time at which the recall was last sent to the client.
    handed_out: Option<Duration>,
    /// The mutations that wait for the acknowledgment.
    pub(super) waiters: BTreeSet<MutationId>,
}

impl Recall {
    pub(super) fn new(kind: Kind, last_name: bool, issued: Duration) -> Self {
        let (scope, options) = (RecallScope::Everything, RecallOptions::default());
        Self { kind, last_name, scope, options, issued, handed_out: None, waiters: BTreeSet::new() }
    }

    pub(super) fn within(self, scope: RecallScope, options: RecallOptions) -> Self {
        Self { scope, options, ..self }
    }

    /// Returns whether the client may keep a part of its lease.
    pub(super) fn leaves_part(&self) -> bool {
        self.options.same_data || self.scope != RecallScope::Everything
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    fn orders(&self) -> [Order; 2] {
        [Order::Issued(self.kind, self.issued), Order::HandedOut(self.handed_out)]
    }
}

/// The place of a recall in one of the two orders in which recalls are searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Order {
    Issued(Kind, Duration),
    HandedOut(Option<Duration>),
}

/// All unacknowledged recalls of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Recalls {
    open: BTreeMap<(InodeId, u64), Recall>,
    inode_of: BTreeMap<u64, InodeId>,
    ordered: BTreeSet<(Order, u64)>,
}

impl Recalls {
    pub(super) fn insert(&mut self, inode: InodeId, ticket: u64, recall: Recall) {
        self.ordered.extend(recall.orders().map(|order| (order, ticket)));
        self.open.insert((inode, ticket), recall);
        self.inode_of.insert(ticket, inode);
    }

    /// Returns the recalls of one inode with their IDs (tickets).
    pub(super) fn of_inode(&self, inode: InodeId) -> impl Iterator<Item = (u64, &Recall)> {
        self.open.range((inode, 0)..=(inode, u64::MAX)).map(|((_, ticket), recall)| (*ticket, recall))
    }

    /// Looks for an outstanding recall of the inode that has this kind and asks for at least as much as a new one would.
    /// `allowed` has the options of the new recall, each of which asks for less. Returns the recall's ticket.
    pub(super) fn covering(
        &self,
        inode: InodeId,
        kind: Kind,
        last_name: bool,
        allowed: RecallOptions,
        scope: &RecallScope,
    ) -> Option<u64> {
        let suffices = |recall: &Recall| {
            let has = recall.options;
            let is_as_strict = has.after_turn <= allowed.after_turn && has.same_data <= allowed.same_data;
            recall.kind == kind && recall.last_name >= last_name && is_as_strict && recall.scope.includes(scope)
        };
        self.of_inode(inode).find(|(_, recall)| suffices(recall)).map(|(ticket, _)| ticket)
    }

    pub(super) fn waiters_mut(&mut self, ticket: u64) -> Option<&mut BTreeSet<MutationId>> {
        let inode = self.inode(ticket)?;
        self.open.get_mut(&(inode, ticket)).map(|recall| &mut recall.waiters)
    }

    pub(super) fn inode(&self, ticket: u64) -> Option<InodeId> {
        #[cfg(test)]
        LOOKUPS.set(LOOKUPS.get() + 1);
        self.inode_of.get(&ticket).copied()
    }

    pub(super) fn get(&self, ticket: u64) -> Option<&Recall> {
        self.open.get(&(self.inode(ticket)?, ticket))
    }

    pub(super) fn remove(&mut self, ticket: u64) -> Option<(InodeId, Recall)> {
        let inode = self.inode(ticket)?;
        self.inode_of.remove(&ticket);
        let recall = self.open.remove(&(inode, ticket))?;
        for order in recall.orders() {
            self.ordered.remove(&(order, ticket));
        }
        Some((inode, recall))
    }

    /// Changes the kind of a recall. Returns its waiters, which no longer wait for it.
    pub(super) fn change_kind(&mut self, ticket: u64, kind: Kind) -> BTreeSet<MutationId> {
        let Some((inode, mut recall)) = self.remove(ticket) else { return BTreeSet::new() };
        let waiters = std::mem::take(&mut recall.waiters);
        self.insert(inode, ticket, Recall { kind, ..recall });
        waiters
    }

    /// Returns the recalls of one kind with their tickets, the oldest first.
    pub(super) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (u64, &Recall)> {
        let range = (Order::Issued(kind, Duration::ZERO), 0)..=(Order::Issued(kind, Duration::MAX), u64::MAX);
        self.ordered.range(range).filter_map(|(_, ticket)| Some((*ticket, self.get(*ticket)?)))
    }

    pub(super) fn oldest(&self, kind: Kind) -> Option<&Recall> {
        self.of_kind(kind).next().map(|(_, recall)| recall)
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns at most `limit` recalls to send now: those that were never sent, and those that were last sent at least
    /// `redeliver` ago.
    pub(super) fn take(&mut self, now: Duration, redeliver: Duration, limit: usize) -> Vec<LeaseRecall> {
        let due = (Order::HandedOut(None), 0)..=(Order::HandedOut(now.checked_sub(redeliver)), u64::MAX);
        let tickets: Vec<u64> = self.ordered.range(due).map(|(_, ticket)| *ticket).take(limit).collect();
        let mut events = Vec::with_capacity(tickets.len());
        for ticket in tickets {
            let Some((inode, recall)) = self.remove(ticket) else { continue };
            events.push(LeaseRecall {
                inode,
                ticket,
                exclusive: recall.kind == Kind::Exclusive,
                last_name: recall.last_name,
                scope: recall.scope.clone(),
                options: recall.options,
            });
            self.insert(inode, ticket, Recall { handed_out: Some(now), ..recall });
        }
        events
    }
}

#[cfg(test)]
thread_local! {
    /// The number of recalls that this thread has looked up, by which tests measure the work of an operation.
    pub(super) static LOOKUPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}
