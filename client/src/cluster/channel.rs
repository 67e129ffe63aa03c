//! Sends the requests of a session to the current leader, with the inode numbers translated for the client's root.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_runtime::boxed;
use cairn_runtime::pauses::Stopwatch;
use tokio::time::Instant;

use super::error::ClientError;
use super::metadata_settings::MetadataClientSettings;
use cairn_net::membership::leader::{Leader, LeaderError, SLOW_LEADER_THRESHOLD, Urgency};
use cairn_net::membership::leader_route::LeaderRoute;
use cairn_net::transport::{Call, Transport, TransportError};
use cairn_proto::codec::{self, CodecError};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::errors::MIGRATING;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest};
use cairn_proto::protocol::{Service, ServiceError, Typed};
use cairn_proto::rooted_ids::with_chosen_root;
use cairn_runtime::telemetry::metric_names::MOUNT_FAILOVERS;

/// The interval between two rounds of searching for another leader, and the timeout of each request in a round.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// Routes requests to the leader.
pub(super) struct Channel {
    transport: Arc<dyn Transport>,
    leader: Leader,
    pub(super) settings: MetadataClientSettings,
    /// The directory that the caller uses as its root.
    root: OnceLock<InodeId>,
}

impl Channel {
    /// Creates a channel that starts with the first of the known servers.
    pub(super) fn to_known_servers(
        transport: Arc<dyn Transport>,
        settings: MetadataClientSettings,
    ) -> Result<Self, ClientError> {
        let is_final = |error: &TransportError| match error {
            TransportError::Refused { error, .. } => !matches!(
                error,
                ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. } | ServiceError::Internal { .. }
            ),
            error => matches!(error, TransportError::Identity { .. } | TransportError::OtherProtocol { .. }),
        };
        let leader = Leader::new(transport.clone(), settings.servers.clone(), is_final)
            .ok_or_else(|| ClientError::Refused { reason: "no metadata server address is configured".into() })?;
        Ok(Self { transport, leader, settings, root: OnceLock::new() })
    }

    pub(super) fn route(&self) -> &LeaderRoute {
        &self.leader.route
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

    /// Sends a request to the current leader, and retries until there is a definite response or `deadline` passes. A
    /// pause of this process postpones the deadline, except for a renewal, whose leases would have run out.
    #[boxed]
    pub(super) async fn call(
        &self,
        what: &'static str,
        request: RequestId,
        message: &MetadataRequest,
        deadline: Instant,
    ) -> Result<MetadataReply, ClientError> {
        let call = self.encode(request, message, self.settings.attempt_timeout);
        let call = call.map_err(|error| ClientError::Protocol { reason: format!("{what}: {error}") })?;
        let decode = |bytes: &[u8]| with_chosen_root(self.root(), || codec::decode(bytes));
        let has_met_migration = AtomicBool::new(false);
        let on_retry = |tried: &str| {
            has_met_migration.fetch_or(tried.contains(MIGRATING), Ordering::Relaxed);
            metrics::counter!(MOUNT_FAILOVERS, "kind" => "metadata").increment(1);
            tracing::debug!(%request, what, tried, "a request to a metadata server failed");
        };
        let urgency = if matches!(message, MetadataRequest::Idle { .. }) { Urgency::Routine } else { Urgency::Prompt };
        let is_renewal = matches!(
            message,
            MetadataRequest::KeepAlive { .. } | MetadataRequest::Idle { .. } | MetadataRequest::Wake { .. }
        );
        let (stopwatch, mut paused) = (Stopwatch::start(), Duration::ZERO);
        loop {
            match self.leader.call(call.clone(), urgency, deadline + paused, decode, on_retry).await {
                Err(LeaderError::TimedOut { .. }) if !is_renewal && stopwatch.paused() > paused => {
                    paused = stopwatch.paused();
                }
                // The last attempt may have gone to a follower.
                Err(LeaderError::TimedOut { waited, .. }) if has_met_migration.load(Ordering::Relaxed) => {
                    return Err(ClientError::TimedOut { what, waited, tried: MIGRATING.to_owned() });
                }
                reply => return reply.map_err(|error| ClientError::of_call(what, error)),
            }
        }
    }

    /// Works like [`Self::call`], with a new request ID and the usual timeout.
    pub(super) async fn ask<T>(
        &self,
        what: &'static str,
        request: Typed<MetadataRequest, T>,
    ) -> Result<T, ClientError> {
        Ok(request.expected.of(self.call(what, RequestId::random(), &request.message, self.deadline()).await?)?)
    }

    fn encode(&self, request: RequestId, message: &MetadataRequest, timeout: Duration) -> Result<Call, CodecError> {
        let header = with_chosen_root(self.root(), || codec::encode(message))?.into();
        Ok(Call { service: Service::Metadata, request, timeout, header, payload: Vec::new() })
    }

    /// Asks the other servers for the leader's address while the current server is unresponsive, and redirects all
    /// calls to that address. Without this search, the client would notice a dead server only when an attempt times
    /// out. That delay matters because a new leader applies no mutations until every client has contacted it. `message`
    /// must be safe to process twice.
    pub(super) async fn search_for_leader(&self, message: &MetadataRequest) -> ! {
        tokio::time::sleep(SLOW_LEADER_THRESHOLD).await;
        loop {
            for address in self.route().others() {
                if let Some(leader) = self.query_leader(address, message).await {
                    self.route().found(leader);
                }
            }
            tokio::time::sleep(SEARCH_INTERVAL).await;
        }
    }

    /// Asks one server for the address of the leader.
    async fn query_leader(&self, address: SocketAddr, message: &MetadataRequest) -> Option<SocketAddr> {
        let call = self.encode(RequestId::random(), message, SEARCH_INTERVAL).ok()?;
        let leader = match tokio::time::timeout(SEARCH_INTERVAL, self.transport.call(address, call)).await.ok()? {
            Ok(_) => Some(address),
            Err(TransportError::Refused { error: ServiceError::NotLeader { leader }, .. }) => leader,
            Err(_) => return None,
        };
        self.route().is_alive(address);
        leader
    }
}

#[cfg(test)]
mod tests {
    use cairn_net::transport::fake::{FakeTransport, Fault, other_protocol};

    use super::*;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// Returns a channel on which the first server never responds and the second always does.
    fn channel() -> Arc<Channel> {
        let transport = FakeTransport::answering(|_, _: MetadataRequest| Ok(MetadataReply::Done));
        transport.set_fault(address(1), Fault::Hangs);
        let settings = MetadataClientSettings::new(vec![address(1), address(2)], "test".into());
        Arc::new(Channel::to_known_servers(transport, settings).unwrap())
    }

    async fn call(channel: &Channel, within: Duration) -> Result<MetadataReply, ClientError> {
        let message = MetadataRequest::Table { known: cairn_proto::ids::TableEpoch(0) };
        channel.call("test", RequestId::random(), &message, Instant::now() + within).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_of_another_protocol_is_reported_at_once() {
        let transport = FakeTransport::answering(|_, _: MetadataRequest| Ok(MetadataReply::Done));
        transport.set_fault(address(1), Fault::OtherProtocol);
        let settings = MetadataClientSettings::new(vec![address(1)], "test".into());
        let result = call(&Channel::to_known_servers(transport, settings).unwrap(), Duration::from_secs(10)).await;
        assert_eq!(result, Err(ClientError::Refused { reason: other_protocol(address(1)).to_string() }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_names_a_migration_whichever_server_was_tried_last() {
        let transport = FakeTransport::answering(|_, _: MetadataRequest| {
            Err::<MetadataReply, _>(ServiceError::Unavailable { reason: MIGRATING.to_owned() })
        });
        transport.set_fault(address(2), Fault::Hangs);
        let settings = MetadataClientSettings::new(vec![address(1), address(2)], "test".into());
        let result = call(&Channel::to_known_servers(transport, settings).unwrap(), Duration::from_secs(1)).await;
        assert!(matches!(&result, Err(ClientError::TimedOut { tried, .. }) if tried == MIGRATING), "{result:?}");
    }

    /// During a failover, calls try one server after another. A server that a call has abandoned may be the next
    /// leader. If that server were marked as failed, the client would avoid it for one second and stall the whole
    /// cluster.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_given_up_for_another_does_not_count_as_dead() {
        let channel = channel();
        let calling = {
            let channel = channel.clone();
            cairn_runtime::task::spawn(async move { call(&channel, Duration::from_secs(10)).await })
        };
        tokio::task::yield_now().await;
        channel.route().found(address(2));
        assert_eq!(calling.await.unwrap().unwrap(), MetadataReply::Done);
        assert!(channel.route().not_leader(address(2), Some(address(1))), "its word is followed at once");
        assert_eq!(channel.route().current(), address(1));
    }

    /// The last attempt of a call may reach the new leader with only a millisecond left before the deadline.
    #[tokio::test(start_paused = true)]
    async fn a_server_that_had_no_time_to_answer_does_not_count_as_dead() {
        let channel = channel();
        let short = call(&channel, Duration::from_millis(5)).await;
        assert!(matches!(short, Err(ClientError::TimedOut { .. })), "{short:?}");
        assert_eq!(channel.route().current(), address(1));
        let long = call(&channel, 2 * SLOW_LEADER_THRESHOLD).await;
        assert!(matches!(long, Err(ClientError::TimedOut { .. })), "{long:?}");
        assert_eq!(channel.route().current(), address(2), "it had the time");
    }
}
