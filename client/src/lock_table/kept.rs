//! Locks that this client grants locally. While the client holds a file's exclusive lease, no other client can acquire
//! a lock on the file, so the cluster does not need to know about the locks. The client reports the locks to the
//! cluster when the lease is recalled. The client also reports the locks before an application waits for a lock,
//! because only the cluster sees all waiters.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::lock_spans::LockSpan;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockRange, LockRequest};
use cairn_proto::tunables::tunables;
use tokio::sync::futures::Notified;

use super::{FileLocks, LockTable, OWN_SESSION, Using};

/// Identifies whether the cluster or this client manages the locks of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Keeper {
    #[default]
    Cluster,
    /// This client checks whether the cluster has locks on the file, and other lock requests wait for the result. The
    /// number distinguishes this check from one that began under an earlier lease.
    Asked(u64),
    Mount,
    /// This client has managed the locks and is reporting them to the cluster. Locks cannot be acquired or released
    /// during the report.
    Reporting,
}

impl Keeper {
    /// Returns `None` if this client manages the locks. Otherwise returns whether the caller must send its request to
    /// the cluster or wait.
    fn defers(self) -> Option<Decision> {
        match self {
            Self::Cluster => Some(Decision::ByCluster),
            Self::Asked(_) | Self::Reporting => Some(Decision::Wait),
            Self::Mount => None,
        }
    }
}

/// The outcome of an attempt to lock or unlock locally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The range was locked or unlocked.
    Made,
    /// A lock of another owner conflicts.
    Refused,
    /// The request must be sent to the cluster.
    ByCluster,
    /// The file's existing locks must be reported to the cluster first.
    ReportFirst,
    /// The management of the file's locks is moving to or from the cluster. The caller must retry afterwards.
    Wait,
}

/// The locks of a file that must be reported to the cluster.
pub enum ToReport {
    /// The cluster already knows all locks.
    Nothing,
    /// Another task is reporting the locks.
    Wait,
    /// The caller must report these locks.
    Locks(LockReport),
}

/// A report of a file's locks that is in progress. If this value is dropped before [`Self::over`] is called, the locks
/// count as not reported.
pub struct LockReport {
    table: Arc<LockTable>,
    inode: InodeId,
    /// The party that manages the locks after this guard is dropped.
    keeper: Keeper,
    /// All locks on the file.
    pub locks: Vec<LockRequest>,
}

impl LockTable {
    /// Returns a future that completes when a report or a [`LockCheck`] ends. The caller must create the future before it
    /// checks whether it has to wait.
    pub fn keeper_changed(&self) -> Notified<'_> {
        self.keeper_changed.notified()
    }

    /// Starts to report a file's locks to the cluster. Once the report is complete, the cluster manages the locks.
    pub fn begin_report(self: &Arc<Self>, inode: InodeId) -> ToReport {
        let mut files = self.files.lock();
        let Some(file) = files.get_mut(&inode) else { return ToReport::Nothing };
        match file.keeper {
            Keeper::Reporting => return ToReport::Wait,
            Keeper::Cluster | Keeper::Asked(_) => {}
            Keeper::Mount => {
                let locks = file.all(inode);
                if !locks.is_empty() {
                    file.keeper = Keeper::Reporting;
                    return ToReport::Locks(LockReport { table: self.clone(), inode, keeper: Keeper::Mount, locks });
                }
            }
        }
        file.keeper = Keeper::Cluster;
        if file.is_over() {
            files.remove(&inode);
        }
        ToReport::Nothing
    }

    /// Returns whether this client has locks on a file that the cluster does not know about.
    pub fn keeps_any(&self, inode: InodeId) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| file.keeper != Keeper::Cluster && !file.owners.is_empty())
    }

    /// Returns whether this client manages the locks of any file.
    pub fn keeps_some(&self) -> bool {
        self.files.lock().values().any(|file| file.keeper == Keeper::Mount)
    }

    /// Stops managing a file's locks locally, before the exclusive lease is released voluntarily. Returns false if the
    /// lease must be kept because locally granted locks still depend on it.
    pub fn end_keeping(&self, inode: InodeId) -> bool {
        let mut files = self.files.lock();
        match files.get(&inode) {
            Some(file) if file.keeper == Keeper::Cluster => true,
            Some(file) if !file.owners.is_empty() => false,
            Some(_) => files.remove(&inode).is_some(),
            None => true,
        }
    }

    /// Ends a report or a check, unless a recall has ended it already.
    fn change_keeper(&self, inode: InodeId, from: Keeper, to: Keeper) {
        let mut files = self.files.lock();
        if let Some(file) = files.get_mut(&inode).filter(|file| file.keeper == from) {
            file.keeper = to;
            if file.is_over() {
                files.remove(&inode);
            }
        }
        drop(files);
        self.keeper_changed.notify_waiters();
    }
}

/// A check whether the cluster has locks on a file. The cluster continues to manage the locks unless
/// [`Self::found_none`] is called.
pub struct LockCheck<'q> {
    using: &'q Using,
    asked: Keeper,
    keeper: Keeper,
}

impl LockCheck<'_> {
    /// Records that the file has no locks, so that this client manages its locks from now on. The result is ignored if
    /// the lease was recalled during the check.
    pub fn found_none(mut self) {
        self.keeper = Keeper::Mount;
    }
}

impl Drop for LockCheck<'_> {
    fn drop(&mut self) {
        self.using.table.change_keeper(self.using.inode, self.asked, self.keeper);
    }
}

impl LockReport {
    /// Records that the cluster now knows all locks on the file.
    pub fn over(mut self) {
        self.keeper = Keeper::Cluster;
    }
}

impl Drop for LockReport {
    fn drop(&mut self) {
        self.table.change_keeper(self.inode, Keeper::Reporting, self.keeper);
    }
}

impl FileLocks {
    fn all(&self, inode: InodeId) -> Vec<LockRequest> {
        let of_owner = self.owners.iter().flat_map(|(owner, locks)| {
            let spans = locks.held.lock().spans.clone();
            spans.into_iter().map(|span| (*owner, span))
        });
        let lock = |(owner, LockSpan { range, write, pid })| LockRequest { inode, owner, range, write, pid };
        of_owner.map(lock).collect()
    }

    /// Returns whether the file's entry can be removed.
    pub(super) fn is_over(&self) -> bool {
        self.owners.is_empty() && self.keeper == Keeper::Cluster
    }
}

impl Using {
    /// Returns a check if the caller should ask the cluster whether the file has locks. The answer is useful only if
    /// no owner on this client holds a lock on the file or has requested one from the cluster.
    pub fn begin_asking(&self) -> Option<LockCheck<'_>> {
        let mut files = self.table.files.lock();
        let file = files.get_mut(&self.inode).filter(|file| file.keeper == Keeper::Cluster)?;
        let uses_cluster = file.owners.values().any(|locks| {
            let held = locks.held.lock();
            held.awaits_cluster || !held.spans.is_empty()
        });
        if uses_cluster {
            return None;
        }
        file.keeper = Keeper::Asked(self.table.ticket());
        Some(LockCheck { using: self, asked: file.keeper, keeper: Keeper::Cluster })
    }

    /// Records the end of the request that [`Self::lock_locally`] has left to the cluster.
    pub fn cluster_has_answered(&self) {
        self.locks.held.lock().awaits_cluster = false;
    }

    /// Locks a range if this client manages the file's locks. `waits` means that the application will wait if another
    /// lock conflicts. After [`Decision::ByCluster`], the caller must call [`Self::cluster_has_answered`].
    pub fn lock_locally(&self, lock: &LockRequest, handle: u64, waits: bool) -> Decision {
        let files = self.table.files.lock();
        let Some(file) = files.get(&self.inode) else { return Decision::ByCluster };
        if let Some(deferred) = file.keeper.defers() {
            self.locks.held.lock().awaits_cluster = deferred == Decision::ByCluster;
            return deferred;
        }
        let all = file.all(self.inode);
        let as_held = |other: &LockRequest| {
            let LockRequest { owner, range, write, pid, .. } = *other;
            HeldLock { session: OWN_SESSION, owner, range, write, pid }
        };
        if all.iter().any(|other| as_held(other).blocks(OWN_SESSION, lock)) {
            if waits {
                return Decision::ReportFirst;
            }
            if lock.owner.kind == LockKind::Flock {
                self.gone(LockRange::WHOLE);
            }
            return Decision::Refused;
        }
        if all.len() + self.growth(lock.range, Some((lock.write, lock.pid))) > tunables().local_locks_per_file {
            return Decision::ReportFirst;
        }
        self.given(lock, handle);
        Decision::Made
    }

    /// Unlocks a range if this client manages the file's locks.
    pub fn unlock_locally(&self, range: LockRange) -> Decision {
        let files = self.table.files.lock();
        let Some(file) = files.get(&self.inode) else { return Decision::ByCluster };
        file.keeper.defers().unwrap_or_else(|| {
            // Unlocking the middle of a range splits it in two.
            let growth = self.growth(range, None);
            if growth > 0 && file.all(self.inode).len() + growth > tunables().local_locks_per_file {
                return Decision::ReportFirst;
            }
            self.gone(range);
            Decision::Made
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FILE, lock, owner};
    use super::*;

    /// Returns a lock table that manages the file's locks locally.
    fn kept() -> Arc<LockTable> {
        let table = Arc::new(LockTable::default());
        let using = table.enter(FILE, owner(1));
        assert_eq!(using.lock_locally(&lock(1, 0, 9), 5, false), Decision::ByCluster);
        using.cluster_has_answered();
        using.begin_asking().expect("nobody uses the cluster").found_none();
        drop(using);
        table
    }

    #[test]
    fn locks_exclude_each_other_as_in_the_cluster() {
        let table = kept();
        let (one, two) = (table.enter(FILE, owner(1)), table.enter(FILE, owner(2)));
        assert_eq!(one.lock_locally(&lock(1, 0, 9), 5, false), Decision::Made);
        assert_eq!(two.lock_locally(&lock(2, 9, 20), 6, false), Decision::Refused);
        assert_eq!(
            two.lock_locally(&lock(2, 9, 20), 6, true),
            Decision::ReportFirst,
            "the cluster sees who waits for whom"
        );
        assert_eq!(two.lock_locally(&lock(2, 10, 20), 6, false), Decision::Made);
        assert_eq!(one.unlock_locally(LockRange::WHOLE), Decision::Made);
        assert_eq!(two.lock_locally(&lock(2, 0, 9), 6, false), Decision::Made);
    }

    #[test]
    fn the_cluster_is_told_of_all_and_decides_from_then_on() {
        let table = kept();
        let one = table.enter(FILE, owner(1));
        assert_eq!(one.lock_locally(&lock(1, 0, 9), 5, false), Decision::Made);
        assert!(table.keeps_any(FILE) && !table.end_keeping(FILE));
        let ToReport::Locks(report) = table.begin_report(FILE) else { panic!("there is a lock") };
        assert_eq!(report.locks, [lock(1, 0, 9)]);
        assert_eq!(one.unlock_locally(LockRange::WHOLE), Decision::Wait);
        assert!(matches!(table.begin_report(FILE), ToReport::Wait));
        drop(report);
        let ToReport::Locks(report) = table.begin_report(FILE) else { panic!("it was not told") };
        report.over();
        assert_eq!(one.unlock_locally(LockRange::WHOLE), Decision::ByCluster);
        assert!(matches!(table.begin_report(FILE), ToReport::Nothing));
    }

    #[test]
    fn a_file_that_was_taken_back_while_others_were_asked_is_not_kept() {
        let table = Arc::new(LockTable::default());
        let using = table.enter(FILE, owner(1));
        let (second, third) = (table.enter(FILE, owner(2)), table.enter(FILE, owner(3)));
        let outdated = using.begin_asking().expect("nobody uses the cluster");
        assert!(matches!(table.begin_report(FILE), ToReport::Nothing));
        let current = second.begin_asking().expect("the recall has ended the first check");
        outdated.found_none();
        assert_eq!(third.lock_locally(&lock(3, 0, 9), 5, false), Decision::Wait);
        drop(current);
        assert_eq!(third.lock_locally(&lock(3, 0, 9), 5, false), Decision::ByCluster);
        drop((using, second, third));
        assert!(!table.concerns(FILE));
    }

    #[test]
    fn nobody_asks_while_an_owner_uses_the_cluster() {
        let table = Arc::new(LockTable::default());
        let (one, two) = (table.enter(FILE, owner(1)), table.enter(FILE, owner(2)));
        assert_eq!(one.lock_locally(&lock(1, 0, 9), 5, false), Decision::ByCluster);
        assert!(two.begin_asking().is_none(), "the request may be granted after the answer");
        one.given(&lock(1, 0, 9), 5);
        one.cluster_has_answered();
        assert!(two.begin_asking().is_none());
        one.gone(LockRange::WHOLE);
        two.begin_asking().expect("nobody uses the cluster").found_none();
        assert_eq!(one.lock_locally(&lock(1, 0, 9), 5, false), Decision::Made);
    }

    #[test]
    fn only_so_many_are_kept() {
        let table = kept();
        let one = table.enter(FILE, owner(1));
        let limit = tunables().local_locks_per_file;
        let decisions = (0..=limit as u64).map(|at| one.lock_locally(&lock(1, 4 * at, 4 * at + 2), 5, false));
        assert_eq!(decisions.take_while(|decision| *decision == Decision::Made).count(), limit);
        assert_eq!(one.unlock_locally(LockRange { start: 1, end: 1 }), Decision::ReportFirst, "it would split a range");
        assert_eq!(one.unlock_locally(LockRange { start: 0, end: 1 }), Decision::Made);
        assert!(table.end_keeping(InodeId(8)));
    }
}
