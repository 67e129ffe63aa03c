//! The data of one file. It consists of the durable file in the backing directory, and a scratch file that holds
//! exactly the unsynced ranges. Reads merge the two. A sync copies the ranges to the durable file, and a power loss
//! copies only a random part of them.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rand::RngExt;
use rand::rngs::StdRng;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate};

use super::range_set::RangeSet;
use crate::oracle::listing::read_fully;

/// Bytes copied at once.
const COPY_BYTES: u64 = 1 << 20;
/// The next sync frees a scratch file to which more than this many bytes were written.
const SCRATCH_KEPT_BYTES: u64 = 16 << 20;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;
/// What the page cache writes back at once, in bytes.
const PAGE_BYTES: u64 = 4096;

/// Contents of a regular file.
pub(super) struct FileData {
    durable: File,
    scratch: Option<File>,
    scratch_folder: PathBuf,
    /// Ranges that are in the scratch file.
    dirty: RangeSet,
    /// Bytes of the durable file below this offset are visible; a truncation lowers it.
    visible: u64,
    size: u64,
    /// Bytes written to the scratch file since it was made.
    scratched: u64,
    /// The time of the last change to the data.
    pub(super) modified: SystemTime,
}

impl FileData {
    /// Wraps a durable file that has no unsynced changes.
    pub(super) fn new(durable: File, scratch_folder: PathBuf) -> io::Result<Self> {
        let metadata = durable.metadata()?;
        let (size, modified) = (metadata.len(), metadata.modified()?);
        let dirty = RangeSet::default();
        Ok(Self { durable, scratch: None, scratch_folder, dirty, visible: size, size, scratched: 0, modified })
    }

    /// Length as the running system sees it, in bytes.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the durable file, so that it can be linked to a name.
    pub(super) fn durable(&self) -> &File {
        &self.durable
    }

    /// Returns the number of bytes that a power loss could destroy.
    pub(super) fn dirty_bytes(&self) -> u64 {
        self.dirty.total()
    }

    /// Reads up to `length` bytes from `offset`.
    pub(super) fn read(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let end = self.size.min(offset.saturating_add(length));
        if offset >= end {
            return Ok(Vec::new());
        }
        let mut bytes = vec![0; (end - offset) as usize];
        let visible = end.min(self.visible);
        if offset < visible {
            read_fully(&self.durable, offset, &mut bytes[..(visible - offset) as usize])?;
        }
        if let Some(scratch) = &self.scratch {
            for range in self.dirty.within(offset..end) {
                let part = &mut bytes[(range.start - offset) as usize..(range.end - offset) as usize];
                part.fill(0);
                read_fully(scratch, range.start, part)?;
            }
        }
        Ok(bytes)
    }

    /// Writes bytes at `offset`.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.scratch()?.write_all_at(bytes, offset)?;
        let end = offset + bytes.len() as u64;
        self.dirty.insert(offset..end);
        self.size = self.size.max(end);
        self.scratched += bytes.len() as u64;
        self.modified = SystemTime::now();
        Ok(())
    }

    /// Cuts or extends the file.
    pub(super) fn truncate(&mut self, size: u64) {
        self.dirty.truncate(size);
        self.visible = self.visible.min(size);
        self.size = size;
        self.modified = SystemTime::now();
    }

    /// Makes a range read as zeros; the length stays.
    pub(super) fn zero(&mut self, range: Range<u64>) -> io::Result<()> {
        let range = range.start..range.end.min(self.size);
        if range.is_empty() {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(self.scratch()?, flags, range.start, range.end - range.start)?;
        self.dirty.insert(range);
        Ok(())
    }

    /// Extends the file to at least `size` (fallocate without KEEP_SIZE).
    pub(super) fn extend(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    /// fsync: everything becomes durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.apply_truncation()?;
        for range in self.dirty.all() {
            self.copy_to_durable(range)?;
        }
        self.durable.set_len(self.size)?;
        self.forget();
        Ok(())
    }

    /// Simulates a failed fsync as on Linux. No data is written, but the pages are marked clean, so the next fsync
    /// succeeds. Returns the offsets and contents of the pages that now exist only in the page cache.
    pub(super) fn fail_to_sync(&mut self) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let mut pages = Vec::new();
        for range in self.dirty.all() {
            let end = range.end.next_multiple_of(PAGE_BYTES);
            for at in (range.start / PAGE_BYTES * PAGE_BYTES..end).step_by(COPY_BYTES as usize) {
                pages.push((at, self.read(at, COPY_BYTES.min(end - at))?));
            }
        }
        self.apply_truncation()?;
        self.durable.set_len(self.size)?;
        self.forget();
        Ok(pages)
    }

    /// Simulates a power loss. Each unsynced sector or page survives with the probability `keep`, and so do a
    /// truncation and a new length. Returns the numbers of unsynced bytes that were kept and lost.
    pub(super) fn lose_power(&mut self, rng: &mut StdRng, keep: f64) -> io::Result<(u64, u64)> {
        let (mut kept, mut lost) = (0, 0);
        let unit = if rng.random_bool(0.5) { SECTOR_BYTES } else { PAGE_BYTES };
        if rng.random_bool(keep) {
            self.apply_truncation()?;
        }
        for range in self.dirty.all() {
            let mut at = range.start;
            while at < range.end {
                let end = range.end.min((at / unit + 1) * unit);
                if rng.random_bool(keep) {
                    self.copy_to_durable(at..end)?;
                    kept += end - at;
                } else {
                    lost += end - at;
                }
                at = end;
            }
        }
        if self.size > self.durable.metadata()?.len() && rng.random_bool(keep) {
            self.durable.set_len(self.size)?;
        }
        Ok((kept, lost))
    }

    fn scratch(&mut self) -> io::Result<&File> {
        if self.scratch.is_none() {
            self.scratch = Some(temporary_file(&self.scratch_folder)?);
        }
        Ok(self.scratch.as_ref().expect("the scratch file was just made"))
    }

    fn apply_truncation(&mut self) -> io::Result<()> {
        if self.visible < self.durable.metadata()?.len() {
            self.durable.set_len(self.visible)?;
        }
        Ok(())
    }

    fn copy_to_durable(&self, range: Range<u64>) -> io::Result<()> {
        let Some(scratch) = &self.scratch else { return Ok(()) };
        for at in range.clone().step_by(COPY_BYTES as usize) {
            let mut buffer = vec![0; COPY_BYTES.min(range.end - at) as usize];
            read_fully(scratch, at, &mut buffer)?;
            self.durable.write_all_at(&buffer, at)?;
        }
        Ok(())
    }

    fn forget(&mut self) {
        self.dirty.clear();
        self.visible = self.size;
        if self.scratched > SCRATCH_KEPT_BYTES {
            (self.scratch, self.scratched) = (None, 0);
        }
    }
}

/// A file without a name.
pub(super) fn temporary_file(folder: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(File::from(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?))
}
