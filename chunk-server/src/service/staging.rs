//! Keeps the blocks that clients have staged on this server in memory, until each owner has taken its copy. Nothing
//! here is durable or acknowledged, so a block may be dropped at any time. Staging a block therefore never waits for
//! another server, and servers that forward to each other cannot deadlock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskId;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::block_store::PreparedBlock;

/// A block is dropped after this time even if some owners have not taken it, for example because they are down.
const LIFETIME: Duration = Duration::from_secs(10);
/// The maximum number of blocks. It keeps the search short if a client stages tiny blocks.
const MAX_BLOCKS: usize = 4096;

/// The staged blocks of a server.
#[derive(Default)]
pub(super) struct Staging(Arc<Mutex<Blocks>>);

#[derive(Default)]
struct Blocks {
    /// The entries in the order of their arrival. A block that is written twice at once has two entries.
    entries: BTreeMap<u64, Entry>,
    arrivals: u64,
    bytes: usize,
}

struct Entry {
    block: PreparedBlock,
    /// The disks that have not taken the block yet.
    takers: Vec<DiskId>,
    expiry: AbortHandle,
}

impl Staging {
    /// Keeps a block for `takers`. If the memory is full, the oldest blocks are dropped.
    pub(super) fn insert(&self, block: PreparedBlock, takers: Vec<DiskId>) {
        let mut blocks = self.0.lock();
        blocks.bytes += block.data().len();
        while (blocks.bytes > tunables().staged_bytes || blocks.entries.len() >= MAX_BLOCKS)
            && let Some(oldest) = blocks.entries.keys().next().copied()
        {
            blocks.remove(oldest);
        }
        blocks.arrivals += 1;
        let (number, shared) = (blocks.arrivals, self.0.clone());
        let expiry = cairn_runtime::task::spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            shared.lock().remove(number);
        });
        blocks.entries.insert(number, Entry { block, takers, expiry: expiry.abort_handle() });
    }

    /// Returns the block if it is kept for `taker`. The last taker frees the memory.
    pub(super) fn take(&self, block: BlockId, taker: DiskId) -> Option<PreparedBlock> {
        let mut blocks = self.0.lock();
        let is_wanted = |entry: &Entry| entry.block.block() == block && entry.takers.contains(&taker);
        let (&number, entry) = blocks.entries.iter_mut().find(|(_, entry)| is_wanted(entry))?;
        entry.takers.retain(|disk| *disk != taker);
        let taken = entry.block.clone();
        if entry.takers.is_empty() {
            blocks.remove(number);
        }
        Some(taken)
    }
}

impl Blocks {
    fn remove(&mut self, number: u64) {
        if let Some(entry) = self.entries.remove(&number) {
            self.bytes -= entry.block.data().len();
            entry.expiry.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block_tree::BlockTree;
    use cairn_proto::compression::Encoding;
    use cairn_proto::ids::PoolId;
    use cairn_proto::limits::MAX_BLOCK_BYTES;

    use super::*;

    const TAKERS: [DiskId; 2] = [DiskId(1), DiskId(2)];

    fn block(bytes: usize, seed: u8) -> PreparedBlock {
        let data = vec![seed; bytes];
        let name = BlockId { pool: PoolId::DEFAULT, hash: BlockTree::of(&data).hash };
        PreparedBlock::check(name, Encoding::Plain, bytes as u32, data.into()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn each_taker_gets_a_block_once_and_the_last_one_frees_it() {
        let (staging, block) = (Staging::default(), block(10, 1));
        staging.insert(block.clone(), TAKERS.into());
        let taken = [3, 1, 1, 2, 2].map(|disk| staging.take(block.block(), DiskId(disk)).is_some());
        assert_eq!(taken, [false, true, false, true, false]);
        assert_eq!(staging.0.lock().bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_block_that_nobody_takes_expires() {
        let (staging, block) = (Staging::default(), block(10, 1));
        staging.insert(block.clone(), TAKERS.into());
        tokio::time::sleep(LIFETIME * 9 / 10).await;
        assert!(staging.take(block.block(), TAKERS[0]).is_some());
        tokio::time::sleep(LIFETIME / 5).await;
        assert!(staging.take(block.block(), TAKERS[1]).is_none());
        assert_eq!(staging.0.lock().bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_block_is_dropped_at_the_limit_of_bytes_or_of_blocks() {
        for (bytes, fitting) in [(MAX_BLOCK_BYTES, tunables().staged_bytes / MAX_BLOCK_BYTES), (1, MAX_BLOCKS)] {
            let (staging, oldest, other) = (Staging::default(), block(bytes, 1), block(bytes, 2));
            staging.insert(oldest.clone(), TAKERS.into());
            (1..fitting).for_each(|_| staging.insert(other.clone(), TAKERS.into()));
            assert!(staging.take(oldest.block(), TAKERS[0]).is_some());
            staging.insert(other.clone(), TAKERS.into());
            assert!(staging.take(oldest.block(), TAKERS[1]).is_none());
            assert_eq!(staging.0.lock().bytes, bytes * fitting);
        }
    }
}
