//! Reads the data of a file in a snapshot. The bytes of such a file never change, but defragmentation and the
//! conversion to another pool can move them to other blocks, and then delete the old blocks.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use cairn_proto::ids::{DataVersion, InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::reader::SnapshotReader;
use crate::backend::unexpected;
use crate::cluster::extent_page::ExtentPage;
use crate::cluster::{ClientError, MetadataClient};
use crate::handover::SavedSnapshotFile;
use crate::open_files::data_reader::{self, ExtentSource, Read};
use crate::open_files::extent_map::ExtentMap;
use crate::open_files::next_page::PageQuery;
use crate::open_files::read_ahead::Streams;

type Result<T> = std::result::Result<T, ClientError>;

/// A disk cache keeps the blocks of a deleted snapshot, so a reader asks the leader at this interval whether it may
/// still read the file.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
/// Reads continue without the leader's response after this time, because they do not need a leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// An open file in a snapshot. The cluster does not know that it is open, so it can be read through any session.
#[derive(Debug)]
pub struct SnapshotFile {
    snapshot: SnapshotId,
    inode: InodeId,
    size: u64,
    pub(super) version: DataVersion,
    extents: Mutex<ExtentMap>,
    streams: Streams,
    /// When the leader was last asked about the file.
    confirmed: Mutex<Option<Instant>>,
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
        let (extents, confirmed) = (Mutex::new(extents), Mutex::new(Some(Instant::now())));
        Ok(Self { snapshot, inode, size, version, extents, streams: Streams::default(), confirmed })
    }

    /// Returns what a successor needs to recreate the handle with this number.
    pub(super) fn save(&self, number: u64) -> SavedSnapshotFile {
        SavedSnapshotFile { number, snapshot: self.snapshot, inode: self.inode, size: self.size, version: self.version }
    }

    /// Reverses [`Self::save`].
    pub(super) fn restore(saved: &SavedSnapshotFile) -> Self {
        let SavedSnapshotFile { snapshot, inode, size, version, .. } = *saved;
        let (extents, streams, confirmed) = Default::default();
        Self { snapshot, inode, size, version, extents, streams, confirmed }
    }

    /// Returns the length of the file.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns whether the file is in the trash instead of a snapshot.
    pub fn is_in_trash(&self) -> bool {
        self.snapshot == MetadataClient::TRASH
    }

    /// Returns the snapshot, and the number of the file without a tag.
    pub fn origin(&self) -> (SnapshotId, InodeId) {
        (self.snapshot, self.inode)
    }

    /// Reads up to `length` bytes. Returns fewer bytes only at the end of the file.
    #[boxed]
    pub async fn read(&self, reader: &SnapshotReader, request: RequestId, offset: u64, length: u32) -> Result<Vec<u8>> {
        self.read_with(reader, request, (offset, length), Some(&self.streams)).await
    }

    /// Works like [`Self::read`], but reads ahead only with `streams`.
    pub(crate) async fn read_with(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        (offset, length): (u64, u32),
        streams: Option<&Streams>,
    ) -> Result<Vec<u8>> {
        let end = self.size.min(offset.saturating_add(length.into()));
        if offset >= end {
            return Ok(Vec::new());
        }
        let extents = SnapshotExtents { file: self, reader, request };
        if reader.data.blocks.uses_disk_cache() {
            extents.confirm(offset).await?;
        }
        loop {
            let read = reader.data.read(request, (&extents, Some(self.version)), offset..end, streams);
            if let Read::Complete(data, _) = read.await? {
                return Ok(data.into());
            }
        }
    }

    /// Returns the first offset at or after `offset` that contains data. If `data` is false, returns the first such
    /// offset that is in a hole instead. The end of the file counts as a hole.
    pub async fn seek(&self, reader: &SnapshotReader, request: RequestId, offset: u64, data: bool) -> Result<u64> {
        let extents = SnapshotExtents { file: self, reader, request };
        data_reader::seek(&extents, (self.version, self.size), offset, data).await
    }
}

/// The extents of a file in a snapshot.
struct SnapshotExtents<'r> {
    file: &'r SnapshotFile,
    reader: &'r SnapshotReader,
    request: RequestId,
}

impl SnapshotExtents<'_> {
    /// Fails if the leader no longer lets this client read the file.
    async fn confirm(&self, offset: u64) -> Result<()> {
        if self.file.confirmed.lock().is_some_and(|time| time.elapsed() < CONFIRM_INTERVAL) {
            return Ok(());
        }
        match timeout(CONFIRM_TIMEOUT, self.recheck(offset..offset + 1)).await {
            Ok(Err(error @ (ClientError::Fs(_) | ClientError::Refused { .. } | ClientError::SessionEnded { .. }))) => {
                return Err(error);
            }
            _ => *self.file.confirmed.lock() = Some(Instant::now()),
        }
        Ok(())
    }
}

#[async_trait]
impl ExtentSource for SnapshotExtents<'_> {
    fn with_cache<T>(&self, call: impl FnOnce(&mut ExtentMap, Option<DataVersion>, u64) -> T) -> T {
        call(&mut self.file.extents.lock(), Some(self.file.version), self.file.size)
    }

    fn search<T>(&self, _version: DataVersion, search: impl Fn(&ExtentMap) -> Option<T>) -> Option<T> {
        search(&self.file.extents.lock())
    }

    async fn fetch(&self, needed: Range<u64>, to: u64, spare: u32) -> Result<ExtentPage> {
        let SnapshotFile { snapshot, inode, size, version, .. } = *self.file;
        let query = Query::SomeExtents { inode, from: needed.start, to, needed_to: needed.end, spare };
        let page = query_page(self.reader, self.request, snapshot, query).await?;
        if (page.version(), page.file_size()) != (version, size) {
            // The file has left the trash, and has entered it again through another hard link.
            if self.file.is_in_trash() {
                return Err(FsError::Stale.into());
            }
            return Err(ClientError::Protocol { reason: format!("inode {inode} has changed in snapshot {snapshot}") });
        }
        self.file.extents.lock().insert_page(&page);
        Ok(page)
    }

    fn detached_query(&self, needed: Range<u64>, to: u64, spare: u32) -> PageQuery {
        let query = Query::SomeExtents { inode: self.file.inode, from: needed.start, to, needed_to: needed.end, spare };
        let (backend, request, snapshot) = (self.reader.backend.clone(), self.request, self.file.snapshot);
        Box::pin(async move { ExtentPage::of(&query, &backend.query_at(request, snapshot, query.clone()).await.ok()?) })
    }

    async fn recheck(&self, range: Range<u64>) -> Result<Option<ExtentPage>> {
        self.fetch(range.clone(), range.end, 0).await.map(Some)
    }

    fn drop_cache(&self) {
        *self.file.extents.lock() = ExtentMap::default();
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
