//! The handles by which the kernel refers to open files and directories.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::cluster::ClientError;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::OpenMode;
use parking_lot::{Mutex, RwLock};

use super::file_state::FileState;
use super::open_options::OpenOptions;
use super::references::OpenReference;
use crate::open_files::read_pattern::ReadPattern;

/// The way in which reads and writes through a handle use the kernel's page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KernelPages {
    /// The cached pages are valid, and the kernel keeps them.
    Keep,
    /// The kernel drops the cached pages, and then caches pages again as they are read or written.
    Renew,
    /// Every read and write goes to the client, and only memory mappings use the page cache. This mode is used when
    /// another client is also using the file. The client assumes such use in two cases: the file's lease was recalled
    /// shortly before the open, or the client opens the file for writing without the exclusive lease. A mount with
    /// `strictatime` uses this mode for all files.
    ///
    /// The page cache would cause two problems for shared files. First, the kernel requests the file's length before a
    /// cached read, and discards the reply if the attributes are invalidated in the meantime. Second, a WRITE that
    /// waits for the other client would lock pages that the other client is waiting for.
    Bypass,
}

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
    pub pattern: Mutex<ReadPattern>,
    reported_failures: AtomicU64,
}

impl FileHandle {
    /// Creates a handle that reports only failures that occur from now on.
    pub fn new(reference: OpenReference, options: OpenOptions, pages: KernelPages) -> Self {
        let reported_failures = AtomicU64::new(reference.file().lock().failures);
        Self {
            reference,
            opened_to_append: options.append,
            pages,
            writable: options.write,
            counts_accesses: !options.no_atime,
            synchronous: options.synchronous,
            pattern: Mutex::default(),
            reported_failures,
        }
    }

    /// Creates the handle that replaces the handle `of` in a new session, after the old session has ended.
    pub fn inherited(reference: OpenReference, of: &Self) -> Self {
        let options = OpenOptions {
            write: of.writable,
            append: of.opened_to_append,
            no_atime: !of.counts_accesses,
            synchronous: of.synchronous,
            ..OpenOptions::default()
        };
        Self::new(reference, options, of.pages)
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

    /// Returns a failure that this handle has not reported yet. Each failure is returned only once.
    pub fn unreported_failure(&self) -> Option<ClientError> {
        let (failures, last) = {
            let inner = self.file().lock();
            (inner.failures, inner.last_failure.clone())
        };
        let reported = self.reported_failures.swap(failures, Ordering::AcqRel);
        last.filter(|_| failures > reported)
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

    /// Ensures that this table assigns no number that `other` has already assigned.
    pub fn continue_after(&self, other: &Self) {
        self.next.fetch_max(other.next.load(Ordering::Relaxed), Ordering::Relaxed);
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
