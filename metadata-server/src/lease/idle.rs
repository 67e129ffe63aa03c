//! The rules for idle sessions. The client of an idle session has no open file and uses no lease, so no mutation waits
//! for it. The table keeps its leases, and lists those that end. The client receives that list before any lease is
//! renewed again.
//!
//! A client numbers its keep-alives and its declarations of idleness in one sequence, so a late message of either kind
//! cannot undo a newer one.

use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};
use cairn_proto::tunables::tunables;

use super::pending_mutation::Kind;
use super::rules::LeaseRules;
use super::table::LeaseTable;

impl LeaseTable {
    /// Handles a client's declaration that it is idle. Returns whether the session counts as idle. If it does not, the
    /// client must wake up, because it has to adopt a lease epoch or to release an exclusive lease.
    pub fn go_idle(&mut self, session: SessionId, epoch: LeaseGeneration, number: u64) -> bool {
        let term = self.term;
        let Some(known) = self.sessions.get_mut(&session).filter(|known| !known.is_ending) else { return false };
        let has_exclusive = Kind::ALL.iter().any(|kind| *kind != Kind::Shared && known.recalls.oldest(*kind).is_some());
        let may_begin = known.checked_in && known.epoch(term) == epoch && number > known.number;
        if has_exclusive || !(known.is_idle || may_begin) {
            return false;
        }
        known.number = known.number.max(number);
        if !std::mem::replace(&mut known.is_idle, true) {
            let recalled: Vec<u64> = known.recalls.of_kind(Kind::Shared).map(|(ticket, _)| ticket).collect();
            self.idle_holders.insert(session);
            for ticket in recalled {
                if let Some((inode, _)) = self.resolve(session, ticket) {
                    self.lose(session, inode);
                }
            }
        }
        true
    }

    /// Records that the replicated state shows a session as idle at the start of the term. Such a session has no lease
    /// of an earlier leader and no open file, so nothing waits for it to confirm the lease epoch.
    pub fn inherit_idle(&mut self, session: SessionId) {
        if let Some(known) = self.sessions.get_mut(&session) {
            (known.is_idle, known.checked_in) = (true, true);
            self.check_in(session);
        }
    }

    /// Returns whether a keep-alive with this number is older than the declaration that made the session idle.
    pub fn precedes_idleness(&self, session: SessionId, number: u64) -> bool {
        self.sessions.get(&session).is_some_and(|known| known.is_idle && number <= known.number)
    }

    /// Handles the number of a keep-alive from a client that knows that it has been idle. Must precede
    /// [`Self::keep_alive`]. Returns the lease epoch that the keep-alive counts as carrying, and the inodes whose
    /// leases have ended. The client has no open file, so it may adopt a new epoch after the renewal instead of before.
    pub fn wake(
        &mut self,
        session: SessionId,
        (epoch, number): (LeaseGeneration, u64),
        now: Duration,
    ) -> (LeaseGeneration, Vec<InodeId>) {
        let current = self.end_idleness(session, number, now).then(|| self.epoch(session)).flatten();
        // The list is kept, because the response may be lost.
        (current.unwrap_or(epoch), self.lost.get(&session).cloned().unwrap_or_default())
    }

    /// Works like [`Self::wake`] for any other keep-alive. Its client has seen the list of lost leases, unless the
    /// session is still idle. In that case, it loses all leases.
    pub fn stay_awake(&mut self, session: SessionId, number: u64, now: Duration) {
        let Some(known) = self.sessions.get(&session).filter(|known| number > known.number) else { return };
        let was_idle = known.is_idle;
        if self.lost.remove(&session).is_some() && was_idle {
            self.drop_idle_leases(session);
        }
        self.end_idleness(session, number, now);
    }

    /// Returns whether the session was idle until now.
    fn end_idleness(&mut self, session: SessionId, number: u64, now: Duration) -> bool {
        let Some(known) = self.sessions.get_mut(&session).filter(|known| number > known.number) else { return false };
        known.number = number;
        let was_idle = std::mem::take(&mut known.is_idle);
        if was_idle {
            // The client needs the usual time for its first recalls.
            known.expiry = known.expiry.max(now + LeaseRules::counted(self.rules.shared));
            self.idle_holders.remove(&session);
        }
        was_idle
    }

    /// Ends a shared lease of an idle session without a recall.
    pub(super) fn lose(&mut self, session: SessionId, inode: InodeId) {
        self.release(session, &[inode]);
        let lost = self.lost.entry(session).or_default();
        lost.push(inode);
        if lost.len() > tunables().lost_leases {
            self.drop_idle_leases(session);
        }
    }

    /// Ends all shared leases of an idle session by starting a new lease epoch, which needs no confirmation.
    fn drop_idle_leases(&mut self, session: SessionId) {
        self.idle_holders.remove(&session);
        self.lost.remove(&session);
        self.holders.drop_leases(session);
        if let Some(known) = self.sessions.get_mut(&session) {
            known.next_epoch();
            known.checked_in = true;
        }
    }

    /// Returns whether a session may have one more lease. Takes the leases of idle sessions away if the table is full.
    pub(super) fn make_room(&mut self, session: SessionId) -> bool {
        let (count, most) = (self.holders.count(session), self.rules.max_total);
        if count >= self.rules.max_leases {
            return false;
        }
        while self.holders.total() >= most
            && let Some(idle) = self.idle_holders.first().copied()
        {
            self.drop_idle_leases(idle);
        }
        self.holders.total() < most || count < most / self.sessions.len().max(1)
    }
}
