//! Reads verified block data from memory, from a chunk server's file on this machine, from the disk cache, or from a
//! replica.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::covering_groups;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::RequestId;
use futures::future::try_join_all;
use tokio::runtime::Handle;

use super::block_cache::BlockCache;
use super::prefetch::{Prefetch, Prefetches};
use super::source::Source;
use crate::backend::{Backend, unexpected};
use crate::cluster::ClientError;
use crate::disk_cache::{DiskCache, Origin};

/// The interval at which the client checks whether the cache is in use.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Empties the cache of an idle client to free its memory, until the reader is dropped. `is_needed` says whether it
/// must still [keep](BlockReader::keep) blocks.
pub(crate) async fn clear_when_idle(reader: Weak<BlockReader>, is_needed: impl Fn() -> bool) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let Some(reader) = reader.upgrade() else { return };
        if !is_needed() {
            reader.cache.clear_if_unused();
        }
    }
}

/// Reads blocks.
pub struct BlockReader {
    source: Source,
    cache: Arc<BlockCache>,
    prefetches: Arc<Prefetches>,
}

/// A range of whole groups of a block that a file needs.
pub(crate) struct Needed {
    pub(crate) block: BlockId,
    pub(crate) block_length: u32,
    pub(crate) range: Range<u32>,
    /// The number of the file's bytes that lie in the range.
    pub(crate) file_bytes: u64,
    /// The first offset in the file that needs the range.
    first_use: u64,
}

impl BlockReader {
    /// Creates a reader that has `memory_bytes` for its cache and its prefetches. It maintains the disk cache for as
    /// long as it exists.
    pub fn new(backend: Arc<dyn Backend>, memory_bytes: usize, disk: Option<DiskCache>) -> Arc<Self> {
        let (cache, source) = (Arc::new(BlockCache::new(memory_bytes)), Source { backend, disk });
        let prefetches = Prefetches::new(source.clone(), cache.clone());
        let reader = Arc::new(Self { source, cache, prefetches });
        if let Some(disk) = reader.source.disk.clone() {
            let user = Arc::downgrade(&reader);
            cairn_runtime::task::spawn(disk.maintain(move || user.strong_count() > 0));
        }
        reader
    }

    /// Returns whether reads may be served from a disk cache now.
    pub(crate) fn uses_disk_cache(&self) -> bool {
        self.source.usable_disk().is_some()
    }

    /// Works like [`Self::read_range`] without waiting. Returns `None` if any part is neither in the client's memory
    /// nor in the kernel's page cache.
    pub(crate) fn try_read_range(&self, extents: &[Extent], range: Range<u64>) -> Option<Bytes> {
        let length = (range.end - range.start) as usize;
        if let Some(shared) = sole_block(extents, &range).and_then(|reference| self.share(reference, length)) {
            return Some(shared);
        }
        let mut buffer = vec![0; length];
        for extent in extents {
            let part = &mut buffer[(extent.offset - range.start) as usize..][..extent.length as usize];
            match extent.content {
                ExtentContent::Inline(ref bytes) => part.copy_from_slice(bytes),
                ExtentContent::Unwritten => {}
                ExtentContent::Block(reference) if self.read_cached(reference, part) => {}
                ExtentContent::Block(_) => return None,
            }
        }
        Some(buffer.into())
    }

    /// Returns a range of a file, given the extents that lie within it. The result may keep a whole block in memory,
    /// so it must not be stored.
    pub(crate) async fn read_range(
        &self,
        request: RequestId,
        extents: &[Extent],
        range: Range<u64>,
    ) -> Result<Bytes, ClientError> {
        let (length, sole) = ((range.end - range.start) as usize, sole_block(extents, &range));
        let uncached = sole.filter(|reference| !self.cache.has(reference.block, reference.block_offset));
        let prefetch = uncached.and_then(|reference| self.prefetches.at(reference.block, reference.block_offset));
        if let Some(prefetch) = &prefetch {
            prefetch.ended().await;
        }
        if let Some(shared) = sole.and_then(|reference| self.share(reference, length)) {
            return Ok(shared);
        }
        let mut buffer = vec![0; length];
        self.read_extents(request, extents, range.start, &mut buffer).await?;
        Ok(buffer.into())
    }

    /// Returns verified data without copying it, if it is in the client's memory in one piece.
    fn share(&self, BlockReference { block, block_offset, .. }: BlockReference, length: usize) -> Option<Bytes> {
        let prefetch = self.prefetches.at(block, block_offset);
        let prefetched = prefetch.and_then(|prefetch| prefetch.slice(block_offset, length));
        prefetched.or_else(|| self.cache.slice(block, block_offset, length))
    }

    /// Copies data from the client's memory or the kernel's page cache. Returns false if any part is in neither.
    fn read_cached(&self, reference: BlockReference, target: &mut [u8]) -> bool {
        let (done, _) = self.copy_from_memory(reference.block, reference.block_offset, target);
        let offset = reference.block_offset + done as u32;
        done == target.len() || self.source.backend.read_local_now(&reference.block, offset, &mut target[done..])
    }

    /// Fills `target` up to the first byte that is not in the client's memory. Returns the number of bytes, and the
    /// prefetch of that byte if there is one.
    fn copy_from_memory(&self, block: BlockId, offset: u32, target: &mut [u8]) -> (usize, Option<Arc<Prefetch>>) {
        let mut done = 0;
        while done < target.len() {
            let (at, rest) = (offset + done as u32, &mut target[done..]);
            let prefetch = self.prefetches.at(block, at);
            let prefetched = prefetch.as_ref().map_or(0, |prefetch| prefetch.copy(at, rest));
            match if prefetched > 0 { prefetched } else { self.cache.copy(block, at, rest) } {
                0 => return (done, prefetch),
                copied => done += copied,
            }
        }
        (done, None)
    }

    /// Caches a whole block that this client has written.
    pub fn remember(&self, block: BlockId, bytes: &Bytes) {
        if !self.cache.has(block, 0) {
            self.cache.insert(block, 0, bytes);
        }
    }

    /// Starts to cache the data of extents, even if it is in files on this machine, so that it outlives its blocks.
    pub(crate) fn keep(&self, extents: &[Extent], runtime: &Handle) {
        for Needed { block, block_length, range, .. } in needed_ranges(extents) {
            let start = self.cache.cached_until(block, range.clone());
            if start < range.end {
                let (source, cache) = (self.source.clone(), self.cache.clone());
                cairn_runtime::task::spawn_on(runtime, async move {
                    let fetched = source.get(RequestId::random(), (block, block_length), start, range.end - start);
                    if let Ok((data, _)) = fetched.await {
                        cache.insert(block, data.offset, &data.bytes);
                    }
                });
            }
        }
    }

    /// Fills `target` from an offset in a block. Only the groups that are not in memory or on their way are fetched.
    pub async fn read(
        &self,
        request: RequestId,
        reference: BlockReference,
        mut target: &mut [u8],
    ) -> Result<(), ClientError> {
        let BlockReference { block, block_offset: mut offset, block_length } = reference;
        let mut awaited: Option<Arc<Prefetch>> = None;
        loop {
            let (done, next) = self.copy_from_memory(block, offset, target);
            (offset, target) = (offset + done as u32, &mut target[done..]);
            // A prefetch that has ended and still yields nothing never will.
            let is_useless = done == 0 && awaited.is_some();
            let Some(prefetch) = next.filter(|_| !is_useless) else { break };
            prefetch.ended().await;
            awaited = Some(prefetch);
        }
        if target.is_empty()
            || self.source.backend.read_local_now(&block, offset, target)
            || self.source.backend.read_local(block, block_length, offset, target).await
        {
            return Ok(());
        }
        let fetched = self.source.get(request, (block, block_length), offset, target.len() as u32).await?;
        self.source.offer((block, block_length), &fetched, Duration::ZERO).await;
        let (range, origin) = fetched;
        match origin {
            Origin::Disk => self.cache.adopt(block, range.offset, range.bytes.clone()),
            Origin::Network => self.cache.insert(block, range.offset, &range.bytes),
        }
        let start = offset.checked_sub(range.offset).map(|start| start as usize);
        let Some(bytes) = start.and_then(|start| range.bytes.get(start..start + target.len())) else {
            let reason = format!("block {block} is shorter than the extent that references it");
            return Err(ClientError::Protocol { reason });
        };
        target.copy_from_slice(bytes);
        Ok(())
    }

    /// Fills `target` with the data of the extents. `target` begins at `offset` in the file, and the extents must lie
    /// within it. Holes are left as zeros.
    pub async fn read_extents(
        &self,
        request: RequestId,
        extents: &[Extent],
        offset: u64,
        target: &mut [u8],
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
                ExtentContent::Block(reference) => fetches.push(self.read(request, reference, part)),
            }
        }
        try_join_all(fetches).await.map(|_| ())
    }

    /// Returns the most bytes that all prefetches may have together.
    pub(crate) fn prefetch_budget(&self) -> u64 {
        self.cache.budget() as u64
    }

    /// Starts to fetch the data of extents, and adds the prefetches to `held`. With `is_cached`, the data is cached
    /// after its use. Returns false if the budget does not suffice for all of it.
    pub(crate) fn prefetch(&self, extents: &[Extent], is_cached: bool, held: &mut Vec<Arc<Prefetch>>) -> bool {
        let mut needed = needed_ranges(extents).into_iter();
        needed.all(|one| self.prefetches.cover((one.block, one.block_length), one.range, is_cached, held))
    }
}

/// Returns the block that contains a range of a file, if one extent is exactly that range.
fn sole_block(extents: &[Extent], range: &Range<u64>) -> Option<BlockReference> {
    let [extent] = extents else { return None };
    let ExtentContent::Block(reference) = extent.content else { return None };
    ((extent.offset..extent.end()) == *range).then_some(reference)
}

/// Returns the groups that contain the data of extents, with neighbors joined, in the order of their first use.
pub(crate) fn needed_ranges(extents: &[Extent]) -> Vec<Needed> {
    let of_extent = |extent: &Extent| {
        let ExtentContent::Block(BlockReference { block, block_offset, block_length }) = extent.content else {
            return None;
        };
        let range = covering_groups(block_length, block_offset, extent.length as u32)?;
        Some(Needed { block, block_length, range, file_bytes: extent.length, first_use: extent.offset })
    };
    let mut needed = Vec::from_iter(extents.iter().filter_map(of_extent));
    needed.sort_by_key(|one| (one.block, one.range.start));
    needed.dedup_by(|next, joined| {
        let touches = next.block == joined.block && next.range.start <= joined.range.end;
        if touches {
            joined.range.end = joined.range.end.max(next.range.end);
            joined.file_bytes += next.file_bytes;
            joined.first_use = joined.first_use.min(next.first_use);
        }
        touches
    });
    needed.sort_by_key(|one| one.first_use);
    needed
}
