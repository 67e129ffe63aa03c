//! The interface between the cache and its disk, so that tests and the simulation can replace the disk.

use std::fmt;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// The number of subdirectories over which the files are spread.
pub(super) const SUBDIRECTORIES: usize = 1024;
/// The unit in which the cache expects a file system to allocate space.
pub(super) const PAGE_BYTES: u64 = 4096;

/// The name of a cache file. Its first ten bits select the subdirectory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(pub(super) u128);

impl Name {
    pub(super) fn subdirectory(self) -> usize {
        (self.0 >> (u128::BITS - SUBDIRECTORIES.ilog2())) as usize
    }
}

/// Formats the file's path.
impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:03x}/{:032x}", self.subdirectory(), self.0)
    }
}

/// A cache file in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) name: Name,
    /// The allocated bytes.
    pub(super) bytes: u64,
    /// The modification time, on the clock of [`Disk::now`].
    pub(super) used: Duration,
}

/// The capacity of a disk in bytes or in inodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) total: u64,
    pub(super) free: u64,
}

pub(super) type OpenFile<'d> = Box<dyn DiskFile + 'd>;

/// The directory of a cache. Every call may block forever.
pub(super) trait Disk {
    /// Checks the directory, and creates it again if it was removed.
    fn check(&self) -> io::Result<()>;
    /// Checks that the disk can store data.
    fn probe(&self) -> io::Result<()>;
    /// Opens a file for reading, if it exists.
    fn open(&self, name: Name) -> io::Result<Option<OpenFile<'_>>>;
    /// Opens a file for writing, and creates it if necessary.
    fn create(&self, name: Name) -> io::Result<OpenFile<'_>>;
    /// Opens the ledger, and excludes all other users of the directory from it until the file is dropped.
    fn lock_ledger(&self, creates: bool) -> io::Result<Option<OpenFile<'_>>>;
    /// Lists the cache's own files in a subdirectory.
    fn list(&self, subdirectory: usize) -> io::Result<Vec<Listed>>;
    /// Describes a file, if it exists.
    fn find(&self, name: Name) -> io::Result<Option<Listed>>;
    /// Removes a file, if it exists.
    fn remove(&self, name: Name) -> io::Result<()>;
    /// Returns the capacity in bytes and in inodes.
    fn capacity(&self) -> io::Result<[Capacity; 2]>;
    /// Returns the time of day.
    fn now(&self) -> Duration;
}

/// An open file.
pub(super) trait DiskFile {
    /// Reads a range. The result is shorter only if the file ends.
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>>;
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Returns the modification time.
    fn used(&self) -> io::Result<Duration>;
    /// Sets the modification time to the present.
    fn touch(&self) -> io::Result<()>;
    /// Tells the kernel that it need not keep the pages of a range.
    fn drop_pages(&self, range: Range<u64>);
}

/// Reads never wait behind writes, because each kind has its own queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum Queue {
    Reads,
    Writes,
}

/// The first part of a job uses the disk, and must not use or drop any other descriptor. It therefore must not log or
/// wake a task. It returns the second part, which may do so.
pub(super) type Job = Box<dyn FnOnce(&dyn Disk) -> Completion + Send>;
pub(super) type Completion = Box<dyn FnOnce() + Send>;

/// Runs jobs on a disk.
pub(super) trait Executor: Send + Sync {
    /// Queues a job without blocking. A job that can never run is dropped.
    fn run(&self, queue: Queue, job: Job);
}
