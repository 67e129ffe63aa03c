//! Records the heartbeats of chunk servers, and responds with their repair tasks.

use std::net::SocketAddr;

use cairn_net::transport::PeerIdentity;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DiskId, RequestId, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, Heartbeat, RepairTask};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::replication::repair;
use crate::namespace::cluster;

/// Handles a heartbeat from the chunk server at `address`, whose newest response has the time `heard`.
pub(super) async fn handle(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    (address, heard): (SocketAddr, Timestamp),
    sync_micros: Vec<(DiskId, u32)>,
    heartbeat: Heartbeat,
) -> Result<ChunkControlReply, ServiceError> {
    let (node, time) = (heartbeat.node, context.group.clock().now());
    let timeout = context.options.timings.chunk_timeout;
    // The heartbeat is ignored if a server at another address has taken over the sender's identity, or if the sender
    // may have been resumed from a snapshot. Its disks are checked when it registers again.
    if leader.chunk_servers.has_other_address(node, address)
        || leader.chunk_servers.may_have_gone_back(node, heard, timeout)
    {
        let (table, tasks, servers) = (heartbeat.table, Vec::new(), Vec::new());
        return Ok(ChunkControlReply::Heard { table, tasks, register: true, servers, time });
    }
    let table = cluster::table_epoch(&*context.group.view()).map_err(broken)?;
    leader.second_group.check_disks(table, &peer.name, &heartbeat.disks)?;
    if leader.chunk_servers.is_named(node, &peer.name) {
        leader.chunk_servers.note_heard(node, heard);
    }
    let tasks = record(context, leader, peer, request, heartbeat).await;
    leader.chunk_servers.record_sync_latencies(node, sync_micros);
    // A disk gets partitions only after its first report, so the first table is due when all servers have reported.
    let now = context.clock.monotonic();
    if table == TableEpoch(0) && !leader.chunk_servers.is_learning(timeout, |_| true, now) {
        leader.disks_changed.notify_one();
    }
    let (register, tasks) = tasks?.map_or((true, Vec::new()), |tasks| (false, tasks));
    Ok(ChunkControlReply::Heard { table, tasks, register, servers: context.group.addresses(), time })
}

/// Records the contents of a heartbeat: the state of the disks, the damaged replicas and the repaired replicas.
/// Returns the replicas to repair, or `None` if the server must register again.
async fn record(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    heartbeat: Heartbeat,
) -> Result<Option<Vec<RepairTask>>, ServiceError> {
    let Heartbeat { node, incarnation, disks, damaged, repaired, .. } = heartbeat;
    if !leader.chunk_servers.is_named(node, &peer.name)
        || !leader.chunk_servers.report(node, incarnation, disks, context.clock.monotonic())
    {
        return Ok(None);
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
    repair::tasks(context, leader, &own).map(Some)
}
