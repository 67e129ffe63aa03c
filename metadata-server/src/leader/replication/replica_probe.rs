//! Asks chunk servers which blocks a disk has, and for the generations of their replicas.

use std::time::Duration;

use cairn_net::transport::{TransportError, request};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};

use crate::leader::context::Context;

/// The timeout of the request. It is short, because a commit or a heartbeat waits for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of asking for the replicas on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The generation of each replica, or None if the disk does not have the block.
    Replicas(Vec<Option<Generation>>),
    /// The server runs a release that cannot report generations. Such a server never deletes blocks.
    Unknown,
    /// The server does not respond.
    NoResponse,
}

/// Asks a chunk server for its replicas of blocks that the partition table assigns to `disk`. Each block comes with a
/// generation. If a replica has an older generation, the server raises it to the given generation.
pub(crate) async fn probe(
    context: &Context,
    table: &PartitionTable,
    disk: DiskId,
    blocks: Vec<(BlockId, Generation)>,
) -> Probe {
    let Some(location) = table.disks.get(&disk) else { return Probe::NoResponse };
    let count = blocks.len();
    let message = ChunkRequest::Held { table: table.epoch, disk, blocks };
    let (id, transport) = (RequestId::random(), &*context.transport);
    let answer = request(transport, location.address, Service::Chunk, id, REQUEST_TIMEOUT, &message, Vec::new()).await;
    match answer {
        Ok((ChunkReply::Held(replicas), _)) if replicas.len() == count => Probe::Replicas(replicas),
        Err(TransportError::TooOld { .. }) => Probe::Unknown,
        Ok(_) | Err(_) => Probe::NoResponse,
    }
}
