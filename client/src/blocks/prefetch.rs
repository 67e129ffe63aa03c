//! Ranges of blocks that are fetched before an application asks for them. A range stays in memory for as long as a
//! reader holds it, so unread data is never evicted, and all readers of a range share one fetch.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::ids::RequestId;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::block_cache::BlockCache;
use super::source::Source;
use crate::cluster::VerifiedRange;

/// How long prefetched data waits for room in the queue of the disk cache. No reader waits for that, and a burst of
/// prefetches can be larger than the queue.
const OFFER_TIMEOUT: Duration = Duration::from_millis(100);

/// The ends of the ranges and their prefetches, by block and start.
type Ranges = BTreeMap<(BlockId, u32), (u32, Weak<Prefetch>)>;

/// The prefetched ranges of a client. Their memory is reserved in the block cache.
pub(crate) struct Prefetches {
    source: Source,
    cache: Arc<BlockCache>,
    runtime: Handle,
    /// No [`Prefetch`] may be dropped while this lock is held.
    ranges: Mutex<Ranges>,
}

/// A range of a block that is being fetched, or has arrived. It begins at a verification group.
pub(crate) struct Prefetch {
    owner: Arc<Prefetches>,
    block: BlockId,
    range: Range<u32>,
    /// The bytes that are reserved in the block cache.
    reserved: AtomicU32,
    /// Whether the data moves to the block cache when the last reader is done with it.
    is_cached: bool,
    /// The data, unless the fetch is in progress or has failed, or the block can be read from a file on this machine.
    data: OnceLock<VerifiedRange>,
    /// This channel is closed when the fetch ends.
    ended: watch::Receiver<()>,
}

impl Prefetches {
    /// Creates an empty table. Its fetches run on the current runtime.
    pub(crate) fn new(source: Source, cache: Arc<BlockCache>) -> Arc<Self> {
        Arc::new(Self { source, cache, runtime: Handle::current(), ranges: Mutex::default() })
    }

    /// Returns the prefetch that contains this offset of a block.
    pub(crate) fn at(&self, block: BlockId, offset: u32) -> Option<Arc<Prefetch>> {
        containing(&self.ranges.lock(), block, offset)
    }

    /// Adds the prefetches that cover a range of whole groups to `held`, and starts those that are missing. Data that
    /// is cached needs none. Returns false if the budget does not suffice for all of them.
    pub(crate) fn cover(
        self: &Arc<Self>,
        (block, block_length): (BlockId, u32),
        range: Range<u32>,
        is_cached: bool,
        held: &mut Vec<Arc<Prefetch>>,
    ) -> bool {
        let mut at = self.cache.cached_until(block, range.clone());
        while at < range.end {
            let mut ranges = self.ranges.lock();
            if let Some(prefetch) = containing(&ranges, block, at) {
                at = prefetch.range.end;
                held.push(prefetch);
                continue;
            }
            let next = ranges.range((block, at + 1)..(block, range.end)).next();
            let end = next.map_or(range.end, |((_, start), _)| *start);
            if !self.cache.reserve((end - at) as usize) {
                return false;
            }
            let (ending, ended) = watch::channel(());
            let (owner, reserved, data) = (self.clone(), AtomicU32::new(end - at), OnceLock::new());
            let prefetch = Arc::new(Prefetch { owner, block, range: at..end, reserved, is_cached, data, ended });
            ranges.insert((block, at), (end, Arc::downgrade(&prefetch)));
            drop(ranges);
            held.push(prefetch.clone());
            cairn_runtime::task::spawn_on(&self.runtime, async move { prefetch.fetch(block_length, ending).await });
            at = end;
        }
        true
    }
}

fn containing(ranges: &Ranges, block: BlockId, offset: u32) -> Option<Arc<Prefetch>> {
    let (_, (end, prefetch)) = ranges.range((block, 0)..=(block, offset)).next_back()?;
    if offset < *end { prefetch.upgrade() } else { None }
}

impl Prefetch {
    /// A failure is not kept. A reader that needs the data fetches it again, and gets an error of its own.
    async fn fetch(&self, block_length: u32, ending: watch::Sender<()>) {
        let (request, block, Range { start, end }) = (RequestId::random(), self.block, self.range.clone());
        let source = &self.owner.source;
        if source.backend.expect_local(block, block_length).await {
            return self.release();
        }
        match source.get(request, (block, block_length), start, end - start).await {
            Ok(fetched) => {
                let _ = self.data.set(fetched.0.clone());
                drop(ending);
                source.offer((block, block_length), &fetched, OFFER_TIMEOUT).await;
            }
            Err(error) => {
                tracing::debug!(%request, %block, %error, "cannot read ahead");
                self.release();
            }
        }
    }

    /// Returns the reserved memory to the block cache.
    fn release(&self) {
        self.owner.cache.release(self.reserved.swap(0, Ordering::Relaxed) as usize);
    }

    /// Returns the number of bytes in the range.
    pub(crate) fn bytes(&self) -> u64 {
        (self.range.end - self.range.start).into()
    }

    /// Waits until the fetch has succeeded or failed.
    pub(crate) async fn ended(&self) {
        // No value is ever sent, so this returns when the channel is closed.
        let _ = self.ended.clone().changed().await;
    }

    /// Returns a range of the block without copying it, if all of it has arrived with this prefetch.
    pub(crate) fn slice(&self, offset: u32, length: usize) -> Option<Bytes> {
        let data = self.data.get()?;
        let start = offset.checked_sub(data.offset)? as usize;
        Some(data.bytes.slice_ref(data.bytes.get(start..start + length)?))
    }

    /// Copies the data from an offset in the block to the start of `target`, and returns the number of bytes. That is
    /// zero if the data has not arrived.
    pub(crate) fn copy(&self, offset: u32, target: &mut [u8]) -> usize {
        let rest = self.data.get().and_then(|data| data.bytes.get(offset.checked_sub(data.offset)? as usize..));
        let rest = rest.unwrap_or_default();
        let length = rest.len().min(target.len());
        target[..length].copy_from_slice(&rest[..length]);
        length
    }
}

impl Drop for Prefetch {
    fn drop(&mut self) {
        let (cache, key) = (&self.owner.cache, (self.block, self.range.start));
        self.release();
        if let Some(data) = self.data.get().filter(|_| self.is_cached) {
            cache.adopt(self.block, data.offset, data.bytes.clone());
        }
        let mut ranges = self.owner.ranges.lock();
        // Another reader may already have started to fetch the range again.
        if ranges.get(&key).is_some_and(|(_, prefetch)| prefetch.strong_count() == 0) {
            ranges.remove(&key);
        }
    }
}
