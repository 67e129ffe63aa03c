//! `Service::ChunkControl` receives the reports of chunk servers and returns their tasks. Only the leader handles these
//! requests.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_admin::may_stop;
use cairn_net::transport::{Answer, Incoming, PeerIdentity};
use cairn_proto::ids::{ChunkNodeId, DiskId, RequestId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest, Registration, Seal};

use super::{admission, heartbeats, status, tables};
use crate::errors::forbidden;
use crate::leader::access::access_lists;
use crate::leader::cluster::maintenance;
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::leader::replication::{availability, drain};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::disk_checks;

/// Handles one request from a chunk server.
pub(super) async fn handle(
    context: &Arc<Context>,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<Answer, ServiceError> {
    let message = incoming.message::<ChunkControlRequest>()?;
    let leader = match message {
        // A suspension waits for this server's access list, which the server sends only once it has started.
        ChunkControlRequest::MayFormat { known: Some(_), .. } => current.get_even_if_suspended()?,
        _ => current.get()?,
    };
    let reply = match message {
        ChunkControlRequest::Table { known } => return tables::for_chunk_server(context, &leader, known).await,
        ChunkControlRequest::Register(registration) => {
            register(context, &leader, peer, incoming.request, registration).await
        }
        ChunkControlRequest::Heartbeat { address, sync_micros, heartbeat, heard } => {
            heartbeats::handle(context, &leader, peer, incoming.request, (address, heard), sync_micros, heartbeat).await
        }
        ChunkControlRequest::MayRemoveDisk(uuid) => {
            drain::check_disk_removal(context, &leader, &peer.name, uuid).await?;
            Ok(ChunkControlReply::Removable)
        }
        ChunkControlRequest::MetadataFloors => Ok(ChunkControlReply::MetadataFloors(leader.metadata_space.floors())),
        ChunkControlRequest::MayStop => check_stop(context, &leader, &peer.name).await,
        ChunkControlRequest::OpenDisks { node, address, disks } => {
            open_disks(context, &leader, peer, (node, address), disks).await.map(ChunkControlReply::DisksOpened)
        }
        ChunkControlRequest::MayFormat { address, known } => {
            match known {
                None => admission::check_format(context, &leader, &peer.name, address).await?,
                Some(known) => admission::check_new_disk(context, &leader, &peer.name, address, known).await?,
            }
            Ok(ChunkControlReply::Formattable)
        }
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

/// Records a new opening of disks, and orders a check of each owner whose seal does not prove that it is up to date.
async fn open_disks(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    (node, address): (ChunkNodeId, SocketAddr),
    found: Vec<(DiskId, Option<Seal>)>,
) -> Result<Seal, ServiceError> {
    let servers = &leader.chunk_servers;
    if !servers.is_named(node, &peer.name) || servers.has_other_address(node, address) {
        return Err(forbidden(format!("{} is not registered at {address}", peer.name)));
    }
    let (timeout, mut own, mut disks) = (context.options.timings.chunk_timeout, servers.disks_of(node), Vec::new());
    {
        let view = context.fresh_view().await?;
        let table = context.partition_table()?;
        for (disk, seal) in found.into_iter().filter(|(disk, _)| own.remove(disk)) {
            let last = disk_checks::last_opening(&*view, disk).map_err(broken)?;
            let is_current = seal.is_some_and(|seal| {
                last == Some(seal.opening) && !servers.may_have_gone_back(node, seal.heard, timeout)
            });
            // A disk without partitions gets them through moves, which look for every block.
            disks.push((disk, !is_current && table.disks.contains_key(&disk)));
        }
    }
    if disks.iter().any(|(_, needs_check)| *needs_check) {
        tracing::info!(server = peer.name, "a chunk server has disks that may be outdated; checking them");
    }
    // The time serves as the number because it does not repeat after a restore of the metadata, unlike a counter.
    let heard = context.group.clock().now();
    let opening = heard.as_nanos() as u64;
    context.propose(Action::OpenDisks { opening, disks }).await?;
    servers.note_heard(node, heard);
    Ok(Seal { opening, heard })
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
