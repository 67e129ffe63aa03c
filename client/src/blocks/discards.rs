//! Collects uploaded blocks that this client will never commit. Such a block is left over if the data is overwritten or
//! the file is deleted before the commit. Only this client knows about these blocks, so it must report them to the
//! cluster.

use cairn_proto::block::BlockId;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

/// The discarded blocks that have not been reported yet.
#[derive(Debug, Default)]
pub struct Discards {
    blocks: Mutex<Vec<BlockId>>,
}

impl Discards {
    /// Records that this client will never reference an uploaded block.
    pub fn add(&self, block: BlockId) {
        let mut blocks = self.blocks.lock();
        if blocks.len() < tunables().discards_kept {
            blocks.push(block);
        }
    }

    /// Removes and returns up to `limit` blocks.
    pub fn take(&self, limit: usize) -> Vec<BlockId> {
        let mut blocks = self.blocks.lock();
        let left = blocks.len().saturating_sub(limit);
        blocks.split_off(left)
    }
}
