//! The end of a recalled exclusive lease, which its holder releases or the leader revokes. In both cases, no request
//! waits for the exclusive recalls of that lease any more. The former holder may still have the inode cached, so a
//! mutation then waits for a shared recall, whose time is short.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::TURN;

use super::pending_mutation::{Kind, MutationId};
use super::recall::Recall;
use super::table::{LeaseTable, Output};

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
        self.end_lease(session, inode, Kind::Released, now);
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

    fn end_lease(&mut self, session: SessionId, inode: InodeId, kind: Kind, now: Duration) {
        let Some(known) = self.sessions.get_mut(&session) else { return };
        let exclusive = known.recalls.of_inode(inode).filter(|(_, recall)| recall.kind() == Kind::Exclusive);
        let tickets: Vec<u64> = exclusive.map(|(ticket, _)| ticket).collect();
        let ended: Vec<_> =
            tickets.into_iter().map(|ticket| (ticket, known.recalls.change_kind(ticket, kind))).collect();
        if !ended.is_empty() {
            self.holders.change(session, inode, |holding| holding.leased = true);
        }
        for (ticket, waiters) in ended {
            self.stop_waiting(&waiters, (session, Kind::Exclusive, ticket));
            waiters.into_iter().for_each(|id| self.recall_shared_for(id, session, inode, now));
        }
    }

    /// Decides about a session for which the table has returned [`Output::Evict`]. Returns at most `limit` inodes whose
    /// exclusive leases requests are waiting for. The result is empty if the leases have been renewed or released in
    /// the meantime, or if an outage has given the session more time. Otherwise the session's exclusive leases are not
    /// renewed until [`Self::revoked`] is called.
    pub fn begin_revocation(&mut self, session: SessionId, limit: usize, now: Duration) -> Vec<InodeId> {
        let Some(known) = self.sessions.get_mut(&session) else { return Vec::new() };
        let disputed = || known.recalls.of_kind(Kind::Exclusive).filter(|(_, recall)| !recall.waiters.is_empty());
        let mut inodes = BTreeSet::new();
        if now >= known.revocable_from(&self.rules, self.outages) {
            inodes.extend(disputed().take(limit).filter_map(|(ticket, _)| known.recalls.inode(ticket)));
        } else {
            self.outputs.extend(disputed().flat_map(|(_, recall)| &recall.waiters).map(|id| Output::Wake(*id)));
        }
        (known.lapsed, known.revoking) = (!inodes.is_empty(), !inodes.is_empty());
        inodes.into_iter().collect()
    }

    /// Returns whether a revocation has begun for the session. That is no longer so if the session has expired since.
    pub fn is_revoking(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|known| known.revoking)
    }

    /// Records that the replicated state has replaced these exclusive leases with claims. Their recalls stay
    /// outstanding for the holder. The caller must repeat [`Self::begin_revocation`] until that function returns
    /// nothing.
    pub fn revoked(&mut self, session: SessionId, inodes: &[InodeId], now: Duration) {
        inodes.iter().for_each(|inode| self.end_lease(session, *inode, Kind::Revoked, now));
        if let Some(known) = self.sessions.get_mut(&session) {
            known.revoking = false;
        }
    }

    /// Returns whether the session has been asked to release a claim, and has not responded yet.
    pub fn is_recalling_claims(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|known| known.recalls.oldest(Kind::Revoked).is_some())
    }

    /// Asks the session to release its claims on these inodes. No request waits for the responses.
    pub fn recall_claims(&mut self, session: SessionId, inodes: &[InodeId], now: Duration) {
        for inode in inodes {
            let is_recalled = self.has_recall(session, *inode, Kind::Revoked);
            let Some(known) = self.sessions.get_mut(&session).filter(|_| !is_recalled) else { continue };
            known.recalls.insert(
                *inode,
                self.next_ticket,
                Recall::new(Kind::Revoked, false, now, self.outages.storing),
            );
            self.next_ticket += 1;
            self.holders.change(session, *inode, |holding| holding.recalls += 1);
            self.outputs.insert(Output::Notify(session));
        }
    }

    /// Records a time in which no client could renew its leases, because the leader had no quorum or did not run.
    pub fn extend_all_deadlines(&mut self, outage: Duration) {
        self.outages.renewing += outage;
        self.extend_recall_deadlines(outage);
    }

    /// Records a time in which clients could not store their buffered changes.
    pub fn extend_recall_deadlines(&mut self, outage: Duration) {
        self.outages.storing += outage;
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
