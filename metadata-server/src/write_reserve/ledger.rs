//! Divides the write reserve among the sessions. The ledger is kept only in memory: a new leader learns the space
//! reservations from the clients' reports.
//!
//! The ledger increases a reservation only if the total of all reservations then stays within the current budget. A
//! response that changes a reservation may be lost or still in flight. The leader then cannot know whether a client
//! uses the old or the new amount. The ledger therefore counts the larger of two amounts for each session: the amount
//! that the client last reported, and the amount in the leader's last response. Space is given to another session only
//! after its previous holder has reported a smaller reservation.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::write_reserve::{ReserveReport, ReserveShare};

/// The division of the budget among the sessions.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The budget in bytes, or None while it is unknown.
    budget: Option<u64>,
    /// The most that is granted in total whatever the budget is, because the metadata servers have little space.
    limit: Option<u64>,
    holders: BTreeMap<SessionId, Holder>,
    /// The sessions that were opened under an earlier leader and have not reported their reservations to this leader
    /// yet.
    unreported: BTreeSet<SessionId>,
    /// The sum of the amounts that count against the budget, over all sessions.
    counted: u64,
    /// The maximum reservation per session, chosen so that every session gets a fair share.
    cap: u64,
    /// The number of reports since the cap was computed.
    reports: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Holder {
    number: u64,
    held: u64,
    granted: u64,
    wanted: u64,
    full: bool,
}

impl Holder {
    fn counts(&self) -> u64 {
        self.held.max(self.granted)
    }
}

/// The totals of the ledger, for status reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The budget in bytes, or None while it is unknown.
    pub budget: Option<u64>,
    /// The total of the reservations that clients hold, or may believe that they hold.
    pub granted: u64,
    /// The number of sessions that have encountered full disks.
    pub full: u32,
}

impl Ledger {
    /// Creates the ledger of a new leader, given the sessions in the replicated state. No reservation can grow until
    /// each of these sessions has reported or ended.
    pub fn new(sessions: impl IntoIterator<Item = SessionId>) -> Self {
        Self { unreported: sessions.into_iter().collect(), ..Self::default() }
    }

    /// Sets or updates the budget.
    pub fn set_budget(&mut self, budget: u64) {
        if self.budget.replace(budget) != Some(budget) {
            self.divide();
        }
    }

    /// Sets or removes the limit. It takes effect with the next report of each session.
    pub fn set_limit(&mut self, limit: Option<u64>) {
        self.limit = limit;
    }

    /// Returns the number of sessions that are neither idle nor silent.
    pub fn sessions(&self) -> usize {
        self.holders.len() + self.unreported.len()
    }

    /// Returns whether a session may have buffered data.
    pub fn may_hold_data(&self, session: SessionId) -> bool {
        self.unreported.contains(&session) || self.holders.get(&session).is_some_and(|holder| holder.counts() > 0)
    }

    fn limited(&self, budget: u64) -> u64 {
        self.limit.map_or(budget, |limit| limit.min(budget))
    }

    /// Records a session that was opened under this leader.
    pub fn open(&mut self, session: SessionId) {
        self.holders.entry(session).or_default();
    }

    /// Records that a session was resumed. It keeps its reservation, but the numbers of its reports start at 1 again.
    pub fn resume(&mut self, session: SessionId) {
        self.holders.entry(session).or_default().number = 0;
    }

    /// Removes a session that has ended or has been silent for long, and releases its reservation. If the session
    /// reports again, its reservation counts again.
    pub fn end(&mut self, session: SessionId) {
        self.unreported.remove(&session);
        if let Some(holder) = self.holders.remove(&session) {
            self.counted -= holder.counts();
        }
    }

    /// Removes all sessions for which `is_open` returns false.
    pub fn retain(&mut self, mut is_open: impl FnMut(SessionId) -> bool) {
        let known = self.holders.keys().chain(&self.unreported);
        let gone: Vec<SessionId> = known.copied().filter(|session| !is_open(*session)).collect();
        gone.into_iter().for_each(|session| self.end(session));
    }

    /// Handles a client's report on its space reservation. The client must have made the report after it received all
    /// responses from previous leaders. Returns the session's new reservation. Returns None while the budget is
    /// unknown, in which case the client keeps its current reservation.
    pub fn report(&mut self, session: SessionId, report: ReserveReport) -> Option<ReserveShare> {
        let holder = self.holders.get(&session).copied().unwrap_or_default();
        self.unreported.remove(&session);
        if report.number <= holder.number {
            // The report is a duplicate. The client may still be waiting for the response to its newest report, so that
            // response is repeated.
            let full = self.budget == Some(0);
            return self.budget.map(|_| ReserveShare { granted: holder.granted, full });
        }
        let others = self.counted - holder.counts();
        let ReserveReport { number, held, wanted, full } = report;
        let mut holder = Holder { number, held, granted: held, wanted, full };
        self.holders.insert(session, holder);
        self.reports += 1;
        if self.reports >= self.holders.len() {
            self.divide();
        }
        let share = self.budget.map(|budget| {
            let free = self.limited(budget).saturating_sub(others);
            let most = if self.unreported.is_empty() { free } else { free.min(held) };
            ReserveShare { granted: wanted.min(self.cap).min(most), full: budget == 0 }
        });
        if let Some(share) = share {
            holder.granted = share.granted;
        }
        self.holders.insert(session, holder);
        self.counted = others + holder.counts();
        share
    }

    /// Returns the totals.
    pub fn totals(&self) -> Totals {
        let full = self.holders.values().filter(|holder| holder.full).count();
        Totals { budget: self.budget, granted: self.counted, full: u32::try_from(full).unwrap_or(u32::MAX) }
    }

    /// Computes the cap for max-min fairness: sessions that want less than the cap get what they want, and all other
    /// sessions get equal shares.
    fn divide(&mut self) {
        self.reports = 0;
        let mut wanted: Vec<u64> = self.holders.values().map(|holder| holder.wanted).collect();
        wanted.sort_unstable();
        let mut left = self.limited(self.budget.unwrap_or(0));
        let mut sharers = wanted.len() as u64;
        self.cap = left;
        for wanted in wanted {
            self.cap = left / sharers;
            if wanted > self.cap {
                return;
            }
            left -= wanted;
            sharers -= 1;
        }
        // The budget covers all requests.
        self.cap = u64::MAX;
    }
}
