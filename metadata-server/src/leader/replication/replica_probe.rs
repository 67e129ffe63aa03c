//! Asks chunk servers which blocks a disk has, and for the generations of their replicas.

use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;

use crate::leader::context::Context;

/// The timeout of the request. It is short, because a commit or a heartbeat waits for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of asking for the replicas on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The generation of each replica, or None if the disk does not have the block.
    Replicas(Vec<Option<Generation>>),
    /// The server runs an older version that cannot report generations. Such a server never deletes blocks.
    Unknown,
    /// The server does not respond.
    NoResponse,
}

/// Asks a chunk server which of the given blocks are stored on `disk`. The partition table must assign these blocks to
/// `disk`. For each block, the caller passes a minimum generation. Garbage collection uses generations to tell new
/// replicas from old replicas that it may delete. If a stored replica has a lower generation, the server raises the
/// replica's generation to that minimum.
pub(crate) async fn probe(
    context: &Context,
    table: &PartitionTable,
    disk: DiskId,
    blocks: Vec<(BlockId, Generation)>,
) -> Probe {
    let Some(location) = table.disks.get(&disk) else { return Probe::NoResponse };
    let count = blocks.len();
    let message = typed!(ChunkRequest::Held { table: table.epoch, disk, blocks });
    match ask(&*context.transport, location.address, REQUEST_TIMEOUT, &message).await {
        Ok(replicas) if replicas.len() == count => Probe::Replicas(replicas),
        Err(error) if error.is_unsupported() => Probe::Unknown,
        Ok(_) | Err(_) => Probe::NoResponse,
    }
}
