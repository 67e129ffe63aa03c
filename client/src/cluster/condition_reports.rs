//! Tells the leader which chunk servers this client cannot reach, and which rate limits it has. A failed or slow request
//! only raises a doubt, which probes in the background confirm or clear.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_net::transport::{Transport, TransportError, ask};
use cairn_proto::ids::{ChunkNodeId, RequestId};
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::client_condition::{
    ClientCondition, MAX_UNREACHABLE, PROBE_TIMEOUT, Rates, UNREACHABLE_REPORT_INTERVAL,
};
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::typed;
use futures::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::chunk_client::{ChunkClient, TableSource};
use super::metadata_client::MetadataClient;
use super::server_health::ServerHealth;

/// The pause before each round of probes.
const PAUSE: Duration = Duration::from_secs(1);
/// A server is unreachable after this many probes in a row have got no connection.
const FAILED_PROBES: u8 = 2;
/// The interval at which rate limits are repeated, because an idle client does not notice every new leader.
const LIMITS_INTERVAL: Duration = Duration::from_secs(60);

/// Returns whether a client can connect to a chunk server, or `None` if a connection has brought no response in time.
pub async fn is_reachable(transport: &dyn Transport, server: SocketAddr) -> Option<bool> {
    match ask(transport, server, PROBE_TIMEOUT, &typed!(ChunkRequest::Get { ranges: Vec::new() })).await {
        Err(TransportError::Unreachable { .. }) => Some(false),
        Err(TransportError::NoAnswer { .. }) => None,
        _ => Some(true),
    }
}

/// The task that sends the reports. Dropping this value aborts it.
pub(crate) struct ConditionReports(JoinHandle<()>);

impl ConditionReports {
    /// Starts the task. If the session `has_predecessor`, its reports are replaced even if there is nothing to report.
    pub(crate) fn start(metadata: MetadataClient, chunks: ChunkClient, limits: Rates, has_predecessor: bool) -> Self {
        Self(cairn_runtime::task::spawn(report(metadata, chunks, limits, has_predecessor)))
    }
}

impl Drop for ConditionReports {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn report(metadata: MetadataClient, chunks: ChunkClient, limits: Rates, has_predecessor: bool) {
    let (health, nothing) = (&chunks.shared.health, ClientCondition::default());
    let mut told = (!has_predecessor).then(ClientCondition::default);
    let (mut told_at, mut told_in) = (Instant::now(), metadata.leases().checked_in());
    let mut unreachable = BTreeMap::<ChunkNodeId, SocketAddr>::new();
    loop {
        let condition = ClientCondition { unreachable: unreachable.keys().copied().collect(), limits };
        let interval = if unreachable.is_empty() { LIMITS_INTERVAL } else { UNREACHABLE_REPORT_INTERVAL };
        let generation = metadata.leases().checked_in();
        let is_due = condition != nothing && (told_at.elapsed() >= interval || told_in != generation);
        if is_due || told.as_ref() != Some(&condition) {
            let session = metadata.session();
            let message = typed!(MetadataRequest::ReportCondition { session, condition: condition.clone() });
            match metadata.request(RequestId::random(), "report the client's condition", message).await {
                // A server that is down needs no probes. If it stays unreachable, the next request raises a new doubt.
                Ok(down) => down.iter().filter_map(|node| unreachable.get(node)).for_each(|at| health.dismiss(*at)),
                Err(error) => tracing::debug!(%error, "cannot report the client's condition"),
            }
            (told, told_at, told_in) = (Some(condition.clone()), Instant::now(), generation);
        }
        if condition == nothing && health.doubted().is_empty() {
            health.doubt_raised.notified().await;
        }
        tokio::time::sleep(PAUSE).await;
        unreachable = probe_doubted(health, &*chunks.shared.transport, |address| {
            metadata.table().disks.values().find(|at| at.address == address).map(|at| at.node)
        })
        .await;
    }
}

/// Probes the servers that are in doubt, and returns the unreachable ones.
async fn probe_doubted(
    health: &ServerHealth,
    transport: &dyn Transport,
    server_at: impl Fn(SocketAddr) -> Option<ChunkNodeId>,
) -> BTreeMap<ChunkNodeId, SocketAddr> {
    let mut probes = Vec::new();
    for address in health.doubted().into_iter().take(MAX_UNREACHABLE) {
        match server_at(address) {
            Some(node) => probes.push(async move { (node, address, is_reachable(transport, address).await) }),
            None => health.dismiss(address),
        }
    }
    let mut unreachable = BTreeMap::new();
    for (node, address, is_reachable) in join_all(probes).await {
        if is_reachable == Some(true) {
            health.dismiss(address);
        } else if health.add_failed_probes(address, is_reachable.is_some().into()) >= FAILED_PROBES {
            unreachable.insert(node, address);
        }
    }
    unreachable
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use cairn_net::transport::{Answer, Call};
    use cairn_proto::protocol::ServiceError;

    use super::*;

    struct Failing(TransportError);

    #[async_trait]
    impl Transport for Failing {
        async fn call(&self, _: SocketAddr, _: Call) -> Result<Answer, TransportError> {
            Err(self.0.clone())
        }
    }

    #[tokio::test]
    async fn a_server_is_unreachable_from_the_second_failed_connection_until_any_response() {
        let (health, address, reason) = (ServerHealth::default(), ([127, 0, 0, 1], 1).into(), String::new);
        let blocked = Failing(TransportError::Unreachable { address, reason: reason() });
        let slow = Failing(TransportError::NoAnswer { address, reason: reason() });
        let refusing = Failing(TransportError::Refused { address, error: ServiceError::Invalid { reason: reason() } });
        let mut found = Vec::new();
        for (is_doubted, transport) in [(false, &blocked), (true, &slow), (true, &blocked), (true, &blocked)]
            .into_iter()
            .chain([(false, &slow), (false, &refusing), (false, &blocked)])
        {
            if is_doubted {
                health.lags(address);
            }
            found.push(probe_doubted(&health, transport, |_| Some(ChunkNodeId(1))).await.len());
        }
        assert_eq!((found, health.doubted()), (vec![0, 0, 0, 1, 1, 0, 0], Vec::new()));
        health.failed(address);
        probe_doubted(&health, &blocked, |_| None).await;
        assert_eq!(health.doubted(), [], "the server has left the table");
    }
}
