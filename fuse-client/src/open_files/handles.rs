//! Numbers that the kernel holds for open files and directories.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_common::client::ClientError;
use cairn_common::protocol::FsError;
use cairn_common::protocol::metadata::OpenMode;
use parking_lot::{Mutex, RwLock};

use super::file_state::FileState;
use super::open_options::OpenOptions;
use super::references::OpenReference;
use crate::open_files::read_pattern::ReadPattern;

/// How the kernel's pages of a file are used by what is read and written through a handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KernelPages {
    /// Those that it has are good.
    Keep,
    /// It drops those that it has, and caches new ones.
    Renew,
    /// Every read and write comes here (mappings still have pages). No lease covers the file when it is
    /// opened, or one was recalled a moment ago: another mount uses it, too. Through its pages the kernel would read up
    /// to a length that it requests first, and it throws that answer away when the attributes are invalidated
    /// meanwhile. And a WRITE that waits for the other mount would hold pages that the other mount waits for.
    Bypass,
}

/// An open file of a program.
#[derive(Debug)]
pub struct FileHandle {
    reference: OpenReference,
    opened_to_append: bool,
    /// What the kernel does with pages for it.
    pub pages: KernelPages,
    /// Opened for writing: its close flushes.
    pub writable: bool,
    /// What is read through it changes the access time: opened without O_NOATIME.
    pub counts_accesses: bool,
    /// What is written through it is on stable storage when that returns. The mount sees to it where Linux does
    /// not: for copies, and for writes past its pages.
    pub synchronous: bool,
    /// What it reads, to read ahead.
    pub pattern: Mutex<ReadPattern>,
    reported_failures: AtomicU64,
}

impl FileHandle {
    /// A handle that reports failures from now on.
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

    /// What a program has open goes on in another core: `of` is the handle that it had.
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

    /// Whether it was opened with O_APPEND.
    pub fn opened_to_append(&self) -> bool {
        self.opened_to_append
    }

    /// The mode in which it keeps its file open.
    pub fn mode(&self) -> OpenMode {
        self.reference.mode()
    }

    /// The file.
    pub fn file(&self) -> &Arc<FileState> {
        self.reference.file()
    }

    /// A failure that this handle has not reported yet; each is answered once.
    pub fn unreported_failure(&self) -> Option<ClientError> {
        let (failures, last) = {
            let inner = self.file().lock();
            (inner.failures, inner.last_failure.clone())
        };
        let reported = self.reported_failures.swap(failures, Ordering::AcqRel);
        last.filter(|_| failures > reported)
    }
}

/// Handles by number. Numbers are never reused.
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
    /// Adds a handle; answers its number, and the handle.
    pub fn insert(&self, handle: T) -> (u64, Arc<T>) {
        let (number, handle) = (self.next.fetch_add(1, Ordering::Relaxed), Arc::new(handle));
        self.handles.write().insert(number, handle.clone());
        (number, handle)
    }

    /// The handle of a number.
    pub fn get(&self, number: u64) -> Result<Arc<T>, ClientError> {
        self.handles.read().get(&number).cloned().ok_or(ClientError::Fs(FsError::Stale))
    }

    /// Adds a handle with a number that another table gave it.
    pub fn insert_as(&self, number: u64, handle: Arc<T>) {
        self.next.fetch_max(number + 1, Ordering::Relaxed);
        self.handles.write().insert(number, handle);
    }

    /// Gives out no number that another table has given out.
    pub fn continue_behind(&self, other: &Self) {
        self.next.fetch_max(other.next.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// All handles, with their numbers.
    pub fn all(&self) -> Vec<(u64, Arc<T>)> {
        self.handles.read().iter().map(|(number, handle)| (*number, handle.clone())).collect()
    }

    /// Handles in use.
    pub fn count(&self) -> usize {
        self.handles.read().len()
    }

    /// Takes a handle out.
    pub fn remove(&self, number: u64) -> Option<Arc<T>> {
        self.handles.write().remove(&number)
    }
}
