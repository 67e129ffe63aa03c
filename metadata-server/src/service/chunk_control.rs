//! `Service::ChunkControl` receives the reports of chunk servers and returns their tasks. Only the leader handles these
//! requests.

use std::sync::Arc;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::{RequestId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::NodeState;
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest, Heartbeat, Registration};

use super::metadata::newer_table;
use super::{admission, status};
use crate::leader::access::access_lists;
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::leader::replication::{availability, drain, repair};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::{access, cluster};

/// Handles one request from a chunk server.
pub(super) async fn handle(
    context: &Arc<Context>,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<ChunkControlReply, ServiceError> {
    let leader = current.get()?;
    match incoming.message::<ChunkControlRequest>()? {
        ChunkControlRequest::Register(registration) => {
            register(context, &leader, peer, incoming.request, registration).await
        }
        ChunkControlRequest::Heartbeat(heartbeat) => heard(context, &leader, peer, incoming.request, heartbeat).await,
        ChunkControlRequest::HeartbeatFrom { address, sync_micros, heartbeat } => {
            if leader.chunk_servers.is_elsewhere(heartbeat.node, address) {
                // A server at another address has taken over this identity, so the report is ignored.
                let (table, tasks) = (heartbeat.table, Vec::new());
                return Ok(ChunkControlReply::HeardFrom {
                    table,
                    tasks,
                    register: true,
                    revocations: 0,
                    servers: Vec::new(),
                });
            }
            let node = heartbeat.node;
            let answer = heard(context, &leader, peer, incoming.request, heartbeat).await;
            leader.chunk_servers.synced_in(node, sync_micros);
            let revocations = access::revocation_count(&*context.group.view()).map_err(broken)?;
            Ok(match answer? {
                ChunkControlReply::Heard { table, tasks, register } => ChunkControlReply::HeardFrom {
                    table,
                    tasks,
                    register,
                    revocations,
                    servers: context.group.addresses(),
                },
                other => other,
            })
        }
        ChunkControlRequest::MayRemoveDisk(uuid) => {
            drain::check_disk_removal(context, &leader, &peer.name, uuid).await?;
            Ok(ChunkControlReply::Removable)
        }
        ChunkControlRequest::MayStop => without(context, &leader, &peer.name).await,
        ChunkControlRequest::Revocations => {
            let view = context.group.view();
            let count = access::revocation_count(&*view).map_err(broken)?;
            let revoked = access::revocations(&*view).map_err(broken)?;
            let revoked = revoked.into_iter().map(|(revocation, _)| revocation).collect();
            Ok(ChunkControlReply::Revocations { count, revoked })
        }
        ChunkControlRequest::PartitionTable { known } => Ok(ChunkControlReply::Table(table(context, &leader, known)?)),
        ChunkControlRequest::WholeTable { known } => Ok(match table(context, &leader, known)? {
            Some(table) => ChunkControlReply::WholeTable(Box::new(table.into())),
            None => ChunkControlReply::Table(None),
        }),
    }
}

/// Reports what would happen if the chunk server with this name were stopped.
async fn without(context: &Arc<Context>, leader: &Leader, name: &str) -> Result<ChunkControlReply, ServiceError> {
    let status = status::cluster_status(context, leader).await?;
    let own = status.chunk.iter().filter(|server| server.name == name && server.state != NodeState::Down);
    let own: Vec<_> = own.map(|server| server.node).collect();
    let availability = if status.chunk.iter().all(|server| server.name == name) {
        None
    } else if own.is_empty() {
        // Nothing depends on a server that is down.
        Some(Availability { is_complete: true, ..Availability::default() })
    } else {
        Some(availability::report(context, leader, &own).await?)
    };
    Ok(ChunkControlReply::WithoutSender { replicas: status.replicas, availability })
}

fn table(context: &Context, leader: &Leader, known: TableEpoch) -> Result<Option<PartitionTable>, ServiceError> {
    let Some(mut table) = newer_table(context, known)? else { return Ok(None) };
    // Repair also reads from disks that own no partition. They are added only if they fit, because the size of a table
    // is limited.
    let locations = leader.chunk_servers.locations();
    if table.room_for_owners(table.disks.len() + locations.len()) > 0 {
        for (disk, at) in locations {
            table.disks.entry(disk).or_insert(at);
        }
    }
    Ok(Some(table))
}

async fn register(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    registration: Registration,
) -> Result<ChunkControlReply, ServiceError> {
    if registration.name != peer.name {
        let reason = format!(
            "a chunk server with the certificate of {:?} is registering as {:?}; give it a certificate that was \
             issued for its own name",
            peer.name, registration.name
        );
        return Err(ServiceError::Forbidden { reason });
    }
    admission::check(context, leader, &registration).await.inspect_err(|error| {
        tracing::warn!(request = request.0, server = peer.name, %error, "rejected a chunk server");
    })?;
    let name = registration.name.clone();
    match context.group.propose(request, Action::RegisterChunkServer(registration)).await? {
        Outcome::Registered { node, disks } => {
            tracing::info!(request = request.0, %name, %node, disks = disks.len(), "a chunk server has registered");
            access_lists::refresh(context, true)?;
            leader.chunk_servers.readmit(node);
            leader.reload_chunk_servers(context)?;
            leader.chunk_servers.registered(node, context.clock.monotonic());
            leader.disks_changed.notify_one();
            Ok(ChunkControlReply::Registered { node, disks })
        }
        other => Err(unexpected(&other)),
    }
}

async fn heard(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    heartbeat: Heartbeat,
) -> Result<ChunkControlReply, ServiceError> {
    let table = {
        let view = context.group.view();
        cluster::table_epoch(&*view).map_err(broken)?
    };
    let unknown = ChunkControlReply::Heard { table, tasks: Vec::new(), register: true };
    let Heartbeat { node, incarnation, disks, damaged, repaired, .. } = heartbeat;
    leader.second_group.look(table, &peer.name, &disks)?;
    if !leader.chunk_servers.is_named(node, &peer.name)
        || !leader.chunk_servers.report(node, incarnation, disks, context.clock.monotonic())
    {
        return Ok(unknown);
    }
    let own = leader.chunk_servers.disks_of(node);
    let mine = |list: Vec<_>| list.into_iter().filter(|(_, disk)| own.contains(disk)).collect::<Vec<_>>();
    // Both lists are replicated before the response is sent, because the chunk server does not report them again.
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
    Ok(ChunkControlReply::Heard { table, tasks, register: false })
}
