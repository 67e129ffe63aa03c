//! Remembers which losses no fsync has reported yet. The record outlives the file's handles, the session and, through
//! the journal, the process. An application therefore gets an error before it can build on a lost change.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, LoggedOperation, Mutation, NodeKind, RenameMode};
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

/// Returns the directory in which a mutation assigns a name only if nobody else has it.
fn assigns_exclusively(mutation: &Mutation) -> Option<InodeId> {
    match mutation {
        Mutation::Create { parent, exclusive: true, .. }
        | Mutation::Link { parent, .. }
        | Mutation::Rename { new_parent: parent, mode: RenameMode::NoReplace, .. } => Some(*parent),
        _ => None,
    }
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
        self.stop_names(file, users);
        // The file's own loss already concerns an unknown user.
        let known = users.iter().filter(|user| user.is_some());
        self.barriers.raise(known.map(|&user| Barrier { subject: Subject::File(file), user }));
    }

    /// Stops the namespace changes of these users until they have learned of their loss in a file or directory. An
    /// fsync of any directory ends that, so the inode need not exist.
    pub(crate) fn stop_names(&self, inode: InodeId, users: &[Option<u32>]) {
        let of_user =
            |&user: &Option<u32>| [Subject::Mount, Subject::Names(inode)].map(|subject| Barrier { subject, user });
        self.barriers.raise(users.iter().flat_map(of_user));
    }

    /// Records that these namespace operations are lost. Returns the directories whose entries they had changed.
    pub(crate) fn record_operations<'o>(&self, lost: impl Iterator<Item = &'o LoggedOperation>) -> BTreeSet<InodeId> {
        // An inode that was never created is represented by its nearest ancestor that was.
        let (mut directories, mut ancestors) = (BTreeSet::new(), BTreeMap::<InodeId, InodeId>::new());
        for LoggedOperation { inode, user, mutation, .. } in lost {
            let existing = |inode: InodeId| ancestors.get(&inode).copied().unwrap_or(inode);
            let changed = Vec::from_iter(mutation.entries().map(|(directory, _)| existing(directory)));
            let place = changed.first().copied().or_else(|| mutation.inode().map(existing)).unwrap_or(InodeId::ROOT);
            let exclusive = assigns_exclusively(mutation).map(existing).map(Subject::ExclusiveName);
            let subjects = changed.iter().copied().map(Subject::Directory).chain(exclusive);
            self.barriers.raise(subjects.map(|subject| Barrier { subject, user: *user }));
            self.stop_names(place, &[*user]);
            if let (Some(created), Mutation::Create { .. }) = (inode, mutation) {
                ancestors.insert(*created, place);
            }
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
        let take = |subject| self.barriers.take(subject, user);
        take(Subject::File(file)) | take(Subject::Names(file)) | self.take_inode(file)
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
        // The root stands for all directories, because the user may be unable to open the affected one, or it is gone.
        let has_exclusive = match directory {
            None | Some((InodeId::ROOT, _)) => self.barriers.take_all(Subject::ExclusiveName, user),
            Some((inode, _)) => self.barriers.take(Subject::ExclusiveName(inode), user),
        };
        let is_affected = self.barriers.take(Subject::Mount, user) | self.barriers.take_all(Subject::Names, user);
        let may_take = is_affected || self.learns_of_every_loss(user);
        (may_take && self.take_inode(WHOLE_MOUNT)) || is_affected || has_own || has_exclusive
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
            Subject::Names(place) => place == inode || inode == WHOLE_MOUNT,
            _ => inode == WHOLE_MOUNT,
        });
        let known = self.inodes.read();
        if !known.contains(&inode) {
            self.journal.remove(Key::lost(inode));
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::metadata::NewNode;

    use super::*;
    use crate::samples::name;

    const USER: Option<u32> = Some(1000);
    const DIRECTORY: InodeId = InodeId(5);
    const ELSEWHERE: InodeId = InodeId(6);
    const NEW: InodeId = InodeId(7);

    fn create(parent: InodeId, node: NewNode, exclusive: bool) -> Mutation {
        let (mode, umask, uid, gid, open, exclusive_lease) = (0o777, 0, 0, 0, None, false);
        Mutation::Create { parent, name: name("a"), node, mode, umask, uid, gid, exclusive, open, exclusive_lease }
    }

    fn logged(user: Option<u32>, inode: Option<InodeId>, mutation: Mutation) -> LoggedOperation {
        LoggedOperation { time: Default::default(), inode, user, mutation }
    }

    #[test]
    fn every_lost_name_stops_names_and_only_an_exclusive_one_stops_everything() {
        let rename = |mode| Mutation::Rename {
            parent: ELSEWHERE,
            name: name("a"),
            new_parent: DIRECTORY,
            new_name: name("b"),
            mode,
        };
        let cases = [
            (create(DIRECTORY, NewNode::File, true), true),
            (create(DIRECTORY, NewNode::File, false), false),
            (Mutation::Link { inode: NEW, parent: DIRECTORY, name: name("a") }, true),
            (rename(RenameMode::NoReplace), true),
            (rename(RenameMode::Replace), false),
            (Mutation::Unlink { parent: DIRECTORY, name: name("a") }, false),
        ];
        for (mutation, is_exclusive) in cases {
            let (losses, lost) = (UnreportedLosses::new(JournalLink::default(), true), logged(USER, None, mutation));
            let stops = |user| (losses.barriers.stops_names(user), losses.barriers.has_lost_lock(user));
            losses.record_operations([&lost].into_iter());
            assert_eq!([stops(USER), stops(Some(1001))], [(true, is_exclusive), (false, false)], "{lost:?}");
            assert!(losses.take_for_directory(Some((ELSEWHERE, 1)), USER));
            assert_eq!(stops(USER), (false, is_exclusive), "{lost:?}");
            assert!(losses.take_for_directory(Some((DIRECTORY, 2)), USER), "the directory reports its own loss");
            assert_eq!(stops(USER), (false, false), "{lost:?}");
        }
    }

    #[test]
    fn a_name_in_a_directory_that_was_never_created_counts_for_its_ancestor() {
        let losses = UnreportedLosses::new(JournalLink::default(), true);
        let lost = [
            logged(Some(0), Some(NEW), create(DIRECTORY, NewNode::Directory, true)),
            logged(USER, Some(InodeId(8)), create(NEW, NewNode::File, true)),
        ];
        assert_eq!(losses.record_operations(lost.iter()), BTreeSet::from([DIRECTORY]));
        assert!(losses.barriers.has_lost_lock(USER) && losses.take_for_directory(Some((DIRECTORY, 1)), USER));
        assert!(!losses.barriers.has_lost_lock(USER) && losses.barriers.has_lost_lock(Some(0)));
    }

    #[test]
    fn without_users_a_lost_file_stops_all_names_until_it_is_reported() {
        let losses = UnreportedLosses::new(JournalLink::default(), false);
        losses.record_writers(NEW, &[USER]);
        assert!(losses.barriers.stops_names(None) && losses.barriers.stops_names(Some(1001)));
        assert!(losses.take(NEW, None) && !losses.barriers.stops_names(None));
    }
}
