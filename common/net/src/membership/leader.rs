//! Finds the metadata leader by following the `NotLeader` responses of the other servers. A [`Leader`] remembers the
//! leader between requests, and retries until a deadline. A [`Round`] is a single pass over the servers, for callers
//! that need the outcome at each server or must not repeat a request.
//!
//! The leader may delay a request while it waits for other clients. Such a leader is not treated as failed, as long as
//! it responds to other requests.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::known_servers::KnownServers;
use super::leader_route::LeaderRoute;
use super::leader_search::LeaderSearch;
use crate::transport::{Answer, Call, Transport, TransportError};
use cairn_proto::codec::CodecError;
use cairn_proto::protocol::ServiceError;
use cairn_runtime::backoff::Backoff;

/// The delays after failed attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(200));

/// The leader normally answers certain requests immediately. If such a request takes this long, the leader may be dead.
/// The value is a tenth of the failover time, and many times the normal response time.
pub const SLOW_LEADER_THRESHOLD: Duration = Duration::from_millis(150);

/// The reason why no metadata leader accepted a request.
#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    /// No leader responded in time.
    #[error("no metadata leader answered within {waited:?}; last tried: {tried}")]
    TimedOut {
        /// How long the call waited.
        waited: Duration,
        /// The last server that was tried, and its error.
        tried: String,
    },
    /// The leader rejected the request, so retrying will not help.
    #[error("the metadata leader refused the request: {0}")]
    Refused(TransportError),
}

/// How quickly a call searches for the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// An application may be waiting for the response.
    Prompt,
    /// Thousands of processes send such requests, so the attempts are paced by [`LeaderSearch`].
    Routine,
}

/// Sends requests to the current leader.
pub struct Leader {
    transport: Arc<dyn Transport>,
    /// The server that is believed to be the leader.
    pub route: LeaderRoute,
    /// Paces the attempts while the leader is unknown.
    pub search: LeaderSearch,
    /// Returns whether an error ends a call. A wrong certificate does so only after as many attempts as there are
    /// servers, and another protocol only if a majority of the servers speaks it.
    is_final: fn(&TransportError) -> bool,
    /// The server that responded last, and the time of its response.
    answered: Mutex<Option<(SocketAddr, Instant)>>,
}

impl Leader {
    /// Starts with the first of the known servers. Returns `None` if there are no servers.
    pub fn new(
        transport: Arc<dyn Transport>,
        servers: KnownServers,
        is_final: fn(&TransportError) -> bool,
    ) -> Option<Self> {
        let search = servers.search.clone();
        Some(Self { transport, route: LeaderRoute::new(servers)?, search, is_final, answered: Mutex::new(None) })
    }

    /// Sends a request to the current leader, and retries until there is a definite response or `deadline` passes.
    /// `call.timeout` limits each attempt. `on_retry` receives the description of each failed attempt.
    pub async fn call<R>(
        &self,
        call: Call,
        urgency: Urgency,
        deadline: Instant,
        decode: impl Fn(&[u8]) -> Result<R, CodecError>,
        on_retry: impl Fn(&str),
    ) -> Result<R, LeaderError> {
        let begun = Instant::now();
        let (mut backoff, mut identity_refusals, mut tried) = (BACKOFF, 0, String::from("nobody"));
        // The errors of the servers that speak another protocol.
        let mut incompatible = BTreeMap::<SocketAddr, String>::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let errors = Vec::from_iter(incompatible.into_values());
                if let Some(error) = errors.first().filter(|_| !errors.contains(&tried)) {
                    tried = format!("{tried}; also {error}");
                }
                return Err(LeaderError::TimedOut { waited: begun.elapsed(), tried });
            }
            let (address, attempted) = (self.route.current(), Instant::now());
            let attempt = self.attempt(address, Call { timeout: call.timeout.min(left), ..call.clone() }).await;
            let invalid = |error| Miss::Failed(TransportError::invalid(address, error));
            let wait = match attempt.and_then(|answer| decode(&answer.header).map_err(invalid)) {
                Ok(reply) => {
                    *self.answered.lock() = Some((address, Instant::now()));
                    self.search.set_found(address);
                    return Ok(reply);
                }
                Err(Miss::GivenUp(why)) => {
                    tried = format!("no answer from {address}: {why}");
                    true
                }
                Err(Miss::Failed(error)) => {
                    let is_conclusive = match error {
                        TransportError::Identity { .. } => {
                            identity_refusals += 1;
                            identity_refusals >= self.route.server_count()
                        }
                        TransportError::OtherProtocol { .. } => {
                            incompatible.insert(address, error.to_string());
                            incompatible.len() > self.route.server_count() / 2
                        }
                        _ => true,
                    };
                    if is_conclusive && (self.is_final)(&error) {
                        return Err(LeaderError::Refused(error));
                    }
                    tried = error.to_string();
                    self.leave(address, attempted, &error)
                }
            };
            on_retry(&tried);
            let mut found = self.route.subscribe_found();
            let (is_first, delay) = (backoff == BACKOFF, backoff.next_delay());
            if wait || !is_first {
                let jitter = delay.mul_f64(0.5 + rand::random::<f64>() / 2.0);
                let pause = jitter.min(deadline.saturating_duration_since(Instant::now()));
                let _ = tokio::time::timeout(pause, found.changed()).await;
            }
            if wait && urgency == Urgency::Routine {
                let _ = tokio::time::timeout_at(deadline, self.search.before_attempt()).await;
            }
        }
    }

    /// Switches to another server after a failed attempt, if that can help. Returns true if the caller should wait
    /// before retrying, because no better server is known.
    fn leave(&self, address: SocketAddr, attempted: Instant, error: &TransportError) -> bool {
        let has_answered = || self.answered.lock().is_some_and(|(who, when)| who == address && when > attempted);
        match error {
            TransportError::Refused { error: ServiceError::NotLeader { leader }, .. } => {
                !self.route.not_leader(address, *leader)
            }
            // The server is not marked as failed, because it is alive and may be a new leader that is not ready yet.
            TransportError::Refused { error: ServiceError::Unavailable { .. }, .. } => {
                !self.route.not_leader(address, None)
            }
            // A server that has responded to another call in the meantime is alive and acts as the leader.
            TransportError::NoAnswer { .. } if has_answered() => true,
            _ => {
                self.route.failed(address);
                !matches!(error, TransportError::Identity { .. })
            }
        }
    }

    /// Makes one attempt to send the request to one server.
    async fn attempt(&self, address: SocketAddr, call: Call) -> Result<Answer, Miss> {
        let (timeout, mut route) = (call.timeout, self.route.subscribe());
        let answer = tokio::select! {
            answer = self.transport.call(address, call) => answer,
            _ = route.wait_for(|current| *current != address) => {
                return Err(Miss::GivenUp("the client switched to another server"));
            }
            () = tokio::time::sleep(timeout) => {
                Err(TransportError::NoAnswer { address, reason: format!("timed out after {timeout:?}") })
            }
        };
        answer.map_err(|error| match error {
            TransportError::NoAnswer { .. } | TransportError::Unreachable { .. } if timeout < SLOW_LEADER_THRESHOLD => {
                Miss::GivenUp("the request reached its deadline")
            }
            error => Miss::Failed(error),
        })
    }
}

/// The reason why an attempt has no response.
enum Miss {
    /// The attempt was abandoned for a reason unrelated to the server's health. The server must not be marked as
    /// failed, because the caller would then avoid it for one second. If the server became the next leader during that
    /// second, the whole cluster would have to wait for this caller.
    GivenUp(&'static str),
    Failed(TransportError),
}

/// One pass over the metadata servers in search of the leader. The caller sends the requests.
#[derive(Debug)]
pub struct Round {
    waiting: VecDeque<SocketAddr>,
    asked: Vec<SocketAddr>,
    failures: Vec<(SocketAddr, TransportError)>,
}

impl Round {
    /// Begins a pass over these servers.
    pub fn new(servers: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self { waiting: servers.into_iter().collect(), asked: Vec::new(), failures: Vec::new() }
    }

    /// Returns a server that has not been asked yet. A server that another one has named as the leader comes first.
    pub fn next_server(&mut self) -> Option<SocketAddr> {
        self.waiting.retain(|server| !self.asked.contains(server));
        self.waiting.pop_front().inspect(|server| self.asked.push(*server))
    }

    /// Records the error of a server.
    pub fn failed(&mut self, server: SocketAddr, error: TransportError) {
        if let TransportError::Refused { error: ServiceError::NotLeader { leader: Some(leader) }, .. } = error {
            self.waiting.push_front(leader);
        }
        self.failures.retain(|(other, _)| *other != server);
        self.failures.push((server, error));
    }

    /// Returns the last error of each server, oldest first.
    pub fn failures(&self) -> &[(SocketAddr, TransportError)] {
        &self.failures
    }
}
