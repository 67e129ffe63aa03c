//! Tracks the locks that applications hold through this client. This table tells the client which locks a close must
//! release. If a close or an unlock releases nothing, the client sends no request. A lock is granted either by the
//! cluster or by this client ([`kept`]). The lock changes of one owner are made sequentially, so the table matches the
//! cluster's state.

mod kept;
mod recent_unlocks;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::lock_spans::{self, LockSpan};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRange, LockRequest};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};

use self::kept::Keeper;
pub use self::kept::{Decision, LockReport, ToReport};
pub(crate) use self::recent_unlocks::{RecentUnlocks, Unlocks};
use crate::handover::{Change, Entry, JournalLink, Kept, Key, SavedLocks};

/// Stands for this client's session where the cluster's conflict rule is applied to its own locks.
pub(crate) const OWN_SESSION: SessionId = SessionId(0);

/// All locks that are held through this client.
#[derive(Debug, Default)]
pub struct LockTable {
    files: Mutex<HashMap<InodeId, FileLocks>>,
    tickets: AtomicU64,
    /// The number of locked ranges in all files, plus the ranges that in-flight changes may add. The server's own count
    /// for this session cannot exceed this number, even after all locally granted locks have been reported.
    spans: AtomicUsize,
    keeper_changed: Notify,
    journal: JournalLink,
}

/// The locks on one file.
#[derive(Debug, Default)]
struct FileLocks {
    owners: HashMap<LockOwner, Arc<OwnedLocks>>,
    keeper: Keeper,
}

/// The locks of one owner on one file.
#[derive(Debug, Default)]
pub struct OwnedLocks {
    /// The lock of [`ChangingLocks`].
    changing: Arc<tokio::sync::Mutex<()>>,
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    spans: Vec<LockSpan>,
    /// The open files through which the locks were acquired.
    handles: BTreeSet<u64>,
    /// The number of calls that are using this entry.
    users: usize,
    /// Whether a lock request to the cluster is in flight.
    awaits_cluster: bool,
    /// The journal's record of the locks.
    kept: Option<Kept>,
}

impl Held {
    fn is_closed(&self) -> bool {
        self.handles.is_empty() && !self.spans.is_empty()
    }

    fn save(&self, inode: InodeId, owner: LockOwner) -> SavedLocks {
        let spans = self.spans.iter().map(|span| (span.range, span.write, span.pid)).collect();
        SavedLocks { inode, owner, spans, handles: self.handles.iter().copied().collect() }
    }

    /// Replaces the journal's record after a change of the locks.
    fn keep(&mut self, journal: &JournalLink, inode: InodeId, owner: LockOwner) {
        let new = if self.spans.is_empty() { None } else { journal.keep(|| Change::Locks(self.save(inode, owner))) };
        if let Some(old) = std::mem::replace(&mut self.kept, new) {
            journal.forget(old);
        }
    }
}

/// A reference to an owner's locks for the duration of a call. The owner's entry is removed when no call uses the entry
/// and the owner holds no locks.
#[derive(Debug)]
pub struct Using {
    table: Arc<LockTable>,
    pub(crate) inode: InodeId,
    pub(crate) owner: LockOwner,
    locks: Arc<OwnedLocks>,
}

/// The right to change an owner's locks. It is kept until the outcome of the change is definite.
#[derive(Debug)]
pub struct ChangingLocks {
    pub(crate) owned: Using,
    _guard: OwnedMutexGuard<()>,
}

/// A session may hold only a limited number of locked ranges. This value reserves capacity for the ranges that one
/// change adds. The reservation is held until the change has been recorded.
#[derive(Debug)]
pub struct Reservation<'b> {
    table: &'b LockTable,
    spans: usize,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.table.recount(self.spans, 0);
    }
}

impl LockTable {
    /// Creates an empty table, which keeps the files with locks in the journal.
    pub(crate) fn new(journal: JournalLink) -> Self {
        Self { journal, ..Self::default() }
    }

    /// Returns an owner's locks so that the caller can change them. Creates the entry if necessary.
    pub fn enter(self: &Arc<Self>, inode: InodeId, owner: LockOwner) -> Using {
        let mut files = self.files.lock();
        let owners = &mut files.entry(inode).or_default().owners;
        if owners.is_empty() {
            self.journal.put(Entry::Locked(inode));
        }
        let locks = owners.entry(owner).or_default().clone();
        locks.held.lock().users += 1;
        Using { table: self.clone(), inode, owner, locks }
    }

    /// Returns an owner's locks, if the owner holds or is requesting a lock on the file.
    pub fn find(self: &Arc<Self>, inode: InodeId, owner: LockOwner) -> Option<Using> {
        let files = self.files.lock();
        let locks = files.get(&inode)?.owners.get(&owner)?.clone();
        locks.held.lock().users += 1;
        drop(files);
        Some(Using { table: self.clone(), inode, owner, locks })
    }

    /// Returns whether any owner holds or is requesting a lock on the file.
    pub fn concerns(&self, inode: InodeId) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| !file.owners.is_empty())
    }

    /// Returns whether any owner holds or is requesting a lock on any file.
    pub(crate) fn is_used(&self) -> bool {
        self.files.lock().values().any(|file| !file.owners.is_empty())
    }

    /// Returns the files on which an owner holds or is requesting a lock, in ascending order.
    pub(crate) fn files(&self) -> Vec<InodeId> {
        let files = self.files.lock();
        let locked = files.iter().filter(|(_, file)| !file.owners.is_empty()).map(|(inode, _)| *inode);
        locked.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns all locks and the number of tickets used. Returns `None` if a lock is being changed, or if the cluster
    /// does not know all locks.
    pub(crate) fn save(&self) -> Option<(Vec<SavedLocks>, u64)> {
        let mut saved = Vec::new();
        for (inode, file) in self.files.lock().iter() {
            for (owner, locks) in &file.owners {
                let held = locks.held.lock();
                if held.users > 0 || file.keeper != Keeper::Cluster {
                    return None;
                }
                saved.push(held.save(*inode, *owner));
            }
        }
        Some((saved, self.tickets.load(Ordering::Relaxed)))
    }

    /// Reverses [`Self::save`].
    pub(crate) fn restore(self: &Arc<Self>, saved: Vec<SavedLocks>, tickets: u64) {
        self.tickets.store(tickets, Ordering::Relaxed);
        for SavedLocks { inode, owner, spans, handles } in saved {
            let using = self.enter(inode, owner);
            let mut held = using.locks.held.lock();
            let spans = spans.into_iter().map(|(range, write, pid)| LockSpan { range, write, pid }).collect();
            self.replace(&mut held.spans, spans);
            held.handles.extend(handles);
        }
    }

    /// Returns all locks that applications hold, whether or not the cluster knows them.
    pub(crate) fn held(&self) -> Vec<SavedLocks> {
        let mut saved = Vec::new();
        self.each(|inode, owner, held| saved.extend((!held.spans.is_empty()).then(|| held.save(inode, owner))));
        saved
    }

    /// Adds the records of all locks to a journal that has just been attached.
    pub(crate) fn keep_all(&self) {
        self.each(|inode, owner, held| held.keep(&self.journal, inode, owner));
    }

    fn each(&self, mut visit: impl FnMut(InodeId, LockOwner, &mut Held)) {
        for (inode, file) in self.files.lock().iter() {
            file.owners.iter().for_each(|(owner, locks)| visit(*inode, *owner, &mut locks.held.lock()));
        }
    }

    /// Returns whether the owner holds or is requesting a lock on the file.
    pub fn has(&self, inode: InodeId, owner: LockOwner) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| file.owners.contains_key(&owner))
    }

    /// Returns whether a lock of another owner on this client conflicts with a request.
    pub(crate) fn blocks(&self, lock: &LockRequest) -> bool {
        self.locking_handles(lock.inode, None, |held| held.blocks(OWN_SESSION, lock)).is_some()
    }

    /// Records that an open file has been released. Returns the owners that acquired their locks only through that open
    /// file.
    pub fn handle_is_gone(&self, inode: InodeId, handle: u64) -> Vec<LockOwner> {
        self.owners_where(inode, |held| held.handles.remove(&handle) && held.handles.is_empty())
    }

    /// Returns the handles through which the locks that match `matters` were acquired, except for `own`. Returns `None`
    /// if all these locks depend on `own` alone.
    pub(crate) fn locking_handles(
        &self,
        inode: InodeId,
        own: Option<u64>,
        matters: impl Fn(&HeldLock) -> bool,
    ) -> Option<Vec<u64>> {
        let mut found: Option<Vec<u64>> = None;
        for (&owner, locks) in &self.files.lock().get(&inode)?.owners {
            let held = locks.held.lock();
            let as_held = |&LockSpan { range, write, pid }| HeldLock { session: OWN_SESSION, owner, range, write, pid };
            let is_own = !held.handles.is_empty() && held.handles.iter().all(|handle| Some(*handle) == own);
            if !is_own && held.spans.iter().any(|span| matters(&as_held(span))) {
                found.get_or_insert_default().extend(held.handles.iter().filter(|handle| Some(**handle) != own));
            }
        }
        found
    }

    /// Returns the owners that still have locks on a file although their open files have been released.
    pub fn closed_owners(&self, inode: InodeId) -> Vec<LockOwner> {
        self.owners_where(inode, |held| held.is_closed())
    }

    fn owners_where(&self, inode: InodeId, matches: impl Fn(&mut Held) -> bool) -> Vec<LockOwner> {
        let files = self.files.lock();
        let owners = files.get(&inode).into_iter().flat_map(|file| &file.owners);
        owners.filter(|(_, locks)| matches(&mut locks.held.lock())).map(|(owner, _)| *owner).collect()
    }

    fn replace(&self, spans: &mut Vec<LockSpan>, by: Vec<LockSpan>) {
        self.recount(spans.len(), by.len());
        *spans = by;
    }

    fn recount(&self, fewer: usize, more: usize) {
        let count = |count: usize| Some(count + more - fewer);
        let _ = self.spans.try_update(Ordering::Relaxed, Ordering::Relaxed, count);
    }

    /// Returns a new number (a ticket) that identifies one wait for a lock in the leader's queue.
    pub fn ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl Using {
    /// Waits until the owner's earlier changes are complete.
    pub async fn changing(self) -> ChangingLocks {
        ChangingLocks { _guard: self.locks.changing.clone().lock_owned().await, owned: self }
    }

    /// Returns whether the owner has locked any byte of a range.
    pub fn holds_any(&self, range: LockRange) -> bool {
        lock_spans::holds_any(&self.locks.held.lock().spans, range)
    }

    /// Returns whether the owner has locks although all handles through which it acquired them have been released.
    pub(crate) fn is_closed(&self) -> bool {
        self.locks.held.lock().is_closed()
    }

    /// Returns the parts of a range that the owner has locked.
    pub fn held_within(&self, range: LockRange) -> Vec<LockSpan> {
        let held = self.locks.held.lock();
        let cut = |span: &LockSpan| {
            let range = LockRange { start: span.range.start.max(range.start), end: span.range.end.min(range.end) };
            LockSpan { range, ..*span }
        };
        held.spans.iter().filter(|span| span.range.overlaps(range)).map(cut).collect()
    }

    /// Returns how many locked ranges the owner gains through a change. The change locks a range, or unlocks the range
    /// if `set` is `None`.
    fn growth(&self, range: LockRange, set: Option<(bool, u32)>) -> usize {
        let held = self.locks.held.lock();
        lock_spans::replace(&held.spans, range, set).len().saturating_sub(held.spans.len())
    }

    /// Reserves capacity for locking or unlocking a range. The client itself enforces the session's limit on locked
    /// ranges, because the server does not count locally granted locks. If only the server enforced the limit, the
    /// locks that the server grants could use up the limit. The server would then reject the locally granted locks when
    /// the client reports them.
    ///
    /// # Errors
    /// Returns `NoLocks` if the change would exceed the limit.
    pub fn reserve(&self, range: LockRange, set: Option<(bool, u32)>) -> Result<Reservation<'_>, FsError> {
        let spans = self.growth(range, set);
        let add = |count: usize| {
            (spans == 0 || (count + spans) as u64 <= tunables().locks_per_session).then_some(count + spans)
        };
        self.table.spans.try_update(Ordering::Relaxed, Ordering::Relaxed, add).map_err(|_| FsError::NoLocks)?;
        Ok(Reservation { table: &self.table, spans })
    }

    /// Records a lock that was acquired through an open file.
    pub fn given(&self, lock: &LockRequest, handle: u64) {
        let mut held = self.locks.held.lock();
        let spans = lock_spans::replace(&held.spans, lock.range, Some((lock.write, lock.pid)));
        self.table.replace(&mut held.spans, spans);
        held.handles.insert(handle);
        held.keep(&self.table.journal, self.inode, self.owner);
    }

    /// Records that a range was unlocked.
    pub fn gone(&self, range: LockRange) {
        let mut held = self.locks.held.lock();
        let spans = lock_spans::replace(&held.spans, range, None);
        self.table.replace(&mut held.spans, spans);
        if held.spans.is_empty() {
            held.handles.clear();
        }
        held.keep(&self.table.journal, self.inode, self.owner);
    }
}

impl Drop for Using {
    fn drop(&mut self) {
        let mut files = self.table.files.lock();
        let is_over = {
            let mut held = self.locks.held.lock();
            held.users -= 1;
            held.users == 0 && held.spans.is_empty()
        };
        if is_over && let Some(file) = files.get_mut(&self.inode) {
            file.owners.remove(&self.owner);
            if file.owners.is_empty() {
                self.table.journal.remove(Key::locked(self.inode));
            }
            if file.is_over() {
                files.remove(&self.inode);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::locks::LockKind;

    use super::*;

    pub(super) const FILE: InodeId = InodeId(7);

    pub(super) fn owner(id: u64) -> LockOwner {
        LockOwner { kind: LockKind::Posix, id }
    }

    pub(super) fn lock(id: u64, start: u64, end: u64) -> LockRequest {
        LockRequest { inode: FILE, owner: owner(id), range: LockRange { start, end }, write: true, pid: 1 }
    }

    #[test]
    fn an_owner_is_forgotten_when_it_has_nothing_and_nobody_asks() {
        let table = Arc::new(LockTable::default());
        let using = table.enter(FILE, owner(1));
        assert!(table.has(FILE, owner(1)), "it is asking");
        using.given(&lock(1, 0, 9), 5);
        drop(using);
        assert!(table.concerns(FILE));
        let using = table.find(FILE, owner(1)).unwrap();
        assert!(using.holds_any(LockRange { start: 9, end: 20 }) && !using.holds_any(LockRange { start: 10, end: 20 }));
        using.gone(LockRange::WHOLE);
        assert!(table.concerns(FILE));
        drop(using);
        assert!(!table.concerns(FILE) && table.find(FILE, owner(1)).is_none());
    }

    /// The kernel reports the release of an open file some time after the close. Locks that were acquired through
    /// another open file in the meantime must remain.
    #[test]
    fn what_was_taken_through_another_open_file_stays() {
        let table = Arc::new(LockTable::default());
        let using = table.enter(FILE, owner(1));
        using.given(&lock(1, 0, 9), 5);
        using.gone(LockRange::WHOLE);
        using.given(&lock(1, 0, 9), 6);
        assert_eq!(table.handle_is_gone(FILE, 5), []);
        using.given(&lock(1, 20, 29), 7);
        assert_eq!(table.handle_is_gone(FILE, 6), []);
        assert_eq!(table.handle_is_gone(FILE, 7), [owner(1)]);
    }
}
