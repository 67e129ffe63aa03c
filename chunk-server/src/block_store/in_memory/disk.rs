//! A disk in memory. Any operation can fail, and the power can fail between any two operations, which may destroy any
//! part of the unsynced data.
//!
//! A failed sync behaves as on Linux. The pages are marked clean, so the next sync succeeds without writing them, and
//! reads return them until they are evicted or the power fails.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::block::BlockId;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;

use super::file::CachedFile;
use crate::block_store::disk::{Disk, SegmentFile, SegmentId, Space};
use crate::block_store::progress::Progress;

const TOTAL_BYTES: u64 = 1 << 40;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The creation of a segment.
    Create,
    /// The removal of a segment.
    Remove,
    /// A write, or the punching of a hole.
    Write,
    /// A read of a segment's contents or size.
    Read,
    /// The sync of a segment.
    Sync,
    /// The sync of the directory.
    SyncDirectory,
    /// The truncation of a segment.
    Truncate,
    /// The eviction that [`SegmentFile::settle`] performs. It cannot fail, but it can be ignored.
    Settle,
}

/// A machine's disk. Clones share the contents.
#[derive(Clone, Default)]
pub struct FaultyDisk(Arc<Mutex<State>>);

type Files = BTreeMap<SegmentId, CachedFile>;

#[derive(Default)]
struct State {
    files: Files,
    /// The files that were removed since the last sync of the directory.
    removed: Files,
    /// The contents of the disks that this one has replaced.
    former: Vec<Files>,
    /// The number of the current process. Calls from earlier processes fail.
    process: u64,
    is_dead: bool,
    is_off: bool,
    /// The number of operations other than reads that succeed before the power fails.
    until_power_failure: Option<u64>,
    /// The operation that fails next, its error, and whether it keeps failing.
    fault: Option<(Operation, ErrorKind, bool)>,
    ignored: Option<Operation>,
    syncs_before_writes: bool,
    knows_no_holes: bool,
    holes_keep_space: bool,
    sync_time: Duration,
    /// The disk hangs while this value has an owner.
    stall: Weak<()>,
    begun_reads: u64,
    free_bytes: Option<u64>,
    syncs: u64,
    directory_syncs: u64,
    read_bytes: u64,
    /// The number of calls of [`SegmentFile::read_cached`], and the number of further calls that find no data.
    cached_reads: u64,
    cache_misses: u64,
    /// A reader that is asked to stop when `read_bytes` reaches the number.
    stops: Option<(u64, Arc<Progress>)>,
}

impl FaultyDisk {
    /// Opens the disk for the current process.
    pub fn open(&self) -> Arc<dyn Disk> {
        Arc::new(Opened { disk: self.clone(), process: self.0.lock().process })
    }

    /// Ends the current process's access. Its earlier writes remain.
    pub fn detach(&self) {
        self.0.lock().process += 1;
    }

    /// Makes the power fail after this many more operations other than reads.
    pub fn fail_power_after(&self, operations: u64) {
        self.0.lock().until_power_failure = Some(operations);
    }

    /// Returns whether the power has failed.
    pub fn is_off(&self) -> bool {
        self.0.lock().is_off
    }

    /// Ends all injected failures. With `dice`, the machine has lost power. Without, only the process was killed.
    pub fn restart(&self, dice: Option<&mut StdRng>) {
        if let Some(dice) = dice {
            self.lose_power(dice);
        }
        let mut state = self.0.lock();
        (state.until_power_failure, state.is_off, state.fault) = (None, false, None);
    }

    /// Destroys random parts of the unsynced changes, including those to the directory.
    pub fn lose_power(&self, dice: &mut StdRng) {
        let State { files, removed, .. } = &mut *self.0.lock();
        files.extend(std::mem::take(removed).into_iter().filter(|(_, file)| file.is_listed && dice.random_bool(0.5)));
        files.retain(|_, file| file.is_listed || dice.random_bool(0.5));
        files.values_mut().for_each(|file| file.lose_power(dice));
    }

    /// Evicts clean pages from the cache, as the kernel may do at any time.
    pub fn evict(&self) {
        self.0.lock().files.values_mut().for_each(CachedFile::evict);
    }

    /// Makes the next operation of this kind fail. With `stays`, all later ones fail too.
    pub fn fail(&self, operation: Operation, error: ErrorKind, stays: bool) {
        self.0.lock().fault = Some((operation, error, stays));
    }

    /// Returns whether an injected failure is still pending.
    pub fn is_about_to_fail(&self) -> bool {
        self.0.lock().fault.is_some()
    }

    /// Fails the disk permanently, with all its data.
    pub fn die(&self) {
        self.0.lock().is_dead = true;
    }

    /// Replaces the disk with an empty one that no process has open.
    pub fn replace(&self) {
        let state = &mut *self.0.lock();
        state.former.push(std::mem::take(&mut state.files));
        state.removed.clear();
        (state.process, state.is_dead, state.fault) = (state.process + 1, false, None);
    }

    /// Plants a bug: a sync or a settle reports success and does nothing.
    pub fn ignore(&self, operation: Operation) {
        self.0.lock().ignored = Some(operation);
    }

    /// Plants a bug: a sync returns at once, and takes effect only with the next write.
    pub fn sync_lazily(&self) {
        self.ignore(Operation::Sync);
        self.0.lock().syncs_before_writes = true;
    }

    /// Makes the punching of holes unsupported.
    pub fn forbid_holes(&self) {
        self.0.lock().knows_no_holes = true;
    }

    /// Makes holes read as zeros and lower the allocated size of a file but free nothing, as may happen on btrfs.
    pub fn keep_space_of_holes(&self) {
        self.0.lock().holes_keep_space = true;
    }

    /// Makes each sync of a segment block its thread for this long.
    pub fn set_sync_time(&self, time: Duration) {
        self.0.lock().sync_time = time;
    }

    /// Makes reads, syncs and queries of the free space hang until the result is dropped.
    pub fn stall(&self) -> Arc<()> {
        let stall = Arc::new(());
        self.0.lock().stall = Arc::downgrade(&stall);
        stall
    }

    fn wait_while_stalled(&self) {
        while self.0.lock().stall.strong_count() > 0 {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the number of reads, including those that hang.
    pub fn begun_reads(&self) -> u64 {
        self.0.lock().begun_reads
    }

    /// Fixes the free space that the disk reports.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.0.lock().free_bytes = Some(bytes);
    }

    /// Asks a reader to stop after this many more bytes have been read.
    pub fn stop_after(&self, bytes: u64, progress: Arc<Progress>) {
        let mut state = self.0.lock();
        state.stops = Some((state.read_bytes + bytes, progress));
    }

    /// Flips one durable bit.
    pub fn flip(&self, segment: SegmentId, byte: usize, bit: u8) {
        let flip = |content: &mut Vec<u8>| content.get_mut(byte).into_iter().for_each(|byte| *byte ^= 1 << bit);
        self.0.lock().file(segment).expect("the segment exists").damage(flip);
    }

    /// Truncates a segment durably.
    pub fn truncate(&self, segment: SegmentId, length: usize) {
        self.0.lock().file(segment).expect("the segment exists").damage(|content| content.truncate(length));
    }

    /// Copies all contents to another disk.
    pub fn copy_to(&self, other: &Self) {
        let files = self.0.lock().files.iter().map(|(id, file)| (*id, file.copy())).collect();
        other.0.lock().files = files;
    }

    /// Returns the contents of a segment, as reads return them.
    pub fn content(&self, segment: SegmentId) -> Vec<u8> {
        self.0.lock().files[&segment].now.clone()
    }

    /// Returns the sum of the segments' lengths.
    pub fn length(&self) -> u64 {
        self.0.lock().files.values().map(|file| file.now.len() as u64).sum()
    }

    /// Returns the bytes that the segments have allocated.
    pub fn taken_bytes(&self) -> u64 {
        self.0.lock().files.values().map(CachedFile::taken_bytes).sum()
    }

    /// Returns the number of bytes that have been read.
    pub fn read_bytes(&self) -> u64 {
        self.0.lock().read_bytes
    }

    /// Makes the next `misses` calls of [`SegmentFile::read_cached`] find no data in memory.
    pub fn miss_cache(&self, misses: u64) {
        self.0.lock().cache_misses = misses;
    }

    /// Returns the number of calls of [`SegmentFile::read_cached`].
    pub fn cached_reads(&self) -> u64 {
        self.0.lock().cached_reads
    }

    /// Returns the number of syncs of segments.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Returns the number of syncs of the directory.
    pub fn directory_syncs(&self) -> u64 {
        self.0.lock().directory_syncs
    }

    /// Returns whether the block would survive a power loss now.
    pub fn has_durably(&self, block: &BlockId) -> bool {
        let mut state = self.0.lock();
        !state.is_dead && state.files.values_mut().any(|file| file.has_durably(block))
    }

    /// Like `has_durably`, but also counts blocks that were durable when this disk or a replaced one failed.
    pub fn had_durably(&self, block: &BlockId) -> bool {
        let State { files, former, .. } = &mut *self.0.lock();
        std::iter::once(files).chain(former).flat_map(Files::values_mut).any(|file| file.has_durably(block))
    }
}

impl State {
    /// Fails if the operation meets an injected failure.
    fn begin(&mut self, operation: Operation) -> io::Result<()> {
        if let Some(left) = self.until_power_failure.filter(|_| operation != Operation::Read) {
            self.is_off |= left == 0;
            self.until_power_failure = Some(left.saturating_sub(1));
        }
        match self.fault {
            _ if self.is_off => Err(io::Error::other("the power is off")),
            Some((faulty, error, stays)) if faulty == operation => {
                self.fault.take_if(|_| !stays);
                Err(error.into())
            }
            _ => Ok(()),
        }
    }

    fn file(&mut self, segment: SegmentId) -> io::Result<&mut CachedFile> {
        self.files.get_mut(&segment).ok_or(ErrorKind::NotFound.into())
    }
}

/// One process's handle to the disk.
#[derive(Clone)]
struct Opened {
    disk: FaultyDisk,
    process: u64,
}

impl Opened {
    /// Fails unless this process can use the disk.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.0.lock();
        if state.process != self.process || state.is_dead {
            return Err(io::Error::other("Input/output error"));
        }
        Ok(state)
    }

    fn begin(&self, operation: Operation) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state()?;
        state.begin(operation)?;
        Ok(state)
    }
}

impl Disk for Opened {
    fn list(&self) -> io::Result<Vec<SegmentId>> {
        Ok(self.state()?.files.keys().copied().collect())
    }

    fn create(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        let mut state = self.begin(Operation::Create)?;
        if state.files.contains_key(&segment) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        state.files.insert(segment, CachedFile::default());
        Ok(Arc::new(Segment { disk: self.clone(), id: segment }))
    }

    fn open(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        self.state()?.file(segment)?;
        Ok(Arc::new(Segment { disk: self.clone(), id: segment }))
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        let mut state = self.begin(Operation::Remove)?;
        let file = state.files.remove_entry(&segment);
        state.removed.extend(file);
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.begin(Operation::SyncDirectory)?;
        state.directory_syncs += 1;
        if state.ignored != Some(Operation::SyncDirectory) {
            state.files.values_mut().for_each(|file| file.is_listed = true);
            state.removed.clear();
        }
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        self.disk.wait_while_stalled();
        let used = self.disk.length();
        let free_bytes = self.disk.0.lock().free_bytes.unwrap_or(TOTAL_BYTES - used);
        Ok(Space { total_bytes: TOTAL_BYTES, free_bytes, file_system: 0 })
    }

    fn holes_free_space(&self) -> bool {
        !self.disk.0.lock().holes_keep_space
    }
}

struct Segment {
    disk: Opened,
    id: SegmentId,
}

impl Segment {
    fn with<T>(&self, operation: Operation, act: impl FnOnce(&mut CachedFile) -> T) -> io::Result<T> {
        self.disk.begin(operation)?.file(self.id).map(act)
    }
}

impl SegmentFile for Segment {
    fn length(&self) -> io::Result<u64> {
        self.with(Operation::Read, |file| file.now.len() as u64)
    }

    fn allocated(&self) -> io::Result<u64> {
        self.with(Operation::Read, |file| file.taken_bytes())
    }

    fn write_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = Vec::from_iter(pieces.iter().map(|piece| &piece[..])).concat();
        let mut state = self.disk.state()?;
        let (began, syncs_first) = (state.begin(Operation::Write), state.syncs_before_writes);
        let file = state.file(self.id)?;
        if syncs_first {
            file.sync();
        }
        // A failed write has written a part of the data.
        if began.is_err() {
            bytes.truncate(bytes.len() / 2);
        }
        file.write(offset as usize, bytes);
        began
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.disk.state()?.begun_reads += 1;
        self.disk.disk.wait_while_stalled();
        let state = &mut *self.disk.begin(Operation::Read)?;
        let rest = state.file(self.id)?.now.get(offset as usize..).unwrap_or_default();
        let bytes = rest[..length.min(rest.len())].to_vec();
        state.read_bytes += bytes.len() as u64;
        if let Some((_, progress)) = state.stops.take_if(|(limit, _)| state.read_bytes >= *limit) {
            progress.stop();
        }
        Ok(bytes)
    }

    fn read_cached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut state = self.disk.state()?;
        state.cached_reads += 1;
        if state.cache_misses > 0 || state.stall.strong_count() > 0 {
            state.cache_misses = state.cache_misses.saturating_sub(1);
            return Err(ErrorKind::WouldBlock.into());
        }
        drop(state);
        self.read_at(offset, length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.disk.wait_while_stalled();
        let time = self.disk.state()?.sync_time;
        if !time.is_zero() {
            std::thread::sleep(time);
        }
        let mut state = self.disk.state()?;
        let (began, is_ignored) = (state.begin(Operation::Sync), state.ignored == Some(Operation::Sync));
        if state.is_off {
            return began;
        }
        state.syncs += 1;
        let file = state.file(self.id)?;
        match began {
            Ok(()) if is_ignored => {}
            Ok(()) => file.sync(),
            Err(_) => file.fail_to_sync(),
        }
        began
    }

    fn settle(&self) -> io::Result<()> {
        self.sync_data().or_else(|_| self.sync_data())?;
        let mut state = self.disk.state()?;
        if state.ignored != Some(Operation::Settle) {
            state.file(self.id)?.evict();
        }
        Ok(())
    }

    fn will_read(&self, _offset: u64, _length: u64) {}

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.with(Operation::Truncate, |file| file.truncate(length as usize))
    }

    fn reserve(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Ok(())
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        if self.disk.state()?.knows_no_holes {
            return Err(ErrorKind::Unsupported.into());
        }
        self.with(Operation::Write, |file| file.punch_hole(offset as usize, length as usize))
    }
}
