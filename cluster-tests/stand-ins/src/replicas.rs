//! The invented blocks that the stand-ins for chunk servers pretend to store.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::block_gc::{DeleteReplicas, HeldBlock};
use parking_lot::Mutex;

/// The generation of all invented blocks.
pub(crate) const GENERATION: Generation = Generation(1);

/// The blocks of each disk.
#[derive(Default)]
pub(crate) struct Replicas(Mutex<BTreeMap<DiskId, BTreeSet<BlockId>>>);

impl Replicas {
    /// Gives a block to its owners.
    pub(crate) fn store(&self, table: &PartitionTable, block: BlockId) {
        for (block, disk) in table.owners(block) {
            self.0.lock().entry(disk).or_default().insert(block);
        }
    }

    /// Returns a page of a disk's blocks.
    pub(crate) fn list(&self, disk: DiskId, after: Option<BlockId>, limit: usize) -> Vec<HeldBlock> {
        let disks = self.0.lock();
        let page = disks.get(&disk).into_iter().flatten().filter(|block| Some(**block) > after).take(limit);
        page.map(|block| HeldBlock { block: *block, generation: GENERATION, stored_bytes: 1, is_damaged: false })
            .collect()
    }

    /// Deletes replicas, and returns how many of them existed.
    pub(crate) fn delete(&self, order: &DeleteReplicas) -> usize {
        let mut disks = self.0.lock();
        disks.get_mut(&order.disk).map_or(0, |own| order.blocks.iter().filter(|block| own.remove(block)).count())
    }
}
