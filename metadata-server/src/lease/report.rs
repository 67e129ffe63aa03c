//! Read-only queries of the lease table, for `cairnctl leases` and for metrics.

use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};

use super::pending_mutation::Kind;
use super::table::LeaseTable;

/// A summary of the leases of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionLeases {
    /// The current lease epoch of the session.
    pub epoch: LeaseGeneration,
    /// Whether the client has confirmed the current lease epoch.
    pub checked_in: bool,
    /// The time at which the session's shared leases expire, on the leader's clock.
    pub expiry: Duration,
    /// The number of inodes for which the session has lease state.
    pub held: usize,
    /// The number of recalls that the session has not acknowledged.
    pub recalls: usize,
}

/// The size of the lease table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTotals {
    /// The number of sessions.
    pub sessions: usize,
    /// The number of idle sessions.
    pub idle: usize,
    /// The number of pairs of session and inode.
    pub leases: usize,
    /// The number of inodes with a mutation fence.
    pub mutation_fences: usize,
    /// The number of unacknowledged recalls.
    pub recalls: usize,
}

impl LeaseTable {
    /// Returns a summary of the session's leases, or None if the session is unknown.
    pub fn session(&self, session: SessionId) -> Option<SessionLeases> {
        self.sessions.get(&session).map(|known| SessionLeases {
            epoch: known.epoch(self.term),
            checked_in: known.checked_in,
            expiry: known.expiry,
            held: self.holders.count(session),
            recalls: known.recalls.len(),
        })
    }

    /// Returns the sessions that have a shared lease on the inode, in ascending order.
    pub fn holders_of(&self, inode: InodeId) -> Vec<SessionId> {
        self.holders.on(inode).filter(|(_, on)| on.leased).map(|(session, _)| session).collect()
    }

    /// Returns at most `limit` inodes on which the session has a shared lease, in ascending order.
    pub fn held_by(&self, session: SessionId, limit: usize) -> Vec<InodeId> {
        self.holders.by(session).filter(|(_, on)| on.leased).map(|(inode, _)| inode).take(limit).collect()
    }

    /// Returns whether a pending mutation prevents new leases on the inode.
    pub fn is_mutation_fenced(&self, inode: InodeId) -> bool {
        self.mutation_fences.contains_key(&inode)
    }

    /// Returns whether the inode is busy or contended, in which case most requests for a lease are refused.
    pub fn is_contended(&self, inode: InodeId, now: Duration) -> bool {
        self.contention.is_busy(inode, now, &self.rules)
    }

    /// Returns the time at which the oldest unacknowledged recall was issued.
    pub fn oldest_recall(&self) -> Option<Duration> {
        let recalled = self.sessions.values().filter(|known| known.recalls.len() > 0);
        let oldest = recalled.flat_map(|known| Kind::ALL.map(|kind| known.recalls.oldest(kind)));
        oldest.flatten().map(|recall| recall.issued).min()
    }

    /// Returns the size of the table.
    pub fn totals(&self) -> LeaseTotals {
        LeaseTotals {
            sessions: self.sessions.len(),
            idle: self.sessions.values().filter(|known| known.is_idle).count(),
            leases: self.holders.total(),
            mutation_fences: self.mutation_fences.len(),
            recalls: self.sessions.values().map(|known| known.recalls.len()).sum(),
        }
    }
}
