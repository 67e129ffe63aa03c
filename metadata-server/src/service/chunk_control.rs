//! `Service::ChunkControl` receives the reports of chunk servers and returns their tasks. Only the leader handles these
//! requests.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_admin::may_stop;
use cairn_net::transport::{Answer, Incoming, PeerIdentity};
use cairn_proto::ids::{ChunkNodeId, DiskId, RequestId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest, Registration};

use super::{admission, heartbeats, status, tables};
use crate::errors::forbidden;
use crate::leader::access::access_lists;
use crate::leader::cluster::maintenance;
use crate::leader::context::{Context, unexpected};
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::leader::replication::{availability, drain};
use crate::namespace::command::{Action, Outcome};

/// Handles one request from a chunk server.
pub(super) async fn handle(
    context: &Arc<Context>,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<Answer, ServiceError> {
    let leader = current.get()?;
    let reply = match incoming.message::<ChunkControlRequest>()? {
        ChunkControlRequest::Table { known } => return tables::for_chunk_server(context, &leader, known).await,
        ChunkControlRequest::Register(registration) => {
            register(context, &leader, peer, incoming.request, registration).await
        }
        ChunkControlRequest::Heartbeat { address, sync_micros, heartbeat } => {
            heartbeats::handle(context, &leader, peer, incoming.request, address, sync_micros, heartbeat).await
        }
        ChunkControlRequest::MayRemoveDisk(uuid) => {
            drain::check_disk_removal(context, &leader, &peer.name, uuid).await?;
            Ok(ChunkControlReply::Removable)
        }
        ChunkControlRequest::MetadataFloors => Ok(ChunkControlReply::MetadataFloors(leader.metadata_space.floors())),
        ChunkControlRequest::MayStop => check_stop(context, &leader, &peer.name).await,
    };
    Answer::message(&reply?)
}

/// Reports what would happen if the chunk server with this name were stopped.
async fn check_stop(context: &Arc<Context>, leader: &Leader, name: &str) -> Result<ChunkControlReply, ServiceError> {
    let status = status::cluster_status(context, leader).await?;
    let planned = Vec::from_iter(maintenance::current(context)?.into_keys());
    let own = may_stop::chunk_servers(&status, &may_stop::with_maintenance(&status, &[name.to_owned()], &planned));
    let availability = if status.chunk.iter().all(|server| server.name == name) {
        None
    } else if own.is_empty() {
        // The server is already down, so stopping it changes nothing.
        Some(Availability { is_complete: true, ..Availability::default() })
    } else {
        Some(availability::report(context, leader, &own).await?)
    };
    Ok(ChunkControlReply::WithoutSender { replicas: status.replicas, availability })
}

async fn register(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    request: RequestId,
    registration: Registration,
) -> Result<ChunkControlReply, ServiceError> {
    if registration.name != peer.name {
        return Err(forbidden(format!(
            "a chunk server with the certificate of {:?} is registering as {:?}; give it a certificate that was \
             issued for its own name",
            peer.name, registration.name
        )));
    }
    admission::check(context, leader, &registration).await.inspect_err(|error| {
        tracing::warn!(request = request.0, server = peer.name, %error, "rejected a chunk server");
    })?;
    let (node, disks) = record(context, leader, request, registration).await?;
    tracing::info!(request = request.0, name = %peer.name, %node, disks = disks.len(), "a chunk server has registered");
    leader.chunk_servers.registered(node, context.clock.monotonic());
    leader.disks_changed.notify_one();
    access_lists::refresh(context, true).await?;
    Ok(ChunkControlReply::Registered { node, disks })
}

/// Records the new address of a refused server, so that any leader accepts its next attempt to register.
pub(super) async fn confirm_move(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    name: &str,
    address: SocketAddr,
) -> Result<(), ServiceError> {
    if let Some(registration) = admission::check_move(context, leader, name, address).await? {
        record(context, leader, request, registration).await?;
        leader.refused.forget(name, address);
    }
    Ok(())
}

async fn record(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    registration: Registration,
) -> Result<(ChunkNodeId, Vec<DiskId>), ServiceError> {
    let incarnation = registration.incarnation;
    match context.group.propose(request, Action::RegisterChunkServer(registration)).await? {
        Outcome::Registered { node, disks } => {
            leader.chunk_servers.readmit(node);
            leader.reload_chunk_server(context, incarnation)?;
            Ok((node, disks))
        }
        other => Err(unexpected(&other)),
    }
}
