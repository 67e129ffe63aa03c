//! The index, which maps each block to its record. It is a RocksDB database without a write-ahead log. The segments are
//! authoritative: recovery finds any records that the index lacks by scanning them from the index's durable position.
//!
//! Durability: an index entry is written only after its record is durable. The same write batch advances the index's
//! position past that record. After a crash, the index therefore contains all updates up to some point and no later
//! updates, and it references only durable records. Updates become durable when RocksDB flushes or [`Index::flush`] is
//! called. A crash also loses unflushed damage marks, but the next read or scrub detects the damage again. A deletion
//! or a raised generation is durable only after [`Index::flush`], so the server flushes the index before it
//! acknowledges such a change.

use std::ops::ControlFlow;
use std::path::Path;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskUuid, Generation};
use parking_lot::Mutex;

use super::dead_records::DeadRecord;
use super::disk::SegmentId;
use super::index_database::{IndexDatabase, RocksIndex};
use super::index_edit::Edit;
use super::index_entry::{IndexEntry, Table, key};
use super::index_error::IndexError;
use super::index_state::State;
pub use super::index_state::{Change, Counters, Position};
use super::segment_usage::{SegmentUsage, UsageBySegment, segment_of_key, usage_key};

const KEY_FORMAT: [u8; 2] = [Table::Single as u8, 0];
const KEY_STATE: [u8; 2] = [Table::Single as u8, 1];
pub(super) const KEY_SCRUB: [u8; 2] = [Table::Single as u8, 2];
/// The key of the base generation, which is the lowest generation of any replica on this disk.
const KEY_BASE: [u8; 2] = [Table::Single as u8, 3];
/// The key of a copy of the index's state record. The copy is written whenever the segment usage is updated. Version
/// 0.1.0 updates the state record, but neither the usage nor the copy. If the copy differs from the state record, the
/// stored usage is therefore outdated and must be recounted.
const KEY_COUNTED: [u8; 2] = [Table::Single as u8, 4];
/// The key of the number of bytes that compression saves. It exists once the disk has had a compressed record.
const KEY_SAVED: [u8; 2] = [Table::Single as u8, 5];
const FORMAT_VERSION: u8 = 1;

/// The index of one disk.
pub struct Index {
    pub(super) db: Box<dyn IndexDatabase>,
    /// This lock is held during a read-modify-write of the memtable, but never during I/O on segments.
    state: Mutex<State>,
    /// This lock is held during a flush, so that only one flush runs at a time.
    flushing: Mutex<()>,
}

impl Index {
    /// Opens the index in the directory `directory`, or creates an empty one. For errors, see
    /// [`IndexError::proves_damage`].
    pub fn open(directory: &Path, disk: DiskUuid) -> Result<Self, IndexError> {
        Self::open_on(Box::new(RocksIndex::open(directory)?), disk)
    }

    /// Opens or creates the index in a database that is already open.
    pub fn open_on(db: Box<dyn IndexDatabase>, disk: DiskUuid) -> Result<Self, IndexError> {
        let mut format = [0; 17];
        format[0] = FORMAT_VERSION;
        format[1..].copy_from_slice(&disk.0.to_le_bytes());
        match db.get(&KEY_FORMAT)? {
            None => db.write(vec![(KEY_FORMAT.to_vec(), Some(format.to_vec()))])?,
            Some(found) if found[..] == format => {}
            Some(found) if found.first() == Some(&FORMAT_VERSION) => {
                return Err(IndexError::Foreign("belongs to another disk"));
            }
            Some(_) => return Err(IndexError::Foreign("has an unknown format version")),
        }
        let mut state = State::default();
        let bytes = db.get(&KEY_STATE)?;
        if let Some(bytes) = &bytes {
            (state.position, state.counters) =
                decode_state(bytes).ok_or(IndexError::Foreign("has an unreadable position record"))?;
        }
        state.base = match db.get(&KEY_BASE)? {
            None => 0,
            Some(bytes) => decode_number(&bytes).ok_or(IndexError::Foreign("has an unreadable generation record"))?,
        };
        state.saved_bytes = db.get(&KEY_SAVED)?.as_deref().and_then(decode_number).unwrap_or(0);
        // The state that was just read may not have reached the disk yet, so a power failure could still revert it.
        // Treat no position as durable until the next flush.
        state.durable = Position::default();
        let index = Self { db, state: Mutex::default(), flushing: Mutex::new(()) };
        state.usage = if index.db.get(&KEY_COUNTED)? == bytes { index.read_usage()? } else { index.count_usage()? };
        *index.state.lock() = state;
        Ok(index)
    }

    /// Returns the entry of a block, if it has one.
    pub fn entry(&self, block: &BlockId) -> Result<Option<IndexEntry>, IndexError> {
        match self.db.get(&key(Table::Blocks, block))? {
            None => Ok(None),
            Some(bytes) => IndexEntry::decode(&bytes).map(Some).ok_or(IndexError::Value(*block)),
        }
    }

    /// Returns the entry of a block if it can be found without waiting for the disk.
    pub(super) fn cached_entry(&self, block: &BlockId) -> Option<IndexEntry> {
        IndexEntry::decode(&self.db.get_cached(&key(Table::Blocks, block))?)
    }

    /// Applies changes atomically and in order. If `position` is given, the index also stores it, to show that all
    /// records before that position are indexed.
    pub fn apply(&self, changes: &[Change], position: Option<Position>) -> Result<(), IndexError> {
        self.edit(position, |edit| changes.iter().try_for_each(|change| edit.change(change)))
    }

    /// Removes the replicas whose generation is lower than `condemned`, and returns their number. The removal is
    /// durable after a flush.
    pub fn delete(&self, blocks: &[BlockId], condemned: Generation) -> Result<u64, IndexError> {
        self.edit(None, |edit| {
            let mut deleted = 0;
            for block in blocks {
                deleted += u64::from(edit.delete(*block, condemned)?);
            }
            Ok(deleted)
        })
    }

    /// Raises the generation of each replica to at least the wanted value. Returns the resulting generations, with
    /// `None` for a block that has no intact replica. Also returns whether a flush is needed to make these generations
    /// durable. A flush can be needed even if this call changed nothing. Another caller may have raised the generations
    /// of the same replicas without flushing the index yet.
    pub fn raise(&self, wanted: &[(BlockId, Generation)]) -> Result<(Vec<Option<Generation>>, bool), IndexError> {
        self.edit(None, |edit| {
            let generations: Result<_, _> =
                wanted.iter().map(|(block, at_least)| edit.raise(*block, *at_least)).collect();
            Ok((generations?, wanted.iter().any(|(block, _)| edit.is_unsure(block))))
        })
    }

    fn edit<T>(
        &self,
        position: Option<Position>,
        change: impl FnOnce(&mut Edit<'_>) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        let mut state = self.state.lock();
        let mut edit = Edit::new(&*self.db, &state);
        let result = change(&mut edit)?;
        let mut writes = edit.take_writes();
        let Edit { counters, saved_bytes, usage, dead, raised, .. } = edit;
        let position = position.unwrap_or(state.position);
        if writes.is_empty() && position == state.position {
            state.dead.add(dead);
            return Ok(result);
        }
        let bytes = encode_state(&position, &counters);
        writes.push((KEY_STATE.to_vec(), Some(bytes.to_vec())));
        writes.push((KEY_COUNTED.to_vec(), Some(bytes.to_vec())));
        if saved_bytes != state.saved_bytes {
            writes.push((KEY_SAVED.to_vec(), Some(encode_number(saved_bytes))));
        }
        self.db.write(writes)?;
        (state.position, state.counters, state.saved_bytes) = (position, counters, saved_bytes);
        for (segment, usage) in usage {
            match usage.records {
                0 => state.usage.remove(&segment),
                _ => state.usage.insert(segment, usage),
            };
        }
        state.dead.add(dead);
        let flushes = state.flushes;
        state.raised.extend(raised.into_iter().map(|block| (block, flushes)));
        Ok(result)
    }

    /// Makes all applied changes durable.
    pub fn flush(&self) -> Result<(), IndexError> {
        let _one_at_a_time = self.flushing.lock();
        let (waiting, position, number) = {
            let mut state = self.state.lock();
            state.flushes += 1;
            (state.dead.waiting(), state.position, state.flushes)
        };
        self.db.flush()?;
        let mut state = self.state.lock();
        state.dead.flushed(waiting);
        state.durable = position;
        state.raised.retain(|_, before| *before >= number);
        Ok(())
    }

    /// Returns the base generation, which is the lowest generation of any replica on this disk. Returns 0 until
    /// [`Self::set_base`] has set the base generation.
    pub fn base(&self) -> Generation {
        Generation(self.state.lock().base)
    }

    /// Sets the base generation unless it is already set, and returns whether this call set it. The change is durable
    /// after a flush.
    pub fn set_base(&self, base: Generation) -> Result<bool, IndexError> {
        let mut state = self.state.lock();
        if state.base != 0 || base.0 == 0 {
            return Ok(false);
        }
        self.db.write(vec![(KEY_BASE.to_vec(), Some(encode_number(base.0)))])?;
        state.base = base.0;
        Ok(true)
    }

    /// Returns the dead records whose space can be reclaimed. Each record is returned only once.
    pub(super) fn take_dead(&self) -> Vec<DeadRecord> {
        self.state.lock().dead.take()
    }

    /// Returns the usage of each segment that has live records.
    pub(super) fn usage(&self) -> UsageBySegment {
        self.state.lock().usage.clone()
    }

    /// Returns the usage of one segment.
    pub(super) fn usage_of(&self, segment: SegmentId) -> SegmentUsage {
        self.state.lock().usage.get(&segment).copied().unwrap_or_default()
    }

    /// Returns the total size of all live records, in bytes.
    pub fn live_bytes(&self) -> u64 {
        self.state.lock().usage.values().map(|usage| usage.bytes).sum()
    }

    /// Returns the number of bytes that compression saves in the live records.
    pub fn saved_bytes(&self) -> u64 {
        self.state.lock().saved_bytes
    }

    /// Filters `segments` down to the permanently unreferenced ones. No index entry points to such a segment, and a
    /// crash cannot restore an entry that does.
    pub(super) fn abandoned(&self, segments: impl Iterator<Item = SegmentId>) -> Vec<SegmentId> {
        let state = self.state.lock();
        let may_return = state.dead.may_return();
        let is_old = |segment: &SegmentId| *segment < state.durable.segment;
        segments
            .filter(is_old)
            .filter(|segment| !state.usage.contains_key(segment) && !may_return.contains(segment))
            .collect()
    }

    fn read_usage(&self) -> Result<UsageBySegment, IndexError> {
        let mut all = UsageBySegment::new();
        let mut is_readable = true;
        self.db.scan(&[Table::Segments as u8], &mut |name, value| {
            let Some(segment) = segment_of_key(name) else { return ControlFlow::Break(()) };
            match SegmentUsage::decode(value) {
                Some(usage) => all.insert(segment, usage),
                None => {
                    is_readable = false;
                    return ControlFlow::Break(());
                }
            };
            ControlFlow::Continue(())
        })?;
        if is_readable { Ok(all) } else { Err(IndexError::Foreign("has an unreadable segment usage record")) }
    }

    /// Recomputes the segment usage from all entries. This is needed if the index was last written by a version of
    /// Cairn that did not track the usage.
    fn count_usage(&self) -> Result<UsageBySegment, IndexError> {
        let mut all = UsageBySegment::new();
        self.for_each(|_, entry| {
            all.entry(entry.segment).or_default().add(&entry);
            true
        })?;
        let mut writes = Vec::new();
        self.db.scan(&[Table::Segments as u8], &mut |name, _| match segment_of_key(name) {
            Some(_) => {
                writes.push((name.to_vec(), None));
                ControlFlow::Continue(())
            }
            None => ControlFlow::Break(()),
        })?;
        writes.extend(all.iter().map(|(segment, usage)| (usage_key(*segment), usage.encode())));
        writes.push((KEY_COUNTED.to_vec(), self.db.get(&KEY_STATE)?));
        self.db.write(writes)?;
        Ok(all)
    }

    /// Returns the position up to which the segments are indexed.
    pub fn position(&self) -> Position {
        self.state.lock().position
    }

    /// Returns the block counts.
    pub fn counters(&self) -> Counters {
        self.state.lock().counters
    }
}

fn encode_state(position: &Position, counters: &Counters) -> [u8; 41] {
    let mut bytes = [0; 41];
    bytes[0] = FORMAT_VERSION;
    let fields = [position.segment.0, position.offset, position.batch, counters.blocks, counters.damaged];
    for (place, field) in bytes[1..].as_chunks_mut().0.iter_mut().zip(fields) {
        *place = field.to_le_bytes();
    }
    bytes
}

fn decode_state(bytes: &[u8]) -> Option<(Position, Counters)> {
    let (&FORMAT_VERSION, fields) = bytes.split_first()? else { return None };
    let ([segment, offset, batch, blocks, damaged], []) = fields.as_chunks::<8>() else { return None };
    let position = Position {
        segment: SegmentId(u64::from_le_bytes(*segment)),
        offset: u64::from_le_bytes(*offset),
        batch: u64::from_le_bytes(*batch),
    };
    Some((position, Counters { blocks: u64::from_le_bytes(*blocks), damaged: u64::from_le_bytes(*damaged) }))
}

fn encode_number(number: u64) -> Vec<u8> {
    let mut bytes = vec![FORMAT_VERSION];
    bytes.extend(number.to_le_bytes());
    bytes
}

fn decode_number(bytes: &[u8]) -> Option<u64> {
    let (&FORMAT_VERSION, number) = bytes.split_first()? else { return None };
    Some(u64::from_le_bytes(number.try_into().ok()?))
}
