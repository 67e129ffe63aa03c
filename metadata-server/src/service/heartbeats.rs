//! Records the heartbeats of chunk servers, and responds with their repair tasks.

use std::net::SocketAddr;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{DiskId, RequestId, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, Heartbeat, RepairTask};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::replication::repair;
use crate::namespace::{access, cluster};

/// What a chunk server must do after a heartbeat.
pub(super) struct Instructions {
    /// The epoch of the newest partition table.
    pub(super) table: TableEpoch,
    /// The replicas to repair.
    pub(super) tasks: Vec<RepairTask>,
    /// Whether the server must register again.
    pub(super) register: bool,
}

/// Handles a heartbeat from the chunk server at `address`.
pub(super) async fn handle(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    address: SocketAddr,
    sync_micros: Vec<(DiskId, u32)>,
    heartbeat: Heartbeat,
) -> Result<ChunkControlReply, ServiceError> {
    let node = heartbeat.node;
    if leader.chunk_servers.has_other_address(node, address) {
        // A server at another address has taken over the sender's identity, so the heartbeat is ignored.
        let (table, tasks, servers) = (heartbeat.table, Vec::new(), Vec::new());
        return Ok(ChunkControlReply::HeardFrom { table, tasks, register: true, revocations: 0, servers });
    }
    let recorded = record(context, leader, peer, request, heartbeat).await;
    leader.chunk_servers.record_sync_latencies(node, sync_micros);
    let revocations = access::revocation_count(&*context.group.view()).map_err(broken)?;
    let Instructions { table, tasks, register } = recorded?;
    Ok(ChunkControlReply::HeardFrom { table, tasks, register, revocations, servers: context.group.addresses() })
}

/// Records the contents of a heartbeat: the state of the disks, the damaged replicas and the repaired replicas.
pub(super) async fn record(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    heartbeat: Heartbeat,
) -> Result<Instructions, ServiceError> {
    let table = cluster::table_epoch(&*context.group.view()).map_err(broken)?;
    let unknown = Instructions { table, tasks: Vec::new(), register: true };
    let Heartbeat { node, incarnation, disks, damaged, repaired, .. } = heartbeat;
    leader.second_group.check_disks(table, &peer.name, &disks)?;
    if !leader.chunk_servers.is_named(node, &peer.name)
        || !leader.chunk_servers.report(node, incarnation, disks, context.clock.monotonic())
    {
        return Ok(unknown);
    }
    let own = leader.chunk_servers.disks_of(node);
    let mine = |list: Vec<_>| list.into_iter().filter(|(_, disk)| own.contains(disk)).collect::<Vec<_>>();
    // The lists of damaged and repaired replicas are committed through Raft before the response is sent, because the
    // chunk server does not report these replicas again.
    if !damaged.is_empty() {
        let blocks = repair::record_findings(context, request, mine(damaged)).await?;
        if blocks > 0 {
            tracing::warn!(request = request.0, server = peer.name, blocks, "a chunk server reports damaged blocks");
        }
    }
    if !repaired.is_empty() {
        repair::record_reported(context, leader, request, mine(repaired)).await?;
    }
    let tasks = repair::tasks(context, leader, &own)?;
    Ok(Instructions { table, tasks, register: false })
}
