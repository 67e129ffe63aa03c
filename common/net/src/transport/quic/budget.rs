//! Limits the memory that a server uses for incoming requests and undelivered responses. Each peer has its own memory
//! budget, and the peer's requests wait when that budget is exhausted. A peer with many partially sent requests
//! therefore does not block other peers. The server does not read a request while the request waits. QUIC flow control
//! then stops the peer from sending more than one receive window of data per connection.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, VarInt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::CLOSE_TOO_MANY;
use crate::transport::PeerIdentity;
use cairn_proto::protocol::Role;
use cairn_runtime::machine::{Defaults, Machine};

/// Messages up to this size do not count against the budget. Their memory is still bounded, because a connection can
/// carry only a limited number of messages at once. Exempting small messages prevents a deadlock. Large requests could
/// use up the budget and then wait for a small message, which the server would have no budget left to receive.
const SMALL_BYTES: usize = 16 << 10;
/// The unit in which memory is counted.
const UNIT_BYTES: usize = 1 << 10;
/// The maximum number of connections of one peer from one address. Several processes may use the same certificate.
const PEER_CONNECTIONS: usize = 256;
/// At that limit, a new connection replaces one that has carried neither a request nor a ping for this long. The
/// process that opened the older connection may have been killed.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(2);
/// The receive window of a peer's connections beyond `Defaults::wide_connections`.
const NARROW_WINDOW_BYTES: u32 = 1 << 20;
/// The maximum number of connections of all peers together.
const ALL_CONNECTIONS: usize = 50_000;

/// The owner of a budget, which is one certificate on one machine.
type BudgetOwner = (Role, String, IpAddr);

/// The budgets of a server.
pub(super) struct Budgets {
    limits: Defaults,
    room: Budget,
    connections: AtomicUsize,
    accounts: Mutex<HashMap<BudgetOwner, Arc<Account>>>,
}

/// The resources that one `BudgetOwner` uses.
struct Account {
    room: Budget,
    connections: AtomicUsize,
    /// The connections by their IDs, each with the time of its last request.
    used: Mutex<HashMap<usize, (Instant, Connection)>>,
}

impl Account {
    /// Closes the connection that has been unused for the longest time, if it is replaceable.
    fn close_oldest(&self) -> bool {
        let mut used = self.used.lock();
        let oldest = used.iter().map(|(id, (at, _))| (*at, *id)).min();
        let oldest = oldest.filter(|(at, _)| at.elapsed() >= REPLACEABLE_AFTER).and_then(|(_, id)| used.remove(&id));
        oldest.map(|(_, connection)| connection.close(CLOSE_TOO_MANY, b"replaced by a newer connection")).is_some()
    }
}

struct Budget {
    requests: Arc<Semaphore>,
    answers: Arc<Semaphore>,
}

/// The registration of one connection in the peer's `Account`. Dropping this value removes the registration.
pub(super) struct Member {
    budgets: Arc<Budgets>,
    sharer: BudgetOwner,
    account: Arc<Account>,
    /// The connection's key in `Account::used`.
    id: usize,
}

/// A memory reservation, which is released when it is dropped.
pub(super) struct Taken {
    _permits: Option<[OwnedSemaphorePermit; 2]>,
}

impl Budget {
    fn new(bytes: usize) -> Self {
        let semaphore = || Arc::new(Semaphore::new(bytes / UNIT_BYTES));
        Self { requests: semaphore(), answers: semaphore() }
    }
}

impl Budgets {
    pub(super) fn new(machine: Machine) -> Arc<Self> {
        let limits = machine.defaults(0);
        let (peer_mib, all_peers_mib) = (limits.peer_bytes >> 20, limits.all_peers_bytes >> 20);
        tracing::info!(peer_mib, all_peers_mib, wide_connections = limits.wide_connections, "limits chosen for peers");
        let room = Budget::new(limits.all_peers_bytes);
        Arc::new(Self { limits, room, connections: AtomicUsize::new(0), accounts: Mutex::default() })
    }

    /// Registers a connection. Returns None if there are too many connections.
    pub(super) fn join(self: &Arc<Self>, peer: &PeerIdentity, connection: &Connection) -> Option<Member> {
        let mut member = self.admit((peer.role, peer.name.clone(), connection.remote_address().ip()))?;
        member.id = connection.stable_id();
        member.account.used.lock().insert(member.id, (Instant::now(), connection.clone()));
        if member.account.connections.load(Ordering::Relaxed) > self.limits.wide_connections {
            connection.set_receive_window(VarInt::from_u32(NARROW_WINDOW_BYTES));
        }
        Some(member)
    }

    fn admit(self: &Arc<Self>, sharer: BudgetOwner) -> Option<Member> {
        let mut accounts = self.accounts.lock();
        if self.connections.load(Ordering::Relaxed) >= ALL_CONNECTIONS {
            return None;
        }
        let new = || {
            Arc::new(Account {
                room: Budget::new(self.limits.peer_bytes),
                connections: AtomicUsize::new(0),
                used: Mutex::default(),
            })
        };
        let account = accounts.entry(sharer.clone()).or_insert_with(new).clone();
        if account.connections.load(Ordering::Relaxed) >= PEER_CONNECTIONS && !account.close_oldest() {
            return None;
        }
        account.connections.fetch_add(1, Ordering::Relaxed);
        self.connections.fetch_add(1, Ordering::Relaxed);
        Some(Member { budgets: self.clone(), sharer, account, id: 0 })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.account.used.lock().remove(&self.id);
        let mut accounts = self.budgets.accounts.lock();
        self.budgets.connections.fetch_sub(1, Ordering::Relaxed);
        if self.account.connections.fetch_sub(1, Ordering::Relaxed) == 1 {
            accounts.remove(&self.sharer);
        }
    }
}

impl Member {
    /// Records that the connection is in use.
    pub(super) fn note_request(&self) {
        if let Some((at, _)) = self.account.used.lock().get_mut(&self.id) {
            *at = Instant::now();
        }
    }

    /// Waits until memory for a request is available, and reserves it.
    pub(super) async fn request(&self, bytes: usize) -> Taken {
        take(&self.account.room.requests, &self.budgets.room.requests, bytes.min(self.budgets.limits.peer_bytes)).await
    }

    /// Waits until memory for a response is available, and reserves it.
    pub(super) async fn answer(&self, bytes: usize) -> Taken {
        take(&self.account.room.answers, &self.budgets.room.answers, bytes.min(self.budgets.limits.peer_bytes)).await
    }
}

/// Reserves memory from the peer's budget first and then from the total budget. A peer that has exhausted its own
/// budget therefore waits before it joins the queue for the total budget, and does not delay the other peers in that
/// queue.
async fn take(own: &Arc<Semaphore>, common: &Arc<Semaphore>, bytes: usize) -> Taken {
    if bytes <= SMALL_BYTES {
        return Taken { _permits: None };
    }
    let units = bytes.div_ceil(UNIT_BYTES) as u32;
    // This fails only if a semaphore is closed, and these are never closed.
    let own = own.clone().acquire_many_owned(units).await;
    let common = common.clone().acquire_many_owned(units).await;
    Taken { _permits: own.ok().zip(common.ok()).map(|(own, common)| [own, common]) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sharer(name: &str) -> BudgetOwner {
        (Role::Mount, name.to_owned(), IpAddr::from([192, 0, 2, 1]))
    }

    #[tokio::test(start_paused = true)]
    async fn who_uses_its_room_up_waits_and_nobody_else_does() {
        use_up(Machine::SMALL, 128 << 20).await;
        use_up(Machine { cores: 64, memory_bytes: 256 << 30 }, 1 << 30).await;
    }

    async fn use_up(machine: Machine, peer_bytes: usize) {
        let budgets = Budgets::new(machine);
        let (greedy, again) = (budgets.admit(sharer("greedy")).unwrap(), budgets.admit(sharer("greedy")).unwrap());
        let modest = budgets.admit(sharer("modest")).unwrap();
        let largest = 16 << 20;
        let mut held = Vec::new();
        for _ in 0..peer_bytes / largest {
            held.push(greedy.request(largest).await);
        }
        let soon = Duration::from_secs(1);
        assert!(tokio::time::timeout(soon, again.request(largest)).await.is_err(), "over another connection, too");
        assert!(tokio::time::timeout(soon, again.request(SMALL_BYTES)).await.is_ok(), "small ones always");
        assert!(tokio::time::timeout(soon, modest.request(largest)).await.is_ok(), "another peer");
        assert!(tokio::time::timeout(soon, again.answer(largest)).await.is_ok(), "the other direction");
        held.pop();
        assert!(tokio::time::timeout(soon, again.request(largest)).await.is_ok());
    }

    #[test]
    fn connections_are_limited_and_forgotten() {
        let budgets = Budgets::new(Machine::SMALL);
        let mut members: Vec<_> = (0..PEER_CONNECTIONS).map(|_| budgets.admit(sharer("one")).unwrap()).collect();
        assert!(budgets.admit(sharer("one")).is_none() && budgets.admit(sharer("other")).is_some());
        members.pop();
        assert!(budgets.admit(sharer("one")).is_some());
        drop(members);
        assert!(budgets.accounts.lock().is_empty() && budgets.connections.load(Ordering::Relaxed) == 0);
    }
}
