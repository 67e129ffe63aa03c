//! The interface between the block store and a disk, which is a directory of append-only segment files.
//! [`super::file_disk`] is the real implementation. Tests substitute a disk that loses unsynced data.
//!
//! Durability: written data is durable only after [`SegmentFile::sync_data`] has returned, and a new segment also needs
//! [`Disk::sync_directory`]. A failed sync must never simply be retried. After the failure, the kernel marks the
//! unwritten pages as clean, so the next sync succeeds without writing them. Reads keep returning the lost data until
//! the pages are evicted. [`SegmentFile::settle`] evicts the pages, so that recovery reads what is really on the disk.

use std::fmt;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::io::Errno;

/// The unit in which file systems free space, in bytes.
pub(super) const PAGE_BYTES: u64 = 4096;

/// The number of a segment file. Numbers count up from 1 and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The size and free space of the file system that contains a disk directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The size of the file system, in bytes.
    pub total_bytes: u64,
    /// The number of bytes that can still be written.
    pub free_bytes: u64,
    /// The identifier of the file system, or 0 if it is unknown. Two directories have the same identifier if and only
    /// if they are on the same file system.
    pub file_system: u64,
}

/// Returns whether an error is caused by this process or machine, for example by a lack of file descriptors, memory or
/// permission. Such an error says nothing about the data on the disk, so it never justifies discarding data.
pub fn is_shortage(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, OutOfMemory, PermissionDenied};
    matches!(error.kind(), Interrupted | OutOfMemory | PermissionDenied)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The segment files of one disk directory. All methods block on I/O.
pub trait Disk: Send + Sync + 'static {
    /// Returns the existing segments in ascending order.
    fn list(&self) -> io::Result<Vec<SegmentId>>;
    /// Creates an empty segment, which must not exist yet. The creation is durable after [`Disk::sync_directory`].
    fn create(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>>;
    /// Opens a segment.
    fn open(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>>;
    /// Opens a segment for another process to read. Fails with `Unsupported` if segments are not real files.
    fn share(&self, _segment: SegmentId) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Deletes a segment. The deletion is durable after [`Disk::sync_directory`].
    fn remove(&self, segment: SegmentId) -> io::Result<()>;
    /// Makes the creation and removal of segments durable.
    fn sync_directory(&self) -> io::Result<()>;
    /// Makes [`Disk::space`] reflect all completed writes and removals, even on a file system that updates its free
    /// space with a delay. The call may be slow.
    fn update_space(&self) {}
    /// Returns the size and free space of the file system.
    fn space(&self) -> io::Result<Space>;
    /// Returns whether punching a hole is known to free the pages that the hole covers. If the result is false, the
    /// full length of a segment counts as used until the segment is removed.
    fn holes_free_space(&self) -> bool {
        true
    }
    /// Returns the number of writes that the underlying device has completed for all processes, or `None` if the system
    /// does not report it.
    fn device_writes(&self) -> Option<u64> {
        None
    }
}

/// An open segment file. Reads may run concurrently with the single writer.
pub trait SegmentFile: Send + Sync + 'static {
    /// Returns the length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Returns the number of bytes allocated on the disk, which is less than the length if the file has holes.
    fn allocated(&self) -> io::Result<u64> {
        self.length()
    }
    /// Writes all of `pieces` at `offset`. After an error, any part of the data may have been written.
    fn write_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<()>;
    /// Works like [`Self::write_at`], but bypasses the page cache where that is possible. Returns the number of bytes
    /// that bypassed it. These bytes need [`Self::sync_data`] like all others.
    fn write_direct_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<u64> {
        self.write_at(offset, pieces).map(|()| 0)
    }
    /// Reads `length` bytes at `offset`. Returns fewer bytes only at the end of the file.
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Reads exactly `length` bytes at `offset` without waiting for the disk. Fails with `WouldBlock` if any of them
    /// are not in memory, in which case the kernel may begin to load them.
    fn read_cached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Makes everything written so far durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// Writes back the dirty pages that were left by a previous server process, and drops the file from the page cache.
    /// From then until the next write, reads return only data that is really on the disk.
    fn settle(&self) -> io::Result<()>;
    /// Hints that a range will be read soon.
    fn will_read(&self, offset: u64, length: u64);
    /// Truncates the file, and releases any space that was preallocated beyond its end.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Preallocates space without changing the length. This is only a hint.
    fn reserve(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Frees the space of a range, which then reads as zeros. Fails with `Unsupported` if the file system does not
    /// support holes.
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()>;
}
