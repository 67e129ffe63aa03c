//! Tests of the disk cache without a file system, on a disk in memory and on a real directory.

mod directories;
mod faults;
mod limits;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::block_tree::{self, BlockTree};
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::disk::PAGE_BYTES;
use super::{BlockRange, CacheError, DiskCache, MemoryDisk, Origin};
use crate::cluster::VerifiedRange;

const GROUP: u32 = VERIFY_GROUP_BYTES as u32;
const UNLIMITED: u64 = 1 << 40;

/// A block, as a chunk server has it.
struct Block {
    bytes: Bytes,
    tree: BlockTree,
}

impl Block {
    fn new(seed: u64, length: u32) -> Self {
        let mut bytes = vec![0; length as usize];
        StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        Self { tree: BlockTree::of(&bytes), bytes: bytes.into() }
    }

    /// Returns blocks whose files take one page each.
    fn pages(seeds: Range<u64>) -> Vec<Self> {
        seeds.map(|seed| Self::new(seed, 100)).collect()
    }

    /// Returns a range of groups, which is cut at the end of the block, and a server's response for it.
    fn part(&self, groups: Range<u32>) -> (BlockRange, VerifiedRange) {
        let block_length = self.bytes.len() as u32;
        let range = groups.start * GROUP..block_length.min(groups.end.saturating_mul(GROUP));
        let proof = block_tree::proof(&self.tree.groups, block_length, &range).into();
        let bytes = self.bytes.slice(range.start as usize..range.end as usize);
        let data = VerifiedRange { offset: range.start, bytes, proof };
        (BlockRange { hash: self.tree.hash, block_length, range }, data)
    }

    /// Reads groups as the client does, and checks the bytes. Returns whether the cache had them.
    async fn hits_groups(&self, cache: &DiskCache, groups: Range<u32>) -> bool {
        let (wanted, data) = self.part(groups);
        let (read, origin) = cache.read_or(&wanted, async { Ok(data.clone()) }).await.unwrap();
        assert!(read.offset == data.offset && read.bytes == data.bytes, "wrong bytes from {origin:?}");
        if origin == Origin::Network {
            cache.offer(&wanted, &data, Duration::ZERO).await;
        }
        origin == Origin::Disk
    }

    async fn hits(&self, cache: &DiskCache) -> bool {
        self.hits_groups(cache, 0..u32::MAX).await
    }

    async fn warm(&self, cache: &DiskCache) -> Result<Origin, CacheError> {
        let (wanted, data) = self.part(0..u32::MAX);
        cache.warm(&wanted, async { Ok(data) }).await
    }

    async fn is_in(&self, cache: &DiskCache) -> bool {
        cache.missing(&[self.part(0..u32::MAX).0]).await.unwrap() == [0]
    }
}

/// Returns an empty disk, and a cache on it with room for this many pages.
fn cache_of(pages: u64) -> (Arc<MemoryDisk>, DiskCache) {
    let disk = Arc::new(MemoryDisk::default());
    (disk.clone(), disk.cache(pages * PAGE_BYTES, 0))
}

/// Reads blocks, and returns the number of hits.
async fn count_hits(cache: &DiskCache, blocks: impl IntoIterator<Item = &Block>) -> usize {
    let mut hits = 0;
    for block in blocks {
        hits += usize::from(block.hits(cache).await);
    }
    hits
}

/// Runs one round of maintenance, which takes a second.
async fn maintain(cache: &DiskCache) {
    let is_first = std::cell::Cell::new(true);
    cache.clone().maintain(|| is_first.replace(false)).await;
}
