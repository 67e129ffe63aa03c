//! The state that an index keeps in addition to its block entries, and the changes that can be applied to an index.

use std::collections::HashMap;

use cairn_proto::block::BlockId;

use super::dead_records::DeadRecords;
use super::disk::SegmentId;
use super::index_entry::IndexEntry;
use super::segment_usage::UsageBySegment;

/// A position in the segments. All records before this position are durable and indexed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The segment that contains the position.
    pub segment: SegmentId,
    /// The offset in that segment, in bytes.
    pub offset: u64,
    /// The number of the last group commit.
    pub batch: u64,
}

/// The block counts of an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The number of indexed blocks, including damaged ones.
    pub blocks: u64,
    /// The number of damaged blocks.
    pub damaged: u64,
}

/// One change of the index.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    /// A new record has become durable. The block's index entry is changed to point to the new record, except that a
    /// damaged record never replaces an intact record.
    Stored(BlockId, IndexEntry),
    /// The record of this entry was found to be damaged. The change has no effect if the block now has a different
    /// record.
    Damaged(BlockId, IndexEntry),
    /// A copy of a block's record has become durable in another segment. The change has no effect if the block's index
    /// entry no longer points to the original record, `from`.
    Moved {
        /// The block.
        block: BlockId,
        /// The record that was copied.
        from: IndexEntry,
        /// The copy.
        to: IndexEntry,
    },
}

/// The state of an index, apart from its entries.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) position: Position,
    pub(super) counters: Counters,
    /// The base generation, or 0 if it is not set yet. A replica with a lower generation is treated as having the base
    /// generation.
    pub(super) base: u64,
    /// The number of bytes that compression saves in the indexed records.
    pub(super) saved_bytes: u64,
    pub(super) usage: UsageBySegment,
    pub(super) dead: DeadRecords,
    /// The position up to which the segments were indexed at the time of the last flush.
    pub(super) durable: Position,
    /// The number of flushes that have started.
    pub(super) flushes: u64,
    /// The replicas whose raised generation is not yet durable. Each is mapped to the value that `flushes` had when the
    /// generation was raised.
    pub(super) raised: HashMap<BlockId, u64>,
}
