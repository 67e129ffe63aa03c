//! Checks that a client which has just joined can reach the chunk servers. Joining itself needs only a metadata server,
//! so a firewall would otherwise show up at the first write.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_admin::cluster_report::some_of;
use cairn_client::cluster::is_reachable;
use cairn_net::identity::Identity;
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{Transport, ask};
use cairn_proto::ids::TableEpoch;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::table_changes::TableUpdate;
use cairn_proto::typed;
use cairn_runtime::config::NodeConfig;
use futures::stream::{self, FuturesUnordered, StreamExt};

use crate::error::ControlError;
use crate::output;

/// The timeout of the request for the partition table.
const TABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of servers that are probed at once.
const PARALLEL_PROBES: usize = 128;

/// Prints a warning unless the client can reach all chunk servers that store data.
pub(super) async fn warn_of_unreachable(config: &NodeConfig, metadata: &[SocketAddr]) {
    match unreachable(config, metadata).await {
        Ok(servers) if servers.is_empty() => {}
        Ok(servers) => output::line(format!(
            "Warning: this machine cannot reach {}, so reads and writes may block or fail. Unless `cairnctl status` \
             shows a server as down, check the firewall: UDP to its port must pass in both directions.",
            some_of(&servers)
        )),
        Err(error) => output::line(format!("Warning: the chunk servers were not checked: {error}")),
    }
}

async fn unreachable(config: &NodeConfig, metadata: &[SocketAddr]) -> Result<Vec<String>, ControlError> {
    let transport = &QuicTransport::new(&Identity::load(&config.identity)?)?;
    let probe = |(address, name): (SocketAddr, String)| async move {
        let is_blocked = || async move { is_reachable(transport, address).await == Some(false) };
        (is_blocked().await && is_blocked().await).then(|| format!("the chunk server {name} at {address}"))
    };
    let probes = stream::iter(chunk_servers(transport, metadata).await?).map(probe).buffered(PARALLEL_PROBES);
    Ok(probes.collect::<Vec<_>>().await.into_iter().flatten().collect())
}

/// Returns the addresses and the names of the servers in the partition table.
async fn chunk_servers(
    transport: &dyn Transport,
    metadata: &[SocketAddr],
) -> Result<BTreeMap<SocketAddr, String>, ControlError> {
    let request = typed!(MetadataRequest::Table { known: TableEpoch(0) });
    let mut responses =
        FuturesUnordered::from_iter(metadata.iter().map(|at| ask(transport, *at, TABLE_TIMEOUT, &request)));
    let mut errors = Vec::new();
    while let Some(response) = responses.next().await {
        match response {
            Ok(TableUpdate::Whole(table)) => {
                return Ok(table.disks.into_values().map(|at| (at.address, at.name)).collect());
            }
            // The cluster has no table yet.
            Ok(TableUpdate::Unchanged) => return Ok(BTreeMap::new()),
            Ok(TableUpdate::Changes(_)) => return Err(ControlError::UnexpectedResponse { what: "list them" }),
            Err(error) => errors.push(error.to_string()),
        }
    }
    Err(ControlError::failed("no metadata server has listed them", errors.join("; ")))
}
