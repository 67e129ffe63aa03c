//! Read-only queries that list the referenced blocks of a partition. These blocks form one key range in the table of
//! back-references, which maps each block to the extents that reference it.

use std::ops::{ControlFlow, Range};

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{InodeId, PartitionId, PoolId};

use super::keys::{self, KeyFields};
use super::read::{self, Direction};
use crate::storage::{ReadView, StorageError};

/// The number of references to one block that a scan steps over before it seeks to the next block.
const MAX_SKIPPED: usize = 16;

/// Returns up to `limit` referenced blocks of the partition, in order, starting after `after`. `partitions` is the
/// cluster's partition count.
pub fn blocks_of_partition(
    view: &dyn ReadView,
    partition: PartitionId,
    partitions: u32,
    after: Option<BlockId>,
    limit: usize,
) -> Result<Vec<BlockId>, StorageError> {
    blocks_of_partitions(view, partition.0..partition.0 + 1, partitions, after, limit)
}

/// Does the same as [`blocks_of_partition`] for a range of consecutive partitions of one pool. For a shard
/// pool, the result contains the shards of the referenced blocks.
pub fn blocks_of_partitions(
    view: &dyn ReadView,
    range: Range<u32>,
    partitions: u32,
    after: Option<BlockId>,
    limit: usize,
) -> Result<Vec<BlockId>, StorageError> {
    let pool = PartitionId(range.start).pool();
    let start = PartitionId(range.start).in_pool(pool.whole()).0;
    let (range, after) = (start..start + range.len() as u32, after.map(BlockId::whole));
    let to = before(&first_block(PartitionId(range.end), partitions));
    let mut from = match after {
        Some(block) => key_after(&block),
        None => before(&first_block(PartitionId(range.start), partitions)),
    };
    let mut blocks: Vec<BlockId> = Vec::new();
    loop {
        let (mut skipped, mut jump) = (0, None);
        read::scan(view, (from, to.clone()), Direction::Forward, &mut |key, _| {
            let block = KeyFields::of(key).block()?;
            if blocks.last() != Some(&block) {
                if blocks.len() == limit {
                    return Ok(ControlFlow::Break(()));
                }
                blocks.push(block);
                skipped = 0;
                return Ok(ControlFlow::Continue(()));
            }
            skipped += 1;
            if skipped > MAX_SKIPPED {
                jump = Some(key_after(&block));
                return Ok(ControlFlow::Break(()));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        match jump {
            Some(next) => from = next,
            None => return Ok(blocks.into_iter().map(|block| BlockId { pool, ..block }).collect()),
        }
    }
}

/// Returns up to `limit` files that reference a block or a shard's block, in inode order. The list includes files that
/// exist only in snapshots. It is empty if only backups reference the block.
pub fn users_of(view: &dyn ReadView, block: &BlockId, limit: usize) -> Result<Vec<InodeId>, StorageError> {
    let (block, mut users) = (&block.whole(), Vec::<InodeId>::new());
    read::scan(view, (before(block), key_after(block)), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.block()?;
        fields.u32()?;
        let inode = InodeId(fields.u64()?);
        if inode != keys::NO_INODE && users.last() != Some(&inode) {
            if users.len() == limit {
                return Ok(ControlFlow::Break(()));
            }
            users.push(inode);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(users)
}

/// Returns the smallest block ID in a partition. If the partition number is beyond the pool's last partition, returns
/// the first block ID of the next pool.
pub fn first_block(partition: PartitionId, partitions: u32) -> BlockId {
    let (pool, mut hash) = (partition.pool(), [0; 32]);
    let count = pool.partitions(partitions).len() as u32;
    if partition.index() >= count {
        return BlockId { pool: PoolId(pool.0 + 1), hash: BlockHash(hash) };
    }
    let lead = partition.index().checked_shl(32 - count.trailing_zeros()).unwrap_or(0);
    hash[..4].copy_from_slice(&lead.to_be_bytes());
    BlockId { pool, hash: BlockHash(hash) }
}

/// Returns the smallest possible key of a reference to the block.
pub(super) fn before(block: &BlockId) -> Vec<u8> {
    keys::backref(block, keys::NO_INODE, 0)
}

/// Returns a key that sorts after all references to the block.
pub(super) fn key_after(block: &BlockId) -> Vec<u8> {
    keys::end_of(&keys::backref(block, InodeId(u64::MAX), u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::storage::memory::MemoryView;

    #[test]
    fn every_block_is_found_once_in_its_partition_page_by_page() {
        let block = |lead: u8| BlockId { pool: PoolId::DEFAULT, hash: BlockHash([lead; 32]) };
        let mut references = BTreeMap::new();
        for lead in [0, 1, 63, 64, 65, 127, 128, 254, 255] {
            // Some blocks are referenced once, and others often enough to make the scan seek.
            for inode in 1..=1 + u64::from(lead) {
                references.insert(keys::backref(&block(lead), InodeId(inode), inode * 4096).into(), Bytes::new());
            }
        }
        let view = MemoryView::new(references);
        let all = |partition: u32, limit: usize| {
            let (mut found, mut after) = (Vec::new(), None);
            loop {
                let page = blocks_of_partition(&view, PartitionId(partition), 4, after, limit).unwrap();
                after = page.last().copied();
                found.extend(page.iter().map(|block| block.hash.0[0]));
                if page.len() < limit {
                    return found;
                }
            }
        };
        for limit in [1, 2, 100] {
            assert_eq!(all(0, limit), [0, 1, 63]);
            assert_eq!(all(1, limit), [64, 65, 127]);
            assert_eq!(all(2, limit), [128]);
            assert_eq!(all(3, limit), [254, 255]);
        }
        assert_eq!(blocks_of_partition(&view, PartitionId(0), 1, None, 100).unwrap().len(), 9);
        assert_eq!(blocks_of_partitions(&view, 1..3, 4, None, 100).unwrap().len(), 4);
        assert_eq!(blocks_of_partitions(&view, 1..4, 4, Some(block(127)), 100).unwrap().len(), 3);
        assert_eq!(users_of(&view, &block(1), 100).unwrap(), [InodeId(1), InodeId(2)]);
        assert_eq!(users_of(&view, &block(63), 3).unwrap(), [InodeId(1), InodeId(2), InodeId(3)]);
        assert!(users_of(&view, &block(2), 3).unwrap().is_empty());
    }

    #[test]
    fn the_first_block_of_a_partition_falls_into_it() {
        for (partition, partitions) in [(0, 1), (0, 65_536), (65_535, 65_536), (5, 8)] {
            assert_eq!(first_block(PartitionId(partition), partitions).partition(partitions), PartitionId(partition));
        }
    }
}
