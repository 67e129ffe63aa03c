//! Numbers of pools and of their partitions. Beside the default pool there is a *folder pool* for each other number of
//! replicas that folders ask for. Partitions are numbered in the order of the names of their blocks, across pools, so a
//! range of partitions is a range of keys.

use std::ops::Range;

use crate::ids::{PartitionId, PoolId};
use crate::limits::MAX_REPLICAS;

/// The number of a folder pool is this and its replicas.
const FOLDER_POOLS: u16 = 0x100;
/// Most partitions of a folder pool: the rows of all pools are one message.
const FOLDER_POOL_PARTITIONS: u32 = 4096;
/// The bits of a partition's number above these say its pool.
const INDEX_BITS: u32 = 24;

impl PoolId {
    /// The folder pool with so many replicas, 1 to [`MAX_REPLICAS`].
    pub fn with_replicas(replicas: u8) -> Self {
        Self(FOLDER_POOLS + u16::from(replicas))
    }

    /// The replicas of a folder pool; None of any other.
    pub fn replicas(self) -> Option<u8> {
        let replicas = u8::try_from(self.0.checked_sub(FOLDER_POOLS)?).ok()?;
        (1..=MAX_REPLICAS).contains(&replicas).then_some(replicas)
    }

    /// The numbers of its partitions, in a cluster whose default pool has so many.
    pub fn partitions(self, of_default: u32) -> Range<u32> {
        let Some(replicas) = self.replicas() else { return 0..of_default };
        let first = u32::from(replicas) << INDEX_BITS;
        first..first + of_default.min(FOLDER_POOL_PARTITIONS)
    }
}

impl PartitionId {
    /// The pool that it is a part of.
    pub fn pool(self) -> PoolId {
        match (self.0 >> INDEX_BITS) as u8 {
            0 => PoolId::DEFAULT,
            replicas => PoolId::with_replicas(replicas),
        }
    }

    /// Its place in that pool.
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
