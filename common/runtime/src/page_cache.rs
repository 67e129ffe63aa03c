//! Ensures that crash recovery reads what is on disk, and not what is only in the page cache.
//!
//! When Linux fails to write back a page, it reports the error to one fsync and then marks the page clean. The next
//! fsync succeeds without writing anything, and reads keep returning bytes that never reached the disk. If an earlier
//! process may have encountered such an error, neither a successful sync nor a successful read proves that data is
//! durable.
//!
//! [`settle`] forces later reads of a file to match the disk. Data that is read *after* the call is durable, provided
//! that nothing has been written since. Call it before recovery relies on a file:
//!
//! ```no_run
//! # fn main() -> std::io::Result<()> {
//! let file = std::fs::File::open("segment")?;
//! cairn_runtime::page_cache::settle(&file)?; // one file
//! cairn_runtime::page_cache::settle_folder("database".as_ref())?; // all files of a database, before it is opened
//! # Ok(())
//! # }
//! ```
//!
//! This does not repair anything. The bytes of a failed write are lost, and recovery finds the previous content or
//! zeros. A running process must also treat a failed fsync as permanent. It must assume that all data written since the
//! last successful fsync may be lost, even if later fsyncs succeed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, OFlags};

use crate::unwritten_ranges;

/// The number of bytes that are checked for cached pages at once.
const WINDOW_BYTES: usize = 64 << 20;
/// The number of bytes that are compared with the disk at once.
const COMPARE_BYTES: usize = 1 << 20;
/// The alignment of buffers and offsets for direct I/O, in bytes. No disk requires more.
const DIRECT_ALIGN: usize = 64 << 10;
/// The number of attempts to drop the cached pages. A page cannot be dropped while another process is reading it.
const ATTEMPTS: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// File systems whose only storage is memory: `tmpfs` and `ramfs`.
const IN_MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];

/// Writes back the dirty pages of a file, drops its cached pages, and verifies that any remaining pages match the disk.
/// After it returns `Ok`, reads return what would survive a power failure.
///
/// The cost is one fdatasync, and data must be read from disk again afterward. The file may be open read-only, but the
/// caller must own it or have write permission. Otherwise Linux does not reveal which pages are cached.
pub fn settle(file: &File) -> io::Result<()> {
    if let Err(error) = file.sync_data() {
        // The error may be transient. It may also belong to a write of an earlier process, which died before the kernel
        // reported the error. The pages that could not be written are dropped below. The disk counts as unusable only
        // if the error recurs.
        tracing::warn!(%error, "cannot write back a file; using the contents that are on disk");
        file.sync_data()?;
    }
    // An in-memory file system has no disk to compare with.
    if IN_MEMORY.contains(&(rustix::fs::fstatfs(file)?.f_type as u64)) {
        return Ok(());
    }
    let mut differing = 0;
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            std::thread::sleep(RETRY_DELAY);
        }
        rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?;
        unwritten_ranges::clear(file)?;
        differing = unlike_the_disk(file)?;
        if differing == 0 {
            return Ok(());
        }
    }
    Err(io::Error::new(
        io::ErrorKind::ResourceBusy,
        format!(
            "{differing} bytes in the page cache differ from the disk, and another process keeps them cached: stop \
             the process that has the file open (see fuser(1)), or restart this machine"
        ),
    ))
}

/// Calls [`settle`] on every file in a directory, without descending into subdirectories. Succeeds if the directory
/// does not exist. No process may have the files open for writing, so call this before opening a database.
pub fn settle_folder(directory: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let path = entry.path();
            let within = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            File::open(&path).and_then(|file| settle(&file)).map_err(within)?;
        }
    }
    // Also sync the directory entries that a process may have created just before it was killed.
    File::open(directory)?.sync_all()
}

/// Returns the number of cached bytes that differ from the disk.
fn unlike_the_disk(file: &File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let mut direct = None;
    let mut differing = 0;
    let mut at = 0;
    while at < length {
        let window = (length - at).min(WINDOW_BYTES as u64) as usize;
        for piece in cached_pieces(file, at, window)? {
            let direct = match &direct {
                Some(direct) => direct,
                None => match reopen_direct(file)? {
                    Some(opened) => direct.insert(opened),
                    // This file system does not support direct I/O.
                    None => return Ok(0),
                },
            };
            differing += differing_bytes(file, direct, piece)?;
        }
        at += window as u64;
    }
    Ok(differing)
}

/// Returns the size of a page of memory.
pub fn page_bytes() -> usize {
    // SAFETY: `sysconf` only returns a value and has no preconditions. Linux always defines this one.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// Returns the offsets of the pieces of the given file range that contain cached pages. Each piece is [`COMPARE_BYTES`]
/// long.
fn cached_pieces(file: &File, at: u64, length: usize) -> io::Result<Vec<u64>> {
    let page = page_bytes();
    let mut pages = vec![0_u8; length.div_ceil(page)];
    let offset = libc::off_t::try_from(at).map_err(io::Error::other)?;
    // SAFETY: the mapping is created here, is never read or written, and is unmapped before other code can learn its
    // address. `pages` has one byte for each page of the mapping.
    let answer = unsafe {
        let mapping =
            libc::mmap(std::ptr::null_mut(), length, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), offset);
        if mapping == libc::MAP_FAILED {
            let error = io::Error::last_os_error();
            // A file that cannot be mapped has no cached pages.
            return if error.raw_os_error() == Some(libc::ENODEV) { Ok(Vec::new()) } else { Err(error) };
        }
        let answer = match libc::mincore(mapping, length, pages.as_mut_ptr()) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        };
        libc::munmap(mapping, length);
        answer
    };
    answer?;
    let pieces = pages.chunks(COMPARE_BYTES / page).enumerate();
    let cached = pieces.filter(|(_, pages)| pages.iter().any(|page| page & 1 != 0));
    Ok(cached.map(|(piece, _)| at + (piece * COMPARE_BYTES) as u64).collect())
}

/// Reopens the file for direct I/O. Returns `None` if the file system does not support direct I/O.
fn reopen_direct(file: &File) -> io::Result<Option<File>> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    match File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path) {
        Ok(direct) => Ok(Some(direct)),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the number of bytes in a piece that differ between the page cache and the disk.
fn differing_bytes(cached: &File, direct: &File, at: u64) -> io::Result<u64> {
    let mut room = vec![0; COMPARE_BYTES + DIRECT_ALIGN];
    let start = room.as_ptr().align_offset(DIRECT_ALIGN);
    let on_disk = &mut room[start..start + COMPARE_BYTES];
    let on_disk_bytes = match direct.read_at(on_disk, at) {
        // Some file systems reject direct I/O only when the file is read, not when it is opened.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(0),
        read => read?,
    };
    let mut in_memory = vec![0; on_disk_bytes];
    cached.read_exact_at(&mut in_memory, at)?;
    Ok(on_disk.iter().zip(&in_memory).filter(|(disk, memory)| disk != memory).count() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_cached_pages(file: &File) -> bool {
        let length = file.metadata().unwrap().len() as usize;
        !cached_pieces(file, 0, length).unwrap().is_empty()
    }

    /// Returns whether the test runs on an in-memory file system.
    fn is_in_memory(file: &File) -> bool {
        IN_MEMORY.contains(&(rustix::fs::fstatfs(file).unwrap().f_type as u64))
    }

    #[test]
    fn pages_are_dropped_and_bytes_stay() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let content: Vec<u8> = (0..5_000_123_u32).map(|n| (n % 251) as u8).collect();
        std::fs::write(&path, &content).unwrap();
        let file = File::open(&path).unwrap();
        assert!(has_cached_pages(&file), "just written");
        settle(&file).unwrap();
        assert!(!has_cached_pages(&file) || is_in_memory(&file));
        assert_eq!(std::fs::read(&path).unwrap(), content);
        settle_folder(directory.path()).unwrap();
        assert!(!has_cached_pages(&file) || is_in_memory(&file));
        settle_folder(&directory.path().join("absent")).unwrap();
    }

    #[test]
    fn pages_that_another_keeps_are_compared() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, vec![7; 3 << 20]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let length = 3 << 20;
        // SAFETY: only this test uses the mapping, and it has the same length as the file.
        let mapping = unsafe {
            let mapping = libc::mmap(
                std::ptr::null_mut(),
                length,
                libc::PROT_READ,
                libc::MAP_SHARED | libc::MAP_POPULATE,
                file.as_raw_fd(),
                0,
            );
            assert_ne!(mapping, libc::MAP_FAILED);
            mapping
        };
        assert!(has_cached_pages(&file));
        settle(&file).unwrap();
        assert!(has_cached_pages(&file), "they are mapped, and what the disk has");
        // SAFETY: the mapping was created above, and nothing else uses it.
        assert_eq!(unsafe { libc::munmap(mapping, length) }, 0);
    }
}
