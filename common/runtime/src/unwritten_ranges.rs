//! Handles file ranges that never reached the disk because their first write-back failed. On Linux 7.3, ext4 fails
//! reads of such ranges with EIO until the file system is mounted again, and returns zeros after that. Recovery cannot
//! distinguish this EIO from a broken disk, so this module turns the ranges into holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use rustix::fs::FallocateFlags;

const FS_IOC_FIEMAP: libc::Ioctl = 0xC020_660B_u32 as libc::Ioctl;
/// The flag of an extent that has no disk blocks allocated yet.
const FIEMAP_EXTENT_DELALLOC: u32 = 0x4;
/// The number of extents that one ioctl requests.
const EXTENTS: usize = 64;

/// `struct fiemap`.
#[repr(C)]
#[derive(Default)]
struct Header {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved_64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

#[repr(C)]
struct Map {
    header: Header,
    extents: [Extent; EXTENTS],
}

/// Makes the unwritten ranges of a file read as zeros. The caller must have synced the file and dropped its cached
/// pages. Only ranges that are both unallocated and unreadable are changed. An allocated range is left unchanged even
/// if it is unreadable. In that case the disk itself has failed, and the range may become readable again.
pub(crate) fn clear(file: &File) -> io::Result<()> {
    let is_unreadable = |at| file.read_at(&mut [0], at).is_err_and(|error| error.raw_os_error() == Some(libc::EIO));
    for range in without_place(file).into_iter().filter(|range| is_unreadable(range.start)) {
        tracing::warn!(?range, "part of a file never reached the disk; it now reads as zeros");
        let writable = File::options().write(true).open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&writable, mode, range.start, range.end - range.start)?;
        writable.sync_data()?;
    }
    Ok(())
}

/// Returns the ranges that have no disk blocks allocated yet. The result is empty if the file system does not support
/// FIEMAP.
fn without_place(file: &File) -> Vec<Range<u64>> {
    let (mut ranges, mut start) = (Vec::new(), 0);
    loop {
        let header = Header { start, length: u64::MAX - start, extent_count: EXTENTS as u32, ..Default::default() };
        let mut map = Map { header, extents: [Extent::default(); EXTENTS] };
        // SAFETY: `map` has the layout that the kernel expects, and space for `extent_count` extents.
        if unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) } != 0 {
            return ranges;
        }
        let extents = &map.extents[..EXTENTS.min(map.header.mapped_extents as usize)];
        let range = |extent: &Extent| extent.logical..extent.logical + extent.length;
        ranges.extend(extents.iter().filter(|extent| extent.flags & FIEMAP_EXTENT_DELALLOC != 0).map(range));
        match extents.last().map(range) {
            Some(last) if last.end > start => start = last.end,
            _ => return ranges,
        }
    }
}
