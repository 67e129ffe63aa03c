//! Reads files. A read resolves the extents of the newest known data version, fetches their blocks, and overlays this
//! client's dirty bytes on the result. That version is current, or has the current bytes in the range that is read.

pub(super) mod extents;
mod next_files;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{DataVersion, InodeId, RequestId};
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;

use self::extents::LiveExtents;
use self::next_files::NextFiles;
use super::access_times::AccessTimes;
use super::cache::MetadataCache;
use super::cache::pages::PageRead;
use super::lookups::Lookups;
use super::router::Router;
use super::shared::Shared;
use super::writeback::Writeback;
use crate::cluster::ClientError;
use crate::open_files::data_reader::{self, DataReader, ExtentSource, Read};
use crate::open_files::page_origins::PageMark;
use crate::open_files::read_ahead::Streams;
use crate::open_files::{FileHandle, FileState};

/// A consistent snapshot of the file state that a read needs.
pub(super) struct View {
    end: u64,
    remote_size: u64,
    version: Option<DataVersion>,
    dirty: Vec<(u64, Bytes)>,
    pages: PageMark,
    /// The extents that have been read. They belong to `version` or to a newer one.
    extents: Vec<Extent>,
}

/// The state of a range from which a write is derived.
#[derive(Debug)]
pub(super) struct Basis {
    pub(super) version: DataVersion,
    /// The stored extents, which belong to `version` or to a newer one.
    pub(super) extents: Vec<Extent>,
    /// Whether buffered writes have covered a part of the extents.
    pub(super) is_dirty: bool,
}

impl View {
    pub(super) fn into_basis(self) -> Basis {
        Basis { version: self.version.unwrap_or_default(), extents: self.extents, is_dirty: !self.dirty.is_empty() }
    }

    /// Returns the range that a read at `offset` needs of the stored data, if any.
    fn stored_range(&self, offset: u64) -> Option<Range<u64>> {
        let end = self.end.min(self.remote_size);
        (offset < end && !covers(&self.dirty, offset, end)).then_some(offset..end)
    }

    /// Returns the result of a read at `offset`. The stored data is copied only if it has to be changed.
    fn overlay(&self, offset: u64, stored: Bytes) -> Bytes {
        let length = self.end.saturating_sub(offset) as usize;
        if self.dirty.is_empty() && stored.len() == length {
            return stored;
        }
        let mut buffer = Vec::from(stored);
        buffer.resize(length, 0);
        for (start, bytes) in &self.dirty {
            let at = (start - offset) as usize;
            buffer[at..at + bytes.len()].copy_from_slice(bytes);
        }
        buffer.into()
    }
}

component! {
    /// Reads the data of files.
    pub struct Reader {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        router: Arc<Router>,
        access_times: Arc<AccessTimes>,
        lookups: Arc<Lookups>,
        writeback: Arc<Writeback>,
        data: DataReader,
    } with {
        next_files: Arc<NextFiles> = NextFiles::new(shared, cache, router, &data.blocks),
    }
}

impl Reader {
    /// Returns the attributes of an inode.
    pub async fn attributes(&self, request: RequestId, inode: InodeId) -> Result<Attributes, ClientError> {
        self.lookups.attributes(request, inode).await
    }

    /// Reads up to `length` bytes. Returns fewer bytes only at the end of the file.
    #[boxed]
    pub async fn read(
        &self,
        request: RequestId,
        handle: &FileHandle,
        offset: u64,
        length: u32,
    ) -> Result<Vec<u8>, ClientError> {
        Ok(self.read_handle(request, handle, offset, length).await?.0.into())
    }

    /// Works like [`Self::read`] for a READ that fills the kernel's pages.
    #[boxed]
    pub async fn read_pages(
        &self,
        request: RequestId,
        handle: &FileHandle,
        offset: u64,
        length: u32,
    ) -> Result<Bytes, ClientError> {
        let (file, wanted) = (handle.file(), offset.saturating_add(length.into()));
        let mut previous = None;
        loop {
            let read = PageRead::begin(file, offset, length);
            let (data, mark) = self.read_handle(request, handle, offset, length).await?;
            let end = offset + data.len() as u64;
            // The kernel may have learned a larger size meanwhile, and would return the rest of the page as zeros.
            let is_outgrown = end < wanted.min(file.lock().shown_size()) && previous.replace(end) < Some(end);
            if !is_outgrown && let Some(data) = self.cache.pages().read_into(&read, mark, data) {
                self.keep_blocks(file, offset..end);
                return Ok(data);
            }
        }
    }

    /// Keeps the blocks that have filled pages in memory, if a late page is likely to need them after their deletion.
    fn keep_blocks(&self, file: &FileState, filled: Range<u64>) {
        let extents = {
            let inner = file.lock();
            let Some(version) = inner.known.version().filter(|_| inner.pages.is_contended()) else { return };
            inner.extents.first_known(version, filled, usize::MAX).0
        };
        self.data.blocks.keep(&extents, &self.shared.runtime);
    }

    async fn read_handle(
        &self,
        request: RequestId,
        handle: &FileHandle,
        offset: u64,
        length: u32,
    ) -> Result<(Bytes, PageMark), ClientError> {
        let file = handle.file();
        self.access_times.handle_accessed(handle);
        let (size, end) = (file.lock().known.size(), offset.saturating_add(length.into()));
        self.next_files.advance(file.inode, offset..end, size);
        if offset == 0 || size <= tunables().read_ahead_after_bytes {
            self.expect_extents(file.inode).await;
        }
        let (buffer, view) = self.read_file(request, file, offset, length, Some(&handle.streams)).await?;
        self.cache.pages().finished_read(file, view.version, end);
        Ok((buffer, view.pages))
    }

    /// Reads without counting as an application's access. Also returns the state that the result is based on.
    #[boxed]
    pub(super) async fn read_file(
        &self,
        request: RequestId,
        file: &FileState,
        offset: u64,
        length: u32,
        streams: Option<&Streams>,
    ) -> Result<(Bytes, View), ClientError> {
        // Getting the attributes ensures that the known data version is the newest, either through a lease or by a query
        // to the leader.
        if !self.is_in_prefix(file, offset.saturating_add(length.into())) {
            self.attributes(request, file.inode).await?;
        }
        self.read_known(request, file, (offset, length), streams).await
    }

    /// Returns whether the known data version has the current bytes up to `end`, although the file may have changed beyond.
    /// A writer needs the whole lease, because every change by another client must write the stores of its mappings back.
    fn is_in_prefix(&self, file: &FileState, end: u64) -> bool {
        let inner = file.lock();
        let only_reads = !inner.pages.has_writer() && !inner.exclusive_lease.owns_memory();
        let unchanged = |version| self.shared.leases.unchanged_since(file.inode, version);
        let is_in_prefix = only_reads && inner.known.version().is_some_and(|it| (1..=unchanged(it)).contains(&end));
        self.shared.leases.hits(is_in_prefix.into());
        is_in_prefix
    }

    /// Lets reads of these ranges, which are in ascending order, share their queries. [`Self::read_known`] follows.
    pub(super) async fn prepare_reads(
        &self,
        request: RequestId,
        file: &FileState,
        ranges: &[Range<u64>],
    ) -> Result<(), ClientError> {
        let Attributes { data_version, size, .. } = self.attributes(request, file.inode).await?;
        let extents = self.extents(request, file);
        let is_unknown = |range: &&Range<u64>| {
            let end = range.end.min(size);
            range.start < end
                && extents.search(data_version, |map| map.lookup(data_version, range.start, end)).is_none()
        };
        if let [first, .., last] = Vec::from_iter(ranges.iter().filter(is_unknown))[..] {
            extents.fetch(first.start..last.end, last.end, 0).await?;
        }
        Ok(())
    }

    /// Works like [`Self::read_file`], but begins with the data version that the client knows.
    pub(super) async fn read_known(
        &self,
        request: RequestId,
        file: &FileState,
        (offset, length): (u64, u32),
        streams: Option<&Streams>,
    ) -> Result<(Bytes, View), ClientError> {
        let extents = self.extents(request, file);
        let (view, stored) = loop {
            let view = view(file, offset, u64::from(length));
            let Some(range) = view.stored_range(offset) else { break (view, Bytes::new()) };
            match self.data.read(request, (&extents, view.version), range, streams).await {
                Ok(Read::Complete(stored, extents)) => break (View { extents, ..view }, stored),
                Ok(Read::Restart) => {}
                // If the file has changed during the read, the block may have been deleted because the file no longer
                // references it. The read then starts again with the new data version.
                Err(ClientError::NoReplica { .. }) if self.has_changed(request, file, view.version).await? => {}
                Err(error) => return Err(error),
            }
            self.attributes(request, file.inode).await?;
        };
        Ok((view.overlay(offset, stored), view))
    }

    /// Announces that a file's extents are needed. If an application is working through the file's directory, one query
    /// fetches them together with those of the neighboring files.
    pub(super) async fn expect_extents(&self, inode: InodeId) {
        self.next_files.load_extents(inode).await;
    }

    /// Implements lseek(2) with SEEK_DATA or, if `data` is false, with SEEK_HOLE. Dirty bytes are committed first, so
    /// that the extents describe the whole file.
    #[boxed]
    pub async fn seek(
        &self,
        request: RequestId,
        handle: &FileHandle,
        offset: u64,
        data: bool,
    ) -> Result<u64, ClientError> {
        let file = handle.file();
        self.writeback.flush_file(request, file).await?;
        let Attributes { data_version, size, .. } = self.lookups.attributes(request, file.inode).await?;
        data_reader::seek(&self.extents(request, file), (data_version, size), offset, data).await
    }

    fn extents<'r>(&'r self, request: RequestId, file: &'r FileState) -> LiveExtents<'r> {
        LiveExtents { shared: &self.shared, router: &self.router, request, file }
    }

    /// Returns whether the file's current data version differs from `version`.
    async fn has_changed(
        &self,
        request: RequestId,
        file: &FileState,
        version: Option<DataVersion>,
    ) -> Result<bool, ClientError> {
        self.lookups.attributes(request, file.inode).await?;
        Ok(file.lock().known.version() != version)
    }

    /// Reads from memory. Returns `None` if the read needs the metadata servers or a block that is not in memory.
    pub fn try_read(&self, handle: &FileHandle, offset: u64, length: u32) -> Option<Bytes> {
        Some(self.try_read_handle(handle, offset, length)?.0)
    }

    /// Works like [`Self::try_read`] for a READ that fills the kernel's pages.
    pub fn try_read_pages(&self, handle: &FileHandle, offset: u64, length: u32) -> Option<Bytes> {
        let read = PageRead::begin(handle.file(), offset, length);
        let (data, mark) = self.try_read_handle(handle, offset, length)?;
        self.keep_blocks(handle.file(), offset..offset + data.len() as u64);
        self.cache.pages().read_into(&read, mark, data)
    }

    fn try_read_handle(&self, handle: &FileHandle, offset: u64, length: u32) -> Option<(Bytes, PageMark)> {
        let (file, end) = (handle.file(), offset.saturating_add(length.into()));
        let is_leased = self.cache.try_attributes(file.inode).is_some() || self.is_in_prefix(file, end);
        if !is_leased || self.shared.returned_pages.has_any(file.inode) {
            return None;
        }
        let view = view(file, offset, u64::from(length));
        let mut stored = Bytes::new();
        if let Some(range) = view.stored_range(offset) {
            // A search in memory sends no request, so it needs no ID.
            let (extents, version) = (self.extents(RequestId(0), file), view.version?);
            let found = extents.search(version, |map| map.lookup(version, offset, range.end))?;
            stored = self.data.blocks.try_read_range(&found, range.clone())?;
            self.data.read_ahead(&extents, &handle.streams, range);
        }
        let buffer = view.overlay(offset, stored);
        self.next_files.advance(file.inode, offset..view.end, view.remote_size);
        self.cache.pages().finished_read(file, view.version, end);
        self.access_times.handle_accessed(handle);
        Some((buffer, view.pages))
    }
}

fn view(file: &FileState, offset: u64, length: u64) -> View {
    let inner = file.lock();
    let end = inner.shown_size().min(offset.saturating_add(length));
    let dirty = if offset < end { inner.shown_bytes(offset, end) } else { Vec::new() };
    let (remote_size, version) = (inner.stored_size(), inner.known.version());
    View { end, remote_size, version, dirty, pages: inner.pages.mark(), extents: Vec::new() }
}

/// Returns whether the dirty bytes cover all of `[from, to)`.
fn covers(dirty: &[(u64, Bytes)], from: u64, to: u64) -> bool {
    let mut at = from;
    for (start, bytes) in dirty {
        if *start > at {
            return false;
        }
        at = at.max(start + bytes.len() as u64);
    }
    at >= to
}
