//! Handles the garbage collection requests, which query and raise the generations of replicas, list a disk's inventory,
//! and delete replicas. These handlers delete only the blocks that the leader has listed.

use cairn_net::transport::Answer;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::{DeleteReplicas, DiskSpace, HeldBlock, MAX_DELETES, MAX_INVENTORY_PAGE};
use cairn_proto::protocol::chunk::ChunkReply;
use cairn_proto::protocol::classes::Compression;
use futures::future::join_all;

use super::{ChunkService, unfinished};
use crate::block_store::{DiskStore, HeldRecord, Peer, StoreUsage};
use crate::disk_set::DiskSlot;

/// The content of a `Collect` request from the leader.
pub(super) struct Collection {
    pub(super) run: u64,
    pub(super) newest: Generation,
    pub(super) floor: Generation,
    pub(super) deletes: Vec<DeleteReplicas>,
}

impl ChunkService {
    /// Raises the generations of the given replicas, and returns the resulting generations. The result includes a
    /// block's generation only if the disk owns the block's partition. After a partition has moved to other disks, the
    /// local replicas may be deleted at any time.
    pub(super) async fn held(
        &self,
        peer: Peer,
        epoch: TableEpoch,
        disk: DiskId,
        blocks: Vec<(BlockId, Generation)>,
    ) -> Result<Answer, ServiceError> {
        let table = self.tables.at_least(epoch).await;
        let Some(store) = self.disks.store(disk).filter(|_| table.epoch >= epoch) else {
            return Answer::message(&ChunkReply::Held(vec![None; blocks.len()]));
        };
        let queues = store.queues();
        let look = move || {
            let mut held = store.held(&blocks);
            for ((block, _), held) in blocks.iter().zip(&mut held) {
                held.take_if(|_| !table.owns(disk, block));
            }
            held
        };
        Answer::message(&ChunkReply::Held(queues.index.run(peer, look).await.map_err(unfinished)?))
    }

    pub(super) async fn collect(&self, collection: Collection) -> Result<Answer, ServiceError> {
        let Collection { run, newest, floor, deletes } = collection;
        if let Some(many) = deletes.iter().map(|delete| delete.blocks.len()).find(|count| *count > MAX_DELETES) {
            return Err(ServiceError::Invalid {
                reason: format!("the request deletes {many} replicas at once, but the limit is {MAX_DELETES}"),
            });
        }
        let is_meant = run == self.generations.run();
        if is_meant {
            self.generations.learn(newest, floor);
        }
        let numbered = self.disks.numbered();
        let mut finished = Vec::new();
        if is_meant {
            let deleting = join_all(numbered.iter().map(|(disk, slot)| delete(*disk, slot, newest, &deletes)));
            finished = deleting.await;
        }
        let done = deletes.iter().map(|wanted| finished.contains(&Some(wanted.disk))).collect();
        let measuring = join_all(numbered.iter().map(|(disk, slot)| space(*disk, slot)));
        let space = measuring.await.into_iter().flatten().collect();
        Answer::message(&ChunkReply::Collected { run: self.generations.run(), done, space })
    }

    /// Returns the space that blocks use on the working disks, and what compression saves there.
    pub(super) async fn compression(&self) -> Result<Compression, ServiceError> {
        let mut sum = Compression::default();
        for slot in self.disks.slots() {
            let Some(store) = slot.store().filter(|store| store.failure().is_none()) else { continue };
            let (usage, saved) =
                store.inspect(|store| (store.usage(), store.saved_bytes())).await.map_err(unfinished)?;
            sum.stored_bytes += usage.live_bytes;
            sum.saved_bytes += saved;
        }
        Ok(sum)
    }

    pub(super) async fn inventory(
        &self,
        disk: DiskId,
        after: Option<BlockId>,
        limit: u32,
    ) -> Result<Answer, ServiceError> {
        let limit = limit.clamp(1, MAX_INVENTORY_PAGE) as usize;
        let store = self.disks.store(disk).filter(|store| store.failure().is_none());
        let store = store.ok_or_else(|| ServiceError::Internal {
            reason: format!("disk {disk} is not on this server or has failed"),
        })?;
        let queues = store.queues();
        let list = move || store.inventory(after.as_ref(), limit);
        let (records, end) = queues
            .index
            .run(Peer::Servers, list)
            .await
            .map_err(unfinished)?
            .map_err(|error| ServiceError::Internal { reason: error.to_string() })?;
        Answer::message(&ChunkReply::Inventory { blocks: records.into_iter().map(held_block).collect(), end })
    }
}

/// Carries out the deletions that name this disk, and returns the disk if they are durable.
async fn delete(disk: DiskId, slot: &DiskSlot, newest: Generation, deletes: &[DeleteReplicas]) -> Option<DiskId> {
    let store = slot.store()?;
    let queues = store.queues();
    let own = Vec::from_iter(deletes.iter().filter(|wanted| wanted.disk == disk).cloned());
    let act = move || {
        if let Err(error) = store.set_base(newest) {
            tracing::warn!(disk = %store.uuid(), %error, "cannot save the base generation of the disk's replicas");
        }
        // Skip a disk that has no base generation (the minimum generation of its replicas). Without that value, the
        // server cannot tell which replicas are old enough to be deleted.
        if own.is_empty() || !store.has_base() {
            return false;
        }
        let result = store.delete_all(&Vec::from_iter(own.iter().map(|wanted| (&wanted.blocks[..], wanted.condemned))));
        if let Err(error) = &result {
            tracing::warn!(%disk, %error, "cannot delete blocks yet");
        }
        result.is_ok()
    };
    queues.deletes.run(Peer::Servers, act).await.ok()?.then_some(disk)
}

/// Returns the space usage of a disk, if it is open and responds.
async fn space(disk: DiskId, slot: &DiskSlot) -> Option<DiskSpace> {
    let StoreUsage { live_bytes, dead_bytes, returned_bytes } = slot.store()?.inspect(DiskStore::usage).await.ok()?;
    Some(DiskSpace { disk, live_bytes, dead_bytes, returned_bytes })
}

fn held_block(record: HeldRecord) -> HeldBlock {
    let HeldRecord { block, generation, stored_bytes, is_damaged } = record;
    HeldBlock { block, generation, stored_bytes, is_damaged }
}
