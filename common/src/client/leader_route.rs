//! Which metadata server to ask next: the leader as far as it is known, else one after another,
//! leaving out those that failed a moment ago. Keeps no connection and waits for nothing.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::known_servers::KnownServers;

/// A server that failed is not asked again for this long while another can be.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);

/// The way to the leader, shared by all calls of a client.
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
    /// Starts with the first of the servers; None if there are none.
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

    /// Whom to ask now.
    pub fn current(&self) -> SocketAddr {
        self.state.lock().current
    }

    /// How many servers there are.
    pub fn server_count(&self) -> usize {
        self.state.lock().servers.len()
    }

    /// All but the one to ask now.
    pub fn others(&self) -> Vec<SocketAddr> {
        let state = self.state.lock();
        state.servers.iter().map(|server| server.address).filter(|address| *address != state.current).collect()
    }

    /// Follows the route: a call that waits for a server that is no longer the one to ask gives up.
    pub fn subscribe(&self) -> watch::Receiver<SocketAddr> {
        self.changes.subscribe()
    }

    /// `from` does not lead. Goes to the hint unless that failed a moment ago, else to the next
    /// server. True: the hint was followed, there is no need to wait.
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

    /// Another server has named this one as the leader, which may be what it knew before that failed. All calls
    /// go there, also those that are waiting.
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

    /// Notified when another leader was found. Not of every change of the route: while nobody leads, each failed call
    /// makes one.
    pub fn subscribe_found(&self) -> watch::Receiver<()> {
        self.found.subscribe()
    }

    /// `from` did not answer.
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

    /// This server has answered: what failed before is forgotten.
    pub fn is_alive(&self, address: SocketAddr) {
        let mut state = self.state.lock();
        for server in state.servers.iter_mut().filter(|server| server.address == address) {
            server.failed_at = None;
        }
    }

    /// The addresses of the group, as the leader lists them; the current one stays in use.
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
