//! How many copies blocks have, on the disks themselves: the status must not say that all is well while a
//! block that a file refers to has fewer than the pool asks for; and none may ever have none.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_chunk::block_store::DiskStore;
use cairn_meta::namespace::{cluster, folder_pools, partition_blocks};
use cairn_meta::storage::ReadView;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{PartitionId, PoolId};

use crate::disk::SimDisk;

/// Blocks that are read at once.
const PAGE: usize = 1024;

/// Blocks that files refer to.
fn referred(view: &dyn ReadView) -> Vec<BlockId> {
    let mut blocks = Vec::new();
    let Ok(Some(cluster)) = cluster::cluster(view) else { return blocks };
    let pools = folder_pools::pools(view).unwrap_or_default().into_iter().chain([PoolId::DEFAULT]);
    for partition in pools.flat_map(|pool| pool.partitions(cluster.partitions)).map(PartitionId) {
        let mut after = None;
        loop {
            let page = partition_blocks::blocks_of_partition(view, partition, cluster.partitions, after, PAGE);
            let page = page.unwrap_or_default();
            blocks.extend_from_slice(&page);
            after = page.last().copied();
            if page.len() < PAGE {
                break;
            }
        }
    }
    blocks
}

/// Blocks with fewer durable copies than `wanted`, and how many they have.
pub(crate) fn fewer_than(
    view: &dyn ReadView,
    disks: &[SimDisk],
    wanted: fn(&BlockId) -> usize,
) -> BTreeMap<BlockId, usize> {
    let copies = |block: &BlockId| disks.iter().filter(|disk| disk.has_durably(block)).count();
    let counted = referred(view).into_iter().map(|block| (block, copies(&block)));
    counted.filter(|(block, copies)| *copies < wanted(block)).collect()
}

/// Blocks that fewer than `wanted` servers would give to who asks, and how many would.
pub(crate) fn given_by_fewer_than(
    view: &dyn ReadView,
    stores: &[Arc<DiskStore>],
    wanted: fn(&BlockId) -> usize,
) -> BTreeMap<BlockId, usize> {
    let copies = |block: &BlockId| stores.iter().filter(|store| store.has(block)).count();
    let counted = referred(view).into_iter().map(|block| (block, copies(&block)));
    counted.filter(|(block, copies)| *copies < wanted(block)).collect()
}

/// Blocks that are on disks though no file refers to them, and on how many.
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
pub(crate) fn only_indexed(store: &DiskStore, disk: &SimDisk) -> Option<BlockId> {
    let mut indexed = Vec::new();
    // An index that fails belongs to a disk that has failed.
    let _ = store.for_each(|block, _| {
        indexed.push(block);
        true
    });
    indexed.into_iter().find(|block| store.has(block) && !disk.has_durably(block))
}

/// Says it for people: how many blocks, and the worst.
pub(crate) fn describe(lacking: &BTreeMap<BlockId, usize>) -> String {
    let worst = lacking.iter().min_by_key(|(_, copies)| **copies);
    let worst = worst.map(|(block, copies)| format!("; {block} has {copies}")).unwrap_or_default();
    format!("{} blocks have too few copies{worst}", lacking.len())
}
