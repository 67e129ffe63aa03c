//! Scans the index in key order to list all blocks of the disk, or the damaged blocks. This module also
//! stores the position at which the scrub resumes.

use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::ids::Generation;

use super::disk::SegmentId;
use super::index::{Index, KEY_SCRUB};
use super::index_entry::{IndexEntry, Table, block_of_key, key};
use super::index_error::IndexError;

/// A replica as recorded in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldRecord {
    /// The block.
    pub block: BlockId,
    /// The replica's generation.
    pub generation: Generation,
    /// The length of the stored payload, in bytes.
    pub stored_bytes: u32,
    /// Whether the replica was found to be damaged.
    pub is_damaged: bool,
}

impl Index {
    /// Returns up to `limit` replicas that follow `after` in block ID order. The result covers all partitions and
    /// includes damaged replicas. Also returns whether the end of the index was reached.
    pub fn inventory(&self, after: Option<&BlockId>, limit: usize) -> Result<(Vec<HeldRecord>, bool), IndexError> {
        let base = self.base().0;
        let start = after.map_or_else(|| vec![Table::Blocks as u8], |after| key(Table::Blocks, after).to_vec());
        let mut records = Vec::new();
        let mut is_end = true;
        self.db.scan(&start, &mut |name, value| {
            let Some(block) = block_of_key(Table::Blocks, name) else { return ControlFlow::Break(()) };
            if after == Some(&block) {
                return ControlFlow::Continue(());
            }
            if records.len() == limit {
                is_end = false;
                return ControlFlow::Break(());
            }
            if let Some(entry) = IndexEntry::decode(value) {
                let replica = entry.replica(base);
                records.push(HeldRecord {
                    block,
                    generation: replica.generation,
                    stored_bytes: entry.stored_bytes,
                    is_damaged: entry.damaged,
                });
            }
            ControlFlow::Continue(())
        })?;
        Ok((records, is_end))
    }

    /// Returns all blocks that are known to be damaged.
    pub fn damaged(&self) -> Result<Vec<BlockId>, IndexError> {
        let start = [Table::Damaged as u8];
        let mut blocks = Vec::new();
        self.db.scan(&start, &mut |name, _| match block_of_key(Table::Damaged, name) {
            Some(block) => {
                blocks.push(block);
                ControlFlow::Continue(())
            }
            None => ControlFlow::Break(()),
        })?;
        Ok(blocks)
    }

    /// Visits every block in order until `visit` returns false. This scans the whole index, so it is meant only for the
    /// scrub, recovery and tests.
    pub fn for_each(&self, mut visit: impl FnMut(BlockId, IndexEntry) -> bool) -> Result<(), IndexError> {
        let start = [Table::Blocks as u8];
        let mut unreadable = None;
        self.db.scan(&start, &mut |name, value| {
            let Some(block) = block_of_key(Table::Blocks, name) else { return ControlFlow::Break(()) };
            match IndexEntry::decode(value) {
                Some(entry) if visit(block, entry) => ControlFlow::Continue(()),
                Some(_) => ControlFlow::Break(()),
                None => {
                    unreadable = Some(block);
                    ControlFlow::Break(())
                }
            }
        })?;
        unreadable.map_or(Ok(()), |block| Err(IndexError::Value(block)))
    }

    /// Returns the position at which the scrub resumes.
    pub fn scrub_position(&self) -> Result<(SegmentId, u64), IndexError> {
        let bytes = self.db.get(&KEY_SCRUB)?;
        let position = bytes.as_deref().and_then(|bytes| {
            let (segment, offset) = bytes.split_first_chunk::<8>()?;
            Some((SegmentId(u64::from_le_bytes(*segment)), u64::from_le_bytes(offset.try_into().ok()?)))
        });
        Ok(position.unwrap_or_default())
    }

    /// Stores the position at which the scrub resumes.
    pub fn set_scrub_position(&self, segment: SegmentId, offset: u64) -> Result<(), IndexError> {
        let value = [segment.0.to_le_bytes(), offset.to_le_bytes()].concat();
        self.db.write(vec![(KEY_SCRUB.to_vec(), Some(value))])
    }
}
