//! The client's state for one file, which all handles of the inode share, and the locks that order its changes. A
//! function that needs one of these locks takes the guard in place of the file.

use std::mem::DropGuard;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::protocol::metadata::Attributes;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, Notify};
use tokio::time::Instant;

use super::file_guard::FileGuard;
use super::file_inner::FileInner;
use super::known_attributes::StaleMarks;
use crate::cluster::LeaseClock;

/// The time for which the client caches the pool that the leader has chosen for a file's new blocks.
const POOL_TTL: Duration = Duration::from_secs(2);

/// The client's state for one file.
#[derive(Debug)]
pub struct FileState {
    /// The file's inode.
    pub inode: InodeId,
    ordering: AsyncMutex<Order>,
    changing: AsyncMutex<Commits>,
    /// The lock of [`super::lease_guards::Registering`].
    pub(super) registering: Arc<AsyncMutex<()>>,
    /// Notified when a phase of a release ends, so that waiting writes and locks can continue.
    pub(super) phase_ended: Notify,
    /// The pool for new blocks, and the time at which the leader reported that pool.
    pool: AsyncMutex<Option<(PoolId, Instant)>>,
    /// Held while the kernel drops the pages that no lease covers. Those of requests with lower numbers are gone.
    pub(crate) unleased_from: AsyncMutex<u64>,
    inner: Mutex<FileInner>,
}

/// What the lock of [`FileState::ordering`] protects.
#[derive(Debug)]
pub(crate) struct Order;
pub(crate) type Ordered<'f> = Locked<'f, Order>;

/// What the lock of [`FileState::changing`] protects.
#[derive(Debug)]
pub(crate) struct Commits;
pub(crate) type Changing<'f> = Locked<'f, Commits>;

/// One of a file's locks.
pub(crate) struct FileLock<'f, L>(&'f Arc<FileState>, &'f AsyncMutex<L>);

/// A file whose lock `L` this task holds.
pub(crate) struct Locked<'f, L> {
    file: &'f Arc<FileState>,
    _guard: MutexGuard<'f, L>,
}

impl<'f, L> FileLock<'f, L> {
    pub(crate) async fn lock(self) -> Locked<'f, L> {
        Locked { file: self.0, _guard: self.1.lock().await }
    }

    pub(crate) fn try_lock(&self) -> Option<Locked<'f, L>> {
        Some(Locked { file: self.0, _guard: self.1.try_lock().ok()? })
    }
}

impl<L> Deref for Locked<'_, L> {
    type Target = Arc<FileState>;

    fn deref(&self) -> &Arc<FileState> {
        self.file
    }
}

impl Ordered<'_> {
    /// Prevents the file from buffering changes until the result is dropped.
    pub(crate) fn write_directly(&self) -> impl Send {
        self.lock().buffer.writes_directly(true);
        at_end(&**self.file, |inner| inner.buffer.writes_directly(false))
    }
}

/// Records the end of an operation in a file's state when the result is dropped, even by a panic or a cancellation.
pub(crate) fn at_end<F: Deref<Target = FileState>>(
    file: F,
    end: impl FnOnce(&mut FileInner),
) -> DropGuard<F, impl FnOnce(F)> {
    DropGuard::new(file, |file| end(&mut file.lock()))
}

impl FileState {
    /// Creates the state for a file about which nothing is known yet.
    pub fn new(inode: InodeId, clock: Arc<LeaseClock>) -> Self {
        let (ordering, changing) = (AsyncMutex::new(Order), AsyncMutex::new(Commits));
        let (registering, phase_ended, pool, unleased_from) = Default::default();
        let inner = Mutex::new(FileInner::new(clock));
        Self { inode, ordering, changing, registering, phase_ended, pool, unleased_from, inner }
    }

    /// Locks the mutable part of the state.
    pub fn lock(&self) -> FileGuard<'_> {
        FileGuard::new(self.inner.lock())
    }

    /// Returns the lock that orders an application's changes to the size or the data. It is held until the outcome of a
    /// change is definite, and is taken before [`Self::changing`]. A flush that another client is waiting for does not
    /// take this lock. If such a flush needed the lock, two clients that truncate the same file would deadlock.
    pub(crate) fn ordering(self: &Arc<Self>) -> FileLock<'_, Order> {
        FileLock(self, &self.ordering)
    }

    /// Returns the lock that is held while buffered bytes are committed, until the outcome is definite, so that only
    /// one commit runs at a time. A recall waits for this lock, so the task that holds the lock must not wait for
    /// another client. The task must therefore be allowed to use the session's reserved request slots. All other slots
    /// can be occupied by mutations that are waiting for other clients.
    pub(crate) fn changing(self: &Arc<Self>) -> FileLock<'_, Commits> {
        FileLock(self, &self.changing)
    }

    /// Returns the pool for new blocks. If it is not cached, one task at a time calls `ask` with the directory in which
    /// this client has created the file.
    pub(crate) async fn pool<F: Future<Output = PoolId>>(&self, ask: impl FnOnce(Option<InodeId>) -> F) -> PoolId {
        let mut known = self.pool.lock().await;
        if let Some((pool, _)) = known.filter(|(_, since)| since.elapsed() < POOL_TTL) {
            return pool;
        }
        let made_in = self.lock().made_in();
        known.insert((ask(made_in).await, Instant::now())).0
    }

    /// Merges attributes from the cluster, and returns the attributes that applications should see.
    pub fn observe(&self, fresh: Attributes) -> Attributes {
        let mut inner = self.lock();
        inner.merge(fresh);
        inner.shown(fresh)
    }

    /// Works like [`Self::observe`], for the response to a query. See [`FileInner::merge_answer`].
    pub(crate) fn observe_answer(&self, fresh: Attributes, asked: StaleMarks) -> Attributes {
        let mut inner = self.lock();
        inner.merge_answer(fresh, asked);
        inner.shown(fresh)
    }

    /// Returns whether data or attribute changes are waiting to be committed.
    pub fn is_dirty(&self) -> bool {
        !self.lock().buffer.is_clean()
    }

    /// Returns whether applications on this client have the file open or are opening it.
    pub fn is_open(&self) -> bool {
        self.lock().is_open()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::{SystemClock, Timestamp};
    use cairn_proto::ids::DataVersion;
    use cairn_proto::protocol::metadata::NodeKind;

    use super::*;
    use crate::open_files::known_attributes::KnownAttributes;
    use crate::samples::attributes_at;

    fn new_file() -> FileState {
        FileState::new(InodeId(7), Arc::new(LeaseClock::new(Arc::new(SystemClock))))
    }

    fn attributes(version: u64, ctime: i64) -> Attributes {
        let time = |seconds| Timestamp { seconds, nanos: 0 };
        let file = attributes_at(InodeId(7), NodeKind::File, time(1));
        Attributes {
            mode: 0o644,
            size: 10,
            allocated: 10,
            data_version: DataVersion(version),
            ctime: time(ctime),
            ..file
        }
    }

    #[test]
    fn a_change_that_a_panic_interrupts_is_a_failure_of_the_file() {
        let file = Arc::new(new_file());
        let changing = file.clone();
        let panicked = std::thread::spawn(move || {
            let inner = changing.lock();
            assert!(inner.failures.count() > 0, "a defect");
        });
        assert!(panicked.join().is_err());
        let inner = file.lock();
        let mut once = KnownAttributes::default();
        once.mark_stale();
        assert_eq!(
            (inner.failures.count(), inner.failures.since(0).is_some(), inner.known.marks()),
            (1, true, once.marks())
        );
    }

    #[test]
    fn after_a_local_mutation_only_answers_to_later_queries_are_certain() {
        let file = new_file();
        file.lock().merge(attributes(1, 10));
        assert!(file.lock().known.certain().is_some());
        file.lock().known.mark_stale();
        file.lock().merge(attributes(1, 10));
        assert_eq!(file.lock().known.certain(), None, "an answer to a query of before the change");
        file.lock().merge(attributes(2, 11));
        assert_eq!(file.lock().known.certain(), None, "a commit of before the change, answered after it");

        let opening = new_file();
        let before = opening.lock().known.marks();
        opening.lock().known.mark_stale();
        opening.lock().merge(attributes(1, 10));
        assert_eq!(opening.lock().known.certain(), None, "the open may have been carried out before the change");
        opening.observe_answer(attributes(1, 10), before);
        assert_eq!(opening.lock().known.certain(), None, "queried before it");
        let after = opening.lock().known.marks();
        opening.observe_answer(attributes(1, 10), after);
        assert!(opening.lock().known.certain().is_some());
    }

    #[test]
    fn newer_bytes_do_not_make_the_other_attributes_newer() {
        let file = new_file();
        file.lock().merge(attributes(1, 10));
        file.lock().saw_bytes(DataVersion(3), 99);
        let shown = file.observe(Attributes { mode: 0o600, ..attributes(2, 20) });
        assert_eq!((shown.mode, shown.size, shown.data_version), (0o600, 99, DataVersion(3)));
        let shown = file.observe(Attributes { size: 50, ..attributes(4, 30) });
        assert_eq!((shown.mode, shown.size, shown.data_version), (0o644, 50, DataVersion(4)));
    }
}
