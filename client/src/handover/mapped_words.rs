//! A file in memory, mapped as an array of atomic words. A store takes effect at once and needs no system call, and it
//! survives the death of the process if another process holds the file.

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::sync::atomic::AtomicU64;

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap, munmap};

/// The mapping. Only the pages that are accessed use memory.
#[derive(Debug)]
pub(super) struct MappedWords {
    start: NonNull<AtomicU64>,
    count: usize,
}

// SAFETY: The mapping is accessed only through atomics, and any thread may unmap it.
unsafe impl Send for MappedWords {}
// SAFETY: See above.
unsafe impl Sync for MappedWords {}

impl MappedWords {
    /// Maps `count` words at a page boundary of a file, which must contain them and must never shrink.
    pub(super) fn of(file: &File, offset: u64, count: usize) -> io::Result<Self> {
        let (bytes, access) = (count * size_of::<u64>(), ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: The kernel chooses the address, so the mapping replaces no memory.
        let start = unsafe { mmap(ptr::null_mut(), bytes, access, MapFlags::SHARED, file, offset) }?;
        let start = NonNull::new(start.cast()).ok_or_else(|| io::Error::other("the mapping has address 0"))?;
        Ok(Self { start, count })
    }

    /// Returns the memory of whole pages to the system. Their words are undefined afterwards.
    pub(super) fn discard(&self, first: usize, count: usize) {
        let words = &self[first..][..count];
        // SAFETY: The range lies within the mapping, and the call changes it only as stores to its atomic words would.
        // After a failure, the pages merely stay in memory.
        let _ = unsafe { madvise(words.as_ptr().cast_mut().cast(), size_of_val(words), Advice::LinuxRemove) };
    }
}

impl Deref for MappedWords {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        // SAFETY: The mapping is aligned to a page, has `count` words, and exists as long as `self`. Every bit pattern
        // is a valid word, and atomics allow other processes to change the words.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.count) }
    }
}

impl Drop for MappedWords {
    fn drop(&mut self) {
        // SAFETY: This is the range that `of` has mapped, and no reference to it outlives `self`. The call fails only
        // for an invalid range.
        let _ = unsafe { munmap(self.start.as_ptr().cast(), self.count * size_of::<u64>()) };
    }
}
