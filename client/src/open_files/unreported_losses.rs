//! Remembers which losses no fsync has reported yet. The record outlives the file's handles, the session and, through
//! the journal, the process. An application therefore gets an error before it can build on a lost change.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, LoggedOperation, NodeKind};
use parking_lot::{Mutex, RwLock};

use super::barriers::Barriers;
use crate::cluster::ClientError;
use crate::handover::{Barrier, Change, Entry, JournalLink, Kept, Key, LostName, Subject};

/// Stands for the whole mount, whose losses the next fsync of any directory reports. No inode has this number.
pub(crate) const WHOLE_MOUNT: InodeId = InodeId(0);

/// Returns whether a failure of a file has lost an acknowledged change. The other failures are refusals of the pages
/// of a mapping, which the client has never acknowledged.
pub(crate) fn is_loss(failure: &ClientError) -> bool {
    !matches!(failure, ClientError::Fs(FsError::QuotaExceeded | FsError::NoSpace) | ClientError::MappingProtected)
}

/// The inodes with unreported losses.
#[derive(Debug)]
pub(crate) struct UnreportedLosses {
    inodes: RwLock<BTreeSet<InodeId>>,
    /// The names whose files are still to be added to `inodes`, each with its record in the journal.
    names: Mutex<BTreeMap<LostName, Option<Kept>>>,
    /// What each affected user has not acknowledged. A loss in `inodes` ends with the first fsync of any user.
    pub(crate) barriers: Barriers,
    journal: JournalLink,
}

impl UnreportedLosses {
    pub(super) fn new(journal: JournalLink, knows_users: bool) -> Self {
        let barriers = Barriers::new(journal.clone(), knows_users);
        Self { inodes: RwLock::default(), names: Mutex::default(), barriers, journal }
    }

    /// Records a new loss that concerns these inodes and the whole mount.
    pub(crate) fn record(&self, inodes: impl IntoIterator<Item = InodeId>) {
        self.restore(inodes.into_iter().chain([WHOLE_MOUNT]));
    }

    /// Records that these users have lost changes to a file.
    pub(crate) fn record_writers(&self, file: InodeId, users: &[Option<u32>]) {
        // The file's own loss already concerns an unknown user.
        let of_user =
            |&user: &Option<u32>| [user.map(|_| Subject::File(file)), Some(Subject::Mount)].map(|it| (it, user));
        self.barriers.raise(
            users.iter().flat_map(of_user).filter_map(|(subject, user)| Some(Barrier { subject: subject?, user })),
        );
    }

    /// Records that these namespace operations are lost. Returns the directories whose entries they had changed.
    pub(crate) fn record_operations<'o>(&self, lost: impl Iterator<Item = &'o LoggedOperation>) -> BTreeSet<InodeId> {
        let (mut directories, mut never_created) = (BTreeSet::new(), BTreeSet::new());
        for LoggedOperation { inode, user, mutation, .. } in lost {
            never_created.extend(*inode);
            let changed = Vec::from_iter(mutation.entries().map(|(it, _)| it).filter(|it| !never_created.contains(it)));
            let subjects = changed.iter().copied().map(Subject::Directory).chain([Subject::Mount]);
            self.barriers.raise(subjects.map(|subject| Barrier { subject, user: *user }));
            directories.extend(changed);
        }
        directories
    }

    /// Adds what [`Self::all`] has returned in an earlier session or process.
    pub(crate) fn restore(&self, inodes: impl IntoIterator<Item = InodeId>) {
        let mut known = self.inodes.write();
        for inode in inodes {
            known.insert(inode);
            self.journal.put(Entry::Lost(inode));
            self.barriers.announce();
        }
    }

    /// Records names that must be looked up. They reach the journal with [`Self::keep_names`].
    pub(crate) fn record_names(&self, names: impl Iterator<Item = LostName>) {
        self.names.lock().extend(names.map(|name| (name, None)));
    }

    /// Adds the names to a journal that starts over.
    pub(crate) fn keep_names(&self) {
        for (name, kept) in &mut *self.names.lock() {
            *kept = self.journal.keep(|| Change::LostName(name.clone()));
        }
    }

    /// Returns the names that have not been looked up yet.
    pub(crate) fn names(&self) -> Vec<LostName> {
        self.names.lock().keys().cloned().collect()
    }

    /// Replaces a name with the file or directory that has it now, if there is one.
    pub(crate) fn resolve_name(&self, name: &LostName, found: Option<Attributes>) {
        let users = self.barriers.users_of(Subject::Directory(name.0));
        match found.map(|found| (found.kind, found.inode)) {
            Some((NodeKind::File, file)) => {
                self.restore([file]);
                self.record_writers(file, &users);
            }
            Some((NodeKind::Directory, inode)) => {
                self.barriers.raise(users.into_iter().map(|user| Barrier { subject: Subject::Directory(inode), user }));
            }
            _ => {}
        }
        let kept = self.names.lock().remove(name).flatten();
        kept.into_iter().for_each(|kept| self.journal.forget(kept));
    }

    /// Returns whether an inode has an unreported loss.
    pub(crate) fn has(&self, inode: InodeId) -> bool {
        self.inodes.read().contains(&inode)
    }

    /// Returns whether a file has a loss that nobody, or not this user, has acknowledged.
    pub(crate) fn concerns(&self, file: InodeId, user: Option<u32>) -> bool {
        self.has(file) || self.barriers.stops(Subject::File(file), user)
    }

    /// Returns whether any inode has an unreported loss.
    pub(crate) fn has_any(&self) -> bool {
        !self.inodes.read().is_empty() || !self.barriers.is_empty()
    }

    /// Returns the inodes with unreported losses, which may include [`WHOLE_MOUNT`].
    pub(crate) fn all(&self) -> Vec<InodeId> {
        self.inodes.read().iter().copied().collect()
    }

    /// Removes the loss of a file for a user, and returns whether there was one. The journal keeps the loss until
    /// [`Self::note_reported`] is called, because the client can die before the error has reached the application.
    pub(crate) fn take(&self, file: InodeId, user: Option<u32>) -> bool {
        self.barriers.take(Subject::File(file), user) | self.take_inode(file)
    }

    fn take_inode(&self, inode: InodeId) -> bool {
        self.has(inode) && self.inodes.write().remove(&inode)
    }

    /// Works like [`Self::take`] for what a user's fsync of a directory reports. `directory` is its inode with the handle.
    /// Root learns of every loss, without taking it from the affected user.
    pub(crate) fn take_for_directory(&self, directory: Option<(InodeId, u64)>, user: Option<u32>) -> bool {
        let of_directory =
            directory.iter().flat_map(|&(inode, it)| [Subject::Directory(inode), Subject::DirectoryHandle(it)]);
        let has_own = of_directory.filter(|subject| self.barriers.take(*subject, user)).count() > 0;
        let is_affected = self.barriers.take(Subject::Mount, user);
        let may_take = is_affected || self.learns_of_every_loss(user);
        (may_take && self.take_inode(WHOLE_MOUNT)) || is_affected || has_own
    }

    /// Returns whether a user's fsync of any directory would report a loss.
    pub(crate) fn concerns_mount(&self, user: Option<u32>) -> bool {
        self.barriers.stops(Subject::Mount, user) || (self.learns_of_every_loss(user) && self.has(WHOLE_MOUNT))
    }

    fn learns_of_every_loss(&self, user: Option<u32>) -> bool {
        user == Some(0) || self.barriers.users_of(Subject::Mount).is_empty()
    }

    /// Ends all losses, as if every user had acknowledged them. Open handles are not affected.
    pub(crate) fn clear(&self) {
        self.barriers.remove(|barrier| !matches!(barrier.subject, Subject::DirectoryHandle(_)));
        let inodes = std::mem::take(&mut *self.inodes.write());
        inodes.into_iter().for_each(|inode| self.note_reported(inode));
    }

    /// Removes a loss that was taken from the journal, unless the inode has had another loss since.
    pub(crate) fn note_reported(&self, inode: InodeId) {
        self.barriers.note_reported(|subject| match subject {
            Subject::File(file) => file == inode,
            _ => inode == WHOLE_MOUNT,
        });
        let known = self.inodes.read();
        if !known.contains(&inode) {
            self.journal.remove(Key::lost(inode));
        }
    }
}
