//! The recalls that a session has not acknowledged yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AFTER_TURN, SessionEvent};

use super::pending_mutation::MutationId;

/// A request in which the leader asks a session to release its lease on an inode.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recall {
    /// The session must also release its exclusive lease.
    pub(super) exclusive: bool,
    /// The last link to the file is being removed, so the response must say whether an application has the file open.
    pub(super) last_name: bool,
    pub(super) issued: Duration,
    /// The time at which the recall was last sent to the client.
    handed_out: Option<Duration>,
    /// The mutations that wait for the acknowledgment.
    pub(super) waiters: BTreeSet<MutationId>,
}

/// All unacknowledged recalls of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Recalls {
    open: BTreeMap<(InodeId, u64), Recall>,
    inode_of: BTreeMap<u64, InodeId>,
}

impl Recalls {
    pub(super) fn insert(&mut self, inode: InodeId, ticket: u64, exclusive: bool, last_name: bool, now: Duration) {
        let recall = Recall { exclusive, last_name, issued: now, handed_out: None, waiters: BTreeSet::new() };
        self.open.insert((inode, ticket), recall);
        self.inode_of.insert(ticket, inode);
    }

    /// Looks for an outstanding recall of the inode that already asks for everything that `exclusive` and `last_name`
    /// ask for. Returns the ID (ticket) of that recall.
    pub(super) fn covering(&self, inode: InodeId, exclusive: bool, last_name: bool, after_turn: bool) -> Option<u64> {
        let suffices = |ticket: u64, recall: &Recall| {
            recall.exclusive >= exclusive && recall.last_name >= last_name && (after_turn || ticket & AFTER_TURN == 0)
        };
        let of_inode = self.open.range((inode, 0)..=(inode, u64::MAX));
        of_inode.filter(|((_, ticket), recall)| suffices(*ticket, recall)).map(|((_, ticket), _)| *ticket).next()
    }

    pub(super) fn get_mut(&mut self, ticket: u64) -> Option<&mut Recall> {
        let inode = *self.inode_of.get(&ticket)?;
        self.open.get_mut(&(inode, ticket))
    }

    pub(super) fn get(&self, ticket: u64) -> Option<&Recall> {
        let inode = *self.inode_of.get(&ticket)?;
        self.open.get(&(inode, ticket))
    }

    pub(super) fn remove(&mut self, ticket: u64) -> Option<(InodeId, Recall)> {
        let inode = self.inode_of.remove(&ticket)?;
        self.open.remove(&(inode, ticket)).map(|recall| (inode, recall))
    }

    /// Returns the recalls with their IDs, in the order in which the recalls were issued.
    pub(super) fn all(&self) -> impl Iterator<Item = (u64, &Recall)> {
        self.inode_of.iter().filter_map(|(ticket, inode)| Some((*ticket, self.open.get(&(*inode, *ticket))?)))
    }

    /// Returns the time at which the oldest unacknowledged recall was issued. `exclusive` selects whether recalls of
    /// exclusive leases or of shared leases are considered.
    pub(super) fn oldest(&self, exclusive: bool) -> Option<Duration> {
        self.all().filter(|(_, recall)| recall.exclusive == exclusive).map(|(_, recall)| recall.issued).min()
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns at most `limit` recalls to send now: those that were never sent, and those that were last sent at least
    /// `redeliver` ago.
    pub(super) fn take(&mut self, now: Duration, redeliver: Duration, limit: usize) -> Vec<SessionEvent> {
        let mut events = Vec::new();
        for (ticket, inode) in &self.inode_of {
            let Some(recall) = self.open.get_mut(&(*inode, *ticket)) else { continue };
            if recall.handed_out.is_some_and(|at| now.saturating_sub(at) < redeliver) {
                continue;
            }
            recall.handed_out = Some(now);
            let Recall { exclusive, last_name, .. } = *recall;
            events.push(SessionEvent::Recall { inode: *inode, ticket: *ticket, exclusive, last_name });
            if events.len() == limit {
                break;
            }
        }
        events
    }
}
