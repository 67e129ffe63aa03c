//! Pending mutations, their fences, and the recalls that they wait for. A mutation fence prevents the leader from
//! granting leases on an inode. A fence is not a lock: several mutations may have a fence on the same inode, because
//! the Raft log alone decides their order.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::RecallOptions;

use super::pending_mutation::{Kind, MutationId, Need, PendingMutation, Readiness};
use super::recall::Recall;
use super::table::{LeaseTable, Output};

impl LeaseTable {
    /// Returns whether a mutation may acquire the exclusive lease on an inode for the session that sent the mutation.
    /// Returns false while another request is waiting for the inode, or if the lease is unlikely to pay for its
    /// recall.
    pub fn may_take_exclusive(&self, change: MutationId, inode: InodeId, now: Duration) -> bool {
        let Some(sender) = self.pending.get(&change).map(|change| change.sender) else { return false };
        let recalled = self.holders.of(sender, inode).recalls > 0;
        !self.shares_fence(change, inode)
            && !recalled
            && self.contention.allows_exclusive(inode, sender, now, &self.rules)
    }

    /// Registers a mutation of a session, or a query that needs to recall a lease.
    pub fn begin(&mut self, sender: SessionId) -> MutationId {
        let id = MutationId(self.next_mutation);
        self.next_mutation += 1;
        self.pending.insert(id, PendingMutation::new(sender));
        id
    }

    /// Registers a mutation or query that does not come from a session.
    pub fn begin_without_session(&mut self) -> MutationId {
        // No session has this number.
        self.begin(SessionId(u64::MAX))
    }

    /// Returns whether a mutation or query of the session is registered.
    pub fn has_pending(&self, sender: SessionId) -> bool {
        self.pending.values().any(|change| change.sender == sender)
    }

    /// Makes the clients drop their cached data about the inodes. The leader does not wait for the clients' responses.
    pub fn recall_shared(&mut self, inodes: &BTreeSet<InodeId>, now: Duration) {
        let need =
            |inode| Need { inode, change: true, last_name: false, open: false, suspended: false, exclusive: None };
        self.recall_without_waiting(&inodes.iter().copied().map(need).collect::<Vec<_>>(), now);
    }

    /// Issues the recalls for `needs`. No request waits for them, so they never lead to an expiry.
    pub fn recall_without_waiting(&mut self, needs: &[Need], now: Duration) {
        let id = self.begin_without_session();
        self.need(id, needs, now);
        self.abandon(id);
    }

    /// Returns whether another mutation also has a mutation fence on the inode. If so, the other mutation may be about
    /// to acquire the exclusive lease.
    pub fn shares_fence(&self, id: MutationId, inode: InodeId) -> bool {
        let own = self.pending.get(&id).is_some_and(|change| change.fenced.contains(&inode));
        self.mutation_fences.get(&inode).copied().unwrap_or(0) > u32::from(own)
    }

    /// Returns whether a session other than `session` has the file open, or may have it open. Only sessions without a
    /// lease on the file are considered.
    pub fn is_open_elsewhere(&self, session: SessionId, inode: InodeId) -> bool {
        self.holders.on(inode).any(|(holder, on)| holder != session && on.open)
    }

    /// Asks the other sessions that are recorded as having a file open whether they still do. No client reports that
    /// it has closed such a file. Must be called after [`Self::need`], and does nothing unless that has set a fence.
    pub fn recheck_open(&mut self, id: MutationId, inode: InodeId, now: Duration) {
        let Some(sender) = self.pending.get(&id).map(|change| change.sender) else { return };
        let openers = self.holders.on(inode).filter(|(session, on)| *session != sender && on.open);
        for session in openers.map(|(session, _)| session).collect::<Vec<_>>() {
            self.recall_shared_for(id, session, inode, now);
        }
    }

    /// Sets the mutation fences and issues the recalls for the inodes in `needs`. The caller may call this again with
    /// more inodes.
    pub fn need(&mut self, id: MutationId, needs: &[Need], now: Duration) {
        let Some(mut change) = self.pending.remove(&id) else { return };
        for need in needs {
            if need.change && change.fenced.insert(need.inode) {
                *self.mutation_fences.entry(need.inode).or_default() += 1;
            }
            if need.last_name {
                change.last_names.insert(need.inode, *need);
                self.removals.insert((need.inode, id));
            }
            if need.last_name && need.open {
                change.openers.insert(change.sender);
            }
            self.contention.mutated(need.inode, change.sender, need.change, now, &self.rules);
            self.recall(id, &mut change, need, now);
        }
        self.pending.insert(id, change);
    }

    fn recall(&mut self, id: MutationId, change: &mut PendingMutation, need: &Need, now: Duration) {
        let mut holders: BTreeSet<SessionId> =
            need.exclusive.into_iter().filter(|holder| *holder != change.sender).collect();
        if need.change {
            let is_recalled =
                |session| self.recalls_of(session, need.inode).any(|(_, recall)| recall.kind() != Kind::Released);
            let known = self.holders.on(need.inode);
            let matters =
                known.filter(|(session, on)| on.leased || (on.open && need.last_name) || is_recalled(*session));
            holders.extend(matters.map(|(session, _)| session));
        }
        self.recall_from(holders, id, change, need, now);
    }

    /// Records that the session may have these files open without holding a lease on them. Before a mutation removes
    /// the last link to such a file, the leader asks the session whether the file is open. If a mutation is already
    /// waiting to remove that link, this function sends the question now, as a recall.
    pub fn record_open(&mut self, session: SessionId, inodes: &[InodeId], now: Duration) {
        if inodes.is_empty() || !self.sessions.contains_key(&session) {
            return;
        }
        for inode in inodes {
            self.holders.change(session, *inode, |holding| holding.open = true);
        }
        for inode in inodes {
            let removals = self.removals.range((*inode, MutationId(0))..=(*inode, MutationId(u64::MAX)));
            for id in removals.map(|(_, id)| *id).collect::<Vec<_>>() {
                self.recall_shared_for(id, session, *inode, now);
            }
        }
    }

    /// Makes a pending mutation wait until the session has dropped its cached state of an inode that the mutation
    /// changes. If the mutation removes the last link, the session is also asked whether it has the file open.
    pub(super) fn recall_shared_for(&mut self, id: MutationId, session: SessionId, inode: InodeId, now: Duration) {
        let Some(mut change) = self.pending.remove(&id) else { return };
        let changes = Need { inode, change: true, exclusive: None, last_name: false, suspended: false, open: false };
        if let Some(need) = change.last_names.get(&inode).copied().or(change.fenced.contains(&inode).then_some(changes))
        {
            self.recall_from([session], id, &mut change, &Need { exclusive: None, ..need }, now);
            // The new recall may have an earlier deadline than the others.
            self.outputs.insert(Output::Wake(id));
        }
        self.pending.insert(id, change);
    }

    fn recall_from(
        &mut self,
        holders: impl IntoIterator<Item = SessionId>,
        id: MutationId,
        change: &mut PendingMutation,
        need: &Need,
        now: Duration,
    ) {
        let mut conflict = false;
        for session in holders {
            let own = session == change.sender;
            // If the session that sent the mutation holds the exclusive lease, that lease is not recalled. Instead, the
            // session stops using its cache entry during the mutation. A recall would cause a deadlock. The session
            // must commit its buffered data to complete the recall, but those commits would wait for the recall.
            if own && (need.suspended || !need.change || need.exclusive == Some(session)) {
                continue;
            }
            let kind = if need.exclusive == Some(session) { Kind::Exclusive } else { Kind::Shared };
            let may_keep = kind == Kind::Shared && self.may_keep_part(session, need.inode);
            let same_data = may_keep && change.keeps_data;
            let scope = change.scopes.get(&need.inode).filter(|_| may_keep).cloned().unwrap_or_default();
            if self.is_beyond_prefix(session, need.inode, &scope) {
                continue;
            }
            let Some(known) = self.sessions.get_mut(&session) else { continue };
            if known.is_idle && kind == Kind::Shared {
                self.lose(session, need.inode);
                continue;
            }
            let allowed = RecallOptions {
                after_turn: kind == Kind::Exclusive && (change.in_turn || change.waits_alone),
                sole_waiter: kind == Kind::Exclusive && change.waits_alone,
                same_data,
            };
            let ticket =
                known.recalls.covering(need.inode, kind, need.last_name, allowed, &scope).unwrap_or_else(|| {
                    // A shared recall that accompanies or follows an exclusive one belongs to the same conflict.
                    let mut earlier = known.recalls.of_inode(need.inode).map(|(_, recall)| recall.kind());
                    conflict |= !own && (kind == Kind::Exclusive || earlier.all(|earlier| earlier == Kind::Shared));
                    drop(earlier);
                    let ticket = self.next_ticket;
                    self.next_ticket += 1;
                    let recall = Recall::new(kind, need.last_name, now).within(scope, allowed);
                    known.recalls.insert(need.inode, ticket, recall);
                    self.holders.change(session, need.inode, |holding| {
                        (holding.leased, holding.open) = (false, false);
                        holding.recalls += 1;
                    });
                    self.outputs.insert(Output::Notify(session));
                    ticket
                });
            if let Some(waiters) = known.recalls.waiters_mut(ticket) {
                waiters.insert(id);
            }
            change.awaits.insert((session, kind, ticket));
        }
        // The end of a turn, or a query's recall, counts only if the lease was wasted, which the release shows.
        let ends_turn = change.in_turn && need.exclusive.is_some_and(|holder| holder != change.sender);
        if conflict && need.change && !ends_turn {
            self.contention.recalled(need.inode, now, &self.rules);
        }
    }

    /// Returns whether the mutation may be proposed. If the mutation is waiting for a session whose leases have
    /// expired, this function revokes those leases.
    pub fn poll(&mut self, id: MutationId, now: Duration) -> Readiness {
        let Some(change) = self.pending.get(&id) else { return Readiness::Wait { until: None } };
        if now < self.settled && !self.unchecked.is_empty() && !change.fenced.is_empty() {
            return Readiness::Wait { until: Some(self.settled) };
        }
        let mut until: Option<Duration> = None;
        let mut waits = false;
        for (session, _, ticket) in change.awaited().collect::<Vec<_>>() {
            let Some(limit) = self.limit(session, ticket, now) else { continue };
            waits = true;
            until = [until, limit].into_iter().flatten().min();
        }
        let Some(change) = self.pending.get(&id) else { return Readiness::Wait { until: None } };
        if waits {
            return Readiness::Wait { until };
        }
        let mut keep_open = change.openers.clone();
        if !change.last_names.is_empty() {
            keep_open.extend(&self.unchecked);
        }
        Readiness::Ready { keep_open: keep_open.into_iter().collect() }
    }

    /// Returns None if the recall no longer needs a response. Otherwise returns `Some` with the deadline for the
    /// response, if a deadline is known.
    fn limit(&mut self, session: SessionId, ticket: u64, now: Duration) -> Option<Option<Duration>> {
        let known = self.sessions.get(&session)?;
        if known.recalls.get(ticket)?.kind() == Kind::Exclusive {
            return Some(None);
        }
        if now < known.expiry {
            return Some(Some(known.expiry));
        }
        self.revoke_shared(session);
        None
    }

    /// Completes a mutation that was applied and modified the inodes in `changed`. Removes the mutation's fences. Where
    /// possible, also grants leases on the changed inodes to the session that sent the mutation. Returns the inodes on
    /// which a lease was granted. The caller reads these inodes after this call.
    ///
    /// The session also keeps its existing leases until they are recalled. The client's kernel may still use data that
    /// is cached under these leases, such as directory entries that the mutation did not change.
    pub fn finish(&mut self, id: MutationId, changed: &[InodeId], now: Duration) -> Vec<InodeId> {
        let Some(change) = self.pending.get_mut(&id) else { return Vec::new() };
        let (sender, rivaled) = (change.sender, std::mem::take(&mut change.rivaled));
        self.abandon(id);
        changed
            .iter()
            .copied()
            .filter(|inode| !rivaled.contains(inode) && self.try_grant(sender, *inode, now))
            .collect()
    }

    /// Removes a mutation that has ended without changing anything. The caller must not call this function while the
    /// mutation may still be applied.
    pub fn abandon(&mut self, id: MutationId) {
        let Some(change) = self.pending.remove(&id) else { return };
        for (session, _, ticket) in change.awaits {
            if let Some(waiters) = self.sessions.get_mut(&session).and_then(|known| known.recalls.waiters_mut(ticket)) {
                waiters.remove(&id);
            }
        }
        for inode in change.last_names.keys() {
            self.removals.remove(&(*inode, id));
        }
        for inode in change.fenced.into_iter().chain(change.places) {
            if let Some(count) = self.mutation_fences.get_mut(&inode) {
                *count -= 1;
                if *count == 0 {
                    self.mutation_fences.remove(&inode);
                }
            }
        }
    }
}
