//! The [barriers](Barrier) of a mount. They outlive the session and, through the journal, the process.

use std::collections::BTreeSet;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::handover::{Barrier, Entry, JournalLink, Key, LostLock, Subject};

/// Sorts before the barriers of all locks, and after all others.
const FIRST_LOCK: Barrier = Barrier {
    subject: Subject::Lock(LostLock {
        inode: InodeId(0),
        owner: LockOwner { kind: LockKind::Posix, id: 0 },
        handle: 0,
        range: LockRange::WHOLE,
        pid: 0,
    }),
    user: None,
};

/// A kind of subject, such as [`Subject::Names`].
type Kind = fn(InodeId) -> Subject;

/// The barriers in two orders, so that the check of a request does not visit those of other users.
#[derive(Debug, Default)]
struct Table {
    by_subject: BTreeSet<Barrier>,
    by_user: BTreeSet<(Option<u32>, Subject)>,
}

impl Table {
    fn insert(&mut self, barrier: Barrier) -> bool {
        self.by_user.insert((barrier.user, barrier.subject));
        self.by_subject.insert(barrier)
    }

    fn remove(&mut self, barrier: Barrier) -> bool {
        self.by_user.remove(&(barrier.user, barrier.subject));
        self.by_subject.remove(&barrier)
    }

    /// Returns the subjects of one kind whose barriers name exactly this user.
    fn subjects(&self, kind: Kind, user: Option<u32>) -> impl Iterator<Item = Subject> {
        self.by_user.range((user, kind(InodeId(0)))..=(user, kind(InodeId(u64::MAX)))).map(|(_, subject)| *subject)
    }

    /// Returns whether a barrier of one kind applies to a user. An unknown user may be anybody.
    fn has(&self, kind: Kind, user: Option<u32>) -> bool {
        if user.is_some() {
            return [None, user].into_iter().any(|user| self.subjects(kind, user).next().is_some());
        }
        let first = self.by_subject.range(Barrier { subject: kind(InodeId(0)), user: None }..).next();
        first.is_some_and(|first| first.subject <= kind(InodeId(u64::MAX)))
    }
}

/// The losses that users have not acknowledged.
#[derive(Debug)]
pub(crate) struct Barriers {
    all: RwLock<Table>,
    /// The barriers that an fsync has removed, and that are still in the journal.
    taken: Mutex<Vec<Barrier>>,
    /// The users whose refusals have been logged since the last loss. Its receivers learn of each loss.
    refused: watch::Sender<BTreeSet<Option<u32>>>,
    /// Whether the kernel's requests name their users. Otherwise each barrier covers the mount.
    knows_users: bool,
    journal: JournalLink,
}

impl Barriers {
    pub(super) fn new(journal: JournalLink, knows_users: bool) -> Self {
        Self {
            all: RwLock::default(),
            taken: Mutex::default(),
            refused: watch::Sender::default(),
            knows_users,
            journal,
        }
    }

    /// Returns a user as barriers name it.
    pub(crate) fn user(&self, user: Option<u32>) -> Option<u32> {
        user.filter(|_| self.knows_users)
    }

    pub(crate) fn raise(&self, barriers: impl IntoIterator<Item = Barrier>) {
        let mut all = self.all.write();
        for Barrier { subject, user } in barriers {
            let barrier = Barrier { subject, user: self.user(user) };
            if all.insert(barrier) {
                self.journal.put(Entry::Barrier(barrier));
                self.announce();
            }
        }
    }

    /// Makes it known that there may be new stops.
    pub(crate) fn announce(&self) {
        self.refused.send_modify(BTreeSet::clear);
    }

    /// Returns a receiver that changes with each [announcement](Self::announce).
    pub(crate) fn raised(&self) -> watch::Receiver<BTreeSet<Option<u32>>> {
        self.refused.subscribe()
    }

    /// Logs the first change of each user that a loss has made fail. Programs say only "Input/output error".
    pub(crate) fn note_refusal(&self, user: Option<u32>) {
        let mut is_first = false;
        self.refused.send_if_modified(|users| {
            is_first = users.insert(user);
            false
        });
        if is_first {
            tracing::warn!(
                user,
                "refusing a change, because an earlier change or a lock of this user is lost; after lost changes, the \
                 user continues with `sync DIRECTORY` on the mount point, which fails once. `cairn-mount --list-stops \
                 MOUNT_POINT` shows each stop with its path, process and remedy. Further refusals are not logged"
            );
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.read().by_subject.is_empty()
    }

    pub(crate) fn all(&self) -> Vec<Barrier> {
        self.all.read().by_subject.iter().copied().collect()
    }

    /// Returns the users who have a barrier on this subject.
    pub(crate) fn users_of(&self, subject: Subject) -> Vec<Option<u32>> {
        let (first, last) = (Barrier { subject, user: None }, Barrier { subject, user: Some(u32::MAX) });
        self.all.read().by_subject.range(first..=last).map(|barrier| barrier.user).collect()
    }

    /// Returns whether a barrier on this subject applies to a user.
    pub(crate) fn stops(&self, subject: Subject, user: Option<u32>) -> bool {
        let all = self.all.read();
        [None, user].into_iter().any(|user| all.by_subject.contains(&Barrier { subject, user }))
    }

    /// Returns whether a user must not change any name, because the name could present lost changes as complete.
    pub(crate) fn stops_names(&self, user: Option<u32>) -> bool {
        self.all.read().has(Subject::Names, user)
    }

    /// Returns whether any lost lock, with its user, satisfies `matches`.
    pub(crate) fn any_lock(&self, matches: impl Fn(&LostLock, Option<u32>) -> bool) -> bool {
        let all = self.all.read();
        all.by_subject
            .range(FIRST_LOCK..)
            .any(|it| matches!(&it.subject, Subject::Lock(lock) if matches(lock, it.user)))
    }

    /// Returns whether a user has lost a lock, or a name that may have served as one. An unknown user may be the holder
    /// of any lock.
    pub(crate) fn has_lost_lock(&self, user: Option<u32>) -> bool {
        let has_lost_name = self.all.read().has(Subject::ExclusiveName, user);
        has_lost_name || self.any_lock(|_, holder| holder.zip(user).is_none_or(|(holder, user)| holder == user))
    }

    /// Removes the barriers on a subject that apply to a user, and returns whether there were any. The journal keeps them
    /// until [`Self::note_reported`] is called.
    pub(super) fn take(&self, subject: Subject, user: Option<u32>) -> bool {
        if !self.stops(subject, user) {
            return false;
        }
        let mut all = self.all.write();
        let taken =
            Vec::from_iter([None, user].map(|user| Barrier { subject, user }).into_iter().filter(|it| all.remove(*it)));
        self.taken.lock().extend(&taken);
        !taken.is_empty()
    }

    /// Works like [`Self::take`] for all subjects of one kind.
    pub(super) fn take_all(&self, kind: Kind, user: Option<u32>) -> bool {
        let subjects = {
            let all = self.all.read();
            Vec::from_iter(all.subjects(kind, None).chain(all.subjects(kind, user)))
        };
        subjects.into_iter().filter(|subject| self.take(*subject, user)).count() > 0
    }

    /// Removes the barriers that were taken and satisfy `matches` from the journal, unless they were raised again.
    pub(super) fn note_reported(&self, matches: impl Fn(Subject) -> bool) {
        let all = self.all.read();
        let mut taken = self.taken.lock();
        let reported = taken.extract_if(.., |barrier| matches(barrier.subject));
        reported
            .filter(|barrier| !all.by_subject.contains(barrier))
            .for_each(|barrier| self.journal.remove(Key::barrier(barrier)));
    }

    /// Removes the barriers that satisfy `matches`.
    pub(crate) fn remove(&self, matches: impl Fn(&Barrier) -> bool) {
        if self.is_empty() {
            return;
        }
        let mut all = self.all.write();
        let ended = Vec::from_iter(all.by_subject.iter().filter(|barrier| matches(barrier)).copied());
        let mut removed = BTreeSet::from_iter(ended.into_iter().filter(|it| all.remove(*it)).map(Key::barrier));
        if !removed.is_empty() {
            // The ranges of one lock share an entry.
            all.by_subject.range(FIRST_LOCK..).for_each(|barrier| _ = removed.remove(&Key::barrier(*barrier)));
            removed.into_iter().for_each(|key| self.journal.remove(key));
        }
    }

    /// Removes the barriers of the lost locks that satisfy `matches`, because their owners have given them up.
    pub(crate) fn end_locks(&self, matches: impl Fn(&LostLock) -> bool) {
        if self.any_lock(|lock, _| matches(lock)) {
            self.remove(|barrier| matches!(&barrier.subject, Subject::Lock(lock) if matches(lock)));
        }
    }
}
