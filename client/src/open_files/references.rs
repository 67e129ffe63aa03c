//! Tracks which files are in use. An [`OpenReference`] keeps a file's state and the file's registration with the
//! cluster alive. When the last reference for reading or for writing is dropped, a background task may release the
//! corresponding registration.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_proto::extent::Extent;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::protocol::metadata::{Attributes, OpenMode};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use super::extent_map::ExtentChange;
use super::file_inner::FileInner;
use super::file_state::FileState;
use super::lease_guards::Registering;
use super::unreported_losses::UnreportedLosses;
use crate::cluster::ClientError;
use crate::cluster::extent_page::AllExtents;
use crate::handover::JournalLink;
use crate::lease_manager::LeaseManager;

/// The files that are in use or were used recently.
#[derive(Debug)]
pub struct OpenFiles {
    leases: Arc<LeaseManager>,
    files: Mutex<HashMap<InodeId, Arc<FileState>>>,
    idle: Mutex<Vec<(Arc<FileState>, OpenMode)>>,
    dirty: Mutex<HashMap<InodeId, Arc<FileState>>>,
    references_taken: AtomicU64,
    journal: JournalLink,
    /// The losses that no fsync has reported yet, also of files that are no longer in use.
    pub(crate) losses: UnreportedLosses,
}

/// Keeps a file in use, either for reading or for writing.
#[derive(Debug)]
pub struct OpenReference {
    files: Arc<OpenFiles>,
    file: Arc<FileState>,
    mode: OpenMode,
    /// See [`Self::count_as_reader`].
    as_reader: Option<Box<Self>>,
}

impl OpenFiles {
    /// Creates an empty table. Files in use are pinned in the cache of `leases`.
    pub(crate) fn new(leases: Arc<LeaseManager>, journal: JournalLink, knows_users: bool) -> Self {
        let losses = UnreportedLosses::new(journal.clone(), knows_users);
        let (files, idle, dirty, references_taken) = Default::default();
        Self { leases, files, idle, dirty, references_taken, journal, losses }
    }

    /// Returns a reference to a file. The file stays in use until the reference is dropped.
    pub fn reference(self: &Arc<Self>, inode: InodeId, mode: OpenMode) -> OpenReference {
        let mut files = self.files.lock();
        let file =
            files.entry(inode).or_insert_with(|| Arc::new(FileState::new(inode, self.leases.clock().clone()))).clone();
        {
            let mut inner = file.lock();
            inner.registration(mode).add_reference();
            self.references_taken.fetch_add(1, Ordering::SeqCst);
            self.leases.lock().pin(inode);
        }
        OpenReference { files: self.clone(), file, mode, as_reader: None }
    }

    /// Returns the number of references so far. A reference counts before its owner can read the lease cache.
    pub(crate) fn references_taken(&self) -> u64 {
        self.references_taken.load(Ordering::SeqCst)
    }

    /// Returns a reference to a file if applications have the file open for reading.
    pub fn reference_reader(self: &Arc<Self>, inode: InodeId) -> Option<OpenReference> {
        let is_one = |file: Arc<FileState>| file.lock().registration(OpenMode::Read).is_used();
        // The file may have been closed by now. In that case the reference has no lasting effect.
        self.get(inode).is_some_and(is_one).then(|| self.reference(inode, OpenMode::Read))
    }

    /// Returns the state of a file that is in use.
    pub fn get(&self, inode: InodeId) -> Option<Arc<FileState>> {
        self.files.lock().get(&inode).cloned()
    }

    /// Returns whether the file is in use or was used recently.
    pub fn is_in_use(&self, inode: InodeId) -> bool {
        self.files.lock().contains_key(&inode)
    }

    /// Returns the indexes of those `inodes` that are files in use.
    pub fn which_are_in_use(&self, inodes: impl Iterator<Item = InodeId>) -> Vec<usize> {
        let files = self.files.lock();
        if files.is_empty() {
            return Vec::new();
        }
        inodes.enumerate().filter(|(_, inode)| files.contains_key(inode)).map(|(place, _)| place).collect()
    }

    /// Drops the state of a file if it is idle.
    pub fn forget_if_idle(&self, file: &Arc<FileState>) {
        let mut files = self.files.lock();
        // The caller may hold an old state of the file, which was removed from the table and has been replaced by a new
        // state.
        let is_current = files.get(&file.inode).is_some_and(|current| Arc::ptr_eq(current, file));
        if !is_current {
            return;
        }
        let inner = file.lock();
        if inner.is_idle() {
            files.remove(&file.inode);
            inner.leave_journal(file.inode, &self.journal);
        }
    }

    /// Removes and returns the registrations that are candidates for release.
    pub fn take_idle(&self) -> Vec<(Arc<FileState>, OpenMode)> {
        std::mem::take(&mut *self.idle.lock())
    }

    /// Puts back the registrations that could not be released yet.
    pub fn put_back_idle(&self, more: Vec<(Arc<FileState>, OpenMode)>) {
        self.idle.lock().extend(more);
    }

    /// Updates the journal and the unreported losses after a file has gained or lost unstored changes, or has had a
    /// failure.
    pub(crate) fn note_changes(&self, file: &FileState) {
        file.lock().note_changes(file.inode, &self.journal, &self.losses);
    }

    /// Updates a file's cached state after this client has committed these extents. They are empty for an append, whose
    /// offset the client does not know.
    pub(crate) fn committed(&self, inner: &mut FileInner, written: Vec<Extent>, attributes: Attributes) {
        if !written.is_empty() {
            // The attributes are those right after the commit, which always leads to the next data version.
            let after = attributes.data_version;
            let before = DataVersion(after.0.saturating_sub(1));
            inner.changed_by_kernel(before, attributes.size);
            inner.extents.changed(after, ExtentChange::Wrote(written));
            let all = inner.extents.all(after, tunables().cached_extents);
            self.leases.lock().wrote(attributes.inode, before, after, all);
        }
        inner.merge(attributes);
    }

    /// Works like [`Self::committed`] for extents that have replaced all data of the file.
    pub(crate) fn replaced(&self, inner: &mut FileInner, written: Vec<Extent>, attributes: Attributes) {
        let after = attributes.data_version;
        let before = DataVersion(after.0.saturating_sub(1));
        inner.buffer.replaced();
        inner.changed_by_kernel(before, attributes.size);
        inner.extents.insert_all(after, &AllExtents::complete(written));
        let all = inner.extents.all(after, tunables().cached_extents);
        self.leases.lock().wrote(attributes.inode, before, after, all);
        inner.merge(attributes);
    }

    /// Records that the release of a registration is stored or logged, and drops the file's state if it is idle.
    pub(crate) fn released(&self, registering: Registering, mode: OpenMode) {
        debug_assert_eq!(registering.sending.is_some(), mode == OpenMode::Write, "the lease ends with the writer");
        let file = registering.file.clone();
        {
            let mut inner = file.lock();
            inner.registration(mode).end_release();
            if mode == OpenMode::Write {
                self.leases.lock().gave_up(file.inode);
                inner.known.mark_capability_stale();
            }
        }
        drop(registering);
        self.forget_if_idle(&file);
    }

    /// Records that changes to these inodes are lost, for their handles and for the calls that follow.
    pub(crate) fn record_loss(&self, inodes: impl IntoIterator<Item = InodeId>, error: &ClientError) {
        let inodes: Vec<InodeId> = inodes.into_iter().collect();
        self.losses.record(inodes.iter().copied());
        for file in inodes.into_iter().filter_map(|inode| self.get(inode)) {
            file.lock().record_failure(error.clone());
            self.note_changes(&file);
        }
    }

    /// Returns whether any file but this one has buffered changes.
    pub(crate) fn any_dirty_besides(&self, inode: InodeId) -> bool {
        self.dirty.lock().keys().any(|other| *other != inode)
    }

    /// Records that a file has buffered changes. Must be called before the changes are acknowledged.
    pub fn mark_dirty(&self, file: &Arc<FileState>) {
        self.note_changes(file);
        // The changes may be logged already, and the state forgotten. It must not hide the file's next state.
        let mut dirty = self.dirty.lock();
        if file.is_dirty() {
            dirty.insert(file.inode, file.clone());
        }
    }

    /// Removes a file from the list of dirty files if it no longer has buffered changes.
    pub fn unmark_if_clean(&self, file: &Arc<FileState>) {
        self.note_changes(file);
        let mut dirty = self.dirty.lock();
        if dirty.get(&file.inode).is_some_and(|listed| !listed.is_dirty()) {
            dirty.remove(&file.inode);
        }
    }

    /// Returns the files that have buffered changes.
    pub fn dirty_files(&self) -> Vec<Arc<FileState>> {
        self.dirty.lock().values().cloned().collect()
    }

    /// Returns the files that are in use or were used recently.
    pub(crate) fn all(&self) -> Vec<Arc<FileState>> {
        self.files.lock().values().cloned().collect()
    }

    /// Returns whether no file is in use or was used recently.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    /// Returns the files that applications have open.
    pub fn open_files(&self) -> Vec<Arc<FileState>> {
        self.files.lock().values().filter(|file| file.is_open()).cloned().collect()
    }

    /// Returns whether any file has buffered changes.
    pub fn any_dirty(&self) -> bool {
        !self.dirty.lock().is_empty()
    }

    /// Returns whether a mapping of any file has taken turns with another client.
    pub(crate) fn any_contended(&self) -> bool {
        self.all().iter().any(|file| file.lock().pages.is_contended())
    }
}

impl OpenReference {
    /// Returns the state of the file.
    pub fn file(&self) -> &Arc<FileState> {
        &self.file
    }

    /// Also counts a writer as a reader, so that a shared lease keeps the file until the writer is registered.
    pub(crate) fn count_as_reader(&mut self) {
        self.as_reader = Some(Box::new(self.files.reference(self.file.inode, OpenMode::Read)));
    }

    /// Returns whether this writer [counts as a reader](Self::count_as_reader).
    pub(crate) fn counts_as_reader(&self) -> bool {
        self.as_reader.is_some()
    }

    pub(super) fn journal(&self) -> &JournalLink {
        &self.files.journal
    }

    pub(super) fn losses(&self) -> &UnreportedLosses {
        &self.files.losses
    }

    /// Returns whether this reference was taken too late: the file's last name had already been removed, and the
    /// buffered data had been discarded. A caller that found the file by that name must repeat the lookup.
    pub fn came_too_late(&self) -> bool {
        self.file.lock().is_discarded()
    }

    /// Returns the mode in which the file is kept open.
    pub fn mode(&self) -> OpenMode {
        self.mode
    }
}

impl Drop for OpenReference {
    fn drop(&mut self) {
        let (unregistered, queue) = {
            let mut inner = self.file.lock();
            let registration = inner.registration(self.mode);
            registration.drop_reference();
            self.files.leases.lock().unpin(self.file.inode);
            let (is_idle, needs_release) = (!registration.is_used(), registration.needs_release());
            (is_idle && !needs_release, is_idle && needs_release && registration.enqueue())
        };
        if unregistered {
            // There is no registration to release, so the state is dropped here instead of in the background task.
            self.files.forget_if_idle(&self.file);
        }
        if queue {
            self.files.idle.lock().push((self.file.clone(), self.mode));
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::SystemClock;
    use rustix::fs::{MemfdFlags, memfd_create};

    use super::*;
    use crate::cluster::lease_clock::LeaseClock;
    use crate::handover::{Entry, Journal};
    use crate::settings::MountSettings;

    fn files(journal: JournalLink) -> Arc<OpenFiles> {
        let clock = Arc::new(LeaseClock::new(Arc::new(SystemClock)));
        let leases = Arc::new(LeaseManager::new(clock, MountSettings::default().cache));
        Arc::new(OpenFiles::new(leases, journal, true))
    }

    #[test]
    fn a_state_that_was_forgotten_leaves_the_journal_to_its_successor() {
        let journal = Journal::new(memfd_create("journal", MemfdFlags::CLOEXEC).unwrap().into()).unwrap();
        let link = JournalLink::default();
        link.attach_session(&journal, Default::default(), Vec::new, || {});
        let (files, inode) = (files(link), InodeId(7));
        let entries = || Vec::from_iter(journal.known_entries().filter(|entry| matches!(entry, Entry::Changes(..))));
        let old = files.reference(inode, OpenMode::Write);
        files.record_loss([inode], &ClientError::MappingProtected);
        assert_eq!(entries().len(), 1);
        let forgotten = old.file().clone();
        drop(old);
        assert_eq!(entries(), []);
        let (new, time) = (files.reference(inode, OpenMode::Write), Default::default());
        new.file().lock().buffer.add_changes(None, &Default::default(), time, time);
        files.mark_dirty(new.file());
        files.note_changes(&forgotten);
        assert_eq!(entries(), [Entry::Changes(inode, new.file().lock().changes())]);
    }

    /// If one file had two state objects, neither object would see the dirty bytes of the other.
    #[test]
    fn a_state_that_was_forgotten_does_not_take_its_successor_with_it() {
        let files = files(JournalLink::default());
        let old = files.reference(InodeId(7), OpenMode::Write).file().clone();
        assert!(files.get(InodeId(7)).is_none(), "nobody uses it, and the cluster does not know of it");
        let reference = files.reference(InodeId(7), OpenMode::Read);
        files.forget_if_idle(&old);
        assert!(
            Arc::ptr_eq(&files.get(InodeId(7)).unwrap(), reference.file()),
            "it was another one that was forgotten"
        );
        let time = Default::default();
        reference.file().lock().buffer.add_changes(None, &Default::default(), time, time);
        [&old, reference.file(), &old].into_iter().for_each(|file| files.mark_dirty(file));
        files.unmark_if_clean(&old);
        assert!(matches!(&files.dirty_files()[..], [listed] if Arc::ptr_eq(listed, reference.file())));
    }
}
