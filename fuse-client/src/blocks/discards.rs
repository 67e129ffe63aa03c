//! Blocks that this mount has put and that no commit will ever name: newer bytes have taken their place first,
//! or the file is gone. Nobody else knows of them, so the cluster is told.

use cairn_common::block::BlockId;
use cairn_common::tunables::tunables;
use parking_lot::Mutex;

/// Those that the cluster has not been told of.
#[derive(Debug, Default)]
pub struct Discards {
    blocks: Mutex<Vec<BlockId>>,
}

impl Discards {
    /// Nothing of this mount will refer to the block that was put.
    pub fn add(&self, block: BlockId) {
        let mut blocks = self.blocks.lock();
        if blocks.len() < tunables().discards_kept {
            blocks.push(block);
        }
    }

    /// Up to `limit` of them; they are not kept here any more.
    pub fn take(&self, limit: usize) -> Vec<BlockId> {
        let mut blocks = self.blocks.lock();
        let left = blocks.len().saturating_sub(limit);
        blocks.split_off(left)
    }
}
