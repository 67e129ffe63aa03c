//! Reads verified block data from the cache, from a file on this machine, or from a replica. Concurrent readers share a
//! single fetch of a whole block.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::cluster::{ClientError, VerifiedRange};
use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::RequestId;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, try_join_all};
use parking_lot::Mutex;

use super::block_cache::BlockCache;
use crate::backend::{Backend, unexpected};

type Fetch = Shared<BoxFuture<'static, Result<VerifiedRange, ClientError>>>;

/// The maximum number of whole blocks that are read ahead concurrently.
const FETCHES_AHEAD_MAX: usize = 8;
/// The interval at which the client checks whether the cache is in use.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Empties the cache of an idle client to free its memory, until the reader is dropped.
pub(crate) async fn clear_when_idle(reader: Weak<BlockReader>) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let Some(reader) = reader.upgrade() else { return };
        reader.cache.clear_if_unused();
    }
}

/// Marks a whole block as being fetched. Once this guard is dropped, even by a panic, the next reader starts a new
/// fetch.
struct UnderWay {
    reader: Arc<BlockReader>,
    block: BlockId,
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.reader.whole.lock().remove(&self.block);
    }
}

/// Reads blocks.
pub struct BlockReader {
    backend: Arc<dyn Backend>,
    cache: BlockCache,
    whole: Mutex<HashMap<BlockId, Fetch>>,
}

impl BlockReader {
    /// Creates a reader with an empty cache of `cache_bytes` bytes.
    pub fn new(backend: Arc<dyn Backend>, cache_bytes: usize) -> Arc<Self> {
        Arc::new(Self { backend, cache: BlockCache::new(cache_bytes), whole: Mutex::default() })
    }

    /// Copies data from the client's cache or the kernel's page cache. Returns false if any part is not in memory.
    pub fn read_cached(&self, reference: BlockReference, target: &mut [u8]) -> bool {
        self.cache.copy(reference.block, reference.block_offset, target)
            || self.backend.read_local_now(&reference.block, reference.block_offset, target)
    }

    /// Caches a whole block that this client has written.
    pub fn remember(&self, block: BlockId, bytes: &Bytes) {
        if !self.cache.has(block, 0) {
            self.cache.insert(block, 0, bytes);
        }
    }

    /// Fills `target` from an offset in a block. `ahead` means that the application reads sequentially, in which case
    /// the whole block is fetched.
    pub async fn read(
        self: &Arc<Self>,
        request: RequestId,
        reference: BlockReference,
        target: &mut [u8],
        ahead: bool,
    ) -> Result<(), ClientError> {
        if self.read_cached(reference, target) {
            return Ok(());
        }
        let BlockReference { block, block_offset, block_length } = reference;
        if self.backend.read_local(block, block_length, block_offset, target).await {
            return Ok(());
        }
        let under_way = self.whole.lock().get(&reference.block).cloned();
        let range = match under_way {
            Some(fetch) => fetch.await?,
            None if ahead => self.fetch_whole(request, reference).await?,
            None => {
                let (block, length) = (reference.block, target.len() as u32);
                let got = self.backend.get(request, block, reference.block_length, reference.block_offset, length);
                let range = got.await?;
                self.cache.insert(block, range.offset, &range.bytes);
                range
            }
        };
        let start = reference.block_offset.saturating_sub(range.offset) as usize;
        match range.bytes.get(start..start + target.len()) {
            Some(bytes) if reference.block_offset >= range.offset => target.copy_from_slice(bytes),
            _ => {
                let reason = format!("block {} is shorter than the extent that references it", reference.block);
                return Err(ClientError::Protocol { reason });
            }
        }
        Ok(())
    }

    /// Fills `target` with the data of the extents. `target` begins at `offset` in the file, and the extents must lie
    /// within it. Holes are left as zeros.
    pub async fn read_extents(
        self: &Arc<Self>,
        request: RequestId,
        extents: &[Extent],
        offset: u64,
        target: &mut [u8],
        sequential: bool,
    ) -> Result<(), ClientError> {
        let mut fetches = Vec::new();
        let (mut rest, mut at) = (target, offset);
        for extent in extents {
            // Overlapping extents indicate a bug in the server. They fail this read instead of causing a panic.
            let Some(hole) = extent.offset.checked_sub(at) else { return Err(unexpected("a query for extents")) };
            let (_, from) = rest.split_at_mut(hole as usize);
            let (part, behind) = from.split_at_mut(extent.length as usize);
            (rest, at) = (behind, extent.end());
            match extent.content {
                ExtentContent::Inline(ref bytes) => part.copy_from_slice(bytes),
                ExtentContent::Unwritten => {}
                ExtentContent::Block(reference) => {
                    let ahead = sequential && extent.length * 2 >= u64::from(reference.block_length).min(1 << 20);
                    fetches.push(async move { self.read(request, reference, part, ahead).await });
                }
            }
        }
        try_join_all(fetches).await.map(|_| ())
    }

    /// Starts to fetch a whole block, unless it is cached or already being fetched.
    pub fn fetch_ahead(self: &Arc<Self>, request: RequestId, reference: BlockReference) {
        if self.cache.has(reference.block, reference.block_offset) || self.whole.lock().len() >= FETCHES_AHEAD_MAX {
            return;
        }
        if !self.backend.expect_local(reference.block, reference.block_length) {
            drop(self.fetch_whole(request, reference));
        }
    }

    fn fetch_whole(self: &Arc<Self>, request: RequestId, reference: BlockReference) -> Fetch {
        let mut whole = self.whole.lock();
        if let Some(fetch) = whole.get(&reference.block) {
            return fetch.clone();
        }
        let (reader, block, length) = (self.clone(), reference.block, reference.block_length);
        let task = tokio::spawn(async move {
            let under_way = UnderWay { reader, block };
            let reader = &under_way.reader;
            let result = reader.backend.get(request, block, length, 0, length).await;
            if let Ok(range) = &result {
                reader.cache.insert(block, range.offset, &range.bytes);
            }
            result
        });
        let fetch: Fetch = async move {
            task.await.unwrap_or_else(|error| {
                Err(ClientError::Protocol { reason: format!("the task that fetches a block failed: {error}") })
            })
        }
        .boxed()
        .shared();
        whole.insert(block, fetch.clone());
        fetch
    }
}
