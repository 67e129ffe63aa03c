//! What the kernel's pages of a file are worth. The kernel fills them by READs and WRITEs, and gives programs what is
//! in them without a request. So this mount notes where a lease covers them, and has the kernel drop the others before
//! a program gets any of them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_common::client::ClientError;
use cairn_common::ids::InodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::writes::Place;
use super::{Caller, Filesystem};

/// So long after a READ pages that it has filled may be new.
const READ_LATELY: Duration = Duration::from_secs(60);
/// Files that were read, of which old ones are looked for.
const FILES_READ: usize = 1024;
/// So long a write past the pages waits until they are dropped.
const PATIENCE: Duration = Duration::from_secs(1);

/// What is known of the kernel's pages, by file.
#[derive(Debug, Default)]
pub(super) struct PageCache {
    /// Files of which the kernel may have pages that no lease covers.
    unleased: Mutex<HashMap<InodeId, Unleased>>,
    fills: AtomicU64,
    /// When a READ came last that fills pages of a file.
    read_at: Mutex<HashMap<InodeId, Instant>>,
    /// Files that have WRITEs which wait for the cluster, and how many.
    writes: Arc<Mutex<HashMap<InodeId, u32>>>,
    /// Files of which the kernel has pages from before the session.
    inherited: Mutex<HashSet<InodeId>>,
    /// Open files whose pages were recalled, and of which none has been filled under a lease since.
    recalled: Mutex<HashMap<InodeId, PageRecall>>,
}

/// The state of the latest recall of a file's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PageRecall {
    /// The number tells it from earlier recalls that are still running.
    Running(u64),
    Done,
}

/// Pages of a file that no lease covers.
#[derive(Clone, Copy, Debug)]
struct Unleased {
    /// Number of the request that has filled the last of them.
    newest: u64,
    /// The kernel was told to drop them, by an answer that it may have thrown away.
    told: bool,
}

/// A WRITE that waits for the cluster, until it is dropped.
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
    /// The open file.
    pub handle: u64,
    /// Where it goes, unless it appends.
    pub offset: u64,
    /// Its bytes are in none of the kernel's pages.
    pub past_pages: bool,
    /// It stores pages that programs have changed through a mapping: all of their bytes, changed or not.
    pub stores_mapping: bool,
    /// The descriptor has O_APPEND now.
    pub append: bool,
    /// The descriptor has O_DIRECT now.
    pub direct: bool,
    /// The bytes are to be on stable storage when it returns: O_SYNC, O_DSYNC or RWF_DSYNC.
    pub synchronous: bool,
}

impl KernelWrite {
    /// Whether nobody else syncs it: Linux follows a write up with an fsync only where it goes through pages
    /// (`fuse_cache_write_iter`).
    fn must_sync(&self) -> bool {
        self.synchronous && (self.direct || self.past_pages)
    }

    /// Whether it appends through the page cache, as it does when `fcntl` sets O_APPEND after the open. The kernel has then
    /// copied the bytes to the end of the file as it last saw it, which another client may have moved since.
    fn appends_through_pages(&self) -> bool {
        self.append && !self.past_pages
    }

    /// Offset and length of what it changes; a length of 0 goes to the end. Where the end was, the kernel need not know.
    fn range(&self, bytes: usize) -> (u64, u64) {
        if self.append { (0, 0) } else { (self.offset, bytes as u64) }
    }
}

impl PageCache {
    /// Pages are filled that no lease covers, or lose their lease. They are dropped by the answer to the next GETATTR
    /// that the kernel sends before it gives a program anything out of them. Until then no attributes get a TTL.
    pub(super) fn fills_unleased(&self, inode: InodeId) {
        let newest = self.fills.fetch_add(1, Ordering::Relaxed);
        self.unleased.lock().insert(inode, Unleased { newest, told: false });
    }

    /// Number of the request that has filled the last of them, if there are any.
    fn newest_unleased(&self, inode: InodeId) -> Option<u64> {
        self.unleased.lock().get(&inode).map(|pages| pages.newest)
    }

    /// They are gone, up to this one.
    fn dropped_unleased(&self, inode: InodeId, newest: u64) {
        let mut unleased = self.unleased.lock();
        // Nobody has read meanwhile.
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

    /// Whether pages may be new that a READ has filled.
    fn was_read_lately(&self, inode: InodeId) -> bool {
        self.read_at.lock().get(&inode).is_some_and(|at| at.elapsed() < READ_LATELY)
    }

    /// The kernel has pages of a file from before the session.
    pub(super) fn inherits(&self, inode: InodeId) {
        self.inherited.lock().insert(inode);
        self.fills_unleased(inode);
    }

    /// Files of which it has.
    pub(super) fn inherited(&self) -> Vec<InodeId> {
        self.inherited.lock().iter().copied().collect()
    }

    /// They are dropped.
    pub(super) fn dropped_inherited(&self, inode: InodeId) {
        self.inherited.lock().remove(&inode);
    }

    /// Whether a WRITE would put the past over what other mounts have written.
    fn is_of_the_past(&self, write: &KernelWrite) -> bool {
        write.stores_mapping && self.inherited.lock().contains(&write.inode)
    }

    fn write_waits(&self, inode: InodeId) -> WaitingWrite {
        *self.writes.lock().entry(inode).or_default() += 1;
        WaitingWrite { writes: self.writes.clone(), inode }
    }
}

impl Filesystem {
    /// A READ has come that fills pages. To be called before any byte is read: a GETATTR that comes meanwhile waits
    /// for it.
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

    /// Whether the kernel may have pages of a file that it filled under a lease.
    pub(super) fn may_have_leased_pages(&self, inode: InodeId) -> bool {
        self.page_cache.recalled.lock().get(&inode) != Some(&PageRecall::Done)
    }

    /// Whether the kernel may have pages of a file that no lease covers.
    pub(super) fn has_unleased_pages(&self, inode: InodeId) -> bool {
        self.page_cache.has_unleased(inode)
    }

    /// A program reads, and the answer about the length is about to be sent. Answers whether it has to have the kernel
    /// drop pages that no lease covers.
    pub fn answer_drops_pages(&self, inode: InodeId) -> bool {
        let mut unleased = self.page_cache.unleased.lock();
        let Some(pages) = unleased.get_mut(&inode) else { return false };
        if std::mem::replace(&mut pages.told, true) {
            // It has thrown away one answer at most.
            unleased.remove(&inode);
        }
        true
    }

    /// Has the kernel drop them beside a WRITE that is about to be answered, because mappings show them without a
    /// request. That begins before the answer: what the program does next may be the first to request a length that
    /// another mount has changed, and a notification would have the kernel throw that answer away.
    async fn drop_pages_beside_write(self: &Arc<Self>, inode: InodeId) {
        let Some(newest) = self.page_cache.newest_unleased(inode) else { return };
        // While others wait for the cluster it would wait for their pages: the last of them does it.
        if !self.page_cache.writes.lock().contains_key(&inode) {
            let filesystem = self.clone();
            let gone = Box::new(move || filesystem.page_cache.dropped_unleased(inode, newest));
            self.kernel().begin_to_invalidate_pages(inode, gone).await;
        }
    }

    /// The kernel may have forgotten an inode, and its pages with it. It may also know it from elsewhere: then they are
    /// dropped when it is used next.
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

    /// The lease that covers a file's pages ends.
    pub(super) async fn recall_pages(&self, inode: InodeId) {
        let running = PageRecall::Running(self.page_cache.fills.fetch_add(1, Ordering::Relaxed));
        // The kernel knows an open file, so it will forget it later, which removes the entry.
        if self.files.get(inode).is_some_and(|file| file.is_open()) {
            self.page_cache.recalled.lock().insert(inode, running);
        }
        if self.page_cache.writes.lock().contains_key(&inode) {
            // The kernel holds the pages of a WRITE until it is answered, and that may wait for the mount that waits
            // for this. They are dropped before the kernel gives any of them to a program.
            self.page_cache.fills_unleased(inode);
            self.kernel().invalidate_attributes(inode).await;
        } else {
            self.kernel().invalidate_pages(inode).await;
        }
        if let Some(recall) = self.page_cache.recalled.lock().get_mut(&inode).filter(|recall| **recall == running) {
            *recall = PageRecall::Done;
        }
    }

    /// Takes a WRITE in without waiting; None if it has to wait.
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
            // Its pages must be dropped, which waits.
            return None;
        }
        let handle = self.handle(write.handle).ok()?;
        // A refusal has pages to drop, which waits.
        let written = self
            .try_write_to(caller, handle.file(), Place::new(write.offset, write.append), data)
            .filter(Result::is_ok);
        if written.is_some() && write.past_pages && self.page_cache.was_read_lately(write.inode) {
            // A READ has come beside it, and may have brought older bytes.
            self.page_cache.fills_unleased(write.inode);
            let (filesystem, inode) = (self.clone(), write.inode);
            self.runtime.spawn(async move { filesystem.drop_pages_beside_write(inode).await });
        }
        written
    }

    /// A WRITE that has to wait. A recall may leave pages that it has filled without a lease.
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
            // Linux has copied the bytes into its pages first, and not every version takes them back.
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

    /// Bytes were written past the pages of a file, and are about to be acknowledged. Linux has dropped the pages
    /// before it sent them, and does so again only behind a write that its program waits for: what reads have
    /// brought beside an asynchronous one would stay.
    async fn written_past_pages(&self, inode: InodeId, (offset, length): (u64, u64)) {
        // Who reads from here on reads what was written.
        if !self.page_cache.was_read_lately(inode) {
            return;
        }
        let kernel = self.kernel();
        let dropped = tokio::time::timeout(PATIENCE, kernel.invalidate_range(inode, offset, length)).await;
        if dropped != Ok(true) {
            // They are dropped before a program is given any of them.
            self.page_cache.fills_unleased(inode);
        }
    }
}
