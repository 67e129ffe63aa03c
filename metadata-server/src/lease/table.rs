//! [`LeaseTable`] tracks the leases during one leader's term.
//!
//! The invariant is that a client may serve an inode from its cache only if one of these conditions holds:
//!
//! - The table records the client's session as a holder of a lease on the inode, which may cover only a part of it.
//! - The session has an unacknowledged recall of a shared or exclusive lease on the inode. If the exclusive lease ends
//!   before the acknowledgment, the table records a shared lease in its place.
//! - The session has not confirmed the current lease epoch, and its leases have not expired.
//!
//! An idle session serves nothing, and learns which leases it has lost before it does so again ([`super::idle`]).
//!
//! A mutation is proposed only when none of these conditions holds for the inodes that the mutation affects. A mutation
//! fence then blocks new leases on those inodes until the mutation has been applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};
use cairn_proto::protocol::metadata::LeaseRecall;
use cairn_proto::tunables::tunables;

use super::contention::Contention;
use super::holders::Holders;
use super::pending_mutation::{Kind, MutationId, PendingMutation};
use super::recall::Recall;
use super::rules::LeaseRules;
use super::session::Session;

/// An action that the caller must take. See [`LeaseTable::drain`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Output {
    /// The session has new recalls, was renewed, is being ended, or has ended. The caller must wake the session's
    /// waiting requests (long polls and keep-alives), so that they check the table again.
    Notify(SessionId),
    /// The task that handles this mutation must call [`LeaseTable::poll`] again.
    Wake(MutationId),
    /// The session did not respond in time, and all its shared leases were revoked.
    GaveUp(SessionId),
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Renewal {
    /// The leases were renewed. Shared leases are valid for `LeaseRules::shared`, and exclusive leases for `exclusive`.
    /// Both durations start when the client sent the keep-alive.
    Renewed {
        /// The current epoch, which the client already has.
        epoch: LeaseGeneration,
        /// The time for which exclusive leases are valid.
        exclusive: Duration,
    },
    /// Nothing was renewed, because the client's epoch is not the current one, or the session is still idle.
    Changed {
        /// The epoch that the client must adopt.
        epoch: LeaseGeneration,
    },
    /// The client has not acknowledged a recall in time. The caller must process the keep-alive again when the client
    /// acknowledges the recall, or at the time `until`.
    Overdue {
        /// The time at which the session's shared leases expire.
        until: Duration,
    },
    /// The session is unknown or being ended.
    Ended,
}

/// The times until which a session may use its leases, on the leader's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseExpiry {
    /// The expiry time of shared leases.
    pub shared: Duration,
    /// The expiry time of exclusive leases.
    pub exclusive: Duration,
}

/// All shared leases, mutation fences and recalls during one leader's term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseTable {
    pub(super) rules: LeaseRules,
    pub(super) term: u64,
    /// The time by which all shared leases from earlier leaders have expired.
    pub(super) settled: Duration,
    pub(super) sessions: BTreeMap<SessionId, Session>,
    /// The sessions that have not confirmed their current lease epoch.
    pub(super) unchecked: BTreeSet<SessionId>,
    pub(super) holders: Holders,
    /// The idle sessions that may still have leases.
    pub(super) idle_holders: BTreeSet<SessionId>,
    /// The leases that each session has lost while it was idle, until its client is known to have dropped them.
    pub(super) lost: BTreeMap<SessionId, Vec<InodeId>>,
    /// For each inode, the number of pending mutations that block new leases on it.
    pub(super) mutation_fences: BTreeMap<InodeId, u32>,
    pub(super) pending: BTreeMap<MutationId, PendingMutation>,
    /// Each file whose last link a pending mutation removes, with that mutation.
    pub(super) removals: BTreeSet<(InodeId, MutationId)>,
    pub(super) contention: Contention,
    /// The highest epoch counter of a session that has ended. A resumed session continues above it.
    ended_count: u32,
    pub(super) next_ticket: u64,
    pub(super) next_mutation: u64,
    pub(super) outputs: BTreeSet<Output>,
}

impl LeaseTable {
    /// Creates the table for the leader of `term`, which became the leader at `began`. `sessions` are all sessions in
    /// the replicated state. Any leases that they hold come from an earlier leader.
    pub fn new(rules: LeaseRules, term: u64, began: Duration, sessions: impl IntoIterator<Item = SessionId>) -> Self {
        let sessions: BTreeMap<_, _> =
            sessions.into_iter().map(|session| (session, Session::new(false, &rules, began))).collect();
        Self {
            term,
            settled: began + LeaseRules::counted(rules.shared),
            unchecked: sessions.keys().copied().collect(),
            sessions,
            holders: Holders::default(),
            idle_holders: BTreeSet::new(),
            lost: BTreeMap::new(),
            mutation_fences: BTreeMap::new(),
            pending: BTreeMap::new(),
            removals: BTreeSet::new(),
            contention: Contention::default(),
            ended_count: 0,
            // The ID (ticket) of each recall includes the Raft term, so a late response to a previous leader's recall
            // does not match any recall of this leader.
            next_ticket: (term << 32) | 1,
            next_mutation: 1,
            outputs: BTreeSet::new(),
            rules,
        }
    }

    /// Returns whether the session is known and is not being ended.
    pub fn is_live(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|known| !known.is_ending)
    }

    /// Removes and returns the actions that have accumulated since the last call.
    pub fn drain(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs).into_iter().collect()
    }

    /// Records a session that was opened under this leader and therefore holds no leases.
    pub fn open_session(&mut self, session: SessionId, now: Duration) {
        self.sessions.entry(session).or_insert_with(|| Session::new(true, &self.rules, now));
    }

    /// Records that a session continues in a new session epoch, whether or not the table still knows it. The client
    /// must no longer use its shared leases. Until it has confirmed the new lease epoch, any file may be open on it.
    pub fn resume_session(&mut self, session: SessionId, now: Duration) {
        let known = self.sessions.entry(session).or_insert_with(|| {
            let mut new = Session::new(false, &self.rules, now);
            new.count = self.ended_count;
            new
        });
        (known.is_ending, known.returned, known.is_idle, known.number) = (false, 0, false, 0);
        self.idle_holders.remove(&session);
        self.start_epoch(session);
    }

    /// Records that a session has lost its leases, and is not served until it is resumed. Any file may still be open on it.
    pub fn await_resumption(&mut self, session: SessionId, now: Duration) {
        self.end_session(session);
        self.resume_session(session, now);
        self.begin_ending(session);
        self.sessions.entry(session).and_modify(|known| known.exclusive_expiry = Duration::ZERO);
    }

    /// Returns the times until which a session may use its leases.
    pub fn expiry(&self, session: SessionId) -> Option<LeaseExpiry> {
        self.sessions.get(&session).map(|known| LeaseExpiry { shared: known.expiry, exclusive: known.exclusive_expiry })
    }

    /// Stops renewing and granting leases for the session. Returns the expiry times of the session's current leases.
    /// The caller must wait until these times have passed before it ends the session in the replicated state. No wait
    /// is needed if the client closes the session itself.
    pub fn begin_ending(&mut self, session: SessionId) -> Option<LeaseExpiry> {
        self.sessions.get_mut(&session)?.is_ending = true;
        self.outputs.insert(Output::Notify(session));
        self.expiry(session)
    }

    /// Removes a session that has ended in the replicated state and no longer uses any lease.
    pub fn end_session(&mut self, session: SessionId) {
        let Some(ended) = self.sessions.remove(&session) else { return };
        self.check_in(session);
        self.holders.remove(session);
        self.idle_holders.remove(&session);
        self.lost.remove(&session);
        self.ended_count = self.ended_count.max(ended.count);
        for (ticket, recall) in Kind::ALL.into_iter().flat_map(|kind| ended.recalls.of_kind(kind)) {
            self.stop_waiting(&recall.waiters, (session, recall.kind(), ticket));
        }
        self.outputs.insert(Output::Notify(session));
    }

    /// Handles a keep-alive that arrived at `received` and carries `epoch`. The caller must have confirmed two facts:
    /// the session exists in the replicated state, and this server was still the leader after the keep-alive arrived.
    pub fn keep_alive(
        &mut self,
        session: SessionId,
        epoch: LeaseGeneration,
        received: Duration,
        now: Duration,
    ) -> Renewal {
        let Some(known) = self.sessions.get_mut(&session).filter(|known| !known.is_ending) else {
            return Renewal::Ended;
        };
        let current = known.epoch(self.term);
        if known.is_idle {
            return Renewal::Changed { epoch: current };
        }
        let overdue = known
            .recalls
            .oldest(Kind::Shared)
            .is_some_and(|oldest| oldest.issued + self.rules.recall_timeout <= received);
        if current != epoch {
            if !overdue {
                known.wait_for_confirmation(received, &self.rules);
            }
            return Renewal::Changed { epoch: current };
        }
        if overdue && now < known.expiry {
            return Renewal::Overdue { until: known.expiry };
        }
        if overdue {
            self.revoke_shared(session);
            return Renewal::Changed { epoch: self.epoch(session).unwrap_or_default() };
        }
        known.renew(received, &self.rules);
        self.check_in(session);
        Renewal::Renewed { epoch, exclusive: self.rules.exclusive }
    }

    /// Records that the session holds no leases from an earlier epoch.
    pub(super) fn check_in(&mut self, session: SessionId) {
        if self.unchecked.remove(&session) && self.unchecked.is_empty() {
            self.outputs.extend(self.pending.keys().map(|change| Output::Wake(*change)));
        }
    }

    /// Revokes the session's shared leases. The leases must have expired, so that the client no longer uses them.
    pub(super) fn revoke_shared(&mut self, session: SessionId) {
        self.start_epoch(session);
        self.outputs.insert(Output::GaveUp(session));
    }

    fn start_epoch(&mut self, session: SessionId) {
        let Some(known) = self.sessions.get_mut(&session) else { return };
        known.next_epoch();
        self.unchecked.insert(session);
        self.holders.drop_leases(session);
        let shared: Vec<u64> = known.recalls.of_kind(Kind::Shared).map(|(ticket, _)| ticket).collect();
        for ticket in shared {
            self.resolve(session, ticket);
        }
        self.outputs.insert(Output::Notify(session));
    }

    /// Returns the epoch under which shared leases are granted to the session.
    pub fn epoch(&self, session: SessionId) -> Option<LeaseGeneration> {
        self.sessions.get(&session).map(|known| known.epoch(self.term))
    }

    /// Returns the session's outstanding recalls of the inode, with their tickets.
    pub(super) fn recalls_of(&self, session: SessionId, inode: InodeId) -> impl Iterator<Item = (u64, &Recall)> {
        self.sessions.get(&session).into_iter().flat_map(move |known| known.recalls.of_inode(inode))
    }

    pub(super) fn has_recall(&self, session: SessionId, inode: InodeId, kind: Kind) -> bool {
        self.recalls_of(session, inode).any(|(_, recall)| recall.kind() == kind)
    }

    /// Grants the session shared leases on the inodes. The caller must call this function before it reads the data for
    /// the response. Returns the inodes on which no lease was granted. No lease is granted while a pending mutation
    /// blocks leases on the inode, or while the session's lease on the inode is being recalled. A lease is also refused
    /// if it is unlikely to pay for its recall, or if the session has too many leases.
    pub fn grant(&mut self, session: SessionId, inodes: &[InodeId], now: Duration) -> Vec<InodeId> {
        inodes.iter().for_each(|inode| self.contention.queried(*inode, session, now, &self.rules));
        let is_rejected = |inode: &&InodeId| !self.try_grant(session, **inode, now);
        inodes.iter().filter(is_rejected).copied().collect()
    }

    pub(super) fn try_grant(&mut self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        let may_hold = self.sessions.get(&session).is_some_and(Session::may_hold);
        let holding = self.holders.of(session, inode);
        // The next change recalls a session that keeps entries in any case.
        let free = !self.mutation_fences.contains_key(&inode)
            && (holding.keeps_entries || self.contention.allows_shared(inode, session, now, &self.rules));
        let granted = may_hold && free && holding.recalls == 0 && (holding.leased || self.make_room(session));
        if granted {
            self.holders.change(session, inode, |holding| (holding.leased, holding.open) = (true, false));
        }
        granted
    }

    /// Handles a request in which the session returns leases that were granted under `epoch`, and removes these
    /// leases. A delayed duplicate of such a request is ignored. A request counts as a duplicate if its epoch is not
    /// current, or if its `number` is not higher than the number of the previous request.
    pub fn return_leases(&mut self, session: SessionId, epoch: LeaseGeneration, number: u64, inodes: &[InodeId]) {
        let term = self.term;
        let Some(known) = self.sessions.get_mut(&session) else { return };
        if known.epoch(term) == epoch && known.returned < number {
            known.returned = number;
            self.release(session, inodes);
        }
    }

    /// Removes the session's leases on the inodes. The caller uses this function when the client has returned the
    /// leases, or when the leases were granted but the client will never be told.
    pub fn release(&mut self, session: SessionId, inodes: &[InodeId]) {
        for inode in inodes {
            self.holders.change(session, *inode, |holding| (holding.leased, holding.open) = (false, false));
        }
    }

    /// Returns the recalls to send to the session now.
    pub fn take_recalls(&mut self, session: SessionId, now: Duration) -> Vec<LeaseRecall> {
        let Some(known) = self.sessions.get_mut(&session) else { return Vec::new() };
        known.recalls.take(now, self.rules.redeliver, tunables().recalls_per_poll)
    }

    /// Records that the session has completed a recall. Returns how long the recall took, or None if the recall with
    /// the ID `ticket` is no longer outstanding.
    pub fn recall_done(&mut self, session: SessionId, ticket: u64, open: bool, now: Duration) -> Option<Duration> {
        let (inode, recall) = self.acknowledge(session, ticket, open)?;
        if open {
            self.keep_part(session, inode, &recall);
        }
        if recall.kind() == Kind::Released {
            // No lease was granted while the recall was outstanding, so the client has nothing cached. The response
            // therefore also serves the shared recalls that have taken the place of this one.
            self.holders.change(session, inode, |holding| holding.leased = false);
            let is_served = |other: &Recall| other.kind() == Kind::Shared && other.last_name <= recall.last_name;
            let others = self.recalls_of(session, inode);
            let served: Vec<u64> = others.filter(|(_, other)| is_served(other)).map(|(ticket, _)| ticket).collect();
            for ticket in served {
                self.acknowledge(session, ticket, open);
            }
        }
        Some(now.saturating_sub(recall.issued))
    }

    fn acknowledge(&mut self, session: SessionId, ticket: u64, open: bool) -> Option<(InodeId, Recall)> {
        let (inode, recall) = self.resolve(session, ticket)?;
        if open {
            for waiter in &recall.waiters {
                let removes = recall.last_name && self.removals.contains(&(inode, *waiter));
                if let Some(change) = self.pending.get_mut(waiter).filter(|_| removes) {
                    change.openers.insert(session);
                }
            }
            self.holders.change(session, inode, |holding| holding.open = true);
        }
        Some((inode, recall))
    }

    pub(super) fn resolve(&mut self, session: SessionId, ticket: u64) -> Option<(InodeId, Recall)> {
        let known = self.sessions.get_mut(&session)?;
        let (inode, recall) = known.recalls.remove(ticket)?;
        self.holders.change(session, inode, |holding| holding.recalls = holding.recalls.saturating_sub(1));
        self.stop_waiting(&recall.waiters, (session, recall.kind(), ticket));
        // A keep-alive may be waiting for this recall to be resolved.
        self.outputs.insert(Output::Notify(session));
        Some((inode, recall))
    }

    /// Ends the wait of mutations for one recall, and wakes those that wait for nothing else.
    pub(super) fn stop_waiting(&mut self, waiters: &BTreeSet<MutationId>, recall: (SessionId, Kind, u64)) {
        for id in waiters {
            let Some(change) = self.pending.get_mut(id) else { continue };
            if change.awaits.remove(&recall) && change.awaits.is_empty() {
                self.outputs.insert(Output::Wake(*id));
            }
        }
    }
}
