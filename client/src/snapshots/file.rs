//! Reads the data of a file in a snapshot. The bytes of such a file never change, but defragmentation and the
//! conversion to another pool can move them to other blocks, and then delete the old blocks.

use std::collections::HashSet;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{DataVersion, InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;
use parking_lot::Mutex;

use super::reader::SnapshotReader;
use crate::backend::unexpected;
use crate::cluster::ClientError;
use crate::extent_page::ExtentPage;
use crate::handover::SavedSnapshotFile;
use crate::open_files::extent_map::{ExtentMap, seek_among};
use crate::open_files::read_pattern::ReadPattern;

type Result<T> = std::result::Result<T, ClientError>;

/// When a read takes longer than this, the client checks whether the data has moved. The read may be waiting for a
/// former owner that is down, or for a pool that no longer exists.
const SLOW_READ: Duration = Duration::from_millis(500);

/// An open file in a snapshot. The cluster does not know that it is open, so it can be read through any session.
#[derive(Debug)]
pub struct SnapshotFile {
    snapshot: SnapshotId,
    inode: InodeId,
    size: u64,
    version: DataVersion,
    extents: Mutex<ExtentMap>,
    pattern: Mutex<ReadPattern>,
}

impl SnapshotFile {
    /// Opens a regular file by fetching its first extents. This fails if the client's grant does not allow reading it.
    pub async fn open(
        reader: &SnapshotReader,
        request: RequestId,
        snapshot: SnapshotId,
        inode: InodeId,
    ) -> Result<Self> {
        let (to, spare) = (tunables().extent_window_bytes, tunables().spare_extents as u32);
        let query = Query::SomeExtents { inode, from: 0, to, needed_to: 1, spare };
        let page = query_page(reader, request, snapshot, query).await?;
        let mut extents = ExtentMap::default();
        extents.insert_page(&page);
        let (size, version) = (page.file_size(), page.version());
        Ok(Self { snapshot, inode, size, version, extents: Mutex::new(extents), pattern: Mutex::default() })
    }

    /// Returns what a successor needs to recreate the handle with this number.
    pub(super) fn save(&self, number: u64) -> SavedSnapshotFile {
        SavedSnapshotFile { number, snapshot: self.snapshot, inode: self.inode, size: self.size, version: self.version }
    }

    /// Reverses [`Self::save`].
    pub(super) fn restore(saved: &SavedSnapshotFile) -> Self {
        let SavedSnapshotFile { snapshot, inode, size, version, .. } = *saved;
        Self { snapshot, inode, size, version, extents: Mutex::default(), pattern: Mutex::default() }
    }

    /// Returns the snapshot, and the number of the file without a tag.
    pub fn origin(&self) -> (SnapshotId, InodeId) {
        (self.snapshot, self.inode)
    }

    /// Reads up to `length` bytes. Returns fewer bytes only at the end of the file.
    #[boxed]
    pub async fn read(&self, reader: &SnapshotReader, request: RequestId, offset: u64, length: u32) -> Result<Vec<u8>> {
        let end = self.size.min(offset.saturating_add(length.into()));
        if offset >= end {
            return Ok(Vec::new());
        }
        let sequential = self.pattern.lock().observe(offset, end - offset);
        let cached = self.extents.lock().lookup(self.version, offset, end);
        let mut extents = match cached {
            Some(extents) => extents,
            None => self.fetch_range(reader, request, offset..end).await?,
        };
        loop {
            let mut buffer = vec![0; (end - offset) as usize];
            let moved = tokio::select! {
                biased;
                read = reader.blocks.read_extents(request, &extents, offset, &mut buffer, sequential) => match read {
                    Ok(()) => None,
                    Err(error @ ClientError::NoReplica { .. }) => {
                        Some(self.moved(reader, request, offset..end, &extents).await?.ok_or(error)?)
                    }
                    Err(error) => return Err(error),
                },
                moved = self.until_moved(reader, request, offset..end, &extents) => Some(moved?),
            };
            match moved {
                Some(current) => extents = current,
                None => {
                    if sequential {
                        self.read_ahead(reader, request, end);
                    }
                    return Ok(buffer);
                }
            }
        }
    }

    /// Returns the first offset at or after `offset` that contains data. If `data` is false, returns the first such
    /// offset that is in a hole instead. The end of the file counts as a hole.
    pub async fn seek(&self, reader: &SnapshotReader, request: RequestId, offset: u64, data: bool) -> Result<u64> {
        if offset >= self.size {
            return Err(FsError::NoSuchOffset.into());
        }
        let mut at = offset;
        let found = loop {
            let cached = self.extents.lock().seek(self.version, at, data);
            let step = match cached {
                Some(step) => step,
                None => {
                    let page = self.fetch_page(reader, request, at..at + 1, self.size).await?;
                    seek_among(page.extents(), at..page.covered().end, data)
                }
            };
            match step {
                ControlFlow::Continue(next) if next < self.size => at = next,
                ControlFlow::Continue(end) | ControlFlow::Break(end) => break end.min(self.size),
            }
        };
        self.extents.lock().sought(self.version, offset..found, data);
        if data && found == self.size { Err(FsError::NoSuchOffset.into()) } else { Ok(found) }
    }

    /// Returns the current extents of a range, if they no longer use all the blocks of `known`.
    async fn moved(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        range: Range<u64>,
        known: &[Extent],
    ) -> Result<Option<Vec<Extent>>> {
        let current = self.fetch_range(reader, request, range).await?;
        Ok((!blocks(known).is_subset(&blocks(&current))).then_some(current))
    }

    /// Repeats [`Self::moved`] at growing intervals, until the data has moved or the snapshot has been deleted.
    async fn until_moved(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        range: Range<u64>,
        known: &[Extent],
    ) -> Result<Vec<Extent>> {
        let mut pause = Duration::ZERO;
        loop {
            pause += SLOW_READ;
            tokio::time::sleep(pause).await;
            match self.moved(reader, request, range.clone(), known).await {
                Ok(Some(current)) => return Ok(current),
                Err(error @ ClientError::Fs(FsError::Stale)) => return Err(error),
                // The read can still succeed while the leader is unreachable.
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Queries the extents of a range, and returns them clipped to that range.
    async fn fetch_range(&self, reader: &SnapshotReader, request: RequestId, range: Range<u64>) -> Result<Vec<Extent>> {
        let (mut found, mut at, window) = (Vec::new(), range.start, tunables().extent_window_bytes);
        while at < range.end {
            let page =
                self.fetch_page(reader, request, at..range.end, range.end.max((at / window + 1) * window)).await?;
            found.extend(page.extents().iter().filter_map(|extent| extent.slice(at, range.end)));
            at = page.covered().end;
        }
        Ok(found)
    }

    /// Queries and caches one page of extents. The page begins with the range `needed`, and may continue up to `to`.
    async fn fetch_page(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        needed: Range<u64>,
        to: u64,
    ) -> Result<ExtentPage> {
        let spare = self.extents.lock().spare_for(self.version, needed.start) as u32;
        let query = Query::SomeExtents { inode: self.inode, from: needed.start, to, needed_to: needed.end, spare };
        let page = query_page(reader, request, self.snapshot, query).await?;
        if (page.version(), page.file_size()) != (self.version, self.size) {
            let reason = format!("inode {} has changed in snapshot {}", self.inode, self.snapshot);
            return Err(ClientError::Protocol { reason });
        }
        self.extents.lock().insert_page(&page);
        Ok(page)
    }

    /// Starts to fetch the blocks that follow `from`, as far as their extents are known.
    fn read_ahead(&self, reader: &SnapshotReader, request: RequestId, from: u64) {
        let to = self.size.min(from + u64::from(reader.read_ahead_blocks) * tunables().block_bytes);
        let blocks = self.extents.lock().first_blocks(self.version, from, to, reader.read_ahead_blocks as usize + 1);
        for reference in blocks {
            reader.blocks.fetch_ahead(request, reference);
        }
    }
}

async fn query_page(
    reader: &SnapshotReader,
    request: RequestId,
    snapshot: SnapshotId,
    query: Query,
) -> Result<ExtentPage> {
    let result = reader.backend.query_at(request, snapshot, query.clone()).await?;
    ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents"))
}

fn blocks(extents: &[Extent]) -> HashSet<BlockId> {
    let block = |extent: &Extent| match extent.content {
        ExtentContent::Block(reference) => Some(reference.block),
        ExtentContent::Inline(_) | ExtentContent::Unwritten => None,
    };
    extents.iter().filter_map(block).collect()
}
