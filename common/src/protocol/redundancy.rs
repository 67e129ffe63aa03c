//! How many copies blocks have: what an administrator must know before taking anything else away.

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::InodeId;

/// Copies of the blocks that files refer to, on disks that report and work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redundancy {
    /// Copies that a block should have, unless its folder asks for another number.
    pub replicas: u8,
    /// Copies of the block that has the fewest; `replicas` if all have all, or if there is no block.
    pub fewest_copies: u8,
    /// Blocks that have too few, by their copies: first those that have none, then those that have one.
    pub blocks_by_copies: Vec<u64>,
    /// False: blocks are being counted, or servers have not reported yet. The numbers may be too small.
    pub is_complete: bool,
    /// Some of the blocks without any copy, at most [`MAX_LOST_BLOCKS`].
    pub lost: Vec<LostBlock>,
    /// The other numbers that there are.
    pub folder_replicas: Vec<u8>,
    /// Some files do not have the number that their folder asks for yet.
    pub is_converting: bool,
}

/// A block that no disk has that reports and works.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBlock {
    /// The block.
    pub block: BlockId,
    /// Files that refer to it, at most [`MAX_LOST_BLOCK_FILES`].
    pub files: Vec<InodeId>,
}

/// Most blocks in a list of those without a copy.
pub const MAX_LOST_BLOCKS: usize = 32;
/// Most files that are named with such a block.
pub const MAX_LOST_BLOCK_FILES: usize = 8;

impl Redundancy {
    /// Blocks that have too few copies. Zero only if it is known that there is none.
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
