//! A segment file in memory, with a page cache. It tracks which blocks are durable, so that invariants can query it.

use std::collections::BTreeSet;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::PoolId;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::block_store::disk::PAGE_BYTES;
use crate::block_store::prepared::PreparedBlock;
use crate::block_store::record::{HEADER_BYTES, RecordHeader};

/// The unit in which the kernel writes data back.
const PAGE: usize = PAGE_BYTES as usize;
/// The unit that survives a power loss independently.
const SECTOR: usize = 512;
/// The smallest possible block ID.
const FIRST_BLOCK: BlockId = BlockId { pool: PoolId(0), hash: BlockHash([0; 32]) };

#[derive(Default)]
pub(super) struct CachedFile {
    /// Whether the file's directory entry is durable.
    pub(super) is_listed: bool,
    /// The contents that reads return.
    pub(super) now: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// The offsets at which block records were written. The records may be unsynced or torn.
    blocks: BTreeSet<(BlockId, usize)>,
    /// The records that were checked and found durable.
    whole: BTreeSet<(usize, BlockId)>,
}

enum Change {
    Write(usize, Vec<u8>),
    Truncate(usize),
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write(offset, bytes) => write(content, *offset, bytes),
            Self::Truncate(length) => content.resize(*length, 0),
        }
    }

    /// Applies none, some or all of the change.
    fn apply_partly(&self, content: &mut Vec<u8>, dice: &mut StdRng) {
        match self {
            Self::Truncate(_) if dice.random_bool(0.5) => self.apply(content),
            Self::Truncate(_) => {}
            Self::Write(offset, bytes) => match dice.random_range(0..4) {
                0 => {}
                1 => self.apply(content),
                2 => write(content, *offset, &bytes[..dice.random_range(0..=bytes.len())]),
                _ => {
                    for (index, sector) in bytes.chunks(SECTOR).enumerate().filter(|_| dice.random_bool(0.5)) {
                        write(content, offset + index * SECTOR, sector);
                    }
                }
            },
        }
    }
}

impl CachedFile {
    fn change(&mut self, change: Change) {
        change.apply(&mut self.now);
        self.unsynced.push(change);
    }

    pub(super) fn write(&mut self, offset: usize, bytes: Vec<u8>) {
        self.blocks.extend(records(&bytes).map(|(at, header)| (header.block, offset + at)));
        self.change(Change::Write(offset, bytes));
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.change(Change::Truncate(length));
    }

    /// The records in a hole stop counting as durable at once, because the hole may reach the disk at any time.
    pub(super) fn punch_hole(&mut self, offset: usize, length: usize) {
        let end = (offset + length).min(self.now.len());
        let hole = offset.min(end)..end;
        self.blocks.retain(|(_, at)| !hole.contains(at));
        self.change(Change::Write(hole.start, vec![0; hole.len()]));
    }

    /// Returns the allocated bytes. A page of zeros counts as a hole.
    pub(super) fn taken_bytes(&self) -> u64 {
        self.now.chunks(PAGE).filter(|page| page.iter().any(|byte| *byte != 0)).map(|page| page.len() as u64).sum()
    }

    /// Writes the dirty data back in whole pages.
    pub(super) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            let Change::Write(offset, bytes) = &change else {
                change.apply(&mut self.durable);
                self.whole.clear();
                continue;
            };
            let (start, end) =
                (offset / PAGE * PAGE, (offset + bytes.len()).next_multiple_of(PAGE).min(self.now.len()));
            // The file may have been truncated since the write.
            if start < end {
                write(&mut self.durable, start, &self.now[start..end]);
                // The records that begin in this range, and the preceding one, must be checked again.
                let mut behind = self.whole.split_off(&(*offset, FIRST_BLOCK));
                self.whole.pop_last();
                self.whole.append(&mut behind.split_off(&(end, FIRST_BLOCK)));
            }
        }
        self.durable.resize(self.now.len(), 0);
    }

    /// Simulates a failed sync. Only the length becomes durable, and the dirty pages are marked clean.
    pub(super) fn fail_to_sync(&mut self) {
        self.unsynced.clear();
        self.whole.clear();
        self.sync();
    }

    /// Evicts the clean pages from the cache.
    pub(super) fn evict(&mut self) {
        self.now.clone_from(&self.durable);
        self.unsynced.iter().for_each(|change| change.apply(&mut self.now));
    }

    /// Destroys random parts of the unsynced data.
    pub(super) fn lose_power(&mut self, dice: &mut StdRng) {
        self.unsynced.drain(..).for_each(|change| change.apply_partly(&mut self.durable, dice));
        self.is_listed = true;
        self.whole.clear();
        self.evict();
    }

    /// Changes both the cached and the durable contents.
    pub(super) fn damage(&mut self, damage: impl Fn(&mut Vec<u8>)) {
        [&mut self.now, &mut self.durable].into_iter().for_each(damage);
        self.whole.clear();
    }

    /// Returns a durable copy of what reads return.
    pub(super) fn copy(&self) -> Self {
        let (durable, now, blocks) = (self.now.clone(), self.now.clone(), self.blocks.clone());
        Self { is_listed: true, durable, now, blocks, ..Self::default() }
    }

    /// Returns whether the block would survive a power loss now.
    pub(super) fn has_durably(&mut self, block: &BlockId) -> bool {
        let places = self.blocks.range((*block, 0)..=(*block, usize::MAX)).map(|(_, at)| (*at, *block));
        let is_whole = |place: &(usize, BlockId)| self.whole.contains(place) || is_whole(&self.durable, block, place.0);
        let found = places.filter(|_| self.is_listed).find(is_whole);
        self.whole.extend(found);
        found.is_some()
    }
}

fn write(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    content.resize(content.len().max(end), 0);
    content[offset..end].copy_from_slice(bytes);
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
fn is_whole(content: &[u8], block: &BlockId, at: usize) -> bool {
    let Some((_, header)) = content.get(at..).and_then(|rest| records(rest).next()) else { return false };
    let body = content.get(at + HEADER_BYTES..at + HEADER_BYTES + header.body_bytes());
    header.block == *block
        && body.is_some_and(|body| PreparedBlock::of_record(&header, &body.to_vec().into()).is_some())
}
