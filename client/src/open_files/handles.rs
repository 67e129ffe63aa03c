//! The handles by which the kernel refers to open files and directories.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::OpenMode;
use parking_lot::RwLock;

use super::failures::Failures;
use super::file_state::FileState;
use super::open_options::OpenOptions;
use super::references::{OpenFiles, OpenReference};
use super::unreported_losses::is_loss;
use crate::calls::context::{self, UNKNOWN_ID};
use crate::cluster::ClientError;
use crate::handover::{Entry, KernelPages, SavedHandle};
use crate::open_files::read_ahead::Streams;

/// A file that an application has open.
#[derive(Debug)]
pub struct FileHandle {
    reference: OpenReference,
    opened_to_append: bool,
    /// The way in which this handle uses the kernel's page cache.
    pub pages: KernelPages,
    /// Whether the file was opened for writing, in which case a close may flush the file.
    pub writable: bool,
    /// Whether reads through this handle update the access time. This is true unless the file was opened with
    /// O_NOATIME.
    pub counts_accesses: bool,
    /// Whether writes through this handle must be on stable storage when they return. Linux does not ensure this for
    /// `copy_file_range` or for writes that bypass the page cache, so the client syncs in those cases.
    pub synchronous: bool,
    /// The handle's recent reads, which control read-ahead.
    pub streams: Streams,
    reported_failures: AtomicU64,
    user: AtomicU32,
    /// Whether an application has closed a descriptor of this open file.
    has_seen_close: AtomicBool,
    /// The number under which the journal has this handle.
    number: AtomicU64,
}

impl FileHandle {
    /// Creates a handle that reports only failures that occur from now on.
    pub fn new(reference: OpenReference, options: OpenOptions, pages: KernelPages, user: Option<u32>) -> Self {
        let handle = Self::with(reference, options, pages, pages == KernelPages::Keep);
        handle.set_user(user);
        handle
    }

    fn with(reference: OpenReference, options: OpenOptions, pages: KernelPages, keeps_pages: bool) -> Self {
        let reported_failures = {
            let mut inner = reference.file().lock();
            inner.pages.opened(keeps_pages, options.write, options.append);
            AtomicU64::new(inner.failures.count())
        };
        Self {
            reference,
            opened_to_append: options.append,
            pages,
            writable: options.write,
            counts_accesses: !options.no_atime,
            synchronous: options.synchronous,
            streams: Streams::default(),
            reported_failures,
            user: AtomicU32::new(UNKNOWN_ID),
            has_seen_close: AtomicBool::new(false),
            number: AtomicU64::new(0),
        }
    }

    /// Recreates a handle that an earlier session or an earlier process has given to the kernel.
    pub(crate) fn restore(files: &Arc<OpenFiles>, saved: &SavedHandle) -> Self {
        let SavedHandle { number, inode, write, append, no_atime, synchronous, pages, reported_failures, user, .. } =
            *saved;
        let options = OpenOptions { write, append, no_atime, synchronous, ..OpenOptions::default() };
        let mut handle = Self::with(files.reference(inode, options.mode()), options, pages, true);
        (handle.number, handle.reported_failures) = (number.into(), reported_failures.into());
        handle.set_user(user);
        if saved.is_lone {
            handle.reference.count_as_reader();
        }
        // The predecessor may have seen a close.
        handle.note_close();
        handle
    }

    /// Returns what a successor needs to recreate this handle.
    pub(crate) fn save(&self, number: u64) -> SavedHandle {
        SavedHandle {
            number,
            inode: self.file().inode,
            write: self.writable,
            append: self.opened_to_append,
            no_atime: !self.counts_accesses,
            synchronous: self.synchronous,
            pages: self.pages,
            reported_failures: self.reported_failures.load(Ordering::Acquire),
            user: self.user(),
            is_lone: self.reference.counts_as_reader(),
        }
    }

    /// Returns the user who has opened the file. It is unknown if another user has requested a lock through the handle.
    pub(crate) fn user(&self) -> Option<u32> {
        Some(self.user.load(Ordering::Relaxed)).filter(|user| *user != UNKNOWN_ID)
    }

    pub(crate) fn set_user(&self, user: Option<u32>) {
        self.user.store(user.unwrap_or(UNKNOWN_ID), Ordering::Relaxed);
    }

    /// Records that a user requests a lock through this handle.
    pub(crate) fn note_locker(&self, user: Option<u32>) {
        if self.user().is_some_and(|opener| Some(opener) != user) {
            self.set_user(None);
            self.update_journal();
        }
    }

    fn update_journal(&self) {
        self.reference.journal().update(Entry::Handle(self.save(self.number.load(Ordering::Relaxed))));
    }

    /// Adds this new handle to the journal.
    pub(crate) fn enter_in_journal(&self, number: u64) {
        self.number.store(number, Ordering::Relaxed);
        self.reference.journal().put(Entry::Handle(self.save(number)));
    }

    /// Records that an application has closed a descriptor of this open file, which may have been the last one.
    pub fn note_close(&self) {
        self.has_seen_close.store(true, Ordering::Release);
    }

    /// Returns whether the release of this handle may be on its way.
    pub(crate) fn may_be_closed(&self) -> bool {
        self.has_seen_close.load(Ordering::Acquire)
    }

    /// Returns the reference that keeps the file open.
    pub(crate) fn reference(&self) -> &OpenReference {
        &self.reference
    }

    /// Returns whether the file was opened with O_APPEND.
    pub fn opened_to_append(&self) -> bool {
        self.opened_to_append
    }

    /// Returns the mode in which the handle keeps its file open.
    pub fn mode(&self) -> OpenMode {
        self.reference.mode()
    }

    /// Returns the state of the file.
    pub fn file(&self) -> &Arc<FileState> {
        self.reference.file()
    }

    /// Returns a failure that no fsync of this handle has reported yet. If the failure is older than the handle, it
    /// counts until an fsync of any handle has reported it, and for an affected user until an fsync of that user has.
    pub(crate) fn pending_failure(&self) -> Option<ClientError> {
        let is_unreported = self.reference.losses().concerns(self.file().inode, self.user());
        self.file().lock().failures.to_report(self.reported_failures.load(Ordering::Acquire), is_unreported)
    }

    /// Fails if the file has a [pending failure](Self::pending_failure) that root has not cleared. A change through this
    /// handle would otherwise build on changes that are lost.
    pub(crate) fn check_intact(&self) -> Result<(), ClientError> {
        let is_unreported = self.reference.losses().concerns(self.file().inode, self.user());
        let failures = &self.file().lock().failures;
        failures.to_report(self.known_failures(failures), is_unreported).map_or(Ok(()), Err)
    }

    /// Returns the number of the file's failures that do not stop this handle.
    fn known_failures(&self, failures: &Failures) -> u64 {
        self.reported_failures.load(Ordering::Acquire).max(failures.cleared())
    }

    /// Fails if changes were lost while this handle was open, and no fsync of the handle has reported that. An
    /// application that locks or empties a file assumes that its own earlier changes are in place.
    pub(crate) fn check_own_losses(&self) -> Result<(), ClientError> {
        let failures = &self.file().lock().failures;
        failures.since(self.known_failures(failures)).filter(is_loss).map_or(Ok(()), Err)
    }

    /// Works like [`Self::pending_failure`], and records that the failure has been reported to the caller.
    pub(crate) fn take_failure(&self) -> Option<ClientError> {
        // A user who syncs through a descriptor also acts for its opener, whose loss would otherwise stop every write.
        let take = |user| self.reference.losses().take(self.file().inode, user);
        let is_unreported = take(self.user()) | context::user().is_some_and(|caller| take(Some(caller)));
        let failures = &self.file().lock().failures;
        failures.to_report(self.reported_failures.swap(failures.count(), Ordering::AcqRel), is_unreported)
    }

    /// Records in the journal which failures this handle has reported, so that a successor does not report them again.
    pub fn note_reported_failures(&self) {
        self.update_journal();
        self.reference.losses().note_reported(self.file().inode);
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        self.file().lock().pages.closed(self.writable, self.opened_to_append);
    }
}

/// A table of handles, indexed by number. Numbers are never reused.
#[derive(Debug)]
pub struct HandleTable<T> {
    handles: RwLock<HashMap<u64, Arc<T>>>,
    next: AtomicU64,
}

impl<T> Default for HandleTable<T> {
    fn default() -> Self {
        Self { handles: RwLock::default(), next: AtomicU64::new(1) }
    }
}

impl<T> HandleTable<T> {
    /// Adds a handle, and returns its number together with the handle.
    pub fn insert(&self, handle: T) -> (u64, Arc<T>) {
        let (number, handle) = (self.next.fetch_add(1, Ordering::Relaxed), Arc::new(handle));
        self.handles.write().insert(number, handle.clone());
        (number, handle)
    }

    /// Returns the handle with this number.
    pub fn get(&self, number: u64) -> Result<Arc<T>, ClientError> {
        self.handles.read().get(&number).cloned().ok_or(ClientError::Fs(FsError::Stale))
    }

    /// Adds a handle under the number that the handle had in another table.
    pub fn insert_as(&self, number: u64, handle: Arc<T>) {
        self.next.fetch_max(number + 1, Ordering::Relaxed);
        self.handles.write().insert(number, handle);
    }

    /// Returns the number of the next handle.
    pub fn next_number(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Ensures that this table assigns no number below `next`, because another table has assigned those numbers.
    pub fn continue_at(&self, next: u64) {
        self.next.fetch_max(next, Ordering::Relaxed);
    }

    /// Returns all handles with their numbers.
    pub fn all(&self) -> Vec<(u64, Arc<T>)> {
        self.handles.read().iter().map(|(number, handle)| (*number, handle.clone())).collect()
    }

    /// Returns the number of handles in use.
    pub fn count(&self) -> usize {
        self.handles.read().len()
    }

    /// Removes a handle and returns it.
    pub fn remove(&self, number: u64) -> Option<Arc<T>> {
        self.handles.write().remove(&number)
    }
}
