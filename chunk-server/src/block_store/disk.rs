//! The seam between the block store and a disk: append-only segment files in one folder.
//! [`super::file_disk`] is the real one; tests put one in its place that loses what was not synced.
//!
//! Durability: nothing that is written is durable before [`SegmentFile::sync_data`] has returned,
//! and a new segment not before [`Disk::sync_folder`] has, too. A sync that failed once must never be
//! retried as if nothing had happened: the kernel calls the pages clean, so that the next sync succeeds
//! without writing them, and reads go on showing them until they are dropped. Hence [`SegmentFile::settle`].

use std::fmt;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::io::Errno;

/// Unit in which file systems give space back.
pub(super) const PAGE_BYTES: u64 = 4096;

/// Number of a segment file; they count up from 1 and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Size of the file system that a disk folder is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Its size in bytes.
    pub total_bytes: u64,
    /// Bytes that may still be written.
    pub free_bytes: u64,
    /// The same for all folders of one file system, and for no others; 0: not known.
    pub file_system: u64,
}

/// Whether an error is one of this process or machine (no descriptors, no memory, no permission): it says
/// nothing about what is on the disk, so nothing may be given up for it.
pub fn is_shortage(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, OutOfMemory, PermissionDenied};
    matches!(error.kind(), Interrupted | OutOfMemory | PermissionDenied)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The segment files of one disk folder. Calls block on IO.
pub trait Disk: Send + Sync + 'static {
    /// Segments that exist, in order.
    fn list(&self) -> io::Result<Vec<SegmentId>>;
    /// Makes an empty segment; it must not exist. Durable after [`Disk::sync_folder`].
    fn create(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>>;
    /// Opens a segment.
    fn open(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>>;
    /// Opens a segment for another process to read. `Unsupported` where it is no file.
    fn share(&self, _segment: SegmentId) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Deletes a segment. Durable after [`Disk::sync_folder`].
    fn remove(&self, segment: SegmentId) -> io::Result<()>;
    /// Makes creations and removals durable.
    fn sync_folder(&self) -> io::Result<()>;
    /// Makes [`Disk::space`] include all writes and removals so far, on a file system that counts them late. It may be slow.
    fn update_space(&self) {}
    /// Asks the file system for its size.
    fn space(&self) -> io::Result<Space>;
    /// Whether a hole is known to free the pages that it covers. If not, a segment counts with its whole length until
    /// it is removed.
    fn holes_free_space(&self) -> bool {
        true
    }
    /// Writes that the device below it has carried out so far, for whomever. None where the system does not tell.
    fn device_writes(&self) -> Option<u64> {
        None
    }
}

/// One open segment file. Reads run beside the one writer.
pub trait SegmentFile: Send + Sync + 'static {
    /// Length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Bytes that it takes on the disk: less than its length where it has holes.
    fn allocated(&self) -> io::Result<u64> {
        self.length()
    }
    /// Writes all the bytes at `offset`. After an error any part of them may have been written.
    fn write_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<()>;
    /// Reads up to `length` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Makes everything written so far durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// Writes out what an earlier process left behind and forgets what is in memory: what is read from now on
    /// is on the disk, until something is written.
    fn settle(&self) -> io::Result<()>;
    /// Says that a range will be read soon; only a hint.
    fn will_read(&self, offset: u64, length: u64);
    /// Cuts the file, and gives back space that was reserved behind its end.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Reserves space without changing the length; only a hint.
    fn reserve(&self, offset: u64, length: u64) -> io::Result<()>;
    /// Gives the space of a range back; it reads as zeros afterwards. `Unsupported` where the file system knows
    /// no holes.
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()>;
}
