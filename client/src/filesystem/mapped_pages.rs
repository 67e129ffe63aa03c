//! Stores the pages that applications have modified through a memory mapping. Pages that are known to be current are
//! buffered whole. Of any other page, only the bytes that applications have stored are written, so that the page undoes
//! no other change.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::RequestId;

use super::cache::MetadataCache;
use super::reads::Reader;
use super::shared::Shared;
use super::writes::{Buffering, Write, Writer};
use crate::blocks::block_reader::BlockReader;
use crate::cluster::ClientError;
use crate::loss_reports;
use crate::open_files::FileState;
use crate::open_files::page_changes::{Compared, PageChanges};
use crate::open_files::page_origins::Former;

/// The client warns when its writebacks of a file have alternated this often with the changes of another client.
const WARN_AT_TURN: u32 = 3;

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
        let range = offset..offset.saturating_add(pages.len() as u64);
        // A recall waits for this writeback. A request for the lease would queue behind the client that has caused it.
        let may_ask = !self.cache.pages().is_recalling(file.inode);
        let mark = file.lock().pages.mark();
        if self.writer.buffer_pages(write, pages, may_ask).await? == Buffering::Done {
            return Ok(Vec::new());
        }
        let Compared { writes, conflicts } = match self.compare(caller.request, file, offset, pages).await {
            Ok(compared) => compared,
            // The old contents of current pages are not needed, so the pages can replace a block that is lost.
            Err(ClientError::NoReplica { .. }) if file.lock().pages.is_current(&range) => {
                Compared { writes: vec![(0, pages.clone())], conflicts: Vec::new() }
            }
            Err(error) => return Err(error),
        };
        let writes = Vec::from_iter(writes.into_iter().map(|(at, bytes)| (offset + at as u64, bytes)));
        self.writer.write_parts(write, &writes).await?;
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

    async fn compare(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        offset: u64,
        pages: &[u8],
    ) -> Result<Compared, ClientError> {
        let range = offset..offset.saturating_add(pages.len() as u64);
        // A write that bypasses the pages may end during the read.
        let before = file.lock().pages.former(&range).into_iter().filter(|(_, former)| *former == Former::Overwritten);
        let mut current = Vec::from(self.reader.read_file(request, file, offset, pages.len() as u32, None).await?.0);
        let mut outdated = file.lock().pages.former(&range);
        if !outdated.is_empty() {
            // A change by this client looks like that of another client until it has completed.
            let _ordering = file.ordering().lock().await;
            outdated = file.lock().pages.former(&range);
        }
        if outdated.is_empty() {
            // Only a change since the pages were filled can have truncated them.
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
        Ok(changes.compare())
    }
}
