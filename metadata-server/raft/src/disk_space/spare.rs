//! The spare file, which holds space for the time when another program has filled the disk. Its blocks are allocated
//! but never written. A running server releases half of it. The other half is kept for the next start, because the
//! other program may still be taking whatever becomes free.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;

use super::sizes::{buffer_bytes, measure};

const FILE: &str = "spare";
/// The size of the file while the databases have nothing to flush.
const BASE_BYTES: u64 = 16 << 20;
/// The file follows the unflushed data in steps of this size.
const STEP_BYTES: u64 = 8 << 20;
/// If the free space has fallen by more than this between two measurements, the disk is still being filled.
const FILLING_BYTES: u64 = 1 << 20;

/// What decides the size of the file, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Needs {
    pub(super) free: u64,
    pub(super) floor: u64,
    /// What the databases hold only in memory and in the write-ahead log. A start writes it to table files.
    pub(super) unflushed: u64,
}

/// Decides the size of the file.
#[derive(Default)]
struct Plan {
    last_free: u64,
    has_released: bool,
}

impl Plan {
    fn size(&mut self, size: u64, Needs { free, floor, unflushed }: Needs) -> u64 {
        let is_filling = std::mem::replace(&mut self.last_free, free) > free + FILLING_BYTES;
        // Growth leaves twice the floor free, so that the file itself never makes the metadata full.
        let surplus = free.saturating_sub(2 * floor);
        self.has_released &= surplus == 0;
        if free < size / 4 && surplus == 0 {
            let releases = !is_filling && !std::mem::replace(&mut self.has_released, true);
            return if releases { size / 2 } else { size };
        }
        let wanted = BASE_BYTES + 2 * unflushed / STEP_BYTES * STEP_BYTES;
        // On a disk that fills gradually, the buffers shrink, and the file with them.
        let most = if surplus > 0 { wanted.max(BASE_BYTES + 4 * buffer_bytes(free)) } else { size };
        size.max(wanted.min(size + surplus)).min(most)
    }
}

/// The spare file of a running server.
pub(super) struct Spare {
    path: PathBuf,
    plan: Plan,
    has_warned: bool,
}

/// Releases the whole file if the disk has less free space than the file holds.
pub(crate) fn release_for_start(data: &Path) -> io::Result<()> {
    let path = data.join(FILE);
    let bytes = size_of(&path);
    if measure(data).is_some_and(|(_, free)| free < bytes) {
        tracing::warn!(bytes, file = %path.display(), "the disk is full; releasing the spare file in order to start");
        resize(&open(&path)?, bytes, 0)?;
    }
    Ok(())
}

impl Spare {
    pub(super) fn of(data: &Path) -> Self {
        Self { path: data.join(FILE), plan: Plan::default(), has_warned: false }
    }

    /// Grows or shrinks the file.
    pub(super) fn adjust(&mut self, needs: Needs) {
        let size = size_of(&self.path);
        let wanted = self.plan.size(size, needs);
        if wanted == size {
            return;
        }
        let file = self.path.display();
        if self.plan.has_released {
            tracing::warn!(bytes = size - wanted, %file, "the disk is full; releasing half of the spare file");
        }
        if let Err(error) = open(&self.path).and_then(|opened| resize(&opened, size, wanted))
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, %file, "cannot keep a spare file; the server cannot start while its disk is full");
        }
    }
}

fn size_of(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(false).open(path)
}

fn resize(file: &File, from: u64, to: u64) -> io::Result<()> {
    if to > from {
        return Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, to)?);
    }
    // A journaling file system reuses the blocks only after it has recorded their release.
    file.set_len(to).and_then(|()| file.sync_all())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn needs(free_mib: u64, unflushed_mib: u64) -> Needs {
        Needs { free: free_mib << 20, floor: 20 << 20, unflushed: unflushed_mib << 20 }
    }

    /// Returns the size in MiB after each measurement of the free and the unflushed MiB.
    fn sizes<const N: usize>(measurements: [(u64, u64); N]) -> [u64; N] {
        let (mut plan, mut size) = (Plan::default(), 0);
        measurements.map(|(free, unflushed)| {
            size = plan.size(size, needs(free, unflushed));
            size >> 20
        })
    }

    #[test]
    fn the_file_covers_the_unflushed_data_twice_and_shrinks_with_the_buffers() {
        assert_eq!(
            sizes([(9000, 3), (9000, 4), (9000, 100), (9000, 0), (130, 60), (130, 0)]),
            [16, 24, 216, 216, 136, 24]
        );
    }

    #[test]
    fn the_file_leaves_twice_the_floor_free() {
        assert_eq!(sizes([(40, 0), (45, 0), (100, 0)]), [0, 5, 16]);
    }

    #[test]
    fn half_is_released_once_after_the_disk_has_stopped_filling() {
        assert_eq!(sizes([(100, 0), (4, 0), (4, 0), (0, 0), (0, 0), (0, 0), (0, 0)]), [16, 16, 16, 16, 8, 8, 8]);
        assert_eq!(sizes([(100, 0), (0, 0), (0, 0), (100, 0), (0, 0), (0, 0)]), [16, 16, 8, 16, 16, 8]);
    }

    #[test]
    fn the_file_takes_real_space_and_survives_a_start_with_enough() {
        let data = tempfile::tempdir().unwrap();
        let allocated = || data.path().join(FILE).metadata().unwrap().blocks() * 512;
        let mut spare = Spare::of(data.path());
        spare.adjust(needs(100, 0));
        release_for_start(data.path()).unwrap();
        assert!(allocated() >= BASE_BYTES);
        (0..2).for_each(|_| spare.adjust(needs(0, 0)));
        assert!((BASE_BYTES / 2..BASE_BYTES).contains(&allocated()));
    }
}
