//! Sends the requests of a session to the current leader, and retries until there is a definite response or the
//! deadline passes. The leader may delay a request while it waits for other clients. The client does not treat such a
//! leader as failed, as long as the leader responds to other requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::error::ClientError;
use super::metadata_settings::MetadataClientSettings;
use cairn_net::membership::leader_route::LeaderRoute;
use cairn_net::transport::{Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest};
use cairn_proto::protocol::{Service, ServiceError, Versioned, WireVersion};
use cairn_proto::rooted_ids::with_chosen_root;
use cairn_runtime::telemetry::metric_names::MOUNT_FAILOVERS;

/// The initial and the maximum delay after a failed attempt.
const BACK_OFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));

/// The leader normally answers certain requests immediately. If such a request takes this long, the client suspects
/// that the leader is dead. The value is a tenth of the failover time, and many times the normal response time.
const SLOW_LEADER_THRESHOLD: Duration = Duration::from_millis(150);
/// The interval between two rounds of searching for another leader, and the timeout of each request in a round.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// Routes requests to the leader.
pub(super) struct Channel {
    transport: Arc<dyn Transport>,
    pub(super) route: LeaderRoute,
    pub(super) settings: MetadataClientSettings,
    /// The server that responded last, and the time of its response.
    answered: Mutex<Option<(SocketAddr, Instant)>>,
    /// The directory that the caller uses as its root.
    root: OnceLock<InodeId>,
}

impl Channel {
    pub(super) fn new(transport: Arc<dyn Transport>, route: LeaderRoute, settings: MetadataClientSettings) -> Self {
        Self { transport, route, settings, answered: Mutex::new(None), root: OnceLock::new() }
    }

    /// Creates a channel that starts with the first of the known servers.
    pub(super) fn to_known_servers(
        transport: Arc<dyn Transport>,
        settings: MetadataClientSettings,
    ) -> Result<Self, ClientError> {
        let route = LeaderRoute::new(settings.servers.clone())
            .ok_or_else(|| ClientError::Refused { reason: "no metadata server address is configured".into() })?;
        Ok(Self::new(transport, route, settings))
    }

    /// Makes the given directory the caller's root. May be called only once.
    pub(super) fn choose_root(&self, folder: InodeId) {
        let first = self.root.set(folder);
        debug_assert!(first.is_ok(), "it was chosen before");
    }

    pub(super) fn root(&self) -> InodeId {
        self.root.get().copied().unwrap_or(InodeId::ROOT)
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.settings.call_timeout
    }

    /// Sends a request to the current leader, and retries until there is a definite response or `deadline` passes.
    #[boxed]
    pub(super) async fn call(
        &self,
        what: &'static str,
        request: RequestId,
        message: &MetadataRequest,
        deadline: Instant,
    ) -> Result<MetadataReply, ClientError> {
        let begun = Instant::now();
        let header: Bytes = with_chosen_root(self.root(), || codec::encode(message))
            .map_err(|error| ClientError::Protocol { reason: format!("{what}: {error}") })?
            .into();
        let mut back_off = BACK_OFF.0;
        let mut identity_refusals = 0;
        let mut tried = String::from("nobody");
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ClientError::TimedOut { what, waited: begun.elapsed(), tried });
            }
            let address = self.route.current();
            let attempted = Instant::now();
            let wait = match self.attempt(address, request, header.clone(), message.wire_version(), left).await {
                Attempt::Answered(reply) => {
                    *self.answered.lock() = Some((address, Instant::now()));
                    return Ok(reply);
                }
                Attempt::GivenUp(why) => {
                    tried = format!("no answer from {address}: {why}");
                    true
                }
                Attempt::Failed(error) => {
                    tried = error.to_string();
                    if matches!(error, TransportError::Identity { .. }) {
                        identity_refusals += 1;
                        if identity_refusals >= self.route.server_count() {
                            return Err(ClientError::Refused { reason: tried });
                        }
                    }
                    self.leave(address, attempted, error, what)?
                }
            };
            metrics::counter!(MOUNT_FAILOVERS, "kind" => "metadata").increment(1);
            tracing::debug!(%request, what, tried, "a request to a metadata server failed");
            let mut found = self.route.subscribe_found();
            if wait || back_off > BACK_OFF.0 {
                let jitter = back_off.mul_f64(0.5 + rand::random::<f64>() / 2.0);
                let pause = jitter.min(deadline.saturating_duration_since(Instant::now()));
                let _ = tokio::time::timeout(pause, found.changed()).await;
            }
            back_off = (back_off * 2).min(BACK_OFF.1);
        }
    }

    /// Handles a failed attempt. Switches to another server if a retry can help. If a retry cannot help, returns the
    /// error that the call should fail with. Returns true if the caller should wait before retrying, because no better
    /// server is known.
    fn leave(
        &self,
        address: SocketAddr,
        attempted: Instant,
        error: TransportError,
        what: &'static str,
    ) -> Result<bool, ClientError> {
        let reason = error.to_string();
        match error {
            TransportError::Refused { error, .. } => match error {
                ServiceError::NotLeader { leader } => Ok(!self.route.not_leader(address, leader)),
                // The server is not marked as failed, because it is alive and may be a new leader that is not ready
                // yet.
                ServiceError::Unavailable { .. } => Ok(!self.route.not_leader(address, None)),
                ServiceError::Internal { .. } => {
                    self.route.failed(address);
                    Ok(true)
                }
                ServiceError::SessionFenced { session } => Err(ClientError::SessionFenced { session }),
                ServiceError::Forbidden { .. } => Err(ClientError::Refused { reason }),
                ServiceError::NoSpace { .. } => Err(ClientError::NoSpace { reason }),
                ServiceError::BadSequence => Err(ClientError::OutOfSequence { reason: format!("{what}: {reason}") }),
                ServiceError::Invalid { .. } | ServiceError::StaleTable { .. } => {
                    Err(ClientError::Protocol { reason: format!("{what}: {reason}") })
                }
            },
            TransportError::Identity { .. } => {
                self.route.failed(address);
                Ok(false)
            }
            // The server does not support this request type. The error lets the caller fall back to an older type.
            TransportError::TooOld { .. } => Err(ClientError::TooOld { reason }),
            TransportError::NoAnswer { .. } if self.has_answered(address, attempted) => Ok(true),
            TransportError::Unreachable { .. } | TransportError::NoAnswer { .. } | TransportError::Invalid { .. } => {
                self.route.failed(address);
                Ok(true)
            }
        }
    }

    /// Asks the other servers for the leader's address while the current server is unresponsive, and redirects all
    /// calls to that address. Without this search, the client would notice a dead server only when an attempt times
    /// out. That delay matters because a new leader applies no mutations until every client has contacted it. `message`
    /// must be safe to process twice.
    pub(super) async fn search_for_leader(&self, message: &MetadataRequest) -> Infallible {
        tokio::time::sleep(SLOW_LEADER_THRESHOLD).await;
        loop {
            for address in self.route.others() {
                if let Some(leader) = self.query_leader(address, message, SEARCH_INTERVAL).await {
                    self.route.found(leader);
                }
            }
            tokio::time::sleep(SEARCH_INTERVAL).await;
        }
    }

    /// Asks one server for the address of the leader, and waits for at most `timeout`.
    pub(super) async fn query_leader(
        &self,
        address: SocketAddr,
        message: &MetadataRequest,
        timeout: Duration,
    ) -> Option<SocketAddr> {
        let header = with_chosen_root(self.root(), || codec::encode(message)).ok()?.into();
        let (request, version) = (RequestId::random(), message.wire_version());
        let call = Call { service: Service::Metadata, request, timeout, header, payload: Vec::new(), version };
        let leader = match tokio::time::timeout(timeout, self.transport.call(address, call)).await.ok()? {
            Ok(_) => Some(address),
            Err(TransportError::Refused { error: ServiceError::NotLeader { leader }, .. }) => leader,
            Err(_) => return None,
        };
        self.route.is_alive(address);
        leader
    }

    /// Returns the shortest round-trip time to a server, if it is known.
    pub(super) fn distance(&self, server: SocketAddr) -> Option<Duration> {
        self.transport.shortest_round_trip(server)
    }

    /// Returns whether the server has responded to another call after `since`. If so, the server is alive and acts as
    /// the leader.
    fn has_answered(&self, address: SocketAddr, since: Instant) -> bool {
        self.answered.lock().is_some_and(|(who, when)| who == address && when > since)
    }

    /// Makes one attempt to send the request to one server.
    async fn attempt(
        &self,
        address: SocketAddr,
        request: RequestId,
        header: Bytes,
        version: WireVersion,
        left: Duration,
    ) -> Attempt {
        let timeout = self.settings.attempt_timeout.min(left);
        let call = Call { service: Service::Metadata, request, timeout, header, payload: Vec::new(), version };
        let mut route = self.route.subscribe();
        let answer = tokio::select! {
            answer = self.transport.call(address, call) => answer,
            _ = route.wait_for(|current| *current != address) => {
                return Attempt::GivenUp("the client switched to another server");
            }
            () = tokio::time::sleep(timeout) => {
                Err(TransportError::NoAnswer { address, reason: format!("timed out after {timeout:?}") })
            }
        };
        let decoded = answer.and_then(|answer| {
            with_chosen_root(self.root(), || codec::decode(&answer.header))
                .map_err(|error| TransportError::Invalid { address, reason: error.to_string() })
        });
        match decoded {
            Ok(reply) => Attempt::Answered(reply),
            Err(TransportError::NoAnswer { .. } | TransportError::Unreachable { .. })
                if timeout < SLOW_LEADER_THRESHOLD =>
            {
                Attempt::GivenUp("the request reached its deadline")
            }
            Err(error) => Attempt::Failed(error),
        }
    }
}

/// The outcome of one attempt.
enum Attempt {
    Answered(MetadataReply),
    /// The attempt was abandoned for a reason unrelated to the server's health. The server must not be marked as
    /// failed, because the client would then avoid it for one second. If the server became the next leader during that
    /// second, the whole cluster would have to wait for this client.
    GivenUp(&'static str),
    Failed(TransportError),
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;

    use super::*;
    use cairn_net::transport::Answer;

    /// A transport on which the first server never responds and the second always does.
    struct OneIsSilent;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[async_trait]
    impl Transport for OneIsSilent {
        async fn call(&self, to: SocketAddr, _: Call) -> Result<Answer, TransportError> {
            if to == address(1) {
                std::future::pending::<()>().await;
            }
            let header = Bytes::from(codec::encode(&MetadataReply::Done).unwrap());
            Ok(Answer { header, payload: Vec::new() })
        }
    }

    fn channel() -> Arc<Channel> {
        let servers = vec![address(1), address(2)];
        let route = LeaderRoute::new(servers.clone().into()).unwrap();
        Arc::new(Channel::new(Arc::new(OneIsSilent), route, MetadataClientSettings::new(servers, "test".into())))
    }

    async fn call(channel: &Channel, within: Duration) -> Result<MetadataReply, ClientError> {
        let message = MetadataRequest::PartitionTable { known: cairn_proto::ids::TableEpoch(0) };
        channel.call("test", RequestId::random(), &message, Instant::now() + within).await
    }

    /// During a failover, calls try one server after another. A server that a call has abandoned may be the next
    /// leader. If that server were marked as failed, the client would avoid it for one second and stall the whole
    /// cluster.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_given_up_for_another_does_not_count_as_dead() {
        let channel = channel();
        let calling = {
            let channel = channel.clone();
            tokio::spawn(async move { call(&channel, Duration::from_secs(10)).await })
        };
        tokio::task::yield_now().await;
        channel.route.found(address(2));
        assert_eq!(calling.await.unwrap().unwrap(), MetadataReply::Done);
        assert!(channel.route.not_leader(address(2), Some(address(1))), "its word is followed at once");
        assert_eq!(channel.route.current(), address(1));
    }

    /// The last attempt of a call may reach the new leader with only a millisecond left before the deadline.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_had_no_time_to_answer_does_not_count_as_dead() {
        let channel = channel();
        let short = call(&channel, Duration::from_millis(5)).await;
        assert!(matches!(short, Err(ClientError::TimedOut { .. })), "{short:?}");
        assert_eq!(channel.route.current(), address(1));
        let long = call(&channel, 2 * SLOW_LEADER_THRESHOLD).await;
        assert!(matches!(long, Err(ClientError::TimedOut { .. })), "{long:?}");
        assert_eq!(channel.route.current(), address(2), "it had the time");
    }
}
