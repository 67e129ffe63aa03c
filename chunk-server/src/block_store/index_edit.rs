//! Collects one update of the index so that the update can be written atomically. An update covers entries, damage
//! marks, block counts, segment usage, and the records that the index stops referencing (dead records). The rules in
//! [`crate::block_gc`] decide what happens to each replica.

use std::collections::HashMap;

use cairn_proto::block::BlockId;
use cairn_proto::ids::Generation;

use super::dead_records::DeadRecord;
use super::disk::SegmentId;
use super::index_database::{IndexDatabase, Writes};
use super::index_entry::{IndexEntry, Table, key};
use super::index_error::IndexError;
use super::index_state::{Change, Counters, State};
use super::record_body::RecordBody;
use super::segment_usage::{SegmentUsage, usage_key};
use crate::block_gc::{Replica, Step};

/// An update of the index that has not been written yet.
pub(super) struct Edit<'a> {
    db: &'a dyn IndexDatabase,
    state: &'a State,
    pub(super) counters: Counters,
    pub(super) saved_bytes: u64,
    /// The entries that this update has changed so far.
    entries: HashMap<BlockId, Option<IndexEntry>>,
    pub(super) usage: HashMap<SegmentId, SegmentUsage>,
    pub(super) dead: Vec<DeadRecord>,
    /// The blocks whose generation was raised without writing a new record.
    pub(super) raised: Vec<BlockId>,
    writes: Writes,
}

impl<'a> Edit<'a> {
    pub(super) fn new(db: &'a dyn IndexDatabase, state: &'a State) -> Self {
        Self {
            db,
            state,
            counters: state.counters,
            saved_bytes: state.saved_bytes,
            entries: HashMap::new(),
            usage: HashMap::new(),
            dead: Vec::new(),
            raised: Vec::new(),
            writes: Vec::new(),
        }
    }

    /// Returns the entry of a block, including the changes made by this update.
    pub(super) fn entry(&self, block: &BlockId) -> Result<Option<IndexEntry>, IndexError> {
        if let Some(entry) = self.entries.get(block) {
            return Ok(*entry);
        }
        match self.db.get(&key(Table::Blocks, block))? {
            None => Ok(None),
            Some(bytes) => IndexEntry::decode(&bytes).map(Some).ok_or(IndexError::Value(*block)),
        }
    }

    pub(super) fn change(&mut self, change: &Change) -> Result<(), IndexError> {
        match *change {
            Change::Stored(block, entry) => {
                let known = self.entry(&block)?;
                if known.is_some_and(|known| entry.damaged && !known.damaged) {
                    self.dead.push(DeadRecord::of(block, &entry));
                    return Ok(());
                }
                let generation = known.map_or(0, |known| known.generation).max(entry.generation);
                self.set(block, known, Some(IndexEntry { generation, ..entry }));
            }
            Change::Damaged(block, entry) => {
                let known = self.entry(&block)?;
                if let Some(whole) = known.filter(|known| !known.damaged && known.same_record(&entry)) {
                    self.set(block, known, Some(IndexEntry { damaged: true, ..whole }));
                }
            }
            Change::Moved { block, from, to } => {
                let known = self.entry(&block)?;
                match known.filter(|known| known.same_record(&from)) {
                    Some(moved) => {
                        self.set(block, known, Some(IndexEntry { generation: moved.generation, ..to }));
                    }
                    // The block was deleted or stored again while its record was being copied, so the copy is a dead
                    // record.
                    None => self.dead.push(DeadRecord::of(block, &to)),
                }
            }
        }
        Ok(())
    }

    /// Removes the replica if its generation is lower than `condemned`, and returns whether it was removed.
    pub(super) fn delete(&mut self, block: BlockId, condemned: Generation) -> Result<bool, IndexError> {
        let known = self.entry(&block)?;
        let is_deleted = Replica::delete(self.replica(known), condemned) == Step::Delete;
        if is_deleted {
            self.set(block, known, None);
        }
        Ok(is_deleted)
    }

    /// Raises the generation of an intact replica to at least `at_least`, and returns the resulting generation. Returns
    /// `None` if there is no intact replica.
    pub(super) fn raise(&mut self, block: BlockId, at_least: Generation) -> Result<Option<Generation>, IndexError> {
        let known = self.entry(&block)?;
        let replica = self.replica(known);
        let Some(generation) = Replica::has(replica) else { return Ok(None) };
        match Replica::put(replica, at_least) {
            Step::Raise(raised) => {
                self.set(block, known, known.map(|known| IndexEntry { generation: raised.0, ..known }));
                self.raised.push(block);
                Ok(Some(raised))
            }
            _ => Ok(Some(generation)),
        }
    }

    fn replica(&self, entry: Option<IndexEntry>) -> Option<Replica> {
        entry.map(|entry| entry.replica(self.state.base))
    }

    fn set(&mut self, block: BlockId, old: Option<IndexEntry>, new: Option<IndexEntry>) {
        let is_damaged = |entry: Option<IndexEntry>| entry.is_some_and(|entry| entry.damaged);
        self.counters.blocks = self.counters.blocks + u64::from(new.is_some()) - u64::from(old.is_some());
        self.counters.damaged = self.counters.damaged + u64::from(is_damaged(new)) - u64::from(is_damaged(old));
        let saved = |entry: Option<IndexEntry>| entry.map_or(0, |entry| RecordBody::of(&block, &entry).saved_bytes());
        self.saved_bytes = (self.saved_bytes + saved(new)).saturating_sub(saved(old));
        match (old, new) {
            (Some(old), Some(new)) if old.same_record(&new) => {}
            (old, new) => {
                if let Some(old) = old {
                    self.usage_of(old.segment).remove(&old);
                    self.dead.push(DeadRecord::of(block, &old));
                }
                if let Some(new) = new {
                    self.usage_of(new.segment).add(&new);
                }
            }
        }
        self.writes.push((key(Table::Blocks, &block).to_vec(), new.map(|new| new.encode().to_vec())));
        match (is_damaged(old), is_damaged(new)) {
            (_, true) => self.writes.push((key(Table::Damaged, &block).to_vec(), Some(Vec::new()))),
            (true, false) => self.writes.push((key(Table::Damaged, &block).to_vec(), None)),
            (false, false) => {}
        }
        self.entries.insert(block, new);
    }

    fn usage_of(&mut self, segment: SegmentId) -> &mut SegmentUsage {
        let known = self.state.usage.get(&segment).copied().unwrap_or_default();
        self.usage.entry(segment).or_insert(known)
    }

    /// Returns whether a crash could revert this replica to an older generation than the index shows.
    pub(super) fn is_unsure(&self, block: &BlockId) -> bool {
        self.raised.contains(block) || self.state.raised.contains_key(block)
    }

    /// Returns all writes of this update, except the write of the index's state.
    pub(super) fn take_writes(&mut self) -> Writes {
        let mut writes = std::mem::take(&mut self.writes);
        writes.extend(self.usage.iter().map(|(segment, usage)| (usage_key(*segment), usage.encode())));
        writes
    }
}
