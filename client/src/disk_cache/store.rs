//! Reads, adds and evicts the files of a cache. The calls that take a disk block, and the others never do.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_proto::limits::MAX_BLOCK_BYTES;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::disk::{Capacity, Disk, Listed, Name, SUBDIRECTORIES};
use super::entry::{Entry, Found, missing_bytes};
use super::ledger::Ledger;
use super::types::DiskCacheSettings;
use crate::cluster::VerifiedRange;

/// A hit updates a file's modification time only if that is older than this.
pub(super) const TOUCH_INTERVAL: Duration = Duration::from_secs(60);
/// The cache resists replacement when it has to evict a file that was used within this time.
pub(super) const RECENT_USE: Duration = Duration::from_secs(6 * 3600);
/// While the cache resists replacement, it admits one in this many ranges.
const ADMITTED_ONE_IN: u32 = 8;
/// The evictor lists at least this many files at once, and evicts the oldest eighth of them.
const SAMPLE_FILES: usize = 256;
/// The kernel drops only clean pages, and has written a file back after this time.
pub(super) const WRITEBACK_DELAY: Duration = Duration::from_secs(40);
/// The most writes whose pages are waiting to be dropped. The pages of earlier writes are left to the kernel.
pub(super) const WRITTEN_MAX: usize = 1 << 16;

/// The rules of a cache, and the little that one process remembers about it.
pub(super) struct Store {
    pub(super) settings: DiskCacheSettings,
    /// The total of the ledger when it was last locked.
    used_bytes: AtomicU64,
    /// The size of the last evicted file if it was recently used, and otherwise zero.
    displaced_bytes: AtomicU64,
    /// Whether the floor leaves no room for another block.
    is_disk_full: AtomicBool,
    dice: Mutex<StdRng>,
    /// Only the holder of the ledger locks this.
    evictor: Mutex<Evictor>,
    written: Mutex<VecDeque<(Duration, Entry)>>,
}

#[derive(Default)]
struct Evictor {
    /// The subdirectory that was listed last.
    cursor: Option<usize>,
    /// The next files to evict, with the oldest one last.
    candidates: Vec<Listed>,
}

impl Store {
    pub(super) fn new(settings: DiskCacheSettings) -> Self {
        let (used_bytes, displaced_bytes, is_disk_full, evictor, written) = Default::default();
        Self {
            settings,
            used_bytes,
            displaced_bytes,
            is_disk_full,
            dice: Mutex::new(StdRng::seed_from_u64(0)),
            evictor,
            written,
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Decides whether a range that a read has fetched is to be stored.
    pub(super) fn admits(&self) -> bool {
        self.displaced_bytes.load(Ordering::Relaxed) == 0 || self.dice.lock().random_ratio(1, ADMITTED_ONE_IN)
    }

    /// Reads a range, and removes the file if it is corrupt or unreadable. A hit counts as a use if the previous one
    /// was at least `interval` ago.
    pub(super) fn read(
        &self,
        disk: &dyn Disk,
        entry: &Entry,
        range: &Range<u32>,
        interval: Duration,
    ) -> io::Result<Found> {
        let Some(file) = disk.open(entry.name)? else { return Ok(Found::Absent) };
        if interval.is_zero() {
            // Warming reads the oldest files, which its own writes would otherwise evict during the verification.
            let _ = file.touch();
        }
        let mut found = entry.read(&*file, range);
        if matches!(found, Ok(Found::Corrupt)) {
            // A concurrent write may have added the data and its presence bytes while the read was between them.
            found = entry.read(&*file, range);
        }
        match found {
            Ok(Found::Data(_)) => {
                // The data is good, even if its use cannot be recorded.
                if !interval.is_zero() && file.used().is_ok_and(|used| disk.now().abs_diff(used) >= interval) {
                    let _ = file.touch();
                }
                if !self.settings.keeps_pages {
                    file.drop_pages(entry.spent_pages(range));
                }
            }
            Ok(Found::Absent) => {}
            // The ledger counts the file until its subdirectory is listed, so that reads never need its lock.
            Ok(Found::Corrupt) | Err(_) => disk.remove(entry.name)?,
        }
        found
    }

    /// Returns how many bytes of a range are not stored, without verifying the others.
    pub(super) fn missing(&self, disk: &dyn Disk, entry: &Entry, range: &Range<u32>) -> io::Result<u64> {
        Ok(missing_bytes(&presence(disk, entry)?, range))
    }

    /// Stores a range. Returns false if there is no room for it.
    pub(super) fn write(&self, disk: &dyn Disk, entry: &Entry, data: &VerifiedRange) -> io::Result<bool> {
        let (range, trailer) = (data.offset..data.offset + data.bytes.len() as u32, entry.trailer(data));
        let written = self.with_ledger(disk, |ledger| {
            let growth = entry.growth(&presence(disk, entry)?, &range);
            if growth == 0 {
                return Ok(true);
            }
            if !self.make_room(disk, ledger, Some((entry.name, growth)))? {
                return Ok(false);
            }
            // The ledger comes first, so that a client that is killed leaves no uncounted data.
            ledger.add(entry.name.subdirectory(), growth as i64)?;
            let file = disk.create(entry.name)?;
            file.write(data.offset.into(), &data.bytes)?;
            trailer.iter().try_for_each(|(offset, bytes)| file.write(*offset, bytes))?;
            self.note_write(disk.now(), entry);
            Ok(true)
        });
        written.or_else(|error| if is_full(&error) { Ok(false) } else { Err(error) })
    }

    /// Remembers that the pages of a file are to be dropped.
    pub(super) fn note_write(&self, now: Duration, entry: &Entry) {
        let mut written = self.written.lock();
        if !self.settings.keeps_pages {
            if written.len() == WRITTEN_MAX {
                written.pop_front();
            }
            written.push_back((now, *entry));
        }
    }

    /// Does the periodic work: checks the directory, enforces the limits, and drops the pages of earlier writes.
    pub(super) fn maintain(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.check()?;
        match self.with_ledger(disk, |ledger| self.make_room(disk, ledger, None)) {
            Err(error) if !is_full(&error) => return Err(error),
            _ => {}
        }
        let now = disk.now();
        let next = || self.written.lock().pop_front_if(|(time, _)| now.abs_diff(*time) >= WRITEBACK_DELAY);
        while let Some((_, entry)) = next() {
            disk.open(entry.name)?.inspect(|file| file.drop_pages(0..entry.file_bytes()));
        }
        Ok(())
    }

    fn with_ledger<T>(&self, disk: &dyn Disk, call: impl FnOnce(&mut Ledger<'_>) -> io::Result<T>) -> io::Result<T> {
        let mut ledger = Ledger::read(disk.lock_ledger(true)?.ok_or(io::ErrorKind::NotFound)?)?;
        for subdirectory in ledger.unknown() {
            count(disk, &mut ledger, subdirectory)?;
        }
        let result = call(&mut ledger);
        self.used_bytes.store(ledger.total(), Ordering::Relaxed);
        result
    }

    /// Evicts files until the limits hold, even after a file has grown by some bytes. Returns false if they cannot.
    fn make_room(&self, disk: &dyn Disk, ledger: &mut Ledger<'_>, write: Option<(Name, u64)>) -> io::Result<bool> {
        let (size, growth) = (self.settings.size_bytes, write.map_or(0, |(_, growth)| growth));
        if growth > size {
            return Ok(false);
        }
        let floor =
            |capacity: Capacity| (u128::from(capacity.total) * u128::from(self.settings.free_percent) / 100) as u64;
        let [bytes, inodes] = disk.capacity()?;
        // The margins keep the state from changing with every eviction.
        let is_full = bytes.free < floor(bytes) + 2 * MAX_BLOCK_BYTES as u64 || inodes.free < floor(inodes) + 2;
        self.is_disk_full.store(is_full, Ordering::Relaxed);
        // Some file systems report freed space late. A write therefore frees only as much as it takes, because all
        // writes would otherwise make up for the same shortage.
        let shortage = |capacity: Capacity, taken: u64| match write {
            Some(_) => taken.saturating_sub(capacity.free.saturating_sub(floor(capacity))),
            None => floor(capacity).saturating_sub(capacity.free),
        };
        let (mut short_bytes, mut short_inodes) = (shortage(bytes, growth), shortage(inodes, 1));
        let spare = size.saturating_sub(ledger.total()).min(bytes.free.saturating_sub(floor(bytes)));
        // An eviction leaves less room than its file took, so this much room has another cause.
        if spare > 2 * self.displaced_bytes.load(Ordering::Relaxed) {
            self.displaced_bytes.store(0, Ordering::Relaxed);
        }
        let (mut evictor, spared) = (self.evictor.lock(), write.map(|(name, _)| name));
        while ledger.total() + growth > size || short_bytes > 0 || short_inodes > 0 {
            let Some(candidate) = evictor.candidates.pop() else {
                let before = ledger.total();
                // The listing may also show that the ledger has counted too much.
                if before == 0 || (!evictor.sample(disk, ledger, spared)? && ledger.total() == before) {
                    return Ok(false);
                }
                continue;
            };
            if Some(candidate.name) != spared
                && disk.find(candidate.name)?.is_some_and(|now| now.used == candidate.used)
            {
                disk.remove(candidate.name)?;
                ledger.add(candidate.name.subdirectory(), -(candidate.bytes as i64))?;
                (short_bytes, short_inodes) =
                    (short_bytes.saturating_sub(candidate.bytes), short_inodes.saturating_sub(1));
                let is_recent = disk.now().saturating_sub(candidate.used) < RECENT_USE;
                self.displaced_bytes.store(if is_recent { candidate.bytes } else { 0 }, Ordering::Relaxed);
            }
        }
        Ok(true)
    }
}

impl Evictor {
    /// Lists the next subdirectories, and makes their oldest files the candidates. Returns false if there are none.
    fn sample(&mut self, disk: &dyn Disk, ledger: &mut Ledger<'_>, spared: Option<Name>) -> io::Result<bool> {
        // Clients that run only briefly must not all evict from the same subdirectories.
        let cursor = self.cursor.get_or_insert(disk.now().subsec_micros() as usize);
        let mut files = Vec::new();
        for _ in 0..SUBDIRECTORIES {
            *cursor = (*cursor + 1) % SUBDIRECTORIES;
            files.extend(count(disk, ledger, *cursor)?.into_iter().filter(|file| Some(file.name) != spared));
            if files.len() >= SAMPLE_FILES {
                break;
            }
        }
        files.sort_by_key(|file| file.used);
        self.candidates = files[..files.len().div_ceil(8)].iter().rev().copied().collect();
        Ok(!files.is_empty())
    }
}

/// Lists a subdirectory, and corrects its counter.
fn count(disk: &dyn Disk, ledger: &mut Ledger<'_>, subdirectory: usize) -> io::Result<Vec<Listed>> {
    let files = disk.list(subdirectory)?;
    ledger.set(subdirectory, files.iter().map(|file| file.bytes).sum())?;
    Ok(files)
}

fn presence(disk: &dyn Disk, entry: &Entry) -> io::Result<Vec<u8>> {
    disk.open(entry.name)?.map_or(Ok(Vec::new()), |file| entry.presence(&*file))
}

/// Returns whether an error says that the disk is full. Such a disk still serves hits.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
