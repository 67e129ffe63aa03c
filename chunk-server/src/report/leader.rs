//! Sends requests to the current metadata leader. Every call has a timeout.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_net::membership::KnownServers;
use cairn_net::membership::leader_route::LeaderRoute;
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_proto::protocol::{Service, ServiceError};

use crate::compat;

/// The delay before the next server is tried, if the previous server did not name a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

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
    /// No addresses are configured.
    #[error("no metadata server is configured; add `metadata = [\"host:port\"]` to the configuration")]
    NoServers,
}

/// A client for the metadata leader.
pub struct MetadataLeader {
    transport: Arc<dyn Transport>,
    route: LeaderRoute,
}

impl MetadataLeader {
    /// Creates a client for the given metadata servers.
    pub fn new(transport: Arc<dyn Transport>, servers: KnownServers) -> Result<Self, LeaderError> {
        let route = LeaderRoute::new(servers).ok_or(LeaderError::NoServers)?;
        Ok(Self { transport, route })
    }

    /// Updates the addresses of the metadata servers with a list from the leader.
    pub fn learn(&self, servers: &[SocketAddr]) {
        self.route.learn(servers);
    }

    /// Sends a request to the leader, trying the servers in turn until the timeout `bound` expires. If the leader's
    /// version does not support the request, an equivalent request of an older protocol version is sent with a new
    /// timeout.
    pub async fn call(&self, message: &ChunkControlRequest, bound: Duration) -> Result<ChunkControlReply, LeaderError> {
        let mut reply = self.send(message, bound).await;
        if let Err(LeaderError::Refused(TransportError::TooOld { .. })) = reply
            && let Some(older) = compat::older_request(message)
        {
            reply = self.send(&older, bound).await;
        }
        reply.map(compat::current_reply)
    }

    async fn send(&self, message: &ChunkControlRequest, bound: Duration) -> Result<ChunkControlReply, LeaderError> {
        let began = Instant::now();
        let id = RequestId::random();
        loop {
            let left = bound.saturating_sub(began.elapsed());
            let address = self.route.current();
            let attempt = ATTEMPT_TIMEOUT.min(left);
            let answer =
                request(&*self.transport, address, Service::ChunkControl, id, attempt, message, Vec::new()).await;
            let error = match answer {
                Ok((reply, _)) => return Ok(reply),
                Err(error) => error,
            };
            tracing::debug!(request = %id, %address, %error, "no response from a metadata leader");
            let follow_at_once = match &error {
                TransportError::Refused { error: ServiceError::NotLeader { leader }, .. } => {
                    self.route.not_leader(address, *leader)
                }
                TransportError::TooOld { .. }
                | TransportError::Refused {
                    error: ServiceError::Forbidden { .. } | ServiceError::Invalid { .. },
                    ..
                } => return Err(LeaderError::Refused(error)),
                _ => {
                    self.route.failed(address);
                    false
                }
            };
            if began.elapsed() + RETRY_DELAY >= bound {
                return Err(LeaderError::TimedOut { waited: began.elapsed(), tried: error.to_string() });
            }
            if !follow_at_once {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
