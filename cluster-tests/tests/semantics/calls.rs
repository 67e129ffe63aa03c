//! System calls that several groups of tests make directly.

use std::fs::File;
use std::mem::MaybeUninit;

use rustix::fs::{FileType, RawDir, copy_file_range};
use rustix::io::Errno;

/// The size of the buffer that the C library passes to `getdents64`.
pub(crate) const LISTING_BYTES: usize = 32 << 10;

/// An entry of a listing.
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) kind: FileType,
    pub(crate) inode: u64,
    /// The position after this entry.
    pub(crate) behind: u64,
}

/// Returns the result of a single `getdents64` with a buffer of `room` bytes. It is empty at the end of the listing.
pub(crate) fn next_entries(directory: &File, room: usize) -> Result<Vec<Entry>, Errno> {
    let mut buffer = vec![MaybeUninit::uninit(); room];
    let (mut reader, mut entries) = (RawDir::new(directory, &mut buffer), Vec::new());
    while let Some(entry) = reader.next().transpose()? {
        let name = entry.file_name().to_string_lossy().into_owned();
        entries.push(Entry { name, kind: entry.file_type(), inode: entry.ino(), behind: entry.next_entry_cookie() });
        if reader.is_buffer_empty() {
            break;
        }
    }
    Ok(entries)
}

/// Reads a listing to its end, and returns the entries in the order of their names. A single `getdents64` may return
/// fewer entries than fit into its buffer.
pub(crate) fn remaining_entries(directory: &File) -> Result<Vec<Entry>, Errno> {
    let mut entries = Vec::new();
    while let some = next_entries(directory, LISTING_BYTES)?
        && !some.is_empty()
    {
        entries.extend(some);
    }
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}

/// Calls `copy_file_range` until it has copied `length` bytes or the source ends. Returns the number of bytes copied.
pub(crate) fn copy_fully(source: &File, mut from: u64, target: &File, mut to: u64, length: u64) -> Result<u64, Errno> {
    let mut copied = 0;
    while copied < length {
        match copy_file_range(source, Some(&mut from), target, Some(&mut to), (length - copied) as usize)? {
            0 => break,
            step => copied += step as u64,
        }
    }
    Ok(copied)
}
