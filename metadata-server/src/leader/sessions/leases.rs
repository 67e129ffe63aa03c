//! Wraps the leader's lease table, and wakes the requests that wait for changes to the table: polls, keep-alives and
//! pending mutations. The table decides which requests to wake. The rules are in [`crate::lease`]. Every call holds a
//! single lock briefly, and never waits while it holds that lock.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::{LeaseRecall, SessionEvent};
use cairn_runtime::telemetry::metric_names as names;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::lease::{LeaseTable, MutationId, Output};

/// The maximum number of inodes that [`Leases::in_pieces`] handles while it holds the lock once.
const INODES_PER_LOCK: usize = 256;

/// The leases during one leader's term.
pub(crate) struct Leases {
    state: Mutex<State>,
}

struct State {
    table: LeaseTable,
    /// Wakes a session's waiting polls and keep-alives. They are woken when the session's recalls change, when the
    /// state of its lease renewal changes, and when the session ends.
    sessions: HashMap<SessionId, Arc<Notify>>,
    /// Wakes a waiting mutation when the mutation should check the lease table again.
    mutations: HashMap<MutationId, Arc<Notify>>,
}

impl Leases {
    pub(crate) fn new(table: LeaseTable) -> Self {
        let state = State { table, sessions: HashMap::new(), mutations: HashMap::new() };
        Self { state: Mutex::new(state) }
    }

    /// Runs `work` on the table, and then wakes the affected requests.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let mut state = self.lock();
        let result = work(&mut state.table);
        self.notify(&mut state);
        result
    }

    /// Works like [`Self::with`] for inodes that are independent of each other. Requests that wait for the table get
    /// their turn between the pieces.
    pub(crate) fn in_pieces(&self, inodes: &[InodeId], mut work: impl FnMut(&mut LeaseTable, &[InodeId])) {
        for piece in inodes.chunks(INODES_PER_LOCK) {
            let mut state = self.lock();
            work(&mut state.table, piece);
            self.notify(&mut state);
            if piece.len() == INODES_PER_LOCK {
                // After an ordinary unlock, this thread would have the lock again before a waiting thread wakes up.
                MutexGuard::unlock_fair(state);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.try_lock().unwrap_or_else(|| {
            let (waits, begun) = (metrics::histogram!(names::LEASE_TABLE_WAIT_SECONDS), Instant::now());
            let state = self.state.lock();
            waits.record(begun.elapsed().as_secs_f64());
            state
        })
    }

    fn notify(&self, state: &mut State) {
        for output in state.table.drain() {
            match output {
                Output::Notify(session) => {
                    if let Some(notify) = state.sessions.get(&session) {
                        notify.notify_waiters();
                    }
                }
                Output::Wake(mutation) => {
                    if let Some(notify) = state.mutations.get(&mutation) {
                        notify.notify_one();
                    }
                }
                Output::GaveUp(session) => {
                    tracing::warn!(
                        %session,
                        "a client did not answer a recall in time; invalidated all of its shared leases"
                    );
                    metrics::counter!(names::LEASE_GIVEN_UP).increment(1);
                }
            }
        }
    }

    /// Begins a mutation and runs `work` for it under the same lock. Returns None if the session is unknown or is being
    /// ended.
    pub(crate) fn begin<T>(
        &self,
        sender: SessionId,
        work: impl FnOnce(&mut LeaseTable, MutationId) -> T,
    ) -> Option<(MutationId, T)> {
        self.with(|table| {
            table.is_live(sender).then(|| {
                let id = table.begin(sender);
                (id, work(table, id))
            })
        })
    }

    /// Returns the `Notify` that signals when the mutation should check the lease table again. The caller must get the
    /// `Notify` before it checks the table, so that no notification is missed.
    pub(crate) fn mutation_notify(&self, id: MutationId) -> Arc<Notify> {
        self.lock().mutations.entry(id).or_default().clone()
    }

    /// Runs the final `work` for a mutation, and removes its `Notify`.
    pub(crate) fn end<T>(&self, id: MutationId, work: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let mut state = self.lock();
        let result = work(&mut state.table);
        state.mutations.remove(&id);
        self.notify(&mut state);
        result
    }

    /// Returns the `Notify` that signals when the session's recalls or renewal have changed, or when the session has
    /// ended. The caller must call `notified()` before it checks the table.
    pub(crate) fn session_notify(&self, session: SessionId) -> Arc<Notify> {
        self.lock().sessions.entry(session).or_default().clone()
    }

    /// Waits until `take` returns events for a session. It is called again whenever the session is notified.
    pub(crate) async fn next_events(
        &self,
        session: SessionId,
        take: impl Fn() -> Vec<SessionEvent>,
    ) -> Vec<SessionEvent> {
        let notify = self.session_notify(session);
        loop {
            let notified = notify.notified();
            let events = take();
            if !events.is_empty() {
                return events;
            }
            notified.await;
        }
    }

    /// Returns the recalls to send to a session now.
    pub(crate) fn take_recalls(&self, session: SessionId, now: Duration) -> Vec<LeaseRecall> {
        let recalls = self.with(|table| table.take_recalls(session, now));
        if !recalls.is_empty() {
            metrics::counter!(names::LEASE_RECALLS).increment(recalls.len() as u64);
        }
        recalls
    }

    /// Removes a session that has ended in the replicated state.
    pub(crate) fn end_session(&self, session: SessionId) {
        let mut state = self.lock();
        state.table.end_session(session);
        self.notify(&mut state);
        state.sessions.remove(&session);
    }

    /// Wakes and removes the waiters of sessions that are no longer in the replicated state.
    pub(crate) fn retain(&self, exists: impl Fn(SessionId) -> bool) {
        let mut state = self.lock();
        state.sessions.retain(|session, notify| {
            let stays = exists(*session);
            if !stays {
                notify.notify_waiters();
            }
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::LeaseRules;

    #[test]
    fn a_waiting_thread_gets_the_table_between_two_pieces() {
        let leases = Leases::new(LeaseTable::new(LeaseRules::default(), 1, Duration::ZERO, [SessionId(1)]));
        let (inodes, start, mut had_turn) =
            (vec![InodeId::ROOT; 3000 * INODES_PER_LOCK], std::sync::Once::new(), false);
        let end_session = || leases.end_session(SessionId(1));
        std::thread::scope(|scope| {
            leases.in_pieces(&inodes, |table, _| {
                start.call_once(|| drop(scope.spawn(end_session)));
                had_turn = !table.is_live(SessionId(1));
                if !had_turn {
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
        });
        assert!(had_turn);
    }

    #[test]
    fn the_table_is_locked_once_for_each_piece() {
        let leases = Leases::new(LeaseTable::new(LeaseRules::default(), 1, Duration::ZERO, [SessionId(1)]));
        for (count, locks) in [(0, 0), (INODES_PER_LOCK, 1), (INODES_PER_LOCK + 1, 2)] {
            let (inodes, mut pieces) = (Vec::from_iter((0..count as u64).map(InodeId)), Vec::new());
            leases.in_pieces(&inodes, |_, piece| pieces.push(piece.to_vec()));
            assert_eq!((pieces.len(), pieces.concat()), (locks, inodes));
        }
    }
}
