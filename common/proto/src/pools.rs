//! The numbering of pools and their partitions. In addition to the default pool, there is one *directory pool*
//! (`FOLDER_POOLS`) for each other replication factor that is set on a directory. Partition numbers sort in the same
//! order as block IDs, even across pools: the blocks of a higher partition have higher IDs. A range of partitions
//! therefore corresponds to a contiguous range of block IDs.

use std::ops::Range;

use crate::ids::{PartitionId, PoolId};
use crate::limits::MAX_REPLICAS;

/// The ID of a directory pool is this value plus the pool's replication factor.
const FOLDER_POOLS: u16 = 0x100;
/// The maximum number of partitions of a directory pool. The rows of all pools must fit into one message.
const FOLDER_POOL_PARTITIONS: u32 = 4096;
/// The number of low bits of a partition ID that hold the partition's index within its pool. The remaining high bits
/// identify the pool.
const INDEX_BITS: u32 = 24;

impl PoolId {
    /// Returns the directory pool with the given replication factor, which must be from 1 to [`MAX_REPLICAS`].
    pub fn with_replicas(replicas: u8) -> Self {
        Self(FOLDER_POOLS + u16::from(replicas))
    }

    /// Returns the replication factor of a directory pool, or `None` for any other pool.
    pub fn replicas(self) -> Option<u8> {
        let replicas = u8::try_from(self.0.checked_sub(FOLDER_POOLS)?).ok()?;
        (1..=MAX_REPLICAS).contains(&replicas).then_some(replicas)
    }

    /// Returns the IDs of the pool's partitions, in a cluster whose default pool has `of_default` partitions.
    pub fn partitions(self, of_default: u32) -> Range<u32> {
        let Some(replicas) = self.replicas() else { return 0..of_default };
        let first = u32::from(replicas) << INDEX_BITS;
        first..first + of_default.min(FOLDER_POOL_PARTITIONS)
    }
}

impl PartitionId {
    /// Returns the pool that the partition belongs to.
    pub fn pool(self) -> PoolId {
        match (self.0 >> INDEX_BITS) as u8 {
            0 => PoolId::DEFAULT,
            replicas => PoolId::with_replicas(replicas),
        }
    }

    /// Returns the index of the partition within its pool.
    pub fn index(self) -> u32 {
        self.0 % (1 << INDEX_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::{BlockHash, BlockId};

    #[test]
    fn partitions_are_in_the_order_of_their_blocks() {
        let pools = [PoolId::DEFAULT].into_iter().chain((1..=MAX_REPLICAS).map(PoolId::with_replicas));
        let blocks = pools.flat_map(|pool| [0, 0x80, 0xff].map(|byte| BlockId { pool, hash: BlockHash([byte; 32]) }));
        let blocks: Vec<BlockId> = blocks.collect();
        assert!(blocks.is_sorted());
        for count in [1, 16, 131_072] {
            assert!(blocks.is_sorted_by_key(|block| block.partition(count)));
            for block in &blocks {
                let partition = block.partition(count);
                assert!(partition.pool() == block.pool && block.pool.partitions(count).contains(&partition.0));
            }
        }
    }
}
