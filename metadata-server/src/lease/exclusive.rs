//! The end of a recalled exclusive lease. Its holder releases it, or falls silent and loses all its leases. A former
//! holder that has released the lease may still have the inode cached, so a mutation then waits for a shared recall,
//! whose time is short.

use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::TURN;

use super::pending_mutation::{Kind, MutationId};
use super::recall::Recall;
use super::table::LeaseTable;

impl LeaseTable {
    /// Returns whether the session's exclusive lease on the inode is being recalled.
    pub fn is_recalling(&self, session: SessionId, inode: InodeId) -> bool {
        self.has_recall(session, inode, Kind::Exclusive)
    }

    /// Records that the replicated state no longer shows the session's exclusive lease on the inode.
    pub fn released(&mut self, session: SessionId, inode: InodeId, now: Duration) {
        if self.is_recalling(session, inode) {
            let is_wasted =
                self.is_wasted_turn(session, inode, now).unwrap_or_else(|| self.is_wasted(session, inode, now));
            self.contention.lease_ended(inode, is_wasted, now, &self.rules);
        }
        self.end_lease(session, inode, now);
    }

    /// Returns whether an exclusive lease that ends with an ordinary recall has been too short to pay for it. The leader
    /// cannot count the holder's calls, so only the holder notices a lease that was long but idle.
    fn is_wasted(&self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        let Some(previous) = self.contention.last_release(inode) else { return false };
        let changes = |id: &MutationId| self.pending.get(id).is_some_and(|change| change.fenced.contains(&inode));
        let mut exclusive = self.recalls_of(session, inode).filter(|(_, recall)| recall.kind() == Kind::Exclusive);
        exclusive.any(|(_, recall)| match recall.waiters.iter().any(changes) {
            true => recall.issued < previous + self.rules.quiet,
            // A holder that is busy finishes a turn before it yields to a reader again.
            false => recall.issued < previous + TURN && now < recall.issued + TURN,
        })
    }

    fn end_lease(&mut self, session: SessionId, inode: InodeId, now: Duration) {
        let Some(known) = self.sessions.get_mut(&session) else { return };
        let exclusive = known.recalls.of_inode(inode).filter(|(_, recall)| recall.kind() == Kind::Exclusive);
        let tickets: Vec<u64> = exclusive.map(|(ticket, _)| ticket).collect();
        let ended: Vec<_> =
            tickets.into_iter().map(|ticket| (ticket, known.recalls.change_kind(ticket, Kind::Released))).collect();
        if !ended.is_empty() {
            self.holders.change(session, inode, |holding| holding.leased = true);
        }
        for (ticket, waiters) in ended {
            self.stop_waiting(&waiters, (session, Kind::Exclusive, ticket));
            waiters.into_iter().for_each(|id| self.recall_shared_for(id, session, inode, now));
        }
    }

    /// Returns the recalls of the session's exclusive leases for which a request waits, the oldest first.
    fn disputed(&self, session: SessionId) -> impl Iterator<Item = &Recall> {
        let recalls = self.sessions.get(&session).into_iter().flat_map(|known| known.recalls.of_kind(Kind::Exclusive));
        recalls.map(|(_, recall)| recall).filter(|recall| !recall.waiters.is_empty())
    }

    /// Returns the sender of each request that waits for an exclusive lease of the session.
    pub fn waiting_for(&self, session: SessionId) -> impl Iterator<Item = SessionId> {
        self.disputed(session).flat_map(|recall| &recall.waiters).filter_map(|id| Some(self.pending.get(id)?.sender))
    }

    /// If requests wait for exclusive leases of the session, returns the time at which the first of them was recalled.
    pub fn blocking_since(&self, session: SessionId) -> Option<Duration> {
        self.disputed(session).next().map(|recall| recall.issued)
    }

    /// Stops renewing the leases of a silent session, and returns true, unless its client may still use one of them. The
    /// exclusive leases do not count if the client `is_replaced` by a newer process.
    pub fn begin_expiry(&mut self, session: SessionId, is_replaced: bool, now: Duration) -> bool {
        if self.expiry(session).is_some_and(|until| now < until.shared || (now < until.exclusive && !is_replaced)) {
            return false;
        }
        self.begin_ending(session);
        true
    }

    /// If a request waits for another session's exclusive lease, returns the time at which that lease was recalled.
    pub fn blocked_since(&self, id: MutationId) -> Option<Duration> {
        let exclusive = self.pending.get(&id)?.awaited().filter(|(_, kind, _)| *kind == Kind::Exclusive);
        exclusive
            .filter_map(|(session, _, ticket)| Some(self.sessions.get(&session)?.recalls.get(ticket)?.issued))
            .min()
    }

    /// Blocks new leases on the inodes whose exclusive leases a request waits for, even if the request only reads them.
    /// Otherwise a holder could acquire its lease again before the client has repeated the request.
    pub fn keep_place(&mut self, id: MutationId) {
        let Some(change) = self.pending.get_mut(&id) else { return };
        for (session, _, ticket) in change.awaits.iter().filter(|(_, kind, _)| *kind == Kind::Exclusive) {
            let inode = self.sessions.get(session).and_then(|known| known.recalls.inode(*ticket));
            if let Some(inode) = inode.filter(|inode| change.places.insert(*inode)) {
                *self.mutation_fences.entry(inode).or_default() += 1;
            }
        }
    }
}
