//! Chooses the metadata server for the next request. This is the leader if it is known. Otherwise the servers are tried
//! in turn, skipping those that failed recently. This module holds no connections and never waits.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::known_servers::KnownServers;

/// How long a failed server is avoided, provided that another server is available.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);

/// Tracks which server is believed to be the leader. All calls of a client share one instance.
#[derive(Debug)]
pub struct LeaderRoute {
    known: KnownServers,
    state: Mutex<RouteState>,
    changes: watch::Sender<SocketAddr>,
    /// Notified when another leader was found.
    found: watch::Sender<()>,
}

#[derive(Debug)]
struct RouteState {
    servers: Vec<Server>,
    current: SocketAddr,
}

#[derive(Debug)]
struct Server {
    address: SocketAddr,
    failed_at: Option<Instant>,
}

impl Server {
    fn new(address: SocketAddr) -> Self {
        Self { address, failed_at: None }
    }

    fn failed_lately(&self, now: Instant) -> bool {
        self.failed_at.is_some_and(|at| now.duration_since(at) < FAILURE_MEMORY)
    }
}

impl LeaderRoute {
    /// Creates a route that starts at the first known server. Returns `None` if there are no servers.
    pub fn new(known: KnownServers) -> Option<Self> {
        let servers = known.list();
        let current = *servers.first()?;
        let servers = servers.iter().copied().map(Server::new).collect();
        Some(Self {
            known,
            state: Mutex::new(RouteState { servers, current }),
            changes: watch::Sender::new(current),
            found: watch::Sender::new(()),
        })
    }

    /// Returns the server that requests should be sent to.
    pub fn current(&self) -> SocketAddr {
        self.state.lock().current
    }

    /// Returns the number of servers.
    pub fn server_count(&self) -> usize {
        self.state.lock().servers.len()
    }

    /// Returns all servers except the current one.
    pub fn others(&self) -> Vec<SocketAddr> {
        let state = self.state.lock();
        state.servers.iter().map(|server| server.address).filter(|address| *address != state.current).collect()
    }

    /// Subscribes to changes of the current server, so that a call can stop waiting for a server that is no longer
    /// current.
    pub fn subscribe(&self) -> watch::Receiver<SocketAddr> {
        self.changes.subscribe()
    }

    /// Records that `from` is not the leader. Switches to the server in `hint`, or to the next server if there is no
    /// hint or the hinted server failed recently. Returns true if the caller can retry immediately. That is the case if
    /// the route switched to the hinted server, or had already switched away from `from`.
    pub fn not_leader(&self, from: SocketAddr, hint: Option<SocketAddr>) -> bool {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.current != from {
            return true;
        }
        if let Some(hint) = hint.filter(|hint| *hint != from) {
            if !state.servers.iter().any(|server| server.address == hint) {
                state.servers.push(Server::new(hint));
            }
            if !state.servers.iter().any(|server| server.address == hint && server.failed_lately(now)) {
                state.current = hint;
                self.changes.send_replace(hint);
                return true;
            }
        }
        let next = Self::next(&state, from, now);
        state.current = next;
        self.changes.send_replace(next);
        false
    }

    /// Redirects all calls, including waiting ones, to a leader that another server has reported. The report is ignored
    /// if that leader failed recently, because the reporting server may not know about the failure yet.
    pub fn found(&self, leader: SocketAddr) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let is_known = state.servers.iter().any(|server| server.address == leader && !server.failed_lately(now));
        if is_known && state.current != leader {
            state.current = leader;
            self.changes.send_replace(leader);
            self.found.send_replace(());
        }
    }

    /// Subscribes to the discovery of a new leader. Subscribers are not notified when the route merely tries the next
    /// server after a failed call. That happens constantly while there is no leader.
    pub fn subscribe_found(&self) -> watch::Receiver<()> {
        self.found.subscribe()
    }

    /// Records that `from` did not respond, and switches to the next server if `from` is the current one.
    pub fn failed(&self, from: SocketAddr) {
        let now = Instant::now();
        let mut state = self.state.lock();
        for server in state.servers.iter_mut().filter(|server| server.address == from) {
            server.failed_at = Some(now);
        }
        if state.current == from {
            let next = Self::next(&state, from, now);
            state.current = next;
            self.changes.send_replace(next);
        }
    }

    /// Records that a server has responded, which clears its last failure.
    pub fn is_alive(&self, address: SocketAddr) {
        let mut state = self.state.lock();
        for server in state.servers.iter_mut().filter(|server| server.address == address) {
            server.failed_at = None;
        }
    }

    /// Replaces the list of servers with the leader's list. The current server stays in use even if the new list omits
    /// it.
    pub fn learn(&self, servers: &[SocketAddr]) {
        if servers.is_empty() {
            return;
        }
        self.known.learn(servers);
        let mut state = self.state.lock();
        let current = state.current;
        state.servers.retain(|server| servers.contains(&server.address) || server.address == current);
        for address in servers {
            if !state.servers.iter().any(|server| server.address == *address) {
                state.servers.push(Server::new(*address));
            }
        }
    }

    fn next(state: &RouteState, after: SocketAddr, now: Instant) -> SocketAddr {
        let count = state.servers.len();
        let position = state.servers.iter().position(|server| server.address == after).unwrap_or(count);
        let ring = || (1..=count).map(|step| &state.servers[(position + step) % count]);
        ring()
            .find(|server| server.address != after && !server.failed_lately(now))
            .or_else(|| ring().min_by_key(|server| server.failed_at))
            .map_or(after, |server| server.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn follows_hints_but_not_to_a_server_that_just_failed() {
        let route = LeaderRoute::new(vec![address(1), address(2), address(3)].into()).unwrap();
        assert!(route.not_leader(address(1), Some(address(3))));
        assert_eq!(route.current(), address(3));
        route.failed(address(3));
        assert_eq!(route.current(), address(1));
        assert!(!route.not_leader(address(1), Some(address(3))), "the old leader is dead");
        assert_eq!(route.current(), address(2));
    }

    #[test]
    fn goes_to_a_leader_that_was_found_but_not_to_the_dead_one() {
        let route = LeaderRoute::new(vec![address(1), address(2), address(3)].into()).unwrap();
        route.failed(address(1));
        assert_eq!(route.current(), address(2));
        route.found(address(1));
        assert_eq!(route.current(), address(2), "who named it does not know yet that it is dead");
        route.is_alive(address(1));
        route.found(address(1));
        assert_eq!(route.current(), address(1), "it has answered itself");
        route.failed(address(1));
        let mut waiting = route.subscribe_found();
        route.found(address(3));
        assert_eq!(route.current(), address(3));
        assert!(waiting.has_changed().unwrap());
        waiting.mark_unchanged();
        route.found(address(3));
        assert!(!waiting.has_changed().unwrap(), "nobody is disturbed in vain");
    }

    #[test]
    fn goes_round_when_all_failed() {
        let route = LeaderRoute::new(vec![address(1), address(2)].into()).unwrap();
        route.failed(address(1));
        route.failed(address(2));
        assert_eq!(route.current(), address(1), "the one whose failure is oldest");
    }

    #[test]
    fn a_late_failure_of_another_server_does_not_move_the_route() {
        let route = LeaderRoute::new(vec![address(1), address(2)].into()).unwrap();
        route.failed(address(2));
        assert_eq!(route.current(), address(1));
    }
}
