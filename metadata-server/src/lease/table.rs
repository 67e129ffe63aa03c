//! [`LeaseTable`] tracks the leases during one leader's term.
//!
//! The invariant is that a client may serve an inode from its cache only if one of these conditions holds:
//!
//! - The table records the client's session as a holder of a lease on the inode.
//! - The session has an unacknowledged recall for the inode.
//! - The session has not confirmed the current lease epoch, and its leases have not expired.
//!
//! A mutation is proposed only when none of these conditions holds for the inodes that the mutation affects. A mutation
//! fence then blocks new leases on those inodes until the mutation has been applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};
use cairn_proto::protocol::metadata::SessionEvent;
use cairn_proto::tunables::tunables;

use super::contention::{Access, Contention};
use super::holders::Holders;
use super::pending_mutation::{MutationId, PendingMutation};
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
    /// The session has made no progress on an exclusive recall for too long, and the caller must end the session.
    Evict(SessionId),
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
    /// Nothing was renewed, because the client's epoch is not the current one.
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
    Fenced,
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
    /// For each inode, the number of pending mutations that block new leases on it.
    pub(super) mutation_fences: BTreeMap<InodeId, u32>,
    pub(super) pending: BTreeMap<MutationId, PendingMutation>,
    pub(super) contention: Contention,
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
            mutation_fences: BTreeMap::new(),
            pending: BTreeMap::new(),
            contention: Contention::default(),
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
        self.sessions.get(&session).is_some_and(|known| !known.fenced)
    }

    /// Removes and returns the actions that have accumulated since the last call.
    pub fn drain(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs).into_iter().collect()
    }

    /// Records a session that was opened under this leader and therefore holds no leases.
    pub fn open_session(&mut self, session: SessionId, now: Duration) {
        self.sessions.entry(session).or_insert_with(|| Session::new(true, &self.rules, now));
    }

    /// Stops renewing and granting leases for the session. Returns the expiry times of the session's current leases.
    /// The caller must wait until these times have passed before it ends the session in the replicated state. No wait
    /// is needed if the client closes the session itself.
    pub fn fence(&mut self, session: SessionId) -> Option<LeaseExpiry> {
        let known = self.sessions.get_mut(&session)?;
        known.fenced = true;
        self.outputs.insert(Output::Notify(session));
        Some(LeaseExpiry { shared: known.expiry, exclusive: known.exclusive_expiry })
    }

    /// Removes a session that has ended in the replicated state and no longer uses any lease.
    pub fn end_session(&mut self, session: SessionId) {
        let Some(ended) = self.sessions.remove(&session) else { return };
        self.check_in(session);
        self.holders.remove(session);
        let waiters = ended.recalls.all().flat_map(|(_, recall)| recall.waiters.iter());
        self.outputs.extend(waiters.map(|change| Output::Wake(*change)));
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
        let Some(known) = self.sessions.get_mut(&session).filter(|known| !known.fenced) else {
            return Renewal::Fenced;
        };
        let current = known.epoch(self.term);
        if current != epoch {
            return Renewal::Changed { epoch: current };
        }
        let overdue = known.recalls.oldest(false).is_some_and(|issued| issued + self.rules.recall_timeout <= received);
        if overdue && now < known.expiry {
            return Renewal::Overdue { until: known.expiry };
        }
        if overdue {
            self.revoke_shared(session);
            return Renewal::Changed { epoch: self.epoch(session).unwrap_or_default() };
        }
        let exclusive = known.renew(received, &self.rules);
        self.check_in(session);
        Renewal::Renewed { epoch, exclusive }
    }

    /// Records that the session holds no leases from an earlier epoch.
    pub(super) fn check_in(&mut self, session: SessionId) {
        if self.unchecked.remove(&session) && self.unchecked.is_empty() {
            self.outputs.extend(self.pending.keys().map(|change| Output::Wake(*change)));
        }
    }

    /// Revokes the session's shared leases. The leases must have expired, so that the client no longer uses them.
    pub(super) fn revoke_shared(&mut self, session: SessionId) {
        let Some(known) = self.sessions.get_mut(&session) else { return };
        known.next_epoch();
        self.unchecked.insert(session);
        self.holders.drop_leases(session);
        let shared: Vec<u64> =
            known.recalls.all().filter(|(_, recall)| !recall.exclusive).map(|(ticket, _)| ticket).collect();
        for ticket in shared {
            self.resolve(session, ticket);
        }
        self.outputs.extend([Output::GaveUp(session), Output::Notify(session)]);
    }

    /// Returns the epoch under which shared leases are granted to the session.
    pub fn epoch(&self, session: SessionId) -> Option<LeaseGeneration> {
        self.sessions.get(&session).map(|known| known.epoch(self.term))
    }

    /// Records that the session has committed or released something, which shows that it is not stuck.
    pub fn progress(&mut self, session: SessionId, now: Duration) {
        if let Some(known) = self.sessions.get_mut(&session) {
            known.progress = known.progress.max(now);
        }
    }

    /// Records a client's report that it is still sending the data that recalls are waiting for. These reports count as
    /// progress only until `LeaseRules::sending` has passed since the oldest outstanding recall of an exclusive lease.
    /// Afterwards, only data that actually arrives counts as progress.
    pub fn is_sending(&mut self, session: SessionId, now: Duration) {
        let oldest = self.sessions.get(&session).and_then(|known| known.recalls.oldest(true));
        if oldest.is_some_and(|issued| now < issued + self.rules.sending) {
            self.progress(session, now);
        }
    }

    /// Grants the session shared leases on the inodes. The caller must call this function before it reads the data for
    /// the response. Returns the inodes on which no lease was granted. No lease is granted while a pending mutation
    /// blocks leases on the inode, or while the session's lease on the inode is being recalled. A lease is also refused
    /// if the inode's leases keep moving between clients, or if the session has too many leases.
    pub fn grant(&mut self, session: SessionId, inodes: &[InodeId], now: Duration) -> Vec<InodeId> {
        let is_rejected = |inode: &&InodeId| !self.try_grant(session, **inode, now);
        inodes.iter().filter(is_rejected).copied().collect()
    }

    pub(super) fn try_grant(&mut self, session: SessionId, inode: InodeId, now: Duration) -> bool {
        self.contention.access(inode, session, Access::Query, now, &self.rules);
        let may_hold = self.sessions.get(&session).is_some_and(Session::may_hold);
        let holding = self.holders.of(session, inode);
        let is_within_limit = holding.leased || self.holders.count(session) < self.rules.max_leases;
        let free = !self.mutation_fences.contains_key(&inode) && !self.contention.is_contended(inode, now);
        let granted = may_hold && is_within_limit && free && holding.recalls == 0;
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
    pub fn take_recalls(&mut self, session: SessionId, now: Duration) -> Vec<SessionEvent> {
        let Some(known) = self.sessions.get_mut(&session) else { return Vec::new() };
        known.recalls.take(now, self.rules.redeliver, tunables().recalls_per_poll)
    }

    /// Records that the session has completed a recall. Returns how long the recall took, or None if the recall with
    /// the ID `ticket` is no longer outstanding.
    pub fn recall_done(&mut self, session: SessionId, ticket: u64, open: bool, now: Duration) -> Option<Duration> {
        self.progress(session, now);
        let (inode, recall) = self.resolve(session, ticket)?;
        if open {
            for waiter in &recall.waiters {
                if let Some(change) = self.pending.get_mut(waiter).filter(|_| recall.last_name) {
                    change.openers.insert(session);
                }
            }
            self.holders.change(session, inode, |holding| holding.open = true);
        }
        Some(now.saturating_sub(recall.issued))
    }

    pub(super) fn resolve(&mut self, session: SessionId, ticket: u64) -> Option<(InodeId, Recall)> {
        let known = self.sessions.get_mut(&session)?;
        let (inode, recall) = known.recalls.remove(ticket)?;
        self.holders.change(session, inode, |holding| holding.recalls = holding.recalls.saturating_sub(1));
        self.outputs.extend(recall.waiters.iter().map(|change| Output::Wake(*change)));
        // A keep-alive may be waiting for this recall to be resolved.
        self.outputs.insert(Output::Notify(session));
        Some((inode, recall))
    }
}
