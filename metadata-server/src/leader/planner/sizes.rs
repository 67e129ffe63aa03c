//! Estimates the bytes in each partition. The metadata has only the plain size of a block, so the chunk servers are
//! asked for the stored sizes of the sampled blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskId, PartitionId, PoolId};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::pools::Code;
use cairn_proto::protocol::block_gc::MAX_INVENTORY_PAGE;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;
use futures::future::join_all;

use super::proposal::Proposal;
use crate::leader::context::Context;

/// The number of disks that are asked about each pool.
const DISKS_PER_POOL: usize = 16;
/// The time that a chunk server has to list its blocks.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Estimates the space that a replica or shard takes on a disk, with its checksums, header and padding.
fn record_bytes(stored_bytes: u64) -> u64 {
    stored_bytes + stored_bytes / 512 + 256
}

/// Returns the compressed sizes of the sampled blocks, as far as their owners respond. The first shard of a coded block
/// stands for all its data shards.
pub(super) async fn measure(context: &Context, table: &PartitionTable, proposal: &Proposal) -> BTreeMap<BlockId, u64> {
    let working = proposal.unchanged.disks.iter().filter(|disk| disk.gains).map(|disk| disk.disk).collect();
    stored_on(context, table, sources(table, &proposal.blocks, &working)).await
}

/// Returns the compressed sizes of the first blocks that each of these disks has in a pool.
pub(crate) async fn stored_on(
    context: &Context,
    table: &PartitionTable,
    sources: Vec<(PoolId, DiskId)>,
) -> BTreeMap<BlockId, u64> {
    let requests = sources.into_iter().map(|(pool, disk)| async move {
        let after = Some(BlockId { pool, hash: BlockHash([0; 32]) });
        let message = typed!(ChunkRequest::Inventory { disk, after, limit: MAX_INVENTORY_PAGE });
        let address = table.disks.get(&disk)?.address;
        let (mut held, _) = ask(&*context.transport, address, REQUEST_TIMEOUT, &message).await.ok()?;
        held.retain(|held| held.block.pool == pool && !held.is_damaged);
        Some(held)
    });
    let held = join_all(requests).await.into_iter().flatten().flatten();
    held.map(|held| (held.block.whole(), u64::from(held.stored_bytes) * data_parts(held.block.pool.whole()))).collect()
}

/// Returns the disks to ask about these blocks, each with the pool to list.
pub(crate) fn sources(
    table: &PartitionTable,
    blocks: &[(BlockId, Option<f64>)],
    working: &BTreeSet<DiskId>,
) -> Vec<(PoolId, DiskId)> {
    let owner = |(block, _): &(BlockId, Option<f64>)| {
        let name = block.parts().next()?;
        Some((name.pool, *table.row_of(&name)?.current.iter().filter(|disk| working.contains(disk)).min()?))
    };
    let pools = blocks.chunk_by(|a, b| a.0.pool == b.0.pool);
    pools.flat_map(|all| BTreeSet::from_iter(all.iter().filter_map(owner)).into_iter().take(DISKS_PER_POOL)).collect()
}

fn data_parts(pool: PoolId) -> u64 {
    pool.code().map_or(1, Code::data).into()
}

/// The size of a block without and with compression.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) plain: u64,
    stored: u64,
}

impl Size {
    /// Returns the sizes of the sampled blocks. A block that was not measured counts like the measured ones of its pool,
    /// or as uncompressed if there are none.
    pub(super) fn of_all(proposal: &Proposal, stored: &BTreeMap<BlockId, u64>) -> Vec<Self> {
        let known = proposal.blocks.iter().zip(&proposal.unchanged.destinations);
        let known =
            known.map(|((block, _), to)| (block.pool, to.plain_bytes.map(u64::from), stored.get(block).copied()));
        let mut sizes = Vec::new();
        for pool in Vec::from_iter(known).chunk_by(|a, b| a.0 == b.0) {
            let measured = || pool.iter().filter_map(|(_, plain, stored)| plain.or(*stored).zip(*stored));
            let all_plain: u64 = measured().map(|(plain, _)| plain).sum();
            let all_stored: u64 = measured().map(|(_, stored)| stored).sum();
            let average = all_plain.checked_div(measured().count() as u64).unwrap_or(MAX_BLOCK_BYTES as u64);
            sizes.extend(pool.iter().map(|(_, plain, stored)| {
                let plain = plain.or(*stored).unwrap_or(average);
                Self { plain, stored: stored.or((plain * all_stored).checked_div(all_plain)).unwrap_or(plain) }
            }));
        }
        sizes
    }

    /// Returns the space of one replica or shard in a pool that has rows. Parity is not compressed.
    fn in_part(self, part: PoolId) -> u64 {
        let is_parity = part.shard().is_some_and(|(code, position)| position >= code.data());
        record_bytes(if is_parity { self.plain } else { self.stored } / data_parts(part.whole()))
    }

    /// Returns the space of all replicas or shards. `default` is the replication factor of the default pool.
    pub(super) fn in_pool(self, pool: PoolId, default: u8) -> u64 {
        pool.parts().map(|part| self.in_part(part) * u64::from(part.copies(default))).sum()
    }
}

/// The bytes that each owner of a partition stores.
#[derive(Default)]
pub(super) struct Contents {
    counted: BTreeMap<PartitionId, u64>,
    /// The estimated bytes in each partition of a pool, in addition to the counted ones.
    estimated: BTreeMap<PoolId, f64>,
}

impl Contents {
    /// Adds a block to its partition or, if it represents `scale` blocks, evenly to all partitions of its pool.
    pub(super) fn add(&mut self, block: BlockId, size: Size, scale: Option<f64>, partitions: u32) {
        for part in block.partition(partitions).parts() {
            let (bytes, rows) = (size.in_part(part.pool()), block.pool.partitions(partitions).len());
            match scale {
                None => *self.counted.entry(part).or_default() += bytes,
                Some(scale) => *self.estimated.entry(part.pool()).or_default() += bytes as f64 * scale / rows as f64,
            }
        }
    }

    /// Returns the bytes on each disk, if `owners` returns the disks that store a partition.
    pub(super) fn by_disk(
        &self,
        table: &PartitionTable,
        owners: impl Fn(PartitionId, &PartitionRow) -> Vec<DiskId>,
    ) -> BTreeMap<DiskId, i128> {
        let mut loads = BTreeMap::new();
        for (partition, row) in table.partitions() {
            let estimated = self.estimated.get(&partition.pool()).map_or(0, |bytes| bytes.round() as i128);
            let bytes = estimated + self.counted.get(&partition).copied().map_or(0, i128::from);
            if bytes > 0 {
                owners(partition, row).into_iter().for_each(|disk| *loads.entry(disk).or_default() += bytes);
            }
        }
        loads
    }
}
