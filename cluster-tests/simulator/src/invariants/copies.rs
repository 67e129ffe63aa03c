//! Counts the replicas that are actually on the disks. The cluster status must not report full redundancy while a
//! referenced block has fewer replicas than its pool requires, and no referenced block may ever have none.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_chunk::block_store::DiskStore;
use cairn_chunk::block_store::in_memory::FaultyDisk;
use cairn_meta::namespace::{cluster, folder_pools, partition_blocks};
use cairn_meta::storage::ReadView;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{PartitionId, PoolId};

/// The number of blocks listed at a time.
const PAGE: usize = 1024;

/// Returns all referenced blocks, with the shards of a coded block in its place.
fn referred(view: &dyn ReadView) -> Vec<BlockId> {
    let mut blocks = Vec::new();
    let Ok(Some(cluster)) = cluster::cluster(view) else { return blocks };
    let pools = folder_pools::pools(view).unwrap_or_default().into_iter().chain([PoolId::DEFAULT]);
    for partition in pools.flat_map(|pool| pool.partitions(cluster.partitions)).map(PartitionId) {
        let mut after = None;
        loop {
            let page = partition_blocks::blocks_of_partition(view, partition, cluster.partitions, after, PAGE);
            let page = page.unwrap_or_default();
            blocks.extend(page.iter().flat_map(|block| block.parts()));
            after = page.last().copied();
            if page.len() < PAGE {
                break;
            }
        }
    }
    blocks
}

/// Returns the referenced blocks with fewer durable replicas than `wanted`, and their replica counts.
pub(crate) fn fewer_than(
    view: &dyn ReadView,
    disks: &[FaultyDisk],
    wanted: fn(&BlockId) -> usize,
) -> BTreeMap<BlockId, usize> {
    let copies = |block: &BlockId| disks.iter().filter(|disk| disk.has_durably(block)).count();
    let counted = referred(view).into_iter().map(|block| (block, copies(&block)));
    counted.filter(|(block, copies)| *copies < wanted(block)).collect()
}

/// Returns the referenced blocks that fewer than `wanted` servers would serve, and the number that would.
pub(crate) fn given_by_fewer_than(
    view: &dyn ReadView,
    stores: &[Arc<DiskStore>],
    wanted: fn(&BlockId) -> usize,
) -> BTreeMap<BlockId, usize> {
    let copies = |block: &BlockId| stores.iter().filter(|store| store.has(block)).count();
    let counted = referred(view).into_iter().map(|block| (block, copies(&block)));
    counted.filter(|(block, copies)| *copies < wanted(block)).collect()
}

/// Returns the unreferenced blocks that are still on disks, and their replica counts.
pub(crate) fn surplus(view: &dyn ReadView, stores: &[Arc<DiskStore>]) -> BTreeMap<BlockId, usize> {
    let mut found: BTreeMap<BlockId, usize> = BTreeMap::new();
    for store in stores {
        // An index that fails belongs to a disk that has failed.
        let _ = store.for_each(|block, _| {
            *found.entry(block).or_default() += 1;
            true
        });
    }
    let referred = referred(view);
    found.retain(|block, _| !referred.contains(block));
    found
}

/// Returns a block that a server would count as one of its replicas, although its disk has no durable copy.
pub(crate) fn only_indexed(store: &DiskStore, disk: &FaultyDisk) -> Option<BlockId> {
    let mut indexed = Vec::new();
    // An index that fails belongs to a disk that has failed.
    let _ = store.for_each(|block, _| {
        indexed.push(block);
        true
    });
    indexed.into_iter().find(|block| store.has(block) && !disk.has_durably(block))
}

/// Describes how many blocks lack replicas, and the block with the fewest.
pub(crate) fn describe(lacking: &BTreeMap<BlockId, usize>) -> String {
    let worst = lacking.iter().min_by_key(|(_, copies)| **copies);
    let worst = worst.map(|(block, copies)| format!("; {block} has {copies}")).unwrap_or_default();
    format!("{} blocks have too few copies{worst}", lacking.len())
}
