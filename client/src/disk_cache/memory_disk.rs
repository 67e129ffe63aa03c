//! A cache disk in memory that can fail, hang and fill up, for tests and the simulation. Jobs run on the calling
//! thread.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::cache::DiskCache;
use super::disk::{Capacity, Disk, DiskFile, Executor, Job, Listed, Name, OpenFile, PAGE_BYTES, Queue, SUBDIRECTORIES};
use super::types::DiskCacheSettings;

/// How a [`MemoryDisk`] responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// Every call succeeds.
    #[default]
    Working,
    /// Every call fails.
    Failing,
    /// Writes of data fail with `ENOSPC`.
    Full,
    /// Jobs wait until the state changes.
    Hanging,
}

/// A cache directory in memory, which several caches can share.
#[derive(Default)]
pub struct MemoryDisk {
    contents: Mutex<Contents>,
    waiting: Mutex<Vec<Job>>,
    /// Only one job runs at a time, which replaces the lock of the ledger.
    running: Mutex<()>,
}

#[derive(Default)]
struct Contents {
    state: DiskState,
    files: BTreeMap<Name, File>,
    ledger: File,
    /// The time, which also advances with every change of a file.
    now: Duration,
    /// The bytes and the inodes of the disk, unless they are unlimited.
    capacity: Option<(u64, u64)>,
    reads: u64,
    dropped_bytes: u64,
}

#[derive(Default)]
struct File {
    bytes: Vec<u8>,
    /// Which pages have been written.
    pages: Vec<bool>,
    used: Duration,
}

impl File {
    fn allocated(&self) -> u64 {
        self.pages.iter().filter(|is_written| **is_written).count().max(1) as u64 * PAGE_BYTES
    }

    fn listed(&self, name: Name) -> Listed {
        Listed { name, bytes: self.allocated(), used: self.used }
    }
}

impl MemoryDisk {
    /// Returns a new cache on this disk, as a new process would have it.
    pub fn cache(self: &Arc<Self>, size_bytes: u64, free_percent: u8) -> DiskCache {
        let settings = DiskCacheSettings { directory: "/memory".into(), size_bytes, free_percent, keeps_pages: false };
        DiskCache::on(self.clone(), settings)
    }

    /// Changes how the disk responds, and runs the jobs that need not wait any longer.
    pub fn set_state(&self, state: DiskState) {
        self.contents.lock().state = state;
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_iter().for_each(|job| self.run(Queue::Reads, job));
    }

    /// Sets the bytes and the inodes of the disk.
    pub fn set_capacity(&self, bytes: u64, inodes: u64) {
        self.contents.lock().capacity = Some((bytes, inodes));
    }

    /// Advances the disk's time of day.
    pub fn age(&self, time: Duration) {
        self.contents.lock().now += time;
    }

    /// Lets a function change the contents of all cache files.
    pub fn damage(&self, change: impl FnOnce(&mut [&mut Vec<u8>])) {
        change(&mut Vec::from_iter(self.contents.lock().files.values_mut().map(|file| &mut file.bytes)));
    }

    /// Lets a function change the contents of the ledger.
    pub fn damage_ledger(&self, change: impl FnOnce(&mut Vec<u8>)) {
        change(&mut self.contents.lock().ledger.bytes);
    }

    /// Removes the files for which a function returns true, without changing the ledger.
    pub fn remove_files(&self, mut is_removed: impl FnMut() -> bool) {
        self.contents.lock().files.retain(|_, _| !is_removed());
    }

    /// Returns the number of cache files.
    pub fn files(&self) -> usize {
        self.contents.lock().files.len()
    }

    /// Returns the bytes that the cache files take.
    pub fn used_bytes(&self) -> u64 {
        self.contents.lock().files.values().map(File::allocated).sum()
    }

    /// Returns the number of jobs that wait for the hanging disk.
    pub fn waiting_jobs(&self) -> usize {
        self.waiting.lock().len()
    }

    /// Returns the number of reads of cache files, and the bytes whose pages were dropped, since the previous call.
    pub fn take_reads_and_dropped_bytes(&self) -> (u64, u64) {
        let contents = &mut *self.contents.lock();
        (std::mem::take(&mut contents.reads), std::mem::take(&mut contents.dropped_bytes))
    }

    fn with<T>(&self, call: impl FnOnce(&mut Contents) -> T) -> io::Result<T> {
        let mut contents = self.contents.lock();
        if contents.state == DiskState::Failing {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(call(&mut contents))
    }
}

impl Executor for MemoryDisk {
    fn run(&self, _: Queue, job: Job) {
        if self.contents.lock().state == DiskState::Hanging {
            return self.waiting.lock().push(job);
        }
        let running = self.running.lock();
        let completion = job(self);
        drop(running);
        completion();
    }
}

impl Disk for MemoryDisk {
    fn check(&self) -> io::Result<()> {
        self.with(|_| ())
    }

    fn probe(&self) -> io::Result<()> {
        self.check()
    }

    fn open(&self, name: Name) -> io::Result<Option<OpenFile<'_>>> {
        Ok(self.find(name)?.map(|_| Box::new(Opened { disk: self, name: Some(name) }) as OpenFile<'_>))
    }

    fn create(&self, name: Name) -> io::Result<OpenFile<'_>> {
        self.with(|contents| _ = contents.files.entry(name).or_default())?;
        Ok(Box::new(Opened { disk: self, name: Some(name) }))
    }

    fn lock_ledger(&self, _: bool) -> io::Result<Option<OpenFile<'_>>> {
        Ok(Some(Box::new(Opened { disk: self, name: None })))
    }

    fn list(&self, subdirectory: usize) -> io::Result<Vec<Listed>> {
        let first = Name((subdirectory as u128) << (u128::BITS - SUBDIRECTORIES.ilog2()));
        self.with(|contents| {
            let files = contents.files.range(first..).take_while(|(name, _)| name.subdirectory() == subdirectory);
            files.map(|(name, file)| file.listed(*name)).collect()
        })
    }

    fn find(&self, name: Name) -> io::Result<Option<Listed>> {
        self.with(|contents| contents.files.get(&name).map(|file| file.listed(name)))
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        self.with(|contents| _ = contents.files.remove(&name))
    }

    fn capacity(&self) -> io::Result<[Capacity; 2]> {
        let Some((bytes, inodes)) = self.with(|contents| contents.capacity)? else {
            return Ok([Capacity { total: 0, free: u64::MAX }; 2]);
        };
        let capacity = |total: u64, used| Capacity { total, free: total.saturating_sub(used) };
        Ok([capacity(bytes, self.used_bytes()), capacity(inodes, self.files() as u64)])
    }

    fn now(&self) -> Duration {
        self.contents.lock().now
    }
}

/// A cache file, or the ledger if it has no name.
struct Opened<'d> {
    disk: &'d MemoryDisk,
    name: Option<Name>,
}

impl Opened<'_> {
    fn with<T>(&self, call: impl FnOnce(&mut File) -> T) -> io::Result<T> {
        let found = self.disk.with(|contents| match self.name {
            Some(name) => contents.files.get_mut(&name).map(call),
            None => Some(call(&mut contents.ledger)),
        });
        Ok(found?.ok_or(io::ErrorKind::NotFound)?)
    }
}

impl DiskFile for Opened<'_> {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        self.disk.contents.lock().reads += u64::from(self.name.is_some());
        self.with(|file| {
            let clip = |offset: u64| file.bytes.len().min(offset as usize);
            file.bytes[clip(range.start)..clip(range.end)].to_vec()
        })
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.name.is_some() && self.disk.contents.lock().state == DiskState::Full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let (start, end, page) = (offset as usize, offset as usize + bytes.len(), PAGE_BYTES as usize);
        self.with(|file| {
            file.bytes.extend_from_slice(&vec![0; end.saturating_sub(file.bytes.len())]);
            file.bytes[start..end].copy_from_slice(bytes);
            file.pages.resize(file.bytes.len().div_ceil(page), false);
            file.pages[start / page..end.div_ceil(page)].fill(true);
        })?;
        if self.name.is_some() { self.touch() } else { Ok(()) }
    }

    fn used(&self) -> io::Result<Duration> {
        self.with(|file| file.used)
    }

    fn touch(&self) -> io::Result<()> {
        self.disk.age(Duration::from_nanos(1));
        let now = self.disk.now();
        self.with(|file| file.used = now)
    }

    fn drop_pages(&self, range: Range<u64>) {
        self.disk.contents.lock().dropped_bytes += range.end - range.start;
    }
}
