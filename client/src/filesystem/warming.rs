//! Fills the disk cache with the data of a file, and tells how much of a file it has. Both work on one part of a file
//! at a time, and bypass the client's memory, so that they depend only on what the disk has.

use std::ops::Range;
use std::sync::Arc;

use cairn_proto::extent::Extent;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Query;
use cairn_runtime::boxed;
use futures::{StreamExt, TryStreamExt, stream};

use super::reads::Reader;
use super::router::Router;
use super::shared::Shared;
use super::writeback::Writeback;
use crate::backend::unexpected;
use crate::blocks::block_reader::{Needed, needed_ranges};
use crate::cluster::ClientError;
use crate::cluster::extent_page::ExtentPage;
use crate::disk_cache::{BlockRange, CacheError, CachedShare, DiskCache, Origin, SHARE_BYTES, WARM_BYTES, Warmed};
use crate::snapshots::Located;

/// The number of ranges that one call fetches at once.
const RANGES_AT_ONCE: usize = 8;

/// The stored data of a part of a file.
struct Part {
    ranges: Vec<Needed>,
    /// The offset of the next part, unless the file ends.
    next: Option<u64>,
}

impl Part {
    /// `extents` are all extents from the start of `wanted` up to `known_to`. The next part begins after any hole.
    fn new(extents: &[Extent], wanted: Range<u64>, known_to: u64, size: u64) -> Self {
        let end = wanted.end.min(known_to);
        let next = extents.iter().find(|extent| extent.end() > end).map_or(known_to, |extent| extent.offset.max(end));
        let extents = Vec::from_iter(extents.iter().filter_map(|extent| extent.slice(wanted.start, end)));
        Self { ranges: needed_ranges(&extents), next: (next < size).then_some(next) }
    }

    /// Returns how many bytes of the part are in the cache. A range that is partly cached counts in proportion.
    async fn share_in(&self, cache: &DiskCache) -> Result<CachedShare, CacheError> {
        let missing = cache.missing(&Vec::from_iter(self.ranges.iter().map(block_range))).await?;
        let mut share = CachedShare { next: self.next, ..CachedShare::default() };
        for (needed, missing) in self.ranges.iter().zip(missing) {
            share.total_bytes += needed.file_bytes;
            share.cached_bytes += needed.file_bytes - (needed.file_bytes * missing).div_ceil(needed.range.len() as u64);
        }
        Ok(share)
    }
}

fn block_range(needed: &Needed) -> BlockRange {
    BlockRange { hash: needed.block.hash, block_length: needed.block_length, range: needed.range.clone() }
}

component! {
    /// Warms the disk cache.
    pub struct Warming {
        shared: Arc<Shared>,
        router: Arc<Router>,
        writeback: Arc<Writeback>,
        reader: Arc<Reader>,
    }
}

impl Warming {
    /// Stores up to [`WARM_BYTES`] of a file from the offset `from` in the disk cache, and waits for the disk. Data
    /// that the cache has already is verified, and counts as used.
    #[boxed]
    pub async fn warm(&self, request: RequestId, file: Located, from: u64) -> Result<Warmed, CacheError> {
        match self.warm_once(request, file, from).await {
            // The file may have changed, or its blocks may have moved.
            Err(CacheError::Client(ClientError::NoReplica { .. })) => {
                self.shared.leases.lock().forget_extents(file.1);
                self.warm_once(request, file, from).await
            }
            result => result,
        }
    }

    /// Returns how much the disk cache has of up to [`SHARE_BYTES`] of a file from the offset `from`. This reads no
    /// data, and does not count as a use.
    #[boxed]
    pub async fn cached_share(&self, request: RequestId, file: Located, from: u64) -> Result<CachedShare, CacheError> {
        let cache = self.cache()?;
        self.part(request, file, from, SHARE_BYTES).await?.share_in(cache).await
    }

    fn cache(&self) -> Result<&DiskCache, CacheError> {
        self.shared.settings.disk_cache.as_ref().ok_or(CacheError::NoCache)
    }

    async fn warm_once(&self, request: RequestId, file: Located, from: u64) -> Result<Warmed, CacheError> {
        let cache = self.cache()?;
        let part = self.part(request, file, from, WARM_BYTES).await?;
        let calls = Vec::from_iter(part.ranges.iter().map(|needed| self.warm_range(request, cache, needed)));
        let origins: Vec<Origin> = stream::iter(calls).buffered(RANGES_AT_ONCE).try_collect().await?;
        let mut warmed = Warmed { next: part.next, ..Warmed::default() };
        for (needed, origin) in part.ranges.iter().zip(origins) {
            match origin {
                Origin::Disk => warmed.cached_bytes += needed.file_bytes,
                Origin::Network => warmed.fetched_bytes += needed.file_bytes,
            }
        }
        // One range may have evicted another.
        if warmed.fetched_bytes > 0 && part.ranges.len() > 1 {
            let share = part.share_in(cache).await?;
            if share.cached_bytes < share.total_bytes {
                return Err(CacheError::DoesNotFit);
            }
        }
        Ok(warmed)
    }

    async fn warm_range(&self, request: RequestId, cache: &DiskCache, needed: &Needed) -> Result<Origin, CacheError> {
        let Needed { block, block_length, ref range, .. } = *needed;
        let network = self.shared.backend.get(request, block, block_length, range.start, range.end - range.start);
        cache.warm(&block_range(needed), network).await
    }

    /// Finds the data in at most `length` bytes from the offset `from`. The part is shorter if its extents do not fit
    /// into one response.
    async fn part(&self, request: RequestId, file: Located, from: u64, length: u64) -> Result<Part, ClientError> {
        let ((snapshot, inode), to) = (file, from.checked_add(length).ok_or(FsError::Invalid)?);
        let query = Query::SomeExtents { inode, from, to: u64::MAX, needed_to: to, spare: 0 };
        let result = match snapshot {
            Some(snapshot) => self.shared.backend.query_at(request, snapshot, query.clone()).await?,
            None => {
                self.writeback.flush_inode(request, inode).await?;
                self.reader.expect_extents(inode).await;
                let file = self.reader.attributes(request, inode).await?;
                match self.shared.leases.read_cached(|cache, time| cache.extents(inode, file.data_version, time)) {
                    Some(all) => return Ok(Part::new(all.as_slice(), from..to, u64::MAX, file.size)),
                    None => self.router.query(request, query.clone()).await?,
                }
            }
        };
        let page = ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents"))?;
        Ok(Part::new(page.extents(), from..to, page.covered().end, page.file_size()))
    }
}
