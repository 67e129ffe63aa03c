//! Stores the pages that applications have modified through a memory mapping. Pages that are known to be current are
//! buffered whole. Of any other page, only the bytes that applications have stored are written, so that the page undoes
//! no other change. The bytes between many such stores are written too, but only if they are still current. The
//! writebacks that wait for one file form a group, which shares its queries and commits.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;
use cairn_runtime::weak_map::WeakMap;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Caller;
use super::cache::MetadataCache;
use super::reads::{Basis, Reader};
use super::shared::Shared;
use super::turns::begin_call;
use super::writes::{Buffering, Part, Write, Writer};
use crate::blocks::block_reader::BlockReader;
use crate::calls::context::check_deadline;
use crate::cluster::ClientError;
use crate::loss_reports;
use crate::open_files::FileState;
use crate::open_files::page_changes::{Compared, PageChanges};
use crate::open_files::page_origins::{Former, PageMark};

/// The client warns when its writebacks of a file have alternated this often with the changes of another client.
const WARN_AT_TURN: u32 = 3;
/// After this many refusals, only the stored bytes are written. No other write can make the cluster refuse them.
const MOST_REFUSALS: u32 = 8;
/// A group takes no further writebacks once it has this many bytes. Its comparison needs several copies of them.
const GROUP_BYTES: usize = 8 << 20;

/// The pages of a writeback that are not stored, because another client may have changed the same bytes.
type Conflicts = Vec<(u64, Bytes)>;

/// A writeback that has to be compared with the file.
struct Waiting {
    caller: Caller,
    range: Range<u64>,
    pages: Bytes,
    mark: PageMark,
    /// If this is dropped, the group has failed, and the writeback must find its own outcome.
    stored: oneshot::Sender<Result<Conflicts, ClientError>>,
}

/// The writebacks that wait for one file.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Vec<Waiting>>,
    /// Held by the writeback that stores a group.
    storing: tokio::sync::Mutex<()>,
}

impl Queue {
    /// Moves the writebacks that can share a commit of this caller into a group, which is in ascending order.
    fn fill(&self, caller: Caller, group: &mut Vec<Waiting>) {
        let mut bytes: usize = group.iter().map(|it| it.pages.len()).sum();
        let mut waiting = self.waiting.lock();
        for next in std::mem::take(&mut *waiting) {
            let at = group.partition_point(|it| it.range.end <= next.range.start);
            let is_apart = group.get(at).is_none_or(|after| after.range.start >= next.range.end);
            let is_alike = (next.caller.uid, next.caller.keeps_suid_sgid) == (caller.uid, caller.keeps_suid_sgid);
            if is_apart && is_alike && bytes < GROUP_BYTES {
                bytes += next.pages.len();
                group.insert(at, next);
            } else {
                waiting.push(next);
            }
        }
    }
}

component! {
    /// Performs the writebacks of mappings.
    pub(super) struct MappedPages {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        blocks: Arc<BlockReader>,
        reader: Arc<Reader>,
        writer: Arc<Writer>,
    } with {
        queues: WeakMap<InodeId, Queue> = WeakMap::default(),
    }
}

impl MappedPages {
    /// Stores pages. This returns only when they are buffered or committed, because `munmap` waits for nothing else.
    pub(super) async fn store(&self, write: Write<'_>, offset: u64, pages: &Bytes) -> Result<Conflicts, ClientError> {
        let Write { caller, file, .. } = write;
        let (_call, mark) = (begin_call(&self.shared, file), file.lock().pages.mark());
        if self.buffer(write, pages).await? == Buffering::Done {
            return Ok(Vec::new());
        }
        let range = offset..offset.saturating_add(pages.len() as u64);
        let waiting = |stored| Waiting { caller, range: range.clone(), pages: pages.clone(), mark, stored };
        let (queue, (stored, mut outcome)) =
            (self.queues.get_or_create(file.inode, Queue::default), oneshot::channel());
        queue.waiting.lock().push(waiting(stored));
        loop {
            let _storing = tokio::select! {
                biased;
                outcome = &mut outcome => match outcome {
                    Ok(outcome) => return outcome,
                    Err(_) => break,
                },
                storing = queue.storing.lock() => storing,
            };
            let mut group = Vec::new();
            queue.fill(caller, &mut group);
            if !group.is_empty() {
                self.store_group(write, group, Some(&queue)).await;
            }
        }
        check_deadline("write")?;
        let (stored, outcome) = oneshot::channel();
        self.store_group(write, vec![waiting(stored)], None).await;
        outcome.await.expect("a group of one has an outcome")
    }

    /// Buffers pages if they are current, and requests the lease for that.
    async fn buffer(&self, write: Write<'_>, pages: &[u8]) -> Result<Buffering, ClientError> {
        // A recall waits for this writeback. A request for the lease would queue behind the client that has caused it.
        let may_ask = !self.cache.pages().is_recalling(write.file.inode);
        self.writer.buffer_pages(write, pages, may_ask).await
    }

    /// Stores a group, and sends the outcomes.
    #[boxed]
    async fn store_group<'w>(&'w self, write: Write<'w>, mut group: Vec<Waiting>, queue: Option<&'w Queue>) {
        let changes = match self.write_group(write, &mut group, queue).await {
            Ok(changes) => changes,
            Err(error) => {
                // The error of a larger group may concern only one writeback, or the deadline of the current one.
                if let Ok([only]) = <[Waiting; 1]>::try_from(group) {
                    let _ = only.stored.send(Err(error));
                }
                return;
            }
        };
        for (Waiting { range, pages, mark, stored, .. }, (compared, _)) in group.into_iter().zip(changes) {
            self.cache.pages().record(write.file, |inner| inner.pages.stored(range.start, mark, pages.clone()));
            let page = |part: Range<usize>| {
                (range.start + part.start as u64, pages.slice(part.start..part.end.min(pages.len())))
            };
            let _ = stored.send(Ok(compared.conflicts.into_iter().map(page).collect()));
        }
    }

    /// Writes the changes of a group, and returns them in its order. After a refusal, the group grows from `queue`.
    async fn write_group(
        &self,
        write: Write<'_>,
        group: &mut Vec<Waiting>,
        queue: Option<&Queue>,
    ) -> Result<Vec<(Compared, Basis)>, ClientError> {
        let (Write { caller, file, .. }, mut refusals) = (write, 0);
        loop {
            if refusals > 0 {
                // The lease would end the refusals.
                let _ = self.buffer(write, &[]).await?;
                queue.into_iter().for_each(|queue| queue.fill(caller, group));
            }
            let ranges = Vec::from_iter(group.iter().map(|it| it.range.clone()));
            self.reader.prepare_reads(caller.request, file, &ranges).await?;
            let compare =
                group.iter().map(|it| self.changes_of(caller.request, file, (it.range.start, &it.pages), refusals));
            let changes = join_all(Vec::from_iter(compare)).await.into_iter().collect::<Result<Vec<_>, _>>()?;
            let mut parts = Vec::new();
            for (range, (Compared { writes, fills_gaps, .. }, basis)) in ranges.iter().zip(&changes) {
                for (at, data) in writes {
                    parts.push(Part {
                        offset: range.start + *at as u64,
                        data: data.clone(),
                        basis,
                        fills_gaps: *fills_gaps,
                    });
                }
            }
            match self.writer.write_parts(write, &parts).await {
                Ok(()) => return Ok(changes),
                Err(ClientError::Fs(FsError::Exists)) => refusals += 1,
                Err(error) => return Err(error),
            }
        }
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
        let extents = version.and_then(|version| inner.extents.lookup(version, offset, end.min(inner.stored_size())));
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
        let (current, view) = self.reader.read_known(request, file, (offset, pages.len() as u32), None).await?;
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
                    // The blocks of an earlier version may have been deleted. An outage is no sign of that.
                    let read = self.blocks.read_extents(request, &extents, start, changes.former(part.clone())).await;
                    if let Err(error) = read {
                        if error.is_temporary() {
                            return Err(error);
                        }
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
