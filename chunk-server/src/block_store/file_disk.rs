//! Implements [`Disk`] on a directory of a local file system. It does not cache data, retry syncs or interpret the
//! record format.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use cairn_runtime::backing_device::BackingDevice;
use cairn_runtime::page_cache;
use rustix::fs::{Advice, FallocateFlags, FsWord};
use rustix::io::ReadWriteFlags;

use super::direct_io::{DirectWriter, TMPFS, part};
use super::disk::{Disk, PAGE_BYTES, SegmentFile, SegmentId, Space};

/// The maximum number of buffers in one pwritev call (IOV_MAX on Linux).
const MAX_PIECES: usize = 1024;

/// The unit of `st_blocks`, in bytes.
const STAT_BLOCK_BYTES: u64 = 512;

/// The position of the count of completed writes in a block device's `stat` file.
const WRITES_FIELD: usize = 4;

/// The file that contains a unique ID for the current boot of the kernel.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The type numbers (`linux/magic.h`) of ext4, XFS and tmpfs. When a hole is punched, these file systems free exactly
/// the blocks that the hole covers. Other file systems may free less, and no system call reveals how a file system
/// behaves. For example, btrfs keeps an extent while any part of the extent is in use, even though `st_blocks`
/// decreases.
const EXACT_HOLES: [FsWord; 3] = [0xEF53, 0x5846_5342, TMPFS];

/// A directory of segment files. Each file is named after its segment number, in 16 hexadecimal digits.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    backing: OnceLock<Backing>,
    direct: Arc<DirectWriter>,
}

/// Properties of the storage that contains the directory.
#[derive(Debug)]
struct Backing {
    /// See [`Space::file_system`].
    file_system: u64,
    /// The files that contain the I/O counters of the underlying block devices.
    counters: Vec<PathBuf>,
    holes_free_space: bool,
}

impl FileDisk {
    /// Creates a disk for an existing directory.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_path_buf(),
            backing: OnceLock::new(),
            direct: Arc::new(DirectWriter::new(directory)),
        }
    }

    fn backing(&self) -> io::Result<&Backing> {
        if let Some(backing) = self.backing.get() {
            return Ok(backing);
        }
        let (device, stat) = (BackingDevice::of(&self.directory)?, rustix::fs::statfs(&self.directory)?);
        Ok(self.backing.get_or_init(|| Backing {
            file_system: file_system(device.number()),
            counters: device.block_devices().iter().map(|device| device.join("stat")).collect(),
            holes_free_space: EXACT_HOLES.contains(&stat.f_type) && stat.f_bsize as u64 <= PAGE_BYTES,
        }))
    }

    fn path(&self, segment: SegmentId) -> PathBuf {
        self.directory.join(format!("{segment}.segment"))
    }
}

impl Disk for FileDisk {
    fn list(&self) -> io::Result<Vec<SegmentId>> {
        let mut segments = Vec::new();
        for entry in std::fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(".segment"));
            if let Some(number) = number.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
                segments.push(SegmentId(number));
            }
        }
        segments.sort_unstable();
        Ok(segments)
    }

    fn create(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(self.path(segment))?;
        Ok(Arc::new(FileSegment { file, direct: self.direct.clone() }))
    }

    fn open(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(segment))?;
        Ok(Arc::new(FileSegment { file, direct: self.direct.clone() }))
    }

    fn share(&self, segment: SegmentId) -> io::Result<OwnedFd> {
        Ok(File::open(self.path(segment))?.into())
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        std::fs::remove_file(self.path(segment))
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }

    fn update_space(&self) {
        // Without syncfs, btrfs accounts for writes and removals only at its next transaction commit, by default up to
        // 30 s later. An fdatasync is not enough.
        if self.holes_free_space() {
            return;
        }
        if let Err(error) = File::open(&self.directory).and_then(|directory| Ok(rustix::fs::syncfs(directory)?)) {
            tracing::debug!(%error, "cannot sync the file system");
        }
    }

    fn space(&self) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(&self.directory)?;
        Ok(Space {
            total_bytes: stat.f_blocks * stat.f_frsize,
            free_bytes: stat.f_bavail * stat.f_frsize,
            file_system: self.backing()?.file_system,
        })
    }

    fn holes_free_space(&self) -> bool {
        self.backing().is_ok_and(|backing| backing.holes_free_space)
    }

    fn device_writes(&self) -> Option<u64> {
        let writes = |counters: &PathBuf| -> Option<u64> {
            std::fs::read_to_string(counters).ok()?.split_whitespace().nth(WRITES_FIELD)?.parse().ok()
        };
        self.backing().ok()?.counters.iter().filter_map(writes).reduce(u64::saturating_add)
    }
}

/// Derives a file system identifier from the boot ID and a device number. A device number is meaningful only within one
/// running kernel, and the boot ID identifies that kernel. The boot ID also lets servers in different containers on one
/// kernel detect that they share a file system.
fn file_system(device: u64) -> u64 {
    let Ok(boot) = std::fs::read(BOOT_ID) else { return 0 };
    let hash = blake3::Hasher::new().update(&boot).update(&device.to_le_bytes()).finalize();
    let mut number = [0; 8];
    number.copy_from_slice(&hash.as_bytes()[..8]);
    u64::from_le_bytes(number)
}

/// An open segment file.
#[derive(Debug)]
struct FileSegment {
    file: File,
    direct: Arc<DirectWriter>,
}

impl SegmentFile for FileSegment {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn allocated(&self) -> io::Result<u64> {
        let metadata = self.file.metadata()?;
        // Space that is preallocated beyond the end of the file does not count as used.
        Ok(metadata.len().min(metadata.blocks() * STAT_BLOCK_BYTES))
    }

    fn write_at(&self, mut offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        let mut pieces: Vec<IoSlice<'_>> = pieces.to_vec();
        let mut left = pieces.as_mut_slice();
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            match rustix::io::pwritev(&self.file, &left[..left.len().min(MAX_PIECES)], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut left, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn write_direct_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<u64> {
        let direct = self.direct.write_middle(&self.file, offset, pieces);
        self.write_at(offset, &part(pieces, 0..direct.start))?;
        self.write_at(offset + direct.end as u64, &part(pieces, direct.end..usize::MAX))?;
        Ok(direct.len() as u64)
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = offset + bytes.len() as u64;
            let before = bytes.len();
            match rustix::io::pread(&self.file, rustix::buffer::spare_capacity(&mut bytes), at) {
                Ok(0) => break,
                Ok(_) => debug_assert!(bytes.len() > before),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The buffer's capacity may exceed `length`, so the read may have returned too many bytes.
        bytes.truncate(length);
        Ok(bytes)
    }

    fn read_cached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let read = rustix::io::preadv2(&self.file, &mut [IoSliceMut::new(&mut bytes)], offset, ReadWriteFlags::NOWAIT)?;
        if read == length { Ok(bytes) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn settle(&self) -> io::Result<()> {
        page_cache::settle(&self.file)
    }

    fn will_read(&self, offset: u64, length: u64) {
        // If the hint fails, reads are slower but still correct.
        let _ = rustix::fs::fadvise(&self.file, offset, NonZeroU64::new(length), Advice::WillNeed);
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, offset, length)?)
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.file, mode, offset, length)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_written_read_cut_and_listed() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::new(directory.path());
        std::fs::write(directory.path().join("other"), b"x").unwrap();
        let file = disk.create(SegmentId(18)).unwrap();
        assert!(disk.create(SegmentId(18)).is_err(), "a segment is never made twice");
        disk.create(SegmentId(2)).unwrap();
        assert_eq!(disk.list().unwrap(), [SegmentId(2), SegmentId(18)]);

        let many: Vec<Vec<u8>> = (0..3000u32).map(|i| vec![i as u8; (i % 3) as usize]).collect();
        let pieces: Vec<IoSlice<'_>> = many.iter().map(|piece| IoSlice::new(piece)).collect();
        file.write_at(10, &pieces).unwrap();
        assert_eq!(file.read_at(10, 1 << 20).unwrap(), many.concat(), "more pieces than one pwritev takes");
        assert_eq!(file.read_at(11, 5).unwrap(), many.concat()[1..6]);
        assert!(file.read_at(1 << 30, 5).unwrap().is_empty());
        file.sync_data().unwrap();
        disk.sync_directory().unwrap();
        file.settle().unwrap();
        file.will_read(0, 1 << 20);
        assert_eq!(file.read_at(10, 1 << 20).unwrap(), many.concat());
        match file.read_cached(11, 5) {
            Ok(bytes) => assert_eq!(bytes, many.concat()[1..6]),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported),
        }
        assert!(file.read_cached(10, 1 << 20).is_err(), "a partial read");
        let taken = file.allocated().unwrap();
        // The file system on which the tests run may not support holes.
        if file.punch_hole(0, 4096).is_ok() {
            assert!(file.read_at(0, 4096).unwrap().iter().all(|byte| *byte == 0));
            assert!(file.allocated().unwrap() <= taken);
        }
        file.truncate(12).unwrap();
        assert_eq!(disk.open(SegmentId(18)).unwrap().length().unwrap(), 12);
        assert!(disk.space().unwrap().total_bytes > 0);
        disk.remove(SegmentId(2)).unwrap();
        assert_eq!(disk.list().unwrap(), [SegmentId(18)]);
    }
}
