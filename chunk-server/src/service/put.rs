//! Handles put requests. The handler checks that the disk owns each block and that the data matches the block hash, and
//! then passes the blocks to the disks. The block store is responsible for durability, and only the block store reports
//! `Durable`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, TableEpoch};
use cairn_proto::limits::{MAX_BLOCK_BYTES, MAX_PAYLOAD_BYTES};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{PutBlock, PutOutcome};
use cairn_runtime::telemetry::metric_names;
use futures::future::join_all;

use super::{ChunkService, ending};
use crate::block_store::{DiskStore, Peer, PreparedBlock};

/// A payload of up to this many bytes is hashed on the current thread, because switching threads would cost more.
const HASH_INLINE_BYTES: usize = 64 << 10;

impl ChunkService {
    /// Stores blocks. `at_least` contains the minimum generation for each block. Returns the outcome and the generation
    /// for each block.
    pub(super) async fn put(
        &self,
        peer: Peer,
        epoch: TableEpoch,
        blocks: Vec<PutBlock>,
        at_least: Vec<Generation>,
        payload: Bytes,
    ) -> Result<Vec<(PutOutcome, Generation)>, ServiceError> {
        if at_least.len() != blocks.len() {
            let reason = format!("the request contains {} generations for {} blocks", at_least.len(), blocks.len());
            return Err(ServiceError::Invalid { reason });
        }
        let newest = self.generations.newest();
        let pieces = cut(&blocks, &payload)?;
        let plain_bytes: usize = blocks.iter().map(PutBlock::plain_bytes).sum();
        if plain_bytes > MAX_PAYLOAD_BYTES {
            let reason = format!("the blocks decompress to {plain_bytes} bytes, but the limit is {MAX_PAYLOAD_BYTES}");
            return Err(ServiceError::Invalid { reason });
        }
        let table = self.confirm_table(epoch).await?;
        let mut outcomes = vec![(PutOutcome::NoDisk, Generation(0)); blocks.len()];
        let mut accepted = Vec::new();
        for (index, (block, data)) in blocks.into_iter().zip(pieces).enumerate() {
            match self.owning_store(&table, block.disk, &block.block) {
                Ok(_) => accepted.push((index, block, data)),
                Err(refusal) => outcomes[index].0 = refusal,
            }
        }
        let prepared = if plain_bytes <= HASH_INLINE_BYTES {
            prepare(accepted, &table)
        } else {
            cairn_runtime::blocking::run(move || prepare(accepted, &table)).await.map_err(ending)?
        };
        let mut by_disk: BTreeMap<DiskId, (Vec<usize>, Vec<PreparedBlock>)> = BTreeMap::new();
        for (index, disk, block) in prepared {
            match block {
                Some(block) => {
                    let (indices, blocks) = by_disk.entry(disk).or_default();
                    indices.push(index);
                    blocks.push(block.stamped(newest, at_least[index]));
                }
                None => outcomes[index].0 = PutOutcome::HashMismatch,
            }
        }
        let puts = by_disk.into_iter().filter_map(|(disk, (indices, blocks))| {
            let store = self.disks.store(disk)?;
            Some(async move { (indices, store.put_for(peer, blocks).await) })
        });
        for (indices, stored) in join_all(puts).await {
            for (index, outcome) in indices.into_iter().zip(stored) {
                outcomes[index] = outcome;
            }
        }
        count_refused(outcomes.iter().filter(|(outcome, _)| *outcome != PutOutcome::Durable).count());
        Ok(outcomes)
    }

    /// Returns the store of a disk, unless its writer has stalled and waiting for it could delay other disks.
    pub(super) fn writable_store(&self, disk: DiskId) -> Option<Arc<DiskStore>> {
        self.disks.store(disk).filter(|store| self.disks.slots().len() == 1 || !store.queues().commits.is_stalled())
    }

    /// Returns the store of a disk that may store the block, or the reason why it may not.
    pub(super) fn owning_store(
        &self,
        table: &PartitionTable,
        disk: DiskId,
        block: &BlockId,
    ) -> Result<Arc<DiskStore>, PutOutcome> {
        let store = self.writable_store(disk).ok_or(PutOutcome::NoDisk)?;
        if owns(table, disk, block) { Ok(store) } else { Err(PutOutcome::NotOwner) }
    }
}

/// Refuses a request that handles only whole replicas if it names a shard or a coded block.
pub(super) fn refuse_shard(block: &BlockId) -> Result<(), ServiceError> {
    match block.pool.whole().code() {
        Some(code) => {
            Err(ServiceError::Invalid { reason: format!("{block} is in a {code} pool, which has no replicas") })
        }
        None => Ok(()),
    }
}

/// Adds to the metric of refused blocks.
pub(super) fn count_refused(blocks: usize) {
    if blocks > 0 {
        metrics::counter!(metric_names::CHUNK_PUTS, "outcome" => "refused").increment(blocks as u64);
    }
}

/// Returns the length of a block. Fails if it is not valid for a block, or if it exceeds `available`.
pub(super) fn check_length(block: &PutBlock, available: usize) -> Result<usize, ServiceError> {
    let length = block.stored_bytes as usize;
    if length == 0 && block.block.pool.shard().is_none() || length > MAX_BLOCK_BYTES.min(available) {
        return Err(ServiceError::Invalid {
            reason: format!("block {} has an invalid length of {length} bytes", block.block),
        });
    }
    Ok(length)
}

/// Splits the payload into the data of the blocks. The blocks' lengths must add up to exactly the payload's length.
pub(super) fn cut(blocks: &[PutBlock], payload: &Bytes) -> Result<Vec<Bytes>, ServiceError> {
    let mut pieces = Vec::with_capacity(blocks.len());
    let mut at = 0;
    for block in blocks {
        let end = at + check_length(block, payload.len() - at)?;
        pieces.push(payload.slice(at..end));
        at = end;
    }
    if at != payload.len() {
        return Err(ServiceError::Invalid {
            reason: format!("the block lengths add up to {at} bytes, but the payload has {} bytes", payload.len()),
        });
    }
    Ok(pieces)
}

/// Returns whether the partition table allows the disk to store the block. An empty table allows every block, except in
/// the pools of storage classes.
pub(super) fn owns(table: &PartitionTable, disk: DiskId, block: &BlockId) -> bool {
    table.row_of(block).map_or(!block.pool.needs_classes(), |row| row.owns(disk))
}

/// Gives a client's block the space that it may use. A replica that no quorum needs only anticipates a repair, and must
/// not continue that repair below the floor.
pub(super) fn from_client(block: PreparedBlock, put: &PutBlock, table: &PartitionTable) -> PreparedBlock {
    let is_surplus = table.row_of(&put.block).is_some_and(|row| row.is_surplus(put.disk));
    if is_surplus { block } else { block.for_application(put.reserve) }
}

fn prepare(
    accepted: Vec<(usize, PutBlock, Bytes)>,
    table: &PartitionTable,
) -> Vec<(usize, DiskId, Option<PreparedBlock>)> {
    accepted
        .into_iter()
        .map(|(index, put, data)| {
            let block = PreparedBlock::check(put.block, put.encoding, put.logical_bytes, data);
            (index, put.disk, block.map(|block| from_client(block, &put, table)))
        })
        .collect()
}
