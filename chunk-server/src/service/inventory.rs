//! Handles `Has` and `List` requests, which report the blocks on a disk that are durable and not known to be damaged.

use cairn_net::transport::Answer;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PartitionId};
use cairn_proto::limits::MAX_BLOCKS_PER_REQUEST;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::ChunkReply;

use super::{ChunkService, unfinished};
use crate::block_store::Peer;

impl ChunkService {
    /// Reports which of the given blocks are stored on a disk. An unknown or unavailable disk is treated as having no
    /// blocks.
    pub(super) async fn has(&self, peer: Peer, disk: DiskId, blocks: Vec<BlockId>) -> Result<Answer, ServiceError> {
        let held = match self.disks.store(disk) {
            None => vec![false; blocks.len()],
            Some(store) => {
                let queues = store.queues();
                let look = move || blocks.iter().map(|block| store.has(block)).collect();
                queues.index.run(peer, look).await.map_err(unfinished)?
            }
        };
        Answer::message(&ChunkReply::Has(held))
    }

    /// Lists the blocks of a partition. Unlike `has`, it fails if the disk is unavailable. An empty list would wrongly
    /// suggest that the partition has no more blocks.
    pub(super) async fn list(
        &self,
        disk: DiskId,
        partition: PartitionId,
        partitions: u32,
        after: Option<BlockId>,
        limit: u32,
    ) -> Result<Answer, ServiceError> {
        if !partitions.is_power_of_two() || partition.0 >= partitions {
            return Err(ServiceError::Invalid {
                reason: format!("partition {partition} is not valid for a partition count of {partitions}"),
            });
        }
        let limit = (limit as usize).clamp(1, MAX_BLOCKS_PER_REQUEST);
        let store = self.disks.store(disk).filter(|store| store.failure().is_none()).ok_or_else(|| {
            ServiceError::Internal { reason: format!("disk {disk} is not on this server or has failed") }
        })?;
        let queues = store.queues();
        let list = move || store.list(partition, partitions, after.as_ref(), limit);
        let (blocks, end) = queues
            .index
            .run(Peer::Servers, list)
            .await
            .map_err(unfinished)?
            .map_err(|error| ServiceError::Internal { reason: error.to_string() })?;
        Answer::message(&ChunkReply::Listed { blocks, end })
    }
}
