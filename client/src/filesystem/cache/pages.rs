//! Tracks whether the kernel's cached pages of a file are valid. The kernel fills pages with READs and WRITEs, and then
//! serves applications from those pages without a request to the client. The client therefore records which pages are
//! not covered by a lease (unleased pages), and makes the kernel drop those pages before an application can read them.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_runtime::boxed;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::filesystem::returned_pages::ReturnedPages;
use crate::filesystem::shared::Shared;
use crate::kernel::kernel_timeouts::KernelWait;
use crate::open_files::page_origins::{Former, PageMark, WHOLE_FILE};
use crate::open_files::{FileInner, FileState, at_end};

/// The maximum time that the recall of an exclusive lease, or a write, waits for the kernel to drop pages.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The same limit for the end of a shared lease. It is shorter, so that the client responds before its shared leases
/// expire.
const SHARED_INVALIDATION_TIMEOUT: Duration = Duration::from_millis(750);
/// The time for which pages may be stale before the client invalidates them without waiting for a read. `sendfile`,
/// `splice` and mappings use cached pages without any request.
const STALE_AT_MOST: Duration = Duration::from_secs(1);

component! {
    /// The client's record of the kernel's cached pages, per file.
    pub struct PageCache {
        shared: Arc<Shared>,
    } with {
        /// The files for which the kernel may have pages that no lease covers.
        unleased: Mutex<HashMap<InodeId, Unleased>> = Mutex::default(),
        fills: AtomicU64 = AtomicU64::default(),
        /// The number of WRITEs per file that are waiting for the cluster.
        writes: FileCounts = FileCounts::default(),
        /// The number of WRITEs per file that have filled pages, and are waiting for a rate limit.
        delayed_writes: FileCounts = FileCounts::default(),
        /// The number of READs per file that fill pages, and are waiting for a rate limit.
        delayed_reads: FileCounts = FileCounts::default(),
        /// The number of invalidations per file that recalls have started and the kernel has not finished.
        invalidations: FileCounts = FileCounts::default(),
        /// The files for which the kernel has pages from an earlier session.
        inherited: Mutex<HashSet<InodeId>> = Mutex::default(),
        /// The open files whose pages were invalidated by a recall. A file is removed when the kernel fills one of its
        /// pages under a lease again.
        recalled: Mutex<HashMap<InodeId, PageRecall>> = Mutex::default(),
    }
}

/// The state of the latest recall of a file's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PageRecall {
    /// The recall is running. The number distinguishes this recall from earlier recalls that are still running.
    Running(u64),
    Done,
}

/// Pages of a file that no lease covers.
#[derive(Clone, Copy, Debug)]
struct Unleased {
    /// The number of the request that filled the most recent of these pages.
    newest: u64,
    /// The time since which the pages may be stale without any attempt to drop them. This is `None` if they were read
    /// under a lease after all, or if the file is closed.
    stale_since: Option<Instant>,
}

impl Unleased {
    fn is_overdue(&self) -> bool {
        self.stale_since.is_some_and(|since| since.elapsed() >= STALE_AT_MOST)
    }
}

/// The number of operations of one kind that are in progress, per file.
#[derive(Clone, Debug, Default)]
struct FileCounts(Arc<Mutex<HashMap<InodeId, u32>>>);

impl FileCounts {
    fn begin(&self, inode: InodeId) -> InProgress {
        *self.0.lock().entry(inode).or_default() += 1;
        InProgress { counts: self.clone(), inode }
    }

    fn has_any(&self, inode: InodeId) -> bool {
        self.0.lock().contains_key(&inode)
    }
}

/// Counts an operation as in progress until this guard is dropped.
#[derive(Debug)]
pub struct InProgress {
    counts: FileCounts,
    inode: InodeId,
}

impl Drop for InProgress {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock();
        if let Some(count) = counts.get_mut(&self.inode) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.inode);
            }
        }
    }
}

/// Marks a range as becoming a hole until the result is dropped. Linux also zeroes the parts of pages in it, so their
/// contents are uncertain.
pub(crate) fn begin_hole(file: &FileState, range: Range<u64>) -> impl Send {
    file.lock().pages.begin_overwrite(range.clone(), None);
    at_end(file, move |inner| inner.pages.end_overwrite(&range))
}

/// Marks a range as being written past the kernel's pages until the result is dropped.
pub(crate) fn begin_overwrite(file: &FileState, range: Range<u64>) -> impl Send {
    let mut inner = file.lock();
    let mut contents = Vec::new();
    if inner.pages.may_have(&range) {
        let (start, end) = (range.start, range.end.min(inner.stored_size()));
        let stored = |version| inner.extents.lookup(version, start, end);
        let extents = if start < end { inner.known.version().and_then(stored) } else { Some(Vec::new()) };
        contents.extend(extents.map(|extents| (range.clone(), Former::Extents(extents))));
        let buffered = inner.shown_bytes(start, range.end).into_iter();
        contents.extend(buffered.map(|(at, bytes)| (at..at + bytes.len() as u64, Former::Bytes(bytes))));
    }
    inner.pages.begin_overwrite(range.clone(), Some(contents));
    at_end(file, move |inner| inner.pages.end_overwrite(&range))
}

/// One attempt of a READ that fills pages.
pub(crate) struct PageRead<'f> {
    file: &'f FileState,
    range: Range<u64>,
    number: u64,
}

impl<'f> PageRead<'f> {
    pub(crate) fn begin(file: &'f FileState, offset: u64, length: u32) -> Self {
        let (range, mut inner) = (offset..offset.saturating_add(length.into()), file.lock());
        inner.pages.begin_read(&range);
        Self { file, number: inner.races.begin_read(range.clone()), range }
    }
}

impl Drop for PageRead<'_> {
    fn drop(&mut self) {
        self.file.lock().races.end_read(self.number);
    }
}

/// Records that the kernel has dropped pages, unless a writeback that has timed out still needs their origin.
fn note_dropped(returned: &ReturnedPages, file: &FileState, range: &Range<u64>, mark: PageMark) {
    if !returned.has_any(file.inode) {
        file.lock().pages.dropped(range, mark);
    }
}

impl PageCache {
    /// Returns whether a lease covers the pages of a file that the kernel fills now. Such pages are invalidated when
    /// the lease ends.
    pub(super) fn covers_pages(&self, inode: InodeId) -> bool {
        let Shared { leases, files, .. } = &*self.shared;
        leases.read_cached(|cache, time| cache.leased_version(inode, time)).is_some()
            || files.get(inode).is_some_and(|file| file.lock().exclusive_lease.covers_pages(&leases.time()))
    }

    /// Returns the data version of all pages that the kernel has of a file, or `None` if some pages may be stale.
    pub(crate) fn version(&self, file: &FileState) -> Option<DataVersion> {
        let inode = file.inode;
        let inner = file.lock();
        // After a failure, the pages may contain data that was never stored.
        if inner.changes().is_unstored || inner.failures.count() > 0 {
            return None;
        }
        let version = self.leased_version(inode, &inner)?;
        drop(inner);
        (!self.has_unleased_pages(inode) && !self.has_inherited(inode) && !self.is_recalling(inode)).then_some(version)
    }

    /// Returns the data version that a lease covers.
    fn leased_version(&self, inode: InodeId, file: &FileInner) -> Option<DataVersion> {
        match file.exclusive_lease.covers_pages(&self.shared.leases.time()) {
            true => file.known.version(),
            false => self.shared.leases.read_cached(|cache, time| cache.leased_version(inode, time)),
        }
    }

    /// Prepares the end of an exclusive lease that no other client needs, while applications still read the file. The
    /// pages stay if they show the stored data, and the client also has a shared lease. `is_unsent` means that the cluster
    /// may not have granted that lease yet.
    pub(crate) fn pass_to_shared_lease(&self, inode: InodeId, file: &mut FileInner, is_unsent: bool) {
        let leases = &self.shared.leases;
        let are_current =
            !file.pages.take_race() && file.failures.count() == 0 && file.exclusive_lease.covers_pages(&leases.time());
        let leased = leases.read_cached(|cache, time| cache.leased_version(inode, time));
        if is_unsent || !are_current || leased.is_none() || leased != file.known.version() {
            self.fills_unleased(inode);
        }
    }

    /// Records that a file has pages that were filled without a lease or have lost their lease. The kernel sends a
    /// GETATTR before a read from those pages, which [drops them](Self::drop_unleased).
    /// Until the pages are dropped, the file's attributes get no TTL.
    pub fn fills_unleased(&self, inode: InodeId) {
        self.record_unleased(inode, Some(Instant::now()));
    }

    fn record_unleased(&self, inode: InodeId, stale_since: Option<Instant>) {
        let newest = self.fills.fetch_add(1, Ordering::Relaxed);
        let mut unleased = self.unleased.lock();
        let stale_since = unleased.get(&inode).and_then(|pages| pages.stale_since).or(stale_since);
        unleased.insert(inode, Unleased { newest, stale_since });
    }

    /// Records that a read which asked for bytes up to `end` is about to return data of this version. A read that began
    /// without the whole lease has usually obtained it, or lies within the prefix. Its pages then cannot become stale,
    /// because a recall waits for them.
    pub(crate) fn finished_read(&self, file: &FileState, version: Option<DataVersion>, end: u64) {
        if !self.has_unleased_pages(file.inode) {
            return;
        }
        let leased = self.leased_version(file.inode, &file.lock());
        // A change beyond the prefix causes no recall, so it would not publish the stores of a writable mapping.
        let only_reads = !file.lock().pages.has_writer();
        let is_in_prefix = |version| only_reads && end <= self.shared.leases.unchanged_since(file.inode, version);
        let is_covered = |version| leased == Some(version) || is_in_prefix(version);
        if version.is_some_and(is_covered) {
            self.recalled.lock().remove(&file.inode);
        } else if let Some(pages) = self.unleased.lock().get_mut(&file.inode) {
            pages.stale_since.get_or_insert_with(Instant::now);
        }
    }

    /// Returns the open files whose pages may have been stale for too long. Returns none while the client is cut off,
    /// because it could not read the pages again.
    pub fn overdue(&self) -> Vec<InodeId> {
        if !self.shared.leases.time().shared_valid() {
            return Vec::new();
        }
        let overdue = |(inode, pages): (&InodeId, &Unleased)| pages.is_overdue().then_some((*inode, pages.newest));
        let mut files = Vec::from_iter(self.unleased.lock().iter().filter_map(overdue));
        files.retain(|(inode, newest)| {
            let is_open = self.shared.files.get(*inode).is_some_and(|file| file.is_open());
            // The next open of a closed file drops its pages, unless its data is unchanged.
            if !is_open && let Some(pages) = self.unleased.lock().get_mut(inode).filter(|it| it.newest == *newest) {
                pages.stale_since = None;
            }
            is_open
        });
        files.into_iter().map(|(inode, _)| inode).collect()
    }

    /// Invalidates the pages of a file if they are still overdue, and nothing else is about to drop them.
    #[boxed]
    pub async fn drop_overdue(&self, inode: InodeId) {
        if self.writes.has_any(inode) || self.invalidations.has_any(inode) || self.has_inherited(inode) {
            return;
        }
        let restart = |pages: &mut Unleased| {
            pages.stale_since = Some(Instant::now());
            pages.newest
        };
        let newest = self.unleased.lock().get_mut(&inode).filter(|pages| pages.is_overdue()).map(restart);
        if let Some(newest) = newest
            && self.invalidate_until(inode, Instant::now() + SHARED_INVALIDATION_TIMEOUT).await
        {
            self.dropped_unleased(inode, newest);
        }
    }

    /// Returns the number of the request that filled the file's most recent unleased page, or `None` if the file has no
    /// unleased pages.
    fn newest_unleased(&self, inode: InodeId) -> Option<u64> {
        self.unleased.lock().get(&inode).map(|pages| pages.newest)
    }

    /// Records that the kernel has dropped the unleased pages that were filled by requests numbered up to `newest`.
    fn dropped_unleased(&self, inode: InodeId, newest: u64) {
        let mut unleased = self.unleased.lock();
        // The entry is removed only if no pages have been filled in the meantime.
        if unleased.get(&inode).is_some_and(|pages| pages.newest == newest) {
            unleased.remove(&inode);
        }
    }

    /// Records that the kernel has pages of a file from an earlier session.
    pub(crate) fn inherits(&self, inode: InodeId) {
        self.inherited.lock().insert(inode);
        self.fills_unleased(inode);
    }

    /// Returns the files for which the kernel has pages from an earlier session.
    pub(crate) fn inherited(&self) -> Vec<InodeId> {
        self.inherited.lock().iter().copied().collect()
    }

    /// Records that the kernel has dropped a file's pages from an earlier session.
    pub(crate) fn dropped_inherited(&self, inode: InodeId) {
        self.inherited.lock().remove(&inode);
    }

    /// Returns whether the kernel has pages of a file from an earlier session.
    pub(crate) fn has_inherited(&self, inode: InodeId) -> bool {
        self.inherited.lock().contains(&inode)
    }

    /// Counts a WRITE as waiting for the cluster.
    pub(crate) fn write_waits(&self, inode: InodeId) -> InProgress {
        self.writes.begin(inode)
    }

    /// Counts a WRITE as waiting for a rate limit.
    pub(crate) fn write_is_delayed(&self, inode: InodeId) -> InProgress {
        self.delayed_writes.begin(inode)
    }

    /// Returns whether a WRITE that has filled pages is waiting for a rate limit.
    pub(crate) fn has_delayed_write(&self, inode: InodeId) -> bool {
        self.delayed_writes.has_any(inode)
    }

    /// Counts a READ as waiting for a rate limit.
    pub fn read_is_delayed(&self, inode: InodeId) -> InProgress {
        self.delayed_reads.begin(inode)
    }

    /// Returns whether a READ that fills pages is waiting for a rate limit.
    pub(crate) fn has_delayed_read(&self, inode: InodeId) -> bool {
        self.delayed_reads.has_any(inode)
    }

    /// Returns whether a WRITE is waiting for the cluster, or will do so after its rate limit.
    fn has_slow_write(&self, inode: InodeId) -> bool {
        let buffers = || self.shared.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.owns_memory());
        self.writes.has_any(inode) || (self.has_delayed_write(inode) && !buffers())
    }

    /// Records a READ that fills pages. Must be called before any data is read, because a GETATTR that arrives in the
    /// meantime waits for the READ.
    pub fn reads_into_pages(&self, inode: InodeId) {
        // The end of the read shows whether its pages can become stale.
        self.record_fill(inode, || None);
    }

    /// Records that a WRITE fills pages of a file.
    pub(crate) fn fills_pages(&self, inode: InodeId) {
        self.record_fill(inode, || Some(Instant::now()));
    }

    /// Returns and records what a READ puts into the pages. Returns `None` if a write has overtaken the READ.
    pub(crate) fn read_into(self: &Arc<Self>, read: &PageRead, mark: PageMark, mut data: Bytes) -> Option<Bytes> {
        let (mut is_valid, mut is_early) = (false, false);
        self.record(read.file, |inner| {
            is_valid = inner.races.end_read(read.number);
            if is_valid {
                is_early = inner.races.overlay(&read.range, &mut data);
                let needs_copy = is_early || self.needs_copy(inner, &read.range);
                inner.pages.filled_with(read.range.clone(), mark, &data, needs_copy);
            }
        });
        if is_early {
            self.fills_unleased(read.file.inode);
        }
        is_valid.then_some(data)
    }

    /// Records that the pages contain a WRITE.
    pub(crate) fn written_into(&self, inner: &mut FileInner, range: Range<u64>, mark: PageMark, data: &[u8]) {
        inner.races.overtake(&range);
        inner.pages.written();
        let needs_copy = self.needs_copy(inner, &range);
        inner.pages.filled_with(range, mark, data, needs_copy);
    }

    /// Returns whether another client can change the file without a recall, while the extents of a range are unknown.
    fn needs_copy(&self, inner: &FileInner, range: &Range<u64>) -> bool {
        let end = range.end.min(inner.stored_size());
        let is_known = |version| range.start >= end || inner.extents.lookup(version, range.start, end).is_some();
        inner.pages.has_writer()
            && !inner.exclusive_lease.covers_pages(&self.shared.leases.time())
            && !inner.known.version().is_some_and(is_known)
    }

    /// Adds to the record of a file's pages, and drops them if it has become large.
    pub(crate) fn record(self: &Arc<Self>, file: &FileState, add: impl FnOnce(&mut FileInner)) {
        let (is_large, is_exclusive) = {
            let mut inner = file.lock();
            add(&mut inner);
            (inner.pages.is_large(), inner.exclusive_lease.owns_memory())
        };
        if !is_exclusive {
            // A successor must know the data version of the pages.
            self.shared.files.note_changes(file);
        }
        if is_large && !self.invalidations.has_any(file.inode) {
            drop(self.begin_invalidation(file.inode, Instant::now() + INVALIDATION_TIMEOUT));
        }
    }

    /// Returns what to call when the kernel has dropped all pages that it has of a file now.
    pub(crate) fn when_dropped(&self, inode: InodeId) -> impl FnOnce() + Send + use<> {
        let marked = self.shared.files.get(inode).map(|file| {
            let mark = file.lock().pages.mark();
            (file, mark)
        });
        let returned = self.shared.returned_pages.clone();
        move || marked.into_iter().for_each(|(file, mark)| note_dropped(&returned, &file, &WHOLE_FILE, mark))
    }

    fn record_fill(&self, inode: InodeId, stale_since: impl FnOnce() -> Option<Instant>) {
        // A recall that still finds the entry invalidates no pages, so the lease must outlast the entry's removal.
        let is_covered =
            self.covers_pages(inode) && (self.recalled.lock().remove(&inode).is_none() || self.covers_pages(inode));
        if !is_covered {
            self.record_unleased(inode, stale_since());
        }
    }

    /// Returns whether the kernel may have any pages of an open file. It has none if a recall has dropped them, and no
    /// request has filled a page since.
    pub(crate) fn may_have_pages(&self, inode: InodeId) -> bool {
        self.may_have_leased_pages(inode) || self.has_unleased_pages(inode) || self.has_inherited(inode)
    }

    /// Returns whether the kernel may have pages of a file that were filled under a lease.
    pub(crate) fn may_have_leased_pages(&self, inode: InodeId) -> bool {
        self.recalled.lock().get(&inode) != Some(&PageRecall::Done)
    }

    /// Returns whether a recall is waiting for the kernel to drop the pages of a file.
    pub(crate) fn is_recalling(&self, inode: InodeId) -> bool {
        matches!(self.recalled.lock().get(&inode), Some(PageRecall::Running(_)))
    }

    /// Returns whether the kernel may have pages of a file that no lease covers.
    pub fn has_unleased_pages(&self, inode: InodeId) -> bool {
        self.unleased.lock().contains_key(&inode)
    }

    /// Drops the pages that no lease covers, before a read uses them. This waits for as long as a page is locked.
    #[boxed]
    pub async fn drop_unleased(&self, inode: InodeId) {
        let Some((wanted, file)) = self.newest_unleased(inode).zip(self.shared.files.get(inode)) else { return };
        let mut first_left = file.unleased_from.lock().await;
        if let Some(newest) = self.newest_unleased(inode).filter(|_| *first_left <= wanted) {
            let dropped = self.when_dropped(inode);
            self.shared.kernel().invalidate_pages(inode).await;
            dropped();
            *first_left = newest + 1;
            self.dropped_unleased(inode, newest);
        }
    }

    /// At the end of a WRITE, makes the kernel drop the pages that no lease covers. Otherwise applications could read
    /// those pages through memory mappings, and the client would not notice such reads.
    pub(crate) async fn drop_pages_after_write(self: &Arc<Self>, inode: InodeId) {
        let Some(newest) = self.newest_unleased(inode) else { return };
        // Only the last WRITE to finish starts the invalidation. An earlier invalidation would block on the pages of
        // the WRITEs that are still waiting for the cluster.
        if !self.writes.has_any(inode) {
            let (pages, dropped) = (self.clone(), self.when_dropped(inode));
            let gone = Box::new(move || {
                dropped();
                pages.dropped_unleased(inode, newest);
            });
            self.shared.kernel().begin_to_invalidate_pages(inode, gone).await;
        }
    }

    /// Removes the record of a file's unleased pages if the kernel has dropped the inode together with its pages. If
    /// the kernel still has the inode, the record stays, and the unleased pages are dropped the next time that the
    /// inode is used.
    pub(crate) fn forgot_pages(self: &Arc<Self>, inode: InodeId) {
        self.recalled.lock().remove(&inode);
        let Some(newest) = self.newest_unleased(inode) else { return };
        let pages = self.clone();
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            if !pages.shared.kernel().knows(inode).await {
                pages.dropped_unleased(inode, newest);
            }
        });
    }

    /// Invalidates a file's pages because the lease that covers them is ending. `exclusive` means that the leader is
    /// recalling the exclusive lease. This function returns after a fixed time even if the kernel never finishes.
    pub(crate) async fn recall_pages(&self, inode: InodeId, exclusive: bool) {
        let timeout = if exclusive { INVALIDATION_TIMEOUT } else { SHARED_INVALIDATION_TIMEOUT };
        self.recall_pages_until(inode, Instant::now() + timeout).await;
    }

    /// Invalidates the pages of files whose shared leases have ended. One time limit applies to all files together.
    pub(crate) async fn recall_pages_of(&self, inodes: &[InodeId]) {
        let deadline = Instant::now() + SHARED_INVALIDATION_TIMEOUT;
        join_all(inodes.iter().map(|inode| self.recall_pages_until(*inode, deadline))).await;
    }

    async fn recall_pages_until(&self, inode: InodeId, deadline: Instant) {
        let running = PageRecall::Running(self.fills.fetch_add(1, Ordering::Relaxed));
        // Only open files are recorded, because the kernel is certain to have their inodes. The kernel therefore sends
        // a FORGET later, and the FORGET removes this entry.
        if self.shared.files.get(inode).is_some_and(|file| file.is_open()) {
            self.recalled.lock().insert(inode, running);
        }
        // The kernel keeps the pages of a WRITE locked until the reply. If a WRITE is waiting for the cluster, an
        // invalidation would probably only use up the time.
        if self.has_slow_write(inode) || !self.invalidate_until(inode, deadline).await {
            // The remaining pages are dropped before the kernel serves them to a read. They are recorded first, so that
            // no reply after the invalidation of the attributes has a TTL.
            self.fills_unleased(inode);
            self.shared.kernel().invalidate_attributes(inode).await;
        }
        if let Some(recall) = self.recalled.lock().get_mut(&inode).filter(|recall| **recall == running) {
            *recall = PageRecall::Done;
        }
    }

    /// Returns whether the kernel has dropped a file's pages by the deadline. An invalidation that has started
    /// continues after the deadline, and the modified pages that it finds then arrive late.
    async fn invalidate_until(&self, inode: InodeId, deadline: Instant) -> bool {
        let invalidation = self.begin_invalidation(inode, deadline);
        let are_dropped = matches!(tokio::time::timeout_at(deadline, invalidation).await, Ok(Ok(true)));
        if !are_dropped {
            KernelWait::Pages.timed_out(Some(inode));
        }
        are_dropped
    }

    fn begin_invalidation(&self, inode: InodeId, latest_start: Instant) -> JoinHandle<bool> {
        let (kernel, in_progress) = (self.shared.kernel(), self.invalidations.begin(inode));
        let dropped = self.when_dropped(inode);
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            let _in_progress = in_progress;
            kernel.invalidate_pages_unless_late(inode, latest_start).await.then(dropped).is_some()
        })
    }

    /// Drops the pages in the range of a write that has bypassed them, before the write is acknowledged. Not every
    /// version of Linux does that, and a concurrent read may have filled them again. `is_recurring` means that more such
    /// writes are likely.
    pub(crate) async fn written_past_pages(&self, file: &FileState, written: Range<u64>, is_recurring: bool) {
        let (range, mark) = {
            let pages = &file.lock().pages;
            if !pages.may_have(&written) {
                return;
            }
            // Later writes then need no invalidation.
            let drops_all = is_recurring && !pages.are_read() && written.end < u64::MAX;
            (if drops_all { WHOLE_FILE } else { written.clone() }, pages.mark())
        };
        let (kernel, length) = (self.shared.kernel(), if range.end == u64::MAX { 0 } else { range.end - range.start });
        let invalidation = kernel.invalidate_range(file.inode, range.start, length);
        if tokio::time::timeout(INVALIDATION_TIMEOUT, invalidation).await == Ok(true) {
            return note_dropped(&self.shared.returned_pages, file, &range, mark);
        }
        KernelWait::WrittenPages.timed_out(Some(file.inode));
        // The pages could not be dropped now, so they are dropped before the kernel serves them to an application.
        file.lock().races.overtake(&written);
        file.lock().pages.lapsed(written);
        self.fills_unleased(file.inode);
    }
}
