//! A bounded cache of open segment files, which reads and the scrub share. Its lock is never held during I/O.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{Disk, SegmentFile, SegmentId};

/// The maximum number of segment files that are kept open.
const MAX_OPEN: usize = 512;

/// The segment files of a disk.
pub struct Segments {
    disk: Arc<dyn Disk>,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    files: HashMap<SegmentId, (Arc<dyn SegmentFile>, u64)>,
    uses: u64,
}

impl Segments {
    /// Creates an empty cache for a disk.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::default() }
    }

    /// Returns the underlying disk.
    pub fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// Returns the file of a segment, and opens it if necessary.
    pub fn file(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        if let Some(file) = self.open_file(segment) {
            return Ok(file);
        }
        let file = self.disk.open(segment)?;
        self.add(segment, file.clone());
        Ok(file)
    }

    /// Returns the file of a segment if it is already open. Does not block on I/O.
    pub fn open_file(&self, segment: SegmentId) -> Option<Arc<dyn SegmentFile>> {
        let mut open = self.open.lock();
        open.uses += 1;
        let uses = open.uses;
        let (file, used) = open.files.get_mut(&segment)?;
        *used = uses;
        Some(file.clone())
    }

    /// Creates a segment. The caller must sync the directory.
    pub fn create(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        let file = self.disk.create(segment)?;
        self.add(segment, file.clone());
        Ok(file)
    }

    /// Deletes a segment. Reads that already have the file open can continue. The caller must sync the directory.
    pub fn remove(&self, segment: SegmentId) -> io::Result<()> {
        self.open.lock().files.remove(&segment);
        self.disk.remove(segment)
    }

    fn add(&self, segment: SegmentId, file: Arc<dyn SegmentFile>) {
        let mut open = self.open.lock();
        if open.files.len() >= MAX_OPEN {
            let oldest = open.files.iter().min_by_key(|(_, (_, used))| *used).map(|(segment, _)| *segment);
            if let Some(oldest) = oldest {
                open.files.remove(&oldest);
            }
        }
        open.uses += 1;
        let uses = open.uses;
        open.files.insert(segment, (file, uses));
    }
}
