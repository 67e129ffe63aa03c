//! Reports how many replicas blocks have. An administrator needs this before removing a disk or a server.

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::InodeId;

/// The replica counts of the blocks that files reference. Only replicas on working disks that report to the leader are
/// counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redundancy {
    /// The replication factor of `/`, which applies unless a directory has its own replication factor.
    pub replicas: u8,
    /// The lowest replica count of any block. The value equals `replicas` if no replica is missing or there are no
    /// blocks.
    pub fewest_copies: u8,
    /// The number of under-replicated blocks, indexed by replica count: first the blocks with no replica, then those
    /// with one, and so on.
    pub blocks_by_copies: Vec<u64>,
    /// Whether the counts are complete. The value is false while blocks are being counted or servers have not reported
    /// yet. The counts may then be too small, or come from an earlier count.
    pub is_complete: bool,
    /// Up to [`MAX_LOST_BLOCKS`] of the blocks that have no replica.
    pub lost: Vec<LostBlock>,
    /// The other replication factors that directories or blocks have.
    pub folder_replicas: Vec<u8>,
    /// Some files have not been converted to their directory's replication factor yet.
    pub is_converting: bool,
}

/// A block that has no replica on any working disk that reports to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBlock {
    /// The block.
    pub block: BlockId,
    /// Up to [`MAX_LOST_BLOCK_FILES`] files that reference the block.
    pub files: Vec<InodeId>,
}

/// The maximum number of lost blocks in a report.
pub const MAX_LOST_BLOCKS: usize = 32;
/// The maximum number of files listed with a lost block.
pub const MAX_LOST_BLOCK_FILES: usize = 8;

impl Redundancy {
    /// Returns the number of under-replicated blocks. While the count is incomplete, the result is at least 1.
    pub fn under_replicated(&self) -> u64 {
        let counted = self.blocks_by_copies.iter().sum();
        if self.is_complete { counted } else { counted.max(1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_is_said_only_when_it_is_known() {
        let mut redundancy = Redundancy { replicas: 3, fewest_copies: 3, ..Redundancy::default() };
        assert_eq!(redundancy.under_replicated(), 1);
        redundancy.is_complete = true;
        assert_eq!(redundancy.under_replicated(), 0);
        redundancy.blocks_by_copies = vec![1, 0, 20];
        assert_eq!(redundancy.under_replicated(), 21);
    }
}
