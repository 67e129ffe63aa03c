//! Stores the pages that applications have modified through a memory mapping. Pages that are known to be current are
//! buffered whole. Of any other page, only the bytes that applications have stored are written, so that the page undoes
//! no other change. The bytes between many such stores are written too, but only if they are still current.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;

use super::cache::MetadataCache;
use super::reads::{Basis, Reader};
use super::shared::Shared;
use super::writes::{Buffering, Part, Write, Writer};
use crate::blocks::block_reader::BlockReader;
use crate::cluster::ClientError;
use crate::loss_reports;
use crate::open_files::FileState;
use crate::open_files::page_changes::{Compared, PageChanges};
use crate::open_files::page_origins::Former;

/// The client warns when its writebacks of a file have alternated this often with the changes of another client.
const WARN_AT_TURN: u32 = 3;
/// After this many refusals, only the stored bytes are written. No other write can make the cluster refuse them.
const MOST_REFUSALS: u32 = 8;

component! {
    /// Performs the writebacks of mappings.
    pub(super) struct MappedPages {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        blocks: Arc<BlockReader>,
        reader: Arc<Reader>,
        writer: Arc<Writer>,
    }
}

impl MappedPages {
    /// Stores pages. Returns those that are not stored, because another client may have changed the same bytes.
    pub(super) async fn store(
        &self,
        write: Write<'_>,
        offset: u64,
        pages: &Bytes,
    ) -> Result<Vec<(u64, Bytes)>, ClientError> {
        let Write { caller, file, .. } = write;
        let (mark, mut refusals) = (file.lock().pages.mark(), 0);
        let conflicts = loop {
            // A recall waits for this writeback. A request for the lease would queue behind the client that has caused it.
            let may_ask = !self.cache.pages().is_recalling(file.inode);
            if self.writer.buffer_pages(write, pages, may_ask).await? == Buffering::Done {
                return Ok(Vec::new());
            }
            let (compared, basis) = self.changes_of(caller.request, file, (offset, pages), refusals).await?;
            let Compared { writes, fills_gaps, conflicts } = compared;
            let part = |(at, data)| Part { offset: offset + at as u64, data, basis: &basis, fills_gaps };
            let parts = Vec::from_iter(writes.into_iter().map(part));
            match self.writer.write_parts(write, &parts).await {
                Err(ClientError::Fs(FsError::Exists)) => refusals += 1,
                Err(ClientError::Fs(FsError::NotSupported)) if refusals < MOST_REFUSALS => refusals = MOST_REFUSALS,
                result => break result.map(|()| conflicts)?,
            }
        };
        self.cache.pages().record(file, |inner| inner.pages.stored(offset, mark, pages.clone()));
        let page =
            |part: Range<usize>| (offset + part.start as u64, pages.slice(part.start..part.end.min(pages.len())));
        Ok(conflicts.into_iter().map(page).collect())
    }

    /// Records a writeback, and warns once if the mapping is used like memory that is shared with another client.
    pub(super) fn note_writeback(&self, file: &FileState) {
        if file.lock().pages.written_back() == Some(WARN_AT_TURN) {
            let (backend, inode) = (self.shared.backend.clone(), file.inode);
            cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
                loss_reports::warn_of_shared_mapping(&*backend, inode).await;
            });
        }
    }

    /// Returns what to write of pages whose commit has been refused this often, and what that is based on.
    async fn changes_of(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        (offset, pages): (u64, &Bytes),
        refusals: u32,
    ) -> Result<(Compared, Basis), ClientError> {
        let error = match self.compare(request, file, (offset, pages), refusals).await {
            Err(error @ ClientError::NoReplica { .. }) if refusals < MOST_REFUSALS => error,
            result => return result,
        };
        // The old contents of current pages are not needed, so the pages can replace a block that is lost.
        let (inner, end) = (file.lock(), offset.saturating_add(pages.len() as u64));
        let version = inner.known.version().filter(|_| inner.pages.is_current(&(offset..end)));
        let extents = version.and_then(|version| inner.extents.lookup(version, offset, end.min(inner.known.size())));
        let (version, extents) = version.zip(extents).ok_or(error)?;
        let basis = Basis { version, extents, is_dirty: !inner.shown_bytes(offset, end).is_empty() };
        Ok((Compared { writes: vec![(0, pages.clone())], fills_gaps: true, conflicts: Vec::new() }, basis))
    }

    async fn compare(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        (offset, pages): (u64, &[u8]),
        refusals: u32,
    ) -> Result<(Compared, Basis), ClientError> {
        let range = offset..offset.saturating_add(pages.len() as u64);
        // A write that bypasses the pages may end during the read.
        let before = file.lock().pages.former(&range).into_iter().filter(|(_, former)| *former == Former::Overwritten);
        let (current, view) = self.reader.read_file(request, file, offset, pages.len() as u32, None).await?;
        let mut current = Vec::from(current);
        let mut outdated = file.lock().pages.former(&range);
        if !outdated.is_empty() {
            // A change by this client looks like that of another client until it has completed.
            let _ordering = file.ordering().lock().await;
            outdated = file.lock().pages.former(&range);
        }
        if outdated.is_empty() && refusals == 0 {
            // Only a change since the pages were filled can have truncated them. The rest may be in writes that wait for a
            // flush, which precedes the first commit.
            current.resize(pages.len(), 0);
        }
        let end = offset.saturating_add(current.len() as u64);
        let mut changes = PageChanges::new(pages, current);
        for (range, former) in outdated.into_iter().chain(before).filter(|(range, _)| range.start < end) {
            let (start, end) = (range.start, range.end.min(end));
            let part = (start - offset) as usize..(end - offset) as usize;
            match former {
                Former::Bytes(bytes) => changes.former(part).iter_mut().zip(bytes).for_each(|(to, byte)| *to = byte),
                Former::Extents(extents) => {
                    let extents = Vec::from_iter(extents.iter().filter_map(|extent| extent.slice(start, end)));
                    // The blocks of an earlier version may have been deleted.
                    if self.blocks.read_extents(request, &extents, start, changes.former(part.clone())).await.is_err() {
                        tracing::debug!(inode = %file.inode, start, end, "cannot read what outdated pages contained");
                        changes.unknown(part);
                    }
                }
                Former::Overwritten => changes.ignore(part),
                Former::Unknown => {
                    tracing::debug!(inode = %file.inode, start, end, "it is unknown what outdated pages contained");
                    changes.unknown(part);
                }
            }
        }
        Ok((changes.compare(refusals < MOST_REFUSALS), view.into_basis()))
    }
}
