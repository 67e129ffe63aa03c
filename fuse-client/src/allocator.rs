//! The client's memory allocator. It is mimalloc, because the C library's allocator would take a third of the client's
//! CPU time. Every open allocates and frees memory, and successive requests run on different threads.
//!
//! Very large blocks come directly from the kernel. The FUSE library allocates a zeroed buffer of over 16 MiB for each
//! thread, and uses at most one request's worth of it. mimalloc would clear a reused block, and so make it resident.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::{copy_nonoverlapping, null_mut, without_provenance_mut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mimalloc::MiMalloc;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

/// The size from which a block gets its own mapping, in bytes.
const MAPPED_BYTES: usize = 16 << 20;
/// The alignment that a mapping has on every architecture.
const MAPPING_ALIGNMENT: usize = 4096;

/// The blocks that have their own mappings.
struct Mappings {
    addresses: Vec<usize>,
    /// The number of bytes that are resident at the start of each block, if that is more than a page.
    resident: usize,
}

/// The locks of `parking_lot` allocate memory, so an allocator must not use them.
static MAPPINGS: Mutex<Mappings> = Mutex::new(Mappings { addresses: Vec::new(), resident: 0 });

fn mappings() -> MutexGuard<'static, Mappings> {
    MAPPINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The allocator.
#[derive(Debug)]
pub struct Allocator;

fn is_mapped(size: usize, alignment: usize) -> bool {
    size >= MAPPED_BYTES && alignment <= MAPPING_ALIGNMENT
}

/// Makes the request buffers of all present and future threads resident for requests with this much data.
///
/// A thread that has just been killed can still take a request from the kernel's queue, but the kernel no longer
/// handles its page faults. If the thread's buffer were not resident, the kernel would fail the request with EIO and
/// not keep it for a successor. Except for a WRITE, every request that a successor may repeat fits into one page.
pub(crate) fn expect_requests_with(data_bytes: usize) {
    let (mut mappings, bytes) = (mappings(), (data_bytes + MAPPING_ALIGNMENT).min(MAPPED_BYTES));
    if mappings.resident < bytes {
        mappings.resident = bytes;
        mappings.addresses.iter().for_each(|address| populate(*address, bytes));
    }
}

/// Makes the start of a block in [`MAPPINGS`] resident.
fn populate(address: usize, bytes: usize) {
    // SAFETY: The call changes no contents, so another thread may be using the block.
    let _ = unsafe { madvise(without_provenance_mut(address), bytes, Advice::LinuxPopulateWrite) };
}

/// Returns zeroed memory. Its start is resident ([`expect_requests_with`]), and the rest only once it is used.
#[cold]
fn map(size: usize) -> *mut u8 {
    // SAFETY: The kernel chooses an unused address.
    let mapping = unsafe { mmap_anonymous(null_mut(), size, ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE) };
    let Ok(block) = mapping.map(|address| address.cast::<u8>()) else { return null_mut() };
    // SAFETY: The mapping is writable and not empty.
    unsafe { block.write_volatile(0) };
    let mut mappings = mappings();
    // The list is small, so it comes from mimalloc.
    mappings.addresses.push(block.addr());
    populate(block.addr(), mappings.resident);
    block
}

// SAFETY: The layout of a block determines where the block comes from, and callers pass the same layout to free it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller meets the same requirements.
        if is_mapped(layout.size(), layout.align()) { map(layout.size()) } else { unsafe { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_mapped(layout.size(), layout.align()) {
            return map(layout.size());
        }
        // SAFETY: The caller meets the same requirements.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_mapped(layout.size(), layout.align()) {
            mappings().addresses.retain(|address| *address != block.addr());
            // SAFETY: `map` has returned this block with this size. If the call fails, the block merely leaks.
            let _ = unsafe { munmap(block.cast(), layout.size()) };
        } else {
            // SAFETY: mimalloc has returned this block.
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !is_mapped(layout.size().max(size), layout.align()) {
            // SAFETY: mimalloc has returned this block.
            return unsafe { MiMalloc.realloc(block, layout, size) };
        }
        // SAFETY: The caller guarantees that the new size forms a valid layout. The two blocks are distinct, and both
        // have at least the copied length.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                copy_nonoverlapping(block, new, layout.size().min(size));
                self.dealloc(block, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_contents_and_alignment_across_the_limit() {
        let sizes = [MAPPED_BYTES - 1, MAPPED_BYTES, MAPPED_BYTES + 1, MAPPED_BYTES, MAPPED_BYTES - 1, 1];
        for alignment in [MAPPING_ALIGNMENT, 2 * MAPPING_ALIGNMENT] {
            let layout = |size| Layout::from_size_align(size, alignment).unwrap();
            // SAFETY: Each access lies within the block's current size, and each call gets the current layout.
            unsafe {
                let mut block = Allocator.alloc_zeroed(layout(sizes[0]));
                for (mark, pair) in (1..).zip(sizes.windows(2)) {
                    let last = pair[0].min(pair[1]) - 1;
                    block.add(last).write(mark);
                    block = Allocator.realloc(block, layout(pair[0]), pair[1]);
                    assert_eq!((block.addr() % alignment, block.add(last).read()), (0, mark), "{pair:?}");
                }
                Allocator.dealloc(block, layout(1));
            }
        }
    }

    #[test]
    fn only_the_start_of_a_large_zeroed_block_is_resident_even_after_reuse() {
        let layout = Layout::from_size_align(MAPPED_BYTES, MAPPING_ALIGNMENT).unwrap();
        for _ in 0..3 {
            let mut resident = vec![0_u8; MAPPED_BYTES / MAPPING_ALIGNMENT];
            // SAFETY: The vector has an entry for each page of the block, and the block is freed with its layout.
            unsafe {
                let block = Allocator.alloc_zeroed(layout);
                assert_eq!(libc::mincore(block.cast(), MAPPED_BYTES, resident.as_mut_ptr()), 0);
                assert_eq!(resident[0] & 1, 1);
                // The first page may be a huge page.
                assert!(resident[512..].iter().all(|page| page & 1 == 0));
                assert_eq!(block.read(), 0);
                block.write_bytes(1, MAPPED_BYTES);
                Allocator.dealloc(block, layout);
            }
        }
    }
}
