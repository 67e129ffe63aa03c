//! Locks that this mount gives by itself. While it holds a file exclusively, no other mount can have a lock on it, so the
//! mount decides and the cluster need not know. It is told when it takes the file back, and before a program waits: who
//! waits for whom, only the cluster sees.

use std::sync::Arc;

use cairn_common::ids::{InodeId, SessionId};
use cairn_common::lock_spans;
use cairn_common::protocol::locks::{HeldLock, LockKind, LockRange, LockRequest};
use cairn_common::tunables::tunables;
use tokio::sync::futures::Notified;

use super::{FileLocks, LockBook, Using};

/// Who decides on the locks of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Keeper {
    #[default]
    Cluster,
    /// The cluster, until this mount knows whether others have locks.
    Asked,
    Mount,
    /// This mount did, and the cluster is being told: nothing changes meanwhile.
    Telling,
}

impl Keeper {
    /// What is to be done where this mount does not decide.
    fn defers(self) -> Option<Decision> {
        match self {
            Self::Cluster | Self::Asked => Some(Decision::ByCluster),
            Self::Telling => Some(Decision::Wait),
            Self::Mount => None,
        }
    }
}

/// What has become of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It was made.
    Made,
    /// Another's lock is in the way.
    Refused,
    /// The cluster decides.
    ByCluster,
    /// It has to be told of the others first.
    TellFirst,
    /// It is being told of the others: try again when it was.
    Wait,
}

/// What there is to tell of a file.
pub enum ToTell {
    /// Nothing: the cluster knows all.
    Nothing,
    /// Another one is at it.
    Wait,
    /// These locks.
    Locks(Telling),
}

/// The cluster is being told of the locks of a file. If this is dropped before it is [over](Self::over), it was not told.
pub struct Telling {
    book: Arc<LockBook>,
    inode: InodeId,
    /// Who decides from then on.
    keeper: Keeper,
    /// All of them.
    pub locks: Vec<LockRequest>,
}

impl LockBook {
    /// Ready when somebody has told the cluster of locks. Take it before the look at what there is to tell.
    pub fn told(&self) -> Notified<'_> {
        self.told.notified()
    }

    /// From here on the cluster decides on the locks of a file, as soon as it knows them.
    pub fn begin_telling(self: &Arc<Self>, inode: InodeId) -> ToTell {
        let mut files = self.files.lock();
        let Some(file) = files.get_mut(&inode) else { return ToTell::Nothing };
        match file.keeper {
            Keeper::Telling => return ToTell::Wait,
            Keeper::Cluster | Keeper::Asked => file.keeper = Keeper::Cluster,
            Keeper::Mount => {
                let locks = file.all(inode);
                if !locks.is_empty() {
                    file.keeper = Keeper::Telling;
                    return ToTell::Locks(Telling { book: self.clone(), inode, keeper: Keeper::Mount, locks });
                }
                file.keeper = Keeper::Cluster;
            }
        }
        if file.is_over() {
            files.remove(&inode);
        }
        ToTell::Nothing
    }

    /// Whether this mount has locks on a file of which the cluster does not know.
    pub fn keeps_any(&self, inode: InodeId) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| file.keeper != Keeper::Cluster && !file.owners.is_empty())
    }

    /// The exclusive lease is about to end unasked. False: not yet, because it covers locks.
    pub fn end_keeping(&self, inode: InodeId) -> bool {
        let mut files = self.files.lock();
        match files.get(&inode) {
            Some(file) if file.keeper == Keeper::Cluster => true,
            Some(file) if !file.owners.is_empty() => false,
            Some(_) => files.remove(&inode).is_some(),
            None => true,
        }
    }

    fn end_telling(&self, inode: InodeId, keeper: Keeper) {
        let mut files = self.files.lock();
        if let Some(file) = files.get_mut(&inode).filter(|file| file.keeper == Keeper::Telling) {
            file.keeper = keeper;
            if file.is_over() {
                files.remove(&inode);
            }
        }
        drop(files);
        self.told.notify_waiters();
    }
}

impl Telling {
    /// The cluster knows all.
    pub fn over(mut self) {
        self.keeper = Keeper::Cluster;
    }
}

impl Drop for Telling {
    fn drop(&mut self) {
        self.book.end_telling(self.inode, self.keeper);
    }
}

impl FileLocks {
    fn all(&self, inode: InodeId) -> Vec<LockRequest> {
        let of_owner = self.owners.iter().flat_map(|(owner, locks)| {
            let spans = locks.held.lock().spans.clone();
            spans.into_iter().map(|span| (*owner, span))
        });
        let lock = |(owner, span): (_, lock_spans::LockSpan)| LockRequest {
            inode,
            owner,
            range: span.range,
            write: span.write,
            pid: span.pid,
        };
        of_owner.map(lock).collect()
    }

    /// Whether there is nothing to remember of the file.
    pub(super) fn is_over(&self) -> bool {
        self.owners.is_empty() && matches!(self.keeper, Keeper::Cluster | Keeper::Asked)
    }
}

impl Using {
    /// Whether to ask if others have locks on the file: nobody else here has or wants any, so that an answer is about others
    /// only. Then [`Self::asked`] has to follow.
    pub fn begin_asking(&self) -> bool {
        let mut files = self.book.files.lock();
        let Some(file) = files.get_mut(&self.inode) else { return false };
        let is_first = matches!(file.keeper, Keeper::Cluster | Keeper::Asked)
            && file.owners.len() == 1
            && self.locks.held.lock().spans.is_empty();
        if is_first {
            file.keeper = Keeper::Asked;
        }
        is_first
    }

    /// Nobody has any (`is_alone`): this mount decides, unless the file was taken back meanwhile.
    pub fn asked(&self, is_alone: bool) {
        let mut files = self.book.files.lock();
        if let Some(file) = files.get_mut(&self.inode).filter(|file| file.keeper == Keeper::Asked) {
            file.keeper = if is_alone && file.owners.len() == 1 { Keeper::Mount } else { Keeper::Cluster };
        }
    }

    /// Locks a range if this mount decides. `waits`: its program will wait for what is in the way.
    pub fn lock_here(&self, lock: &LockRequest, handle: u64, waits: bool) -> Decision {
        let files = self.book.files.lock();
        let Some(file) = files.get(&self.inode) else { return Decision::ByCluster };
        if let Some(deferred) = file.keeper.defers() {
            return deferred;
        }
        let all = file.all(self.inode);
        // The rule is the cluster's, and there only the owners differ.
        let session = SessionId(0);
        let as_held = |other: &LockRequest| {
            let LockRequest { owner, range, write, pid, .. } = *other;
            HeldLock { session, owner, range, write, pid }
        };
        if all.iter().any(|other| as_held(other).blocks(session, lock)) {
            if waits {
                return Decision::TellFirst;
            }
            if lock.owner.kind == LockKind::Flock {
                self.gone(LockRange::WHOLE);
            }
            return Decision::Refused;
        }
        if all.len() + self.growth(lock.range, Some((lock.write, lock.pid))) > tunables().local_locks_per_file {
            return Decision::TellFirst;
        }
        self.given(lock, handle);
        Decision::Made
    }

    /// Unlocks a range if this mount decides.
    pub fn unlock_here(&self, range: LockRange) -> Decision {
        let files = self.book.files.lock();
        let Some(file) = files.get(&self.inode) else { return Decision::ByCluster };
        file.keeper.defers().unwrap_or_else(|| {
            // Unlocking the middle of a range leaves two.
            let growth = self.growth(range, None);
            if growth > 0 && file.all(self.inode).len() + growth > tunables().local_locks_per_file {
                return Decision::TellFirst;
            }
            self.gone(range);
            Decision::Made
        })
    }
}

#[cfg(test)]
mod tests {
    use cairn_common::protocol::locks::LockOwner;

    use super::*;

    const FILE: InodeId = InodeId(7);

    fn owner(id: u64) -> LockOwner {
        LockOwner { kind: LockKind::Posix, id }
    }

    fn lock(id: u64, start: u64, end: u64) -> LockRequest {
        LockRequest { inode: FILE, owner: owner(id), range: LockRange { start, end }, write: true, pid: 1 }
    }

    /// A book that decides on the file's locks.
    fn kept() -> Arc<LockBook> {
        let book = Arc::new(LockBook::default());
        let using = book.enter(FILE, owner(1));
        assert_eq!(using.lock_here(&lock(1, 0, 9), 5, false), Decision::ByCluster);
        assert!(using.begin_asking());
        using.asked(true);
        drop(using);
        book
    }

    #[test]
    fn locks_exclude_each_other_as_in_the_cluster() {
        let book = kept();
        let (one, two) = (book.enter(FILE, owner(1)), book.enter(FILE, owner(2)));
        assert_eq!(one.lock_here(&lock(1, 0, 9), 5, false), Decision::Made);
        assert_eq!(two.lock_here(&lock(2, 9, 20), 6, false), Decision::Refused);
        assert_eq!(two.lock_here(&lock(2, 9, 20), 6, true), Decision::TellFirst, "the cluster sees who waits for whom");
        assert_eq!(two.lock_here(&lock(2, 10, 20), 6, false), Decision::Made);
        assert_eq!(one.unlock_here(LockRange::WHOLE), Decision::Made);
        assert_eq!(two.lock_here(&lock(2, 0, 9), 6, false), Decision::Made);
    }

    #[test]
    fn the_cluster_is_told_of_all_and_decides_from_then_on() {
        let book = kept();
        let one = book.enter(FILE, owner(1));
        assert_eq!(one.lock_here(&lock(1, 0, 9), 5, false), Decision::Made);
        assert!(book.keeps_any(FILE) && !book.end_keeping(FILE));
        let ToTell::Locks(telling) = book.begin_telling(FILE) else { panic!("there is a lock") };
        assert_eq!(telling.locks, [lock(1, 0, 9)]);
        assert_eq!(one.unlock_here(LockRange::WHOLE), Decision::Wait);
        assert!(matches!(book.begin_telling(FILE), ToTell::Wait));
        drop(telling);
        let ToTell::Locks(telling) = book.begin_telling(FILE) else { panic!("it was not told") };
        telling.over();
        assert_eq!(one.unlock_here(LockRange::WHOLE), Decision::ByCluster);
        assert!(matches!(book.begin_telling(FILE), ToTell::Nothing));
    }

    #[test]
    fn a_file_that_was_taken_back_while_others_were_asked_is_not_kept() {
        let book = Arc::new(LockBook::default());
        let using = book.enter(FILE, owner(1));
        assert!(using.begin_asking());
        assert!(matches!(book.begin_telling(FILE), ToTell::Nothing));
        using.asked(true);
        assert_eq!(using.lock_here(&lock(1, 0, 9), 5, false), Decision::ByCluster);
        assert!(using.begin_asking());
        let second = book.enter(FILE, owner(2));
        using.asked(true);
        assert_eq!(
            second.lock_here(&lock(2, 0, 9), 5, false),
            Decision::ByCluster,
            "it may have asked the cluster already"
        );
        drop((using, second));
        assert!(!book.concerns(FILE));
    }

    #[test]
    fn only_so_many_are_kept() {
        let book = kept();
        let one = book.enter(FILE, owner(1));
        let limit = tunables().local_locks_per_file;
        let decisions = (0..=limit as u64).map(|at| one.lock_here(&lock(1, 4 * at, 4 * at + 2), 5, false));
        assert_eq!(decisions.take_while(|decision| *decision == Decision::Made).count(), limit);
        assert_eq!(one.unlock_here(LockRange { start: 1, end: 1 }), Decision::TellFirst, "it would split a range");
        assert_eq!(one.unlock_here(LockRange { start: 0, end: 1 }), Decision::Made);
        assert!(book.end_keeping(InodeId(8)));
    }
}
