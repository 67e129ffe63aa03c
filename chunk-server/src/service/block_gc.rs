//! Handles the garbage collection requests, which query and raise the generations of replicas, list a disk's inventory,
//! and delete replicas. These handlers delete only the blocks that the leader has listed.

use std::collections::BTreeMap;

use cairn_net::transport::Answer;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::{DeleteReplicas, DiskSpace, HeldBlock, MAX_DELETES, MAX_INVENTORY_PAGE};
use cairn_proto::protocol::chunk::ChunkReply;
use cairn_proto::protocol::classes::Compression;
use cairn_runtime::blocking;

use super::{ChunkService, ending, unfinished};
use crate::block_store::{HeldRecord, Peer};
use crate::disk_set::DiskSet;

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
        let disks = self.disks.clone();
        let act = move || match is_meant {
            true => delete(&disks, newest, &deletes),
            false => vec![false; deletes.len()],
        };
        let done = blocking::run(act).await.map_err(ending)?;
        let disks = self.disks.clone();
        let space = blocking::run(move || space(&disks)).await.map_err(ending)?;
        Answer::message(&ChunkReply::Collected { run: self.generations.run(), done, space })
    }

    /// Returns the space that blocks use on the working disks, and what compression saves there.
    pub(super) async fn compression(&self) -> Result<Compression, ServiceError> {
        let disks = self.disks.clone();
        let sum = move || {
            let stores = disks.slots().iter().filter_map(|slot| slot.store()).filter(|store| store.failure().is_none());
            stores.fold(Compression::default(), |sum, store| Compression {
                stored_bytes: sum.stored_bytes + store.usage().live_bytes,
                saved_bytes: sum.saved_bytes + store.saved_bytes(),
            })
        };
        blocking::run(sum).await.map_err(ending)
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

/// Deletes replicas on all disks in parallel. Blocks on I/O.
fn delete(disks: &DiskSet, newest: Generation, deletes: &[DeleteReplicas]) -> Vec<bool> {
    for store in disks.slots().iter().filter_map(|slot| slot.store()) {
        if let Err(error) = store.set_base(newest) {
            tracing::warn!(disk = %store.uuid(), %error, "cannot save the base generation of the disk's replicas");
        }
    }
    let mut by_disk: BTreeMap<DiskId, Vec<(&[BlockId], Generation)>> = BTreeMap::new();
    for wanted in deletes {
        by_disk.entry(wanted.disk).or_default().push((&wanted.blocks, wanted.condemned));
    }
    let delete_on = |disk: DiskId, deletes: &[(&[BlockId], Generation)]| {
        // Skip a disk that has no base generation (the minimum generation of its replicas). Without that value, the
        // server cannot tell which replicas are old enough to be deleted.
        let Some(store) = disks.store(disk).filter(|store| store.has_base()) else { return false };
        let result = store.delete_all(deletes);
        if let Err(error) = &result {
            tracing::warn!(%disk, %error, "cannot delete blocks yet");
        }
        result.is_ok()
    };
    let done =
        blocking::for_each_at_once(by_disk.into_iter().collect(), |(disk, deletes)| (disk, delete_on(disk, &deletes)));
    let done: BTreeMap<DiskId, bool> = done.into_iter().flatten().collect();
    deletes.iter().map(|wanted| done.get(&wanted.disk).copied().unwrap_or(false)).collect()
}

/// Returns the space usage of each disk.
fn space(disks: &DiskSet) -> Vec<DiskSpace> {
    let disks = disks.numbered().into_iter();
    let of_disk = disks.filter_map(|(disk, slot)| slot.store().map(|store| (disk, store.usage())));
    of_disk
        .map(|(disk, usage)| DiskSpace {
            disk,
            live_bytes: usage.live_bytes,
            dead_bytes: usage.dead_bytes,
            returned_bytes: usage.returned_bytes,
        })
        .collect()
}

fn held_block(record: HeldRecord) -> HeldBlock {
    let HeldRecord { block, generation, stored_bytes, is_damaged } = record;
    HeldBlock { block, generation, stored_bytes, is_damaged }
}
