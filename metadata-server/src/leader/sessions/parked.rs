//! The requests that the leader has answered with `Busy`. Each keeps its mutation fence and its place in a
//! queue until the client repeats it, or until a short time has passed. The client is woken through its event poll.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::metadata::SessionEvent;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::leases::Leases;
use super::turn_queues::QueuePlace;
use crate::lease::MutationId;

/// A session and one of its requests.
pub(crate) type Key = (SessionId, RequestId);

/// The parked requests during one leader's term.
#[derive(Default)]
pub(crate) struct ParkedRequests(Mutex<State>);

#[derive(Default)]
struct State {
    requests: BTreeMap<Key, Parked>,
    /// The requests whose wake the next poll must deliver.
    due: BTreeSet<Key>,
}

struct Parked {
    fence: MutationId,
    place: Option<Arc<QueuePlace>>,
    /// Dropping this sender ends the task that watches the fence.
    _watched: oneshot::Sender<()>,
}

impl ParkedRequests {
    /// Records a request. The returned receiver completes when the request is repeated.
    pub(crate) fn insert(&self, key: Key, fence: MutationId, place: Option<Arc<QueuePlace>>) -> oneshot::Receiver<()> {
        let (sender, repeated) = oneshot::channel();
        self.0.lock().requests.insert(key, Parked { fence, place, _watched: sender });
        repeated
    }

    /// Removes the fence of a request that is being repeated. The request would otherwise yield to its own fence.
    /// Returns the request's place in a queue.
    pub(crate) fn take_over(&self, leases: &Leases, key: Key) -> Option<Arc<QueuePlace>> {
        let (fence, place) = self.0.lock().requests.get(&key).map(|parked| (parked.fence, parked.place.clone()))?;
        self.remove(key, fence);
        leases.end(fence, |table| table.abandon(fence));
        place
    }

    /// Forgets a request, unless a later attempt has replaced it.
    pub(crate) fn remove(&self, key: Key, fence: MutationId) {
        let mut state = self.0.lock();
        if state.requests.get(&key).is_some_and(|parked| parked.fence == fence) {
            state.requests.remove(&key);
            state.due.remove(&key);
        }
    }

    /// Tells the client to repeat a request.
    pub(crate) fn wake(&self, leases: &Leases, key: Key) {
        {
            let mut state = self.0.lock();
            if state.requests.contains_key(&key) {
                state.due.insert(key);
            }
        }
        leases.session_notify(key.0).notify_waiters();
    }

    /// Waits until there are wakes to deliver to a session.
    pub(crate) async fn next(&self, leases: &Leases, session: SessionId) -> Vec<SessionEvent> {
        leases.next_events(session, || self.take(session)).await
    }

    fn take(&self, session: SessionId) -> Vec<SessionEvent> {
        let mut state = self.0.lock();
        let due = state.due.extract_if((session, RequestId(0))..=(session, RequestId(u64::MAX)), |_| true);
        due.take(tunables().recalls_per_poll).map(|(_, request)| SessionEvent::Wake(request)).collect()
    }
}
