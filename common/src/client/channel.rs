//! Sends a request of a session to whoever leads, until there is a definite answer or the time is
//! over. A leader that lets one request wait (for other mounts) and answers others has not failed.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::error::ClientError;
use super::leader_route::LeaderRoute;
use super::metadata_settings::MetadataClientSettings;
use crate::codec;
use crate::ids::{InodeId, RequestId};
use crate::protocol::metadata::{MetadataReply, MetadataRequest};
use crate::protocol::{Service, ServiceError, Versioned, WireVersion};
use crate::rooted_ids::with_chosen_root;
use crate::telemetry::metric_names::MOUNT_FAILOVERS;
use crate::transport::{Call, Transport, TransportError};

/// First wait after a server that could not help, and the longest.
const BACK_OFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));

/// A leader that has not answered a request that needs no wait for this long may be dead: a tenth of a
/// failover, many times what an answer takes.
const SILENCE: Duration = Duration::from_millis(150);
/// Pause between two rounds of requests for another leader, and the longest wait for one answer.
const SCOUT_PAUSE: Duration = Duration::from_millis(50);

/// The way to the leader.
pub(super) struct Channel {
    transport: Arc<dyn Transport>,
    pub(super) route: LeaderRoute,
    pub(super) settings: MetadataClientSettings,
    /// Who answered last, and when.
    answered: Mutex<Option<(SocketAddr, Instant)>>,
    /// The folder that the caller calls the root.
    root: OnceLock<InodeId>,
}

impl Channel {
    pub(super) fn new(transport: Arc<dyn Transport>, route: LeaderRoute, settings: MetadataClientSettings) -> Self {
        Self { transport, route, settings, answered: Mutex::new(None), root: OnceLock::new() }
    }

    /// From here on the caller's root is this folder. To be said once.
    pub(super) fn choose_root(&self, folder: InodeId) {
        let first = self.root.set(folder);
        debug_assert!(first.is_ok(), "it was chosen before");
    }

    fn root(&self) -> InodeId {
        self.root.get().copied().unwrap_or(InodeId::ROOT)
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.settings.call_timeout
    }

    /// Asks whoever leads until there is a definite answer or the time is over.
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
            tracing::debug!(%request, what, tried, "metadata attempt failed");
            let mut found = self.route.subscribe_found();
            if wait || back_off > BACK_OFF.0 {
                let jitter = back_off.mul_f64(0.5 + rand::random::<f64>() / 2.0);
                let pause = jitter.min(deadline.saturating_duration_since(Instant::now()));
                let _ = tokio::time::timeout(pause, found.changed()).await;
            }
            back_off = (back_off * 2).min(BACK_OFF.1);
        }
    }

    /// Turns to another server after a failed attempt, if that can help; else the caller's error. True: there
    /// is nobody better to ask at once.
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
                // It is alive, and may be a new leader that is not ready yet.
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
            // The caller asks in an older way.
            TransportError::TooOld { .. } => Err(ClientError::TooOld { reason }),
            TransportError::NoAnswer { .. } if self.has_answered(address, attempted) => Ok(true),
            TransportError::Unreachable { .. } | TransportError::NoAnswer { .. } | TransportError::Invalid { .. } => {
                self.route.failed(address);
                Ok(true)
            }
        }
    }

    /// Asks the other servers who leads while the one that is asked now is silent, and turns all calls to the
    /// leader that they name. A dead server is noticed only when attempts time out, and every mount must
    /// have found the new leader before that changes anything. `message` is one that may be answered twice.
    pub(super) async fn look_for_leader(&self, message: &MetadataRequest) -> Infallible {
        tokio::time::sleep(SILENCE).await;
        loop {
            for address in self.route.others() {
                if let Some(leader) = self.ask_who_leads(address, message, SCOUT_PAUSE).await {
                    self.route.found(leader);
                }
            }
            tokio::time::sleep(SCOUT_PAUSE).await;
        }
    }

    /// Asks one server, and waits no longer than `timeout`.
    pub(super) async fn ask_who_leads(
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

    /// How far a server is, if that is known.
    pub(super) fn distance(&self, server: SocketAddr) -> Option<Duration> {
        self.transport.shortest_round_trip(server)
    }

    /// Whether a server has answered another call since then: it is alive, and leads as far as it knows.
    fn has_answered(&self, address: SocketAddr, since: Instant) -> bool {
        self.answered.lock().is_some_and(|(who, when)| who == address && when > since)
    }

    /// One attempt at one server.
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
                return Attempt::GivenUp("another server is asked now");
            }
            () = tokio::time::sleep(timeout) => {
                Err(TransportError::NoAnswer { address, reason: format!("{timeout:?} are over") })
            }
        };
        let decoded = answer.and_then(|answer| {
            with_chosen_root(self.root(), || codec::decode(&answer.header))
                .map_err(|error| TransportError::Invalid { address, reason: error.to_string() })
        });
        match decoded {
            Ok(reply) => Attempt::Answered(reply),
            Err(TransportError::NoAnswer { .. } | TransportError::Unreachable { .. }) if timeout < SILENCE => {
                Attempt::GivenUp("the time of the call was over")
            }
            Err(error) => Attempt::Failed(error),
        }
    }
}

/// What became of asking one server once.
enum Attempt {
    Answered(MetadataReply),
    /// Given up for a reason that says nothing about the server. It may be the next leader: were it taken for
    /// dead, it would not be asked for a second, and the whole cluster would wait for this mount.
    GivenUp(&'static str),
    Failed(TransportError),
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;

    use super::*;
    use crate::transport::Answer;

    /// The first server never answers, the second always.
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
        let message = MetadataRequest::PartitionTable { known: crate::ids::TableEpoch(0) };
        channel.call("test", RequestId::random(), &message, Instant::now() + within).await
    }

    /// In a failover calls wait for one server after another. One that they were called away from may be the
    /// next leader: taken for dead, it was not asked for a second, and the whole cluster waited.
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

    /// The last attempt of a call may have a millisecond left, and meet the new leader.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_had_no_time_to_answer_does_not_count_as_dead() {
        let channel = channel();
        let short = call(&channel, Duration::from_millis(5)).await;
        assert!(matches!(short, Err(ClientError::TimedOut { .. })), "{short:?}");
        assert_eq!(channel.route.current(), address(1));
        let long = call(&channel, 2 * SILENCE).await;
        assert!(matches!(long, Err(ClientError::TimedOut { .. })), "{long:?}");
        assert_eq!(channel.route.current(), address(2), "it had the time");
    }
}
