//! Tracks whether the kernel's cached pages of a file are valid. The kernel fills pages with READs and WRITEs, and then
//! serves applications from them without a request. The client therefore records which pages no lease covers, and makes
//! the kernel drop those before an application can read them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::cluster::ClientError;
use bytes::Bytes;
use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::writes::Place;
use super::{Caller, Filesystem};

/// The time after a READ for which the pages that it filled count as possibly new.
const READ_LATELY: Duration = Duration::from_secs(60);
/// The number of tracked files at which expired entries are removed from `read_at`.
const FILES_READ: usize = 1024;
/// The time for which a write that bypasses the page cache waits for the affected pages to be dropped.
const PATIENCE: Duration = Duration::from_secs(1);

/// The client's knowledge of the kernel's pages, per file.
#[derive(Debug, Default)]
pub(super) struct PageCache {
    /// The files for which the kernel may have pages that no lease covers.
    unleased: Mutex<HashMap<InodeId, Unleased>>,
    fills: AtomicU64,
    /// The time of the last READ that filled pages of each file.
    read_at: Mutex<HashMap<InodeId, Instant>>,
    /// The number of WRITEs per file that are waiting for the cluster.
    writes: Arc<Mutex<HashMap<InodeId, u32>>>,
    /// The files for which the kernel has pages from an earlier session.
    inherited: Mutex<HashSet<InodeId>>,
    /// The open files whose pages were recalled and that have had no page filled under a lease since.
    recalled: Mutex<HashMap<InodeId, PageRecall>>,
}

/// The state of the latest recall of a file's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PageRecall {
    /// The recall is running. The number distinguishes it from earlier recalls that are still running.
    Running(u64),
    Done,
}

/// Pages of a file that no lease covers.
#[derive(Clone, Copy, Debug)]
struct Unleased {
    /// The number of the request that filled the most recent of these pages.
    newest: u64,
    /// Whether a reply has told the kernel to drop the pages. The kernel may have discarded that reply.
    told: bool,
}

/// Counts a WRITE as waiting for the cluster until this guard is dropped.
#[derive(Debug)]
struct WaitingWrite {
    writes: Arc<Mutex<HashMap<InodeId, u32>>>,
    inode: InodeId,
}

impl Drop for WaitingWrite {
    fn drop(&mut self) {
        let mut writes = self.writes.lock();
        if let Some(count) = writes.get_mut(&self.inode) {
            *count -= 1;
            if *count == 0 {
                writes.remove(&self.inode);
            }
        }
    }
}

/// A WRITE, as the kernel describes it.
#[derive(Clone, Copy, Debug)]
pub struct KernelWrite {
    /// The file.
    pub inode: InodeId,
    /// The handle of the open file.
    pub handle: u64,
    /// The offset of the write, unless it appends.
    pub offset: u64,
    /// Whether the write bypasses the page cache.
    pub past_pages: bool,
    /// Whether this is the writeback of pages that were modified through a memory mapping. It then contains all bytes
    /// of those pages, including the unchanged ones.
    pub stores_mapping: bool,
    /// Whether the descriptor currently has O_APPEND.
    pub append: bool,
    /// Whether the descriptor currently has O_DIRECT.
    pub direct: bool,
    /// Whether the data must be on stable storage when the write returns (O_SYNC, O_DSYNC or RWF_DSYNC).
    pub synchronous: bool,
}

impl KernelWrite {
    /// Returns whether the client itself must sync the write. Linux sends an fsync after a synchronous write only if
    /// the write goes through the page cache (`fuse_cache_write_iter`).
    fn must_sync(&self) -> bool {
        self.synchronous && (self.direct || self.past_pages)
    }

    /// Returns whether the write appends through the page cache, which happens when `fcntl` sets O_APPEND after the
    /// open. The kernel has then copied the bytes to the last end of file that it saw, and another client may have
    /// changed the length since.
    fn appends_through_pages(&self) -> bool {
        self.append && !self.past_pages
    }

    /// Returns the offset and length of the changed range, where a length of 0 extends to the end. An append returns
    /// the whole file, because the kernel may not know where the file ended.
    fn range(&self, bytes: usize) -> (u64, u64) {
        if self.append { (0, 0) } else { (self.offset, bytes as u64) }
    }
}

impl PageCache {
    /// Records that a file has pages that were filled without a lease or have lost their lease. The kernel sends a
    /// GETATTR before it serves data from them, and the reply makes it drop them. Until then, the file's attributes get
    /// no TTL.
    pub(super) fn fills_unleased(&self, inode: InodeId) {
        let newest = self.fills.fetch_add(1, Ordering::Relaxed);
        self.unleased.lock().insert(inode, Unleased { newest, told: false });
    }

    /// Returns the number of the request that filled the most recent unleased page, if there are any.
    fn newest_unleased(&self, inode: InodeId) -> Option<u64> {
        self.unleased.lock().get(&inode).map(|pages| pages.newest)
    }

    /// Records that the kernel has dropped the unleased pages that requests up to `newest` had filled.
    fn dropped_unleased(&self, inode: InodeId, newest: u64) {
        let mut unleased = self.unleased.lock();
        // The entry is removed only if no pages have been filled in the meantime.
        if unleased.get(&inode).is_some_and(|pages| pages.newest == newest) {
            unleased.remove(&inode);
        }
    }

    fn has_unleased(&self, inode: InodeId) -> bool {
        self.unleased.lock().contains_key(&inode)
    }

    fn note_read(&self, inode: InodeId) {
        let now = Instant::now();
        let mut read_at = self.read_at.lock();
        if read_at.len() >= FILES_READ && read_at.len() == read_at.capacity() {
            read_at.retain(|_, at| now < *at + READ_LATELY);
            read_at.reserve(FILES_READ);
        }
        read_at.insert(inode, now);
    }

    /// Returns whether a READ has recently filled pages of the file.
    fn was_read_lately(&self, inode: InodeId) -> bool {
        self.read_at.lock().get(&inode).is_some_and(|at| at.elapsed() < READ_LATELY)
    }

    /// Records that the kernel has pages of a file from an earlier session.
    pub(super) fn inherits(&self, inode: InodeId) {
        self.inherited.lock().insert(inode);
        self.fills_unleased(inode);
    }

    /// Returns the files for which the kernel has pages from an earlier session.
    pub(super) fn inherited(&self) -> Vec<InodeId> {
        self.inherited.lock().iter().copied().collect()
    }

    /// Records that the kernel has dropped a file's pages from an earlier session.
    pub(super) fn dropped_inherited(&self, inode: InodeId) {
        self.inherited.lock().remove(&inode);
    }

    /// Returns whether a WRITE contains pages from an earlier session, which would overwrite other clients' newer
    /// writes.
    fn is_of_the_past(&self, write: &KernelWrite) -> bool {
        write.stores_mapping && self.inherited.lock().contains(&write.inode)
    }

    fn write_waits(&self, inode: InodeId) -> WaitingWrite {
        *self.writes.lock().entry(inode).or_default() += 1;
        WaitingWrite { writes: self.writes.clone(), inode }
    }
}

impl Filesystem {
    /// Records a READ that fills pages. Must be called before any data is read, because a GETATTR that arrives in the
    /// meantime waits for the READ.
    pub fn reads_into_pages(&self, inode: InodeId) {
        self.page_cache.note_read(inode);
        self.fills_pages(inode);
    }

    fn fills_pages(&self, inode: InodeId) {
        if !self.covers_pages(inode) {
            self.page_cache.fills_unleased(inode);
        } else {
            self.page_cache.recalled.lock().remove(&inode);
        }
    }

    /// Returns whether the kernel may have pages of a file that it filled under a lease.
    pub(super) fn may_have_leased_pages(&self, inode: InodeId) -> bool {
        self.page_cache.recalled.lock().get(&inode) != Some(&PageRecall::Done)
    }

    /// Returns whether the kernel may have pages of a file that no lease covers.
    pub(super) fn has_unleased_pages(&self, inode: InodeId) -> bool {
        self.page_cache.has_unleased(inode)
    }

    /// Returns whether a reply must make the kernel drop pages that no lease covers. This is called just before the
    /// client replies to the GETATTR that precedes a cached read.
    pub fn answer_drops_pages(&self, inode: InodeId) -> bool {
        let mut unleased = self.page_cache.unleased.lock();
        let Some(pages) = unleased.get_mut(&inode) else { return false };
        if std::mem::replace(&mut pages.told, true) {
            // The kernel discards at most one such reply, so the second one is enough.
            unleased.remove(&inode);
        }
        true
    }

    /// Makes the kernel drop the unleased pages at the end of a WRITE, because memory mappings expose them without a
    /// request. The invalidation starts before the reply to the WRITE. The application's next call may be the first to
    /// request a length that another client has changed, and a later notification would make the kernel discard that
    /// reply.
    async fn drop_pages_beside_write(self: &Arc<Self>, inode: InodeId) {
        let Some(newest) = self.page_cache.newest_unleased(inode) else { return };
        // The invalidation would block on the pages of other WRITEs that are waiting for the cluster, so the last WRITE
        // starts it.
        if !self.page_cache.writes.lock().contains_key(&inode) {
            let filesystem = self.clone();
            let gone = Box::new(move || filesystem.page_cache.dropped_unleased(inode, newest));
            self.kernel().begin_to_invalidate_pages(inode, gone).await;
        }
    }

    /// Checks whether the kernel has dropped an inode together with its pages. If the kernel still has the inode, its
    /// unleased pages are dropped when it is next used.
    pub(super) fn forgot_pages(self: &Arc<Self>, inode: InodeId) {
        self.page_cache.recalled.lock().remove(&inode);
        let Some(newest) = self.page_cache.newest_unleased(inode) else { return };
        let filesystem = self.clone();
        self.runtime.spawn(async move {
            if !filesystem.kernel().knows(inode).await {
                filesystem.page_cache.dropped_unleased(inode, newest);
            }
        });
    }

    /// Invalidates a file's pages because the lease that covers them is ending.
    pub(super) async fn recall_pages(&self, inode: InodeId) {
        let running = PageRecall::Running(self.page_cache.fills.fetch_add(1, Ordering::Relaxed));
        // The kernel has the inode of an open file, so it will send a FORGET later, which removes this entry.
        if self.files.get(inode).is_some_and(|file| file.is_open()) {
            self.page_cache.recalled.lock().insert(inode, running);
        }
        if self.page_cache.writes.lock().contains_key(&inode) {
            // The kernel locks the pages of a WRITE until the reply, and that WRITE may be waiting for the client that
            // is waiting for this recall. The pages are instead dropped before the kernel serves them to an
            // application.
            self.page_cache.fills_unleased(inode);
            self.kernel().invalidate_attributes(inode).await;
        } else {
            self.kernel().invalidate_pages(inode).await;
        }
        if let Some(recall) = self.page_cache.recalled.lock().get_mut(&inode).filter(|recall| **recall == running) {
            *recall = PageRecall::Done;
        }
    }

    /// Buffers a WRITE without waiting. Returns `None` if the write has to wait.
    pub fn try_write_for_kernel(
        self: &Arc<Self>,
        caller: Caller,
        write: &KernelWrite,
        data: &[u8],
    ) -> Option<Result<u32, ClientError>> {
        if self.page_cache.is_of_the_past(write) {
            return Some(Err(ClientError::SessionFenced { session: self.backend.session() }));
        }
        if !write.past_pages {
            self.fills_pages(write.inode);
        }
        if write.must_sync() || (write.past_pages && self.page_cache.was_read_lately(write.inode)) {
            return None;
        }
        let is_at_end = || self.try_attributes(write.inode).is_some_and(|shown| shown.size == write.offset);
        if write.appends_through_pages() && !is_at_end() {
            // The pages of this write must be dropped, which requires waiting.
            return None;
        }
        let handle = self.handle(write.handle).ok()?;
        // After a rejected write the pages must be dropped, which requires waiting.
        let written = self
            .try_write_to(caller, handle.file(), Place::new(write.offset, write.append), data)
            .filter(Result::is_ok);
        if written.is_some() && write.past_pages && self.page_cache.was_read_lately(write.inode) {
            // A concurrent READ may have filled pages with older data.
            self.page_cache.fills_unleased(write.inode);
            let (filesystem, inode) = (self.clone(), write.inode);
            self.runtime.spawn(async move { filesystem.drop_pages_beside_write(inode).await });
        }
        written
    }

    /// Handles a WRITE that has to wait. A recall during the wait may leave the pages of this write without a lease.
    pub async fn write_for_kernel(
        self: &Arc<Self>,
        caller: Caller,
        write: KernelWrite,
        data: Bytes,
    ) -> Result<u32, ClientError> {
        if self.page_cache.is_of_the_past(&write) {
            return Err(ClientError::SessionFenced { session: self.backend.session() });
        }
        let waiting = self.page_cache.write_waits(write.inode);
        let written = self.write_and_sync(caller, &write, data).await;
        if written.is_err() && !write.past_pages && !write.stores_mapping {
            // Linux has already copied the bytes into its pages, and not every version reverts that after an error.
            self.page_cache.fills_unleased(write.inode);
        }
        if write.appends_through_pages() {
            // The bytes may have been stored at another offset than the one at which the pages show them.
            self.page_cache.fills_unleased(write.inode);
        }
        drop(waiting);
        self.drop_pages_beside_write(write.inode).await;
        written
    }

    async fn write_and_sync(
        self: &Arc<Self>,
        caller: Caller,
        write: &KernelWrite,
        data: Bytes,
    ) -> Result<u32, ClientError> {
        let handle = self.handle(write.handle)?;
        let range = write.range(data.len());
        let written = self.write_to(caller, handle.file(), Place::new(write.offset, write.append), data).await?;
        if write.must_sync() {
            self.sync(caller.request, &handle).await?;
        }
        if write.past_pages {
            self.written_past_pages(write.inode, range).await;
        }
        Ok(written)
    }

    /// Drops the cached pages in a range that a write has changed while bypassing the page cache, before the write is
    /// acknowledged. Linux drops them before it sends the write, but does so again afterwards only if the application
    /// waits for the write. Pages that were read during an asynchronous write would otherwise stay cached.
    async fn written_past_pages(&self, inode: InodeId, (offset, length): (u64, u64)) {
        // Any read that starts from now on returns the new data.
        if !self.page_cache.was_read_lately(inode) {
            return;
        }
        let kernel = self.kernel();
        let dropped = tokio::time::timeout(PATIENCE, kernel.invalidate_range(inode, offset, length)).await;
        if dropped != Ok(true) {
            // The pages are instead dropped before the kernel serves them to an application.
            self.page_cache.fills_unleased(inode);
        }
    }
}
