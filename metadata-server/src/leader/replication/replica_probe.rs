//! Asks chunk servers which blocks a disk has, and for the generations of their replicas.

use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;

use crate::leader::context::Context;

/// The timeout of the request. It is short, because a heartbeat waits for the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a chunk server which of the given blocks are stored on `disk`. The partition table must assign these blocks to
/// `disk`. For each block, the caller passes a minimum generation. Garbage collection uses generations to tell new
/// replicas from old replicas that it may delete. If a stored replica has a lower generation, the server raises the
/// replica's generation to that minimum. Returns the generation of each replica that exists, or `None` if the server
/// does not respond.
pub(crate) async fn probe(
    context: &Context,
    table: &PartitionTable,
    disk: DiskId,
    blocks: Vec<(BlockId, Generation)>,
) -> Option<Vec<Option<Generation>>> {
    let location = table.disks.get(&disk)?;
    let count = blocks.len();
    let message = typed!(ChunkRequest::Held { table: table.epoch, disk, blocks });
    let replicas = ask(&*context.transport, location.address, REQUEST_TIMEOUT, &message).await.ok()?;
    (replicas.len() == count).then_some(replicas)
}
