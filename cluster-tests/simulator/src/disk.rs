//! A chunk server's in-memory disk. A power loss may destroy any part of the unsynced data. As on Linux, a failed sync
//! marks pages as clean although they exist only in the page cache. The disk tracks which blocks are durable, so that
//! invariants can query it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::Arc;

use cairn_chunk::block_store::disk::{Disk, SegmentFile, SegmentId, Space};
use cairn_chunk::block_store::record::{HEADER_BYTES, RecordHeader, groups_bytes};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::PoolId;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;

/// The unit in which the kernel writes data back.
const PAGE_BYTES: usize = 4096;
/// The smallest possible block ID.
const FIRST_BLOCK: BlockId = BlockId { pool: PoolId(0), hash: BlockHash([0; 32]) };

/// A machine's disk. Clones share the contents.
#[derive(Clone, Default)]
pub(crate) struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<SegmentId, FileState>,
    /// The contents of the disks that this one has replaced.
    former: Vec<BTreeMap<SegmentId, FileState>>,
    /// The number of the current process. Calls from earlier processes fail.
    life: u64,
    /// Planted bug: fdatasync returns immediately, and takes effect only with the next write.
    lazy_sync: bool,
    /// Planted bug: the page cache is assumed to match the disk.
    trusts_cache: bool,
    /// Only the next fdatasync fails.
    fails_once: bool,
    /// Every call fails.
    is_dead: bool,
}

#[derive(Default)]
struct FileState {
    is_listed: bool,
    durable: Vec<u8>,
    /// The contents including the page cache.
    now: Vec<u8>,
    unsynced: Vec<Change>,
    /// The offsets at which block records were written. The records may be torn.
    blocks: BTreeSet<(BlockId, u64)>,
    /// The records that were checked and found intact.
    whole: BTreeSet<(u64, BlockId)>,
    unsynced_blocks: Vec<(BlockId, u64)>,
}

enum Change {
    Write(u64, Vec<u8>),
    Truncate(u64),
}

impl SimDisk {
    /// Opens the disk for a new process.
    pub(crate) fn open(&self) -> Arc<dyn Disk> {
        let life = self.state.lock().life;
        Arc::new(Life { disk: self.clone(), life })
    }

    /// Makes fdatasync return before the data is durable.
    pub(crate) fn sync_lazily(&self) {
        self.state.lock().lazy_sync = true;
    }

    /// Makes the server trust the page cache instead of rereading the disk.
    pub(crate) fn trust_cache(&self) {
        self.state.lock().trusts_cache = true;
    }

    /// Makes the next fdatasync fail as it does on Linux. The error is reported once, and the pages are marked clean,
    /// so no later sync writes them. Reads return the cached pages until they are evicted or the power fails.
    pub(crate) fn fail_next_sync(&self) {
        self.state.lock().fails_once = true;
    }

    /// Returns whether an injected failure is still pending.
    pub(crate) fn is_about_to_fail(&self) -> bool {
        self.state.lock().fails_once
    }

    /// Fails the disk permanently, with all its data.
    pub(crate) fn die(&self) {
        self.state.lock().is_dead = true;
    }

    /// Replaces the disk with an empty one that no process has open.
    pub(crate) fn replace(&self) {
        let mut state = self.state.lock();
        let State { files, mut former, life, lazy_sync, trusts_cache, .. } = std::mem::take(&mut *state);
        former.push(files);
        *state = State { former, life: life + 1, lazy_sync, trusts_cache, ..State::default() };
    }

    /// Copies all contents to another machine's disk.
    pub(crate) fn copy_to(&self, other: &Self) {
        let files = self.state.lock().files.iter().map(|(id, file)| (*id, file.copy())).collect();
        other.state.lock().files = files;
    }

    /// Evicts clean pages from the cache, as the kernel may do at any time.
    pub(crate) fn evict(&self) {
        for file in self.state.lock().files.values_mut() {
            file.now.clone_from(&file.durable);
            file.unsynced.iter().for_each(|change| change.apply(&mut file.now));
        }
    }

    /// Detaches the current process. Its earlier writes remain.
    pub(crate) fn detach(&self) {
        self.state.lock().life += 1;
    }

    /// Simulates a power loss, which destroys random parts of the unsynced data.
    pub(crate) fn lose_power(&self, dice: &mut StdRng) {
        let mut state = self.state.lock();
        state.files.retain(|_, file| file.is_listed || dice.random_bool(0.5));
        for file in state.files.values_mut() {
            file.is_listed = true;
            file.whole.clear();
            let mut content = std::mem::take(&mut file.durable);
            for change in std::mem::take(&mut file.unsynced) {
                lose_some(&mut content, change, dice);
            }
            file.blocks.extend(file.unsynced_blocks.drain(..));
            file.blocks.retain(|(block, at)| is_whole(&content, block, *at));
            file.durable.clone_from(&content);
            file.now = content;
        }
    }

    /// Returns whether the block would survive a power loss now.
    pub(crate) fn has_durably(&self, block: &BlockId) -> bool {
        let mut state = self.state.lock();
        !state.is_dead && have_durably(&mut state.files, block)
    }

    /// Like `has_durably`, but also counts blocks that were durable when this disk or a replaced one failed.
    pub(crate) fn had_durably(&self, block: &BlockId) -> bool {
        let State { files, former, .. } = &mut *self.state.lock();
        std::iter::once(files).chain(former).any(|files| have_durably(files, block))
    }
}

fn have_durably(files: &mut BTreeMap<SegmentId, FileState>, block: &BlockId) -> bool {
    files.values_mut().any(|file| file.is_listed && file.has_durably(block))
}

/// Applies none, some or all of an unsynced change. Sectors can survive independently.
fn lose_some(content: &mut Vec<u8>, change: Change, dice: &mut StdRng) {
    match change {
        Change::Truncate(length) => {
            if dice.random_bool(0.5) {
                content.resize(length as usize, 0);
            }
        }
        Change::Write(offset, bytes) => match dice.random_range(0..4) {
            0 => {}
            1 => write(content, offset, &bytes),
            2 => write(content, offset, &bytes[..dice.random_range(0..=bytes.len())]),
            _ => {
                for (index, sector) in bytes.chunks(512).enumerate() {
                    if dice.random_bool(0.5) {
                        write(content, offset + index as u64 * 512, sector);
                    }
                }
            }
        },
    }
}

fn write(content: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let end = offset as usize + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset as usize..end].copy_from_slice(bytes);
}

/// Returns the offset and header of each record in `bytes`, which must start with a record.
fn records(bytes: &[u8]) -> impl Iterator<Item = (usize, RecordHeader)> + '_ {
    let mut at = 0;
    std::iter::from_fn(move || {
        let header = RecordHeader::decode(bytes.get(at..at + HEADER_BYTES)?.try_into().ok()?).ok()?;
        let found = (at, header);
        at += header.record_bytes() as usize;
        Some(found)
    })
}

/// Returns whether the block's record at this offset is intact. Torn records elsewhere do not matter.
fn is_whole(content: &[u8], block: &BlockId, at: u64) -> bool {
    let Some((_, header)) = content.get(at as usize..).and_then(|rest| records(rest).next()) else { return false };
    let from = at as usize + HEADER_BYTES + groups_bytes(header.stored_bytes);
    let payload = content.get(from..from + header.stored_bytes as usize);
    header.block == *block && payload.is_some_and(|payload| BlockHash::of(payload) == header.stored_hash)
}

/// Marks the records that begin in this range, and the preceding one, as unchecked.
fn invalidate(whole: &mut BTreeSet<(u64, BlockId)>, from: u64, to: u64) {
    let mut behind = whole.split_off(&(from, FIRST_BLOCK));
    whole.pop_last();
    whole.append(&mut behind.split_off(&(to, FIRST_BLOCK)));
}

impl FileState {
    fn has_durably(&mut self, block: &BlockId) -> bool {
        let places = self.blocks.range((*block, 0)..=(*block, u64::MAX));
        for (_, at) in places {
            if self.whole.contains(&(*at, *block)) || is_whole(&self.durable, block, *at) {
                self.whole.insert((*at, *block));
                return true;
            }
        }
        false
    }

    /// Writes the dirty data back in whole pages.
    fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            let (offset, bytes) = match change {
                Change::Write(offset, bytes) => (offset, bytes),
                Change::Truncate(length) => {
                    self.durable.truncate(length as usize);
                    self.whole.clear();
                    continue;
                }
            };
            let start = offset as usize / PAGE_BYTES * PAGE_BYTES;
            let end = (offset as usize + bytes.len()).next_multiple_of(PAGE_BYTES).min(self.now.len());
            if start < end {
                write(&mut self.durable, start as u64, &self.now[start..end]);
                invalidate(&mut self.whole, offset, end as u64);
            }
        }
        self.set_length();
    }

    /// Simulates a failed sync. Only the length becomes durable, and the dirty pages are marked clean.
    fn sync_badly(&mut self) {
        self.unsynced.clear();
        self.whole.clear();
        self.set_length();
    }

    fn set_length(&mut self) {
        self.durable.resize(self.now.len(), 0);
        self.blocks.extend(self.unsynced_blocks.drain(..));
    }

    fn copy(&self) -> Self {
        let (durable, now, blocks) = (self.now.clone(), self.now.clone(), self.blocks.clone());
        Self { is_listed: true, durable, now, blocks, ..Self::default() }
    }
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write(offset, bytes) => write(content, *offset, bytes),
            Self::Truncate(length) => content.resize(*length as usize, 0),
        }
    }
}

/// One process's handle to the disk.
struct Life {
    disk: SimDisk,
    life: u64,
}

struct Segment {
    disk: SimDisk,
    life: u64,
    id: SegmentId,
}

impl State {
    /// Fails unless the process with this number can use the disk.
    fn check(&self, life: u64) -> io::Result<()> {
        match self.is_dead {
            _ if self.life != life => Err(io::Error::other("the power is off")),
            true => Err(io::Error::other("Input/output error")),
            false => Ok(()),
        }
    }
}

impl Life {
    fn with<T>(&self, act: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        state.check(self.life)?;
        act(&mut state)
    }

    fn segment(&self, id: SegmentId) -> Arc<dyn SegmentFile> {
        Arc::new(Segment { disk: self.disk.clone(), life: self.life, id })
    }
}

impl Disk for Life {
    fn list(&self) -> io::Result<Vec<SegmentId>> {
        self.with(|state| Ok(state.files.keys().copied().collect()))
    }

    fn create(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        self.with(|state| match state.files.insert(segment, FileState::default()) {
            None => Ok(()),
            Some(_) => Err(io::ErrorKind::AlreadyExists.into()),
        })?;
        Ok(self.segment(segment))
    }

    fn open(&self, segment: SegmentId) -> io::Result<Arc<dyn SegmentFile>> {
        self.with(|state| state.files.get(&segment).map(|_| ()).ok_or(io::ErrorKind::NotFound.into()))?;
        Ok(self.segment(segment))
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        self.with(|state| {
            state.files.remove(&segment);
            Ok(())
        })
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.with(|state| {
            state.files.values_mut().for_each(|file| file.is_listed = true);
            Ok(())
        })
    }

    fn space(&self) -> io::Result<Space> {
        Ok(Space { total_bytes: 1 << 40, free_bytes: 1 << 39, file_system: 0 })
    }
}

impl Segment {
    fn with<T>(&self, act: impl FnOnce(&mut FileState, bool) -> T) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        state.check(self.life)?;
        let lazy = state.lazy_sync;
        let file = state.files.get_mut(&self.id).ok_or(io::ErrorKind::NotFound)?;
        Ok(act(file, lazy))
    }
}

impl SegmentFile for Segment {
    fn length(&self) -> io::Result<u64> {
        self.with(|file, _| file.now.len() as u64)
    }

    fn write_at(&self, offset: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(pieces.iter().map(|piece| piece.len()).sum());
        pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
        self.with(|file, lazy| {
            if lazy {
                // Perform the sync that was acknowledged earlier.
                file.sync();
            }
            write(&mut file.now, offset, &bytes);
            file.unsynced_blocks.extend(records(&bytes).map(|(at, header)| (header.block, offset + at as u64)));
            file.unsynced.push(Change::Write(offset, bytes));
        })
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.with(|file, _| {
            let start = (offset as usize).min(file.now.len());
            let end = (start + length).min(file.now.len());
            file.now[start..end].to_vec()
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        // The error is reported once, regardless of how many files are open.
        if std::mem::take(&mut self.disk.state.lock().fails_once) {
            self.with(|file, _| file.sync_badly())?;
            return Err(io::Error::other("Input/output error"));
        }
        self.with(|file, lazy| {
            if !lazy {
                file.sync();
            }
        })
    }

    fn settle(&self) -> io::Result<()> {
        let trusts_cache = self.disk.state.lock().trusts_cache;
        self.with(|file, lazy| {
            if !lazy {
                file.sync();
            }
            if !lazy && !trusts_cache {
                file.now.clone_from(&file.durable);
            }
        })
    }

    fn will_read(&self, _offset: u64, _length: u64) {}

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.with(|file, _| {
            file.now.resize(length as usize, 0);
            file.unsynced.push(Change::Truncate(length));
        })
    }

    fn reserve(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Ok(())
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.with(|file, _| {
            let end = ((offset + length) as usize).min(file.now.len());
            let is_kept = |at: u64| !(offset..end as u64).contains(&at);
            file.blocks.retain(|(_, at)| is_kept(*at));
            file.whole.retain(|(at, _)| is_kept(*at));
            let zeros = vec![0; end - offset as usize];
            write(&mut file.now, offset, &zeros);
            file.unsynced.push(Change::Write(offset, zeros));
        })
    }
}
