//! Takes a sample of a pool's referenced blocks, and finds out to which pools the conversion will take them. Hashes are
//! evenly distributed, so the first blocks of a pool are a random sample, and their range shows how many blocks follow.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{InodeId, PoolId};

use super::folder_pools::{self, Target};
use super::keys::{self, Counter, KeyFields};
use super::partition_blocks;
use super::read::{self, Direction};
use super::records::StoredExtent;
use super::snapshots::coverage::Searches;
use crate::storage::{ReadView, StorageError};

/// The number of references to a block that are examined. Further ones are assumed to be like these.
const REFERENCES_MAX: usize = 8;

/// Returns at most `limit` blocks of a pool. If it has more, also returns how many blocks each of them represents.
pub fn take(view: &dyn ReadView, pool: PoolId, limit: usize) -> Result<(Vec<BlockId>, Option<f64>), StorageError> {
    let mut blocks = partition_blocks::blocks_of_partitions(view, pool.partitions(1), 1, None, limit + 1)?;
    let position = |block: &BlockId| block.hash.0[..8].iter().fold(0.0, |sum, byte| sum * 256.0 + f64::from(*byte));
    let scale = blocks.get(limit).map(|next| u64::MAX as f64 / position(next).max(1.0));
    blocks.truncate(limit);
    Ok((blocks, scale))
}

/// What the storage classes will do with a block, once all delays have passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destination {
    /// The size without compression, or `None` if no live file references the block.
    pub plain_bytes: Option<u32>,
    /// The pools that will receive a copy, and have none yet.
    pub new_pools: BTreeSet<PoolId>,
    /// Whether a live file continues to reference the block.
    pub stays: bool,
    /// Whether a snapshot or a metadata backup continues to reference the block.
    pub is_retained: bool,
}

/// Returns what the storage classes will do with a block.
pub fn destination(view: &dyn ReadView, block: BlockId) -> Result<Destination, StorageError> {
    let (mut found, mut live, mut retainers) = (Destination::default(), Vec::new(), Vec::new());
    read::scan(view, keys::backrefs_of(&block), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.block()?;
        fields.u32()?;
        let (inode, offset) = (InodeId(fields.u64()?), fields.u64()?);
        match inode == keys::NO_INODE || keys::is_history_backref(key) {
            true => retainers.push(inode),
            false => live.push((inode, offset)),
        }
        Ok(if live.len() + retainers.len() < REFERENCES_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        })
    })?;
    for (inode, offset) in live {
        let extent = read::latest::<StoredExtent>(view, &keys::extent(inode, offset))?;
        let Some((written, StoredExtent { content: ExtentContent::Block(reference), .. })) = extent else { continue };
        found.plain_bytes = Some(reference.block_length);
        let (pool, is_awaited) = match Target::of(view, inode)? {
            Some(target) if target.is_awaited(block.pool, reference.block_length) => (target.last, true),
            Some(target) if !target.accepts(block.pool) => (target.first, false),
            _ => {
                found.stays = true;
                continue;
            }
        };
        if !read::any(view, keys::backrefs_of(&BlockId { pool, ..block }))? {
            found.new_pools.insert(pool);
        }
        let default = folder_pools::default_replicas(view)?;
        found.is_retained |= written.0 <= read::counter(view, Counter::NewestBackup, 0)?;
        if pool.copies(default) < block.pool.copies(default) {
            let coverage = Searches::for_next_command(view)?.coverage(view, inode)?;
            found.is_retained |= coverage.values().any(|stay| stay.needs(written));
        } else if is_awaited {
            // The file's old versions follow it to a pool that is as safe.
            retainers.retain(|retainer| *retainer != inode);
        }
    }
    found.is_retained |= !retainers.is_empty();
    Ok(found)
}
