//! Sends requests to the current metadata leader. Every call has a timeout.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::membership::leader::{LeaderError, Urgency};
use cairn_net::membership::{KnownServers, Leader};
use cairn_net::transport::{Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::ids::RequestId;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::protocol::{Service, ServiceError, Typed};
use cairn_proto::spread::Spread;
use tokio::time::Instant;

/// The configuration contains no address of a metadata server.
#[derive(Debug, thiserror::Error)]
#[error("no metadata server is configured; add `metadata = [\"host:port\"]` to the configuration")]
pub struct NoServers;

/// A client for the metadata leader.
pub struct MetadataLeader(Leader);

impl MetadataLeader {
    /// Creates a client for the given metadata servers.
    pub fn new(transport: Arc<dyn Transport>, servers: KnownServers) -> Result<Self, NoServers> {
        let is_final = |error: &TransportError| match error {
            TransportError::Refused { error, .. } => {
                matches!(error, ServiceError::Forbidden { .. } | ServiceError::Invalid { .. })
            }
            error => matches!(error, TransportError::OtherProtocol { .. }),
        };
        Leader::new(transport, servers, is_final).map(Self).ok_or(NoServers)
    }

    /// Updates the addresses of the metadata servers with a list from the leader.
    pub fn learn(&self, servers: &[SocketAddr]) {
        self.0.route.learn(servers);
    }

    /// Adapts the pace of requests to the number of chunk servers in the cluster.
    pub fn set_cluster_size(&self, chunk_servers: usize) {
        self.0.search.set_spread(Spread::of_chunk_servers(chunk_servers));
    }

    /// Returns the interval between two heartbeats.
    pub fn heartbeat_interval(&self) -> Duration {
        self.0.search.spread().heartbeat_interval()
    }

    /// Sends a request to the leader, trying the servers in turn until the timeout `bound` expires.
    pub async fn call<T>(&self, typed: Typed<ChunkControlRequest, T>, bound: Duration) -> Result<T, LeaderError> {
        let header = codec::encode(&typed.message).map_err(|error| self.invalid(error))?.into();
        let (service, request) = (Service::ChunkControl, RequestId::random());
        let call = Call { service, request, timeout: ATTEMPT_TIMEOUT, header, payload: Vec::new() };
        let log = |error: &str| tracing::debug!(%request, error, "no response from a metadata leader");
        let reply = self.0.call(call, Urgency::Routine, Instant::now() + bound, codec::decode, log).await?;
        typed.expected.of(reply).map_err(|error| self.invalid(error))
    }

    fn invalid(&self, reason: impl ToString) -> LeaderError {
        LeaderError::Refused(TransportError::invalid(self.0.route.current(), reason))
    }
}
